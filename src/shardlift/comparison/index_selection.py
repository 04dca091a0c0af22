"""Selection of the indices and settings to copy for a comparison, and the host capacity that they need."""

import hashlib
import itertools
import json
import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from shardlift.messages.formatting import format_size
from shardlift.model import ClusterSettings, Observation, ObservedIndex
from shardlift.model.comparison import IndexMetadata, Omission, Query, SandboxCapacity
from shardlift.model.disk import get_low_watermark_headroom
from shardlift.model.values.names import is_wildcard_match
from shardlift.planning.advice.system_indices import is_system_index

MIB = 1 << 20
SAMPLE_BYTES = 64 * MIB
SAMPLE_DOCUMENTS = 20_000
"""The maximum size of the sample taken from one index."""
INDICES_MAX = 40
_SHARDS_MAX = 200
_DATA_MAX = 5 << 30
_PACKAGE_BYTES = 3 << 30  # the vendor's package plus its extracted files
_HEAP_MIN_MIB = 512
_HEAP_MAX_MIB = 1024
_MEMORY_PER_HEAP = 3
_RESERVED_DISK_FRACTION = (
    0.02  # fraction of the disk; on the node's data disk, this is added to the low watermark's reserve
)
_NAMES_MAX = 100
_STREAM = re.compile(r"\.ds-(.{1,255}?)(?:-\d{4}\.\d\d\.\d\d)?-\d{6}")
_PLUGIN_LOGS = ("security-auditlog-", "top_queries-")
_SHAPE_SETTINGS = (
    "index.analysis.",
    "index.similarity.",
    "index.codec",
    "index.version.created",
    "index.sort.",
    "index.mode",
)
_SAMPLE_SETTINGS = (
    "index.analysis.", "index.similarity.", "index.codec", "index.sort.", "index.mode", "index.mapping.", "index.max_",
    "index.query.", "index.knn", "index.highlight.", "index.analyze.", "index.percolator.", "index.routing_path",
    "index.time_series.",
)  # fmt: skip
# A merge between the runs of the two versions would change scores and the order of tied hits.
SANDBOX_INDEX_SETTINGS: Mapping[str, object] = {
    "index.number_of_replicas": 0,
    "index.auto_expand_replicas": "false",
    "index.merge.policy.segments_per_tier": 1000,
    "index.merge.policy.deletes_pct_allowed": 50,
    "index.translog.durability": "async",
    "index.refresh_interval": -1,
}
NOT_RESTORED = (
    "index.routing.allocation.*", "index.lifecycle.*", "index.blocks.*", "index.*index_state_management*",
    "index.*_pipeline", "index.*slowlog*", "index.write.wait_for_active_shards", "index.*_search_replicas",
)  # fmt: skip


def choose_heap_mib(capacity: SandboxCapacity) -> int:
    """Return the sandbox's heap size in MiB. If possible, the sandbox uses at most half of the host's free memory."""
    return max(_HEAP_MIN_MIB, min(_HEAP_MAX_MIB, capacity.memory_bytes // MIB // (2 * _MEMORY_PER_HEAP)))


def compute_reserved_bytes(capacity: SandboxCapacity, settings: ClusterSettings) -> int:
    """Return the bytes that a sandbox must leave free, so that the node's disk stays below its low watermark."""
    low = (
        (get_low_watermark_headroom(settings, capacity.disk_bytes) or capacity.disk_bytes // 5)
        if capacity.shares_data_disk
        else 0
    )
    return low + int(capacity.disk_bytes * _RESERVED_DISK_FRACTION)


def compute_disk_budget(capacity: SandboxCapacity, settings: ClusterSettings) -> int:
    """Return the disk space available for index copies, in bytes."""
    return capacity.free_bytes - compute_reserved_bytes(capacity, settings) - _PACKAGE_BYTES


def describe_capacity_problem(capacity: SandboxCapacity, settings: ClusterSettings) -> str:
    """Describe the host's lack of capacity for a sandbox. Return an empty string if it has enough."""
    if capacity.problem:
        return capacity.problem
    if capacity.memory_bytes < (needed := _HEAP_MIN_MIB * _MEMORY_PER_HEAP * MIB):
        return (
            f"it has {format_size(capacity.memory_bytes)} of free memory, and the sandbox needs {format_size(needed)}"
        )
    if (missing := 4 * SAMPLE_BYTES - compute_disk_budget(capacity, settings)) > 0:
        mark = ", to stay below the node's low watermark" * capacity.shares_data_disk
        return (
            f"its disk at /var/lib has {format_size(capacity.free_bytes)} free, "
            f"and the sandbox needs {format_size(missing)} more{mark}"
        )
    return ""


def is_internal_index(index: ObservedIndex) -> bool:
    """Return whether the index holds internal data of the engine or a plugin.

    OpenSearch marks few of these as system indices, but all their names start with a dot.
    """
    return is_system_index(index) or _get_logical_name(index.name).startswith(".")


def get_search_relevant_settings(index: IndexMetadata) -> dict[str, Any]:
    """Return the index settings that affect query results."""
    return {key: value for key, value in index.settings.items() if key.startswith(_SHAPE_SETTINGS)}


def _get_logical_name(index: str) -> str:
    """Return the data stream name for a backing index, or the index name otherwise."""
    match = _STREAM.fullmatch(index)
    return match[1] if match else index


@dataclass(slots=True)
class IndexCatalog:
    """The indices that a comparison may copy.

    `shapes` maps each index to its shape, a digest of its mappings and search-related settings. Indices with the same
    shape handle queries the same way.
    """

    shapes: dict[str, str] = field(default_factory=dict)
    names: dict[str, set[str]] = field(default_factory=lambda: defaultdict(set))

    def add(self, index: IndexMetadata) -> None:
        settings = get_search_relevant_settings(index)
        mappings = {key: value for key, value in index.mappings.items() if key != "_meta"}
        self.shapes[index.name] = hashlib.sha256(json.dumps([settings, mappings], sort_keys=True).encode()).hexdigest()
        for name in (index.name, _get_logical_name(index.name), *index.aliases):
            self.names[name].add(index.name)

    def resolve_patterns(self, patterns: Sequence[str]) -> set[str]:
        """Resolve index, alias and data stream patterns to index names. An empty list matches all indices."""
        resolved: set[str] = set()
        for pattern in patterns or ("*",):
            plain = "*" if pattern == "_all" else pattern.removeprefix("-")
            matching = [name for name in self.names if is_wildcard_match(name, plain)] if "*" in plain else [plain]
            indices = {index for name in matching for index in self.names.get(name, ())}
            resolved = resolved - indices if pattern.startswith("-") else resolved | indices
        return resolved

    def find_queried_indices(self, queries: Iterable[Query]) -> set[str]:
        return {
            index
            for names in {query.indices for query in queries if query.indices}
            for index in self.resolve_patterns(names)
        }

    def resolve_to_copied_indices(self, patterns: Sequence[str], copied: Collection[str]) -> tuple[str, ...]:
        """Resolve index patterns to the indices that were copied to the sandbox.

        If a matching index was not copied, a copied index with the same mappings and search settings is used instead.
        """
        matched = self.resolve_patterns(patterns)
        matched_copies = matched.intersection(copied)
        missing = {self.shapes[index] for index in matched} - {self.shapes[index] for index in matched_copies}
        others = {self.shapes[index]: index for index in sorted(copied) if self.shapes[index] in missing}
        return tuple(sorted({*matched_copies, *others.values()}))


@dataclass(frozen=True, slots=True)
class IndexSelection:
    """The indices selected for a comparison.

    `fully_restorable` contains the indices that are small enough to restore in full from a snapshot. `omitted` maps
    each omitted index to the reason for omitting it.
    """

    indices: tuple[str, ...]
    fully_restorable: frozenset[str]
    omitted: Mapping[str, str]


def select_indices(
    observation: Observation, catalog: IndexCatalog, patterns: Sequence[str], queried: Collection[str], disk_bytes: int
) -> IndexSelection:
    """Select the indices to copy to the sandbox.

    If `patterns` is given, select all matching indices. Otherwise select one index for each distinct combination of
    mappings and search settings. `queried` lists the indices that the operator's queries use, which take priority.
    """
    sizes = defaultdict[str, int](int)
    for copy in observation.shards:
        sizes[copy.index] += (copy.size_bytes or 0) * copy.primary
    matched = catalog.resolve_patterns(patterns)
    left_out = (
        {}
        if patterns
        else {index.name: reason for index in observation.indices if (reason := describe_index_exclusion(index))}
    )
    groups = defaultdict[str, list[str]](list)
    for name in sorted(matched, reverse=True):
        groups[name if patterns else catalog.shapes[name]].append(name)
    room = disk_bytes // 2 if patterns else min(disk_bytes // 2, _DATA_MAX)  # the engines need space to write too
    share = room // max(1, min(len(groups), INDICES_MAX))

    def rank_index(name: str) -> tuple[bool, bool, int]:
        return name in queried, name in observation.backups and sizes[name] <= share, min(sizes[name], share)

    best = [max(names, key=rank_index) for names in groups.values()]
    left_out |= dict.fromkeys(matched.difference(best), "another index has the same shape")
    chosen: list[str] = []
    for name in sorted(_interleave_index_series(best), key=lambda index: index not in queried):
        if len(chosen) < INDICES_MAX and room >= min(sizes[name], SAMPLE_BYTES):
            chosen.append(name)
            room -= min(sizes[name], SAMPLE_BYTES)
        else:
            left_out[name] = "the size budget is used up"
    whole = set()
    shards = _SHARDS_MAX
    primaries = {index.name: index.primaries for index in observation.indices}
    unknown = {copy.index for copy in observation.shards if copy.primary and copy.size_bytes is None}
    for name in sorted((observation.backups.keys() & chosen) - unknown, key=sizes.__getitem__):
        extra_bytes = max(0, sizes[name] - SAMPLE_BYTES)
        if extra_bytes <= room and primaries[name] <= shards:
            whole.add(name)
            room, shards = room - extra_bytes, shards - primaries[name]
    return IndexSelection(tuple(chosen), frozenset(whole), left_out)


def describe_sandbox_limits(disk_bytes: int) -> str:
    """Describe the limits that `select_indices` applies to explicitly selected indices."""
    return f"{INDICES_MAX} indices, {_SHARDS_MAX} shards and {format_size(disk_bytes // 2)}"


def describe_index_exclusion(index: ObservedIndex, patterns: Sequence[str] = ()) -> str:
    """Return the reason for excluding the index from a comparison, or an empty string.

    `patterns` is the value of `--indices`.
    """
    if is_internal_index(index):
        return "system indices are never copied"
    if index.name.startswith(_PLUGIN_LOGS) and not any(
        pattern != "*" and is_wildcard_match(index.name, pattern) for pattern in patterns
    ):
        return "audit logs and query insights are not application data"
    if index.closed:
        return "it is closed"
    return "it reads from a snapshot" if index.is_searchable_snapshot else ""


def _interleave_index_series(names: Iterable[str]) -> list[str]:
    """Order the indices round-robin across series such as `logs-*`, newest first.

    The daily indices of one series often have many different mappings. Without interleaving, they could use up the size
    budget before any other index is selected.
    """
    series = defaultdict[str, list[str]](list)
    for name in sorted(names, reverse=True):
        series[re.split(r"\d", name, maxsplit=1)[0]].append(name)
    return [name for turn in itertools.zip_longest(*reversed(series.values())) for name in turn if name is not None]


def build_sample_index_body(index: IndexMetadata) -> dict[str, Any]:
    """Build the create-index request body for a sampled copy of the index.

    The copy has at most two shards.
    """
    settings = {key: value for key, value in index.settings.items() if key.startswith(_SAMPLE_SETTINGS)}
    shards = min(int(index.settings.get("index.number_of_shards", 1)), 2)
    mappings = {key: value for key, value in index.mappings.items() if key != "_data_stream_timestamp"}
    return {"settings": {**settings, **SANDBOX_INDEX_SETTINGS, "index.number_of_shards": shards}, "mappings": mappings}


def group_omissions(reasons: Iterable[tuple[Any, str]]) -> tuple[Omission, ...]:
    """Group omitted items, given as names or line numbers, by the reason for their omission.

    An item with line number 0 has no source line, so it is counted but not listed.
    """
    groups = defaultdict[str, list[Any]](list)
    for name, reason in sorted(reasons):
        groups[str(reason)].append(name)
    return tuple(
        Omission(reason, len(names), tuple(dict.fromkeys(str(index) for index in names if index))[:_NAMES_MAX])
        for reason, names in groups.items()
    )
