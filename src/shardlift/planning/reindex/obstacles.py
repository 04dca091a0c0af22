"""The reasons why Shardlift cannot rebuild an index, each with a remedy that keeps its data."""

import json
from collections.abc import Iterator
from dataclasses import replace
from functools import cached_property

from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import request
from shardlift.messages.remedy import advise, join_remedies
from shardlift.model import (
    EngineKind,
    Finding,
    Image,
    IndexBody,
    Observation,
    ObservedIndex,
    ObservedNode,
    ShardCopy,
    Version,
)
from shardlift.model.observation import OPENSEARCH_LEADER
from shardlift.planning.advice.remedy_requests import format_index_deletion
from shardlift.planning.advice.system_indices import (
    UPGRADE_ASSISTANT,
    describe_system_index_rebuild,
    is_plugin_index_name,
    is_stack_index,
    is_system_index,
)
from shardlift.planning.paths.versions import can_open_read_only
from shardlift.planning.reindex.copy_evidence import CopyObstacle
from shardlift.planning.reindex.disk_space import CopyPlacement
from shardlift.planning.reindex.index_conversion import iter_unconvertible_parts
from shardlift.planning.reindex.known_parts import find_definition_obstacle
from shardlift.planning.rules.rule_input import blocks, format_index_setting_request

_FIRST_MODIFY = Version(7, 16, 0)  # OpenSearch has no `_data_stream/_modify`
_FIRST_VERIFIED_BLOCK = Version(8, 18, 0)
_NAME_MAX_BYTES = 255
# Only an index that is paused and closed can stop following.
_UNFOLLOW = ("POST {}/_ccr/pause_follow", "POST {}/_close", "POST {}/_ccr/unfollow", "POST {}/_open")
_OTHER_BLOCKS = tuple(f"index.blocks.{kind}" for kind in ("metadata", "read_only", "read_only_allow_delete", "read"))


def has_complete_source(index: IndexBody) -> bool:
    source = index.mappings.get("_source", {})
    return not (str(source.get("enabled")).lower() == "false" or source.get("excludes") or source.get("includes"))


class RebuildCheck:
    """The checks for rebuilding indices of the observed cluster, so that `image` can open them."""

    def __init__(self, observation: Observation, image: Image) -> None:
        self.oldest = observation.oldest_node
        self._observation = observation
        self._image = image
        self._copies: dict[str, list[ShardCopy]] = {}
        for copy in observation.shards:
            self._copies.setdefault(copy.index, []).append(copy)

    def get_size_bytes(self, index: str) -> int | None:
        sizes = [copy.size_bytes for copy in self._copies.get(index, ()) if copy.node is not None]
        return None if None in sizes or not sizes else sum(size or 0 for size in sizes)

    def find_obstacle(self, index: ObservedIndex, body: IndexBody, new_name: str) -> Finding | None:
        """Return the first reason why the index cannot be rebuilt under the new name, which may be its own."""
        if is_system_index(index) and new_name != index.name:
            evidence = "the engine or a plugin stores its own data in it"
            remedy = describe_system_index_rebuild(index, self._observation)
            return build_rebuild_finding(index.name, "it is a system index", evidence, remedy)
        is_plugins = self._image.engine is EngineKind.OPENSEARCH and is_plugin_index_name(index.name)
        if is_plugins and new_name != index.name:
            obstacle = build_plugin_index_obstacle(self.oldest.engine)
            return build_rebuild_finding(index.name, obstacle.reason, obstacle.evidence, obstacle.remedy)
        read_only = advise_write_block(index, self._image, self.oldest.version)
        alternative = read_only + "; or " if read_only else ""
        obstacles = (
            *_check_index_state(index, self._copies.get(index.name, [])),
            *self._check_disk_space(index, alternative),
            *_check_index_type(index, self._image),
            *_check_index_content(body, new_name, self.oldest, alternative),
        )
        return build_rebuild_finding(index.name, *obstacles[0]) if obstacles else None

    def _check_disk_space(self, index: ObservedIndex, alternative: str) -> Iterator[tuple[str, str, str]]:
        if obstacle := self._placement.find_obstacle(index.name):
            yield obstacle.reason, obstacle.evidence, advise("{}{}", alternative, obstacle.remedy)

    @cached_property
    def _placement(self) -> CopyPlacement:
        return CopyPlacement(self._observation)


def advise_write_block(index: ObservedIndex, image: Image, running: Version) -> str:
    """Return the request that lets the image open an old index read-only, or an empty string if it cannot."""
    if not can_open_read_only(image, index):
        return ""
    when = "upgrade to 8.19 first, and then send " * (running < _FIRST_VERIFIED_BLOCK)
    rollover = " (if it is the write index of its data stream, roll that over first)" * index.name.startswith(".ds-")
    return advise(
        "{}{}, which keeps it searchable but ends all writes to it{}",
        when,
        request("PUT {}/_block/write", index.name),
        rollover,
    )


def build_plugin_index_obstacle(running: EngineKind) -> CopyObstacle:
    """Return the obstacle to renaming an index that a plugin finds, and may protect, by its name."""
    first = "" if running is EngineKind.OPENSEARCH else "upgrade to OpenSearch 1 first; then "
    return CopyObstacle(
        "a plugin may depend on its name",
        "the name starts with a dot",
        f"{first}add --system-indices to rebuild it under its own name",
    )


def build_rebuild_finding(index: str, cause: str, evidence: str, remedy: str) -> Finding:
    reason = f"Shardlift cannot rebuild this index: {cause}"
    return replace(blocks(index, reason=reason, evidence=evidence, remedy=remedy, rule="index_compatible"), cause=cause)


def _check_index_state(index: ObservedIndex, copies: list[ShardCopy]) -> Iterator[tuple[str, str, str]]:
    if index.closed:
        yield (
            "it is closed",
            "state close",
            advise(
                "{}, then try again; or {}", request("POST {}/_open", index.name), format_index_deletion(index.name)
            ),
        )
    if block_keys := [key for key in _OTHER_BLOCKS if index.settings.get(key) == "true"]:
        # While metadata is blocked, the engine accepts only a request that removes such a block and changes nothing
        # else.
        lifts = join_remedies(" and ", (format_index_setting_request(index.name, key, None) for key in block_keys))
        yield ("an index block prevents it", f"{' and '.join(block_keys)}: true", lifts + ", then try again")
    started = {copy.shard for copy in copies if copy.primary and copy.is_serving}
    if missing := sorted({copy.shard for copy in copies} - started):
        shards = ", ".join(map(str, missing))
        yield (
            "a primary is not started",
            f"shard {shards}",
            "start the node that holds it, or restore the index from a snapshot",
        )


def _check_index_type(index: ObservedIndex, image: Image) -> Iterator[tuple[str, str, str]]:
    if index.is_searchable_snapshot:
        yield (
            "it is a searchable snapshot",
            f"index.store.type is {index.settings['index.store.type']}",
            advise("restore it from its snapshot as a regular index; only then {}", format_index_deletion(index.name)),
        )
    if index.is_frozen:
        yield (
            "it is frozen, so a reindex would copy nothing",
            "index.frozen is true",
            request("POST {}/_unfreeze", index.name),
        )
    if index.is_follower:
        requests = (
            [request("POST _plugins/_replication/{}/_stop", index.name, body={})]
            if OPENSEARCH_LEADER in index.settings
            else [request(template, index.name) for template in _UNFOLLOW]
        )
        yield (
            "it follows an index in a remote cluster",
            "a CCR follower",
            advise("to convert it to a regular index permanently: {}", join_remedies(", ", requests)),
        )
    if is_stack_index(index, image):
        yield (
            "it belongs to Kibana or another Elastic feature",
            "their built-in roles do not cover the name that Shardlift would give it",
            UPGRADE_ASSISTANT,
        )


def _check_index_content(
    body: IndexBody, name: str, oldest: ObservedNode, alternative: str
) -> Iterator[tuple[str, str, str]]:
    # After a write block, a request that deletes the index could be mistaken for the next step.
    deletion = " to replace it" if alternative else advise("; only then {}", format_index_deletion(body.name))
    if not has_complete_source(body):
        yield (
            "it does not store complete documents",
            f"_source is {json.dumps(body.mappings['_source'])}",
            advise("{}fill a new index from the original data source{}", alternative, deletion),
        )
    if parts := list(iter_unconvertible_parts(body.mappings, oldest.engine, oldest.version)):
        yield (
            f"{oldest.engine} {oldest.version} rejects its mapping in a new index",
            format_names(parts),
            advise("{}reindex it into an index with a corrected mapping{}", alternative, deletion),
        )
    if obstacle := find_definition_obstacle(body):
        yield obstacle.reason, obstacle.evidence, obstacle.remedy
    modifies = oldest.engine is EngineKind.ELASTICSEARCH and oldest.version >= _FIRST_MODIFY
    if body.data_stream is not None and not modifies:
        yield (
            f"{oldest.engine} {oldest.version} cannot replace a backing index of a data stream",
            f"it belongs to the data stream {body.data_stream}",
            "reindex it into another data stream, or wait until the retention policy deletes the index",
        )
    if len(name.encode()) > _NAME_MAX_BYTES:
        yield (
            "its new name would be too long",
            name,
            advise("{}reindex it into an index with a shorter name{}", alternative, deletion),
        )
