"""System indices, where the engine or a plugin stores data such as users and keys. No remedy simply deletes one."""

from __future__ import annotations

from shardlift.model import EngineKind, Observation, ObservedIndex, Version
from shardlift.text.quoting import request
from shardlift.text.remedy import advise

# Older releases do not mark these as system indices in the cluster state.
_ELASTIC_SECURITY = ".security"
_PLUGIN_SECURITY = ".opendistro_security"
_FIRST_MIGRATION = Version(7, 16, 0)


def is_system_index(index: ObservedIndex) -> bool:
    return index.system or index.name.partition("-")[0] in {_ELASTIC_SECURITY, _PLUGIN_SECURITY}


def is_disposable_index(index: ObservedIndex) -> bool:
    """Return whether the index holds only the results of finished engine tasks, which clients need only briefly."""
    return index.name == ".tasks"


def describe_system_index_rebuild(index: ObservedIndex, seen: Observation) -> str:
    """Return instructions for rebuilding a system index that is too old for the target version."""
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
