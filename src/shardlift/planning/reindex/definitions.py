"""The definition of an index's copy, and when the copy gets each part of it.

Most settings and the mappings are part of the create request. Pipelines and an operator's write block follow the
documents, the aliases come with the swap, and the lifecycle policy after it (`planning.reindex.policies`).
"""

import hashlib
import json
import re
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from shardlift.model import WRITE_BLOCK, IndexBody
from shardlift.model.cluster_objects import ILM_POLICY, ORIGINATION_DATE, IndexLinks
from shardlift.model.rebuilt_names import is_rebuilt_name
from shardlift.model.reindexing import BLOCK_RECORD
from shardlift.planning.reindex.index_conversion import convert_version_6_definition, is_from_version_6
from shardlift.planning.reindex.marker import RebuildMarker, add_rebuild_marker

PIPELINE_SETTINGS = ("index.default_pipeline", "index.final_pipeline")
"""These would process the documents again during the copy."""
POLICY_SETTINGS = (ILM_POLICY, ORIGINATION_DATE, "index.lifecycle.parse_origination_date")
"""These decide when a lifecycle policy deletes the index."""

_ROUTING_BITS = 10
# The engine sets these itself, or rejects them for a new index.
_NOT_COPIED = re.compile(
    r"archived\..*|index\.(uuid|creation_date|provided_name|history\.uuid|version\..*|resize\..*|shrink\..*|blocks\..*"
    r"|verified_before_close|verified_read_only|frozen|search\.throttled|soft_deletes\.enabled|translog\.retention\..*|mapper\.dynamic"
    r"|mapping\.single_type|routing\.allocation\.initial_recovery\..*)"
)


def is_copied_on_rebuild(key: str) -> bool:
    """Return whether a rebuilt index gets this setting from the original."""
    return key != BLOCK_RECORD and not _NOT_COPIED.fullmatch(key)


def copy_definition(old: IndexBody, new: str) -> IndexBody:
    """Return the settings and mappings with which the copy is created."""
    settings = {
        key: value
        for key, value in old.settings.items()
        if is_copied_on_rebuild(key) and key not in PIPELINE_SETTINGS + POLICY_SETTINGS
    }
    definition = IndexBody(new, settings, old.mappings)
    return convert_version_6_definition(definition) if is_from_version_6(old) else definition


def build_replacement_index(old: IndexBody, new: str) -> IndexBody:
    """Return `copy_definition` with a marker."""
    definition = copy_definition(old, new)
    marker = RebuildMarker(
        old.name,
        old.settings.get("index.uuid"),
        blocked=old.is_blocked_by_operator,
        unfiltered=True,
        swapping=False,
        digest=compute_definition_digest(old),
    )
    return replace(definition, mappings=add_rebuild_marker(definition.mappings, marker))


def keep_shard_routing(definition: IndexBody, links: IndexLinks) -> IndexBody:
    """Return the definition with which each document stays in its shard, so that a routed search finds the same ones.

    The engine does not list the setting for that. Its default, from `calculateNumRoutingShards`, is new in version 7.
    """
    shards = definition.primaries
    default = shards << max(1, _ROUTING_BITS - (shards - 1).bit_length())
    if links.routing_shards in {None, default} or shards == 1:
        return definition
    settings = {**definition.settings, "index.number_of_routing_shards": str(links.routing_shards)}
    return replace(definition, settings=settings)


def build_deferred_settings(old: IndexBody) -> dict[str, Any]:
    """Return the settings that the copy gets once it has all documents. None means that the setting is absent."""
    pipelines = {key: old.settings.get(key) for key in PIPELINE_SETTINGS}
    return pipelines | {WRITE_BLOCK: "true" if old.is_blocked_by_operator else None}


def find_updated_settings(before: IndexBody, after: IndexBody) -> dict[str, Any]:
    """Return the update that gives the copy the settings that have changed in the original since `before`."""
    earlier, later = _select_compared_settings(before), _select_compared_settings(after)
    keys = sorted({*earlier, *later}.difference(POLICY_SETTINGS))
    return {key: later.get(key) for key in keys if earlier.get(key) != later.get(key)}


def has_same_mappings_and_policy(before: IndexBody, after: IndexBody) -> bool:
    """Return whether the original is unchanged in those parts that `find_updated_settings` cannot pass on."""
    return before.mappings == after.mappings and all(
        before.settings.get(key) == after.settings.get(key) for key in POLICY_SETTINGS
    )


def compute_definition_digest(old: IndexBody) -> str:
    """Return a digest with which a later process can tell whether the settings or mappings have changed."""
    text = json.dumps([_select_compared_settings(old), old.mappings], sort_keys=True)
    return hashlib.sha256(text.encode()).hexdigest()


def follows_node_count(index: IndexBody, key: str) -> bool:
    """Return whether the engine adjusts this setting by itself as nodes join and leave."""
    return key == "index.number_of_replicas" and index.settings.get("index.auto_expand_replicas", "false") != "false"


def _select_compared_settings(index: IndexBody) -> dict[str, Any]:
    return {
        key: value
        for key, value in index.settings.items()
        if is_copied_on_rebuild(key) and not follows_node_count(index, key)
    }


def build_replacement_aliases(old: IndexBody) -> dict[str, Mapping[str, Any]]:
    """Return the aliases for the new index: the old index's aliases, plus its name.

    A name that Shardlift generated is omitted, because clients do not use it. The result is never empty, because only
    its aliases make a swap fail if the new index has been deleted.
    """
    if old.aliases and is_rebuilt_name(old.name):
        return dict(old.aliases)
    hidden = {"is_hidden": True} if str(old.settings.get("index.hidden")).lower() == "true" else {}
    return {**old.aliases, old.name: hidden}
