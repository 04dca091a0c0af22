"""Indices in which the engine or a plugin keeps its own data, such as users and keys. No remedy just deletes one."""

from __future__ import annotations

from shardlift.model import EngineKind, IndexSeen, Observation, Version
from shardlift.text.printed import request
from shardlift.text.remedy import advise

# Older releases do not mark them in the cluster state.
_ELASTIC_SECURITY, _PLUGIN_SECURITY = ".security", ".opendistro_security"
_FIRST_MIGRATION = Version(7, 16, 0)


def is_system(index: IndexSeen) -> bool:
    return index.system or index.name.partition("-")[0] in {_ELASTIC_SECURITY, _PLUGIN_SECURITY}


def disposable(index: IndexSeen) -> bool:
    """Whether it has only results of ended tasks of the engine. Only their clients read them, soon after."""
    return index.name == ".tasks"


def rebuild_by_engine(index: IndexSeen, seen: Observation) -> str:
    """Return how a system index that is too old for the target becomes a new one."""
    oldest = min(seen.nodes, key=lambda node: node.release)
    if index.name.startswith(_PLUGIN_SECURITY):
        return advise(
            "back up users and roles with `securityadmin.sh -backup FOLDER`, and check the files; only then run"
            " `securityadmin.sh -dci`, which deletes them all, so that nobody can log in until "
            "`securityadmin.sh -cd FOLDER` has reloaded them"
        )
    if oldest.engine is EngineKind.OPENSEARCH:
        return "only the plugin that owns this index can rebuild it: see the plugin's documentation"
    migrate = advise(
        "{}, then wait until GET _migration/system_features shows that no migration is needed",
        request("POST _migration/system_features"),
    )
    return (
        migrate
        if oldest.version >= _FIRST_MIGRATION
        else (advise("upgrade to Elasticsearch 7.17 first; then send {}", migrate))
    )
