"""Data types for rebuilding indices on the current version when the next version cannot open them."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from shardlift.model.finding import Finding
from shardlift.model.ism import IsmResumption

WRITE_BLOCK = "index.blocks.write"
FLOOD_BLOCK = "index.blocks.read_only_allow_delete"
HITS_MAX = 1000
"""The most documents that a rebuild asks for in one search. This is also the default of `_reindex`."""
TASKS_INDEX = ".tasks"  # where the engine stores the results of its tasks
BLOCK_RECORD = "index.routing.allocation.exclude.shardlift_write_block"
"""The setting of an original that records that its write block is Shardlift's. Its value is the name of the copy.

Allocation filters are the only index settings with free names, and no node has this attribute. Unlike an alias, a
setting also works for a backing index, and the request that removes the block can remove it too.
"""
UNBLOCKING = {WRITE_BLOCK: None, BLOCK_RECORD: None}


@dataclass(frozen=True, slots=True)
class IndexBody:
    """The definition needed to recreate an index, as returned by `GET INDEX`.

    `settings` has flat `index.*` keys, and `aliases` maps names to their properties. `data_stream` is the data stream
    that the index belongs to, if any.
    """

    name: str
    settings: Mapping[str, Any] = field(default_factory=dict)
    mappings: Mapping[str, Any] = field(default_factory=dict)
    aliases: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    data_stream: str | None = None

    @property
    def is_write_blocked(self) -> bool:
        return str(self.settings.get(WRITE_BLOCK)).lower() == "true"

    @property
    def is_blocked_by_operator(self) -> bool:
        """Whether the index has a write block that no rebuild has added. A lifecycle policy counts as an operator."""
        return self.is_write_blocked and BLOCK_RECORD not in self.settings

    @property
    def uuid(self) -> str:
        return str(self.settings["index.uuid"])

    @property
    def primaries(self) -> int:
        return int(self.settings["index.number_of_shards"])


class DocumentKey(NamedTuple):
    """The identity of a document. IDs are unique only for each routing value, which is empty by default."""

    id: str
    routing: str = ""


@dataclass(frozen=True, slots=True)
class FieldGroup:
    """Fields whose indexed values one search can read.

    `types`: the type of each field, by its full name.
    `nested_path`: the nested field that contains them, if any.
    `by_year`: the only field is a date without readable doc values. Its values are the years whose range query matches.
    `hits_max`, `inner_hits_max`: the limits of the search.
    """

    types: Mapping[str, str]
    nested_path: str | None = None
    by_year: bool = False
    hits_max: int = HITS_MAX
    inner_hits_max: int = 100


class WordProbe(NamedTuple):
    """A search for any of a few words in a text field, whose terms no API returns."""

    field: str
    nested_path: str | None
    words: tuple[str, ...]


class CountProbe(NamedTuple):
    """A search of a whole index for the documents that have a value in a field.

    `counts_values`: also count the field's doc values, of which a document can have several.
    `longer_than`: only a keyword with more characters counts.
    """

    field: str
    nested_path: str | None = None
    counts_values: bool = False
    longer_than: int | None = None


class ValueCount(NamedTuple):
    """The result of a `CountProbe`. `example` is one of the documents, unless they are nested."""

    documents: int = 0
    values: int = 0
    example: DocumentKey | None = None


IndexedValues = Mapping[DocumentKey, Mapping[str, frozenset[str]]]
"""The values of each field of each document, as text."""


@dataclass(frozen=True, slots=True)
class ReindexTask:
    """The progress of a `_reindex` task. `failure` is the reason it ended early, or empty."""

    copied: int
    total: int
    running: bool
    failure: str = ""


@dataclass(frozen=True, slots=True)
class Rebuild:
    """A planned index rebuild.

    `new`: the name of the new index, or None if the documents are not needed and the index is only deleted.
    `size_bytes`: the size of all its shard copies, or None if unknown.
    `blocks_writes`: client writes fail until the new index is complete.
    `uuid`: identifies the old index if the new one has the same name, or if there is no new one.
    `rollover`: the alias or data stream that is rolled over first, because the index is its write index.
    `created_at_s`: the Unix time at which the old index was created, or None if unknown.
    """

    index: str
    new: str | None
    size_bytes: int | None = None
    data_stream: str | None = None
    blocks_writes: bool = True
    uuid: str | None = None
    rollover: str | None = None
    created_at_s: float | None = field(default=None, compare=False)

    @property
    def in_place(self) -> bool:
        """Whether this is a system index, which is rebuilt under its own name."""
        return self.new == self.index

    @property
    def is_renaming(self) -> bool:
        return self.new is not None and not self.in_place


@dataclass(frozen=True, slots=True)
class RebuildResult:
    """The result of a rebuild that has not failed.

    `new`: the index that now has the documents, or None if no index has.
    `warning`: what the operator must know about it, or empty.
    `created_at_s`: see `Rebuild`. It shows which of an upgrade's snapshots should have the old index.
    `ended_at_s`: the Unix time at which it ended, or None in stored results that lack the field.
    """

    index: str
    new: str | None
    warning: str = ""
    created_at_s: float | None = field(default=None, compare=False)
    ended_at_s: float | None = field(default=None, compare=False)


@dataclass(frozen=True, slots=True)
class IsmHandover:
    """What a copy needs in a cluster with ISM policies. It is stored in the copy's marker.

    `exemptions`: the settings that only the copy has, so that no `ism_template` applies to it.
    `resumption`: None if the original has no policy, or has completed it.
    `deletion_ms`: the earliest time at which the policy deletes the original.
    """

    exemptions: Sequence[str]
    resumption: IsmResumption | None = None
    deletion_ms: int | None = None


@dataclass(frozen=True, slots=True)
class PolicyHandover:
    """What a copy needs after the swap to continue the lifecycle of its original. It is stored in the copy's marker.

    `settings`: the policy and its dates.
    `phase`, `action`: where ILM must continue, or None if that is at the start.
    """

    settings: Mapping[str, str] = field(default_factory=dict)
    phase: str | None = None
    action: str | None = None


@dataclass(frozen=True, slots=True)
class ReindexPlan:
    """The index rebuilds required for a target image.

    `findings`: the indices that Shardlift cannot rebuild, each with a remedy.
    `not_in_snapshot`: the indices to rebuild that are not in any snapshot, or None if unknown.
    `repository`, `snapshot_blocker`: where the snapshot before the rebuilds goes, or else why it is impossible.
    `warnings`: what to do before the rebuild, such as extending a role.
    `renamed`: the name of each index that is already rebuilt, by its original name.
    """

    rebuilds: tuple[Rebuild, ...]
    findings: tuple[Finding, ...] = ()
    not_in_snapshot: tuple[str, ...] | None = None
    repository: str = ""
    snapshot_blocker: Finding | None = None
    warnings: tuple[Finding, ...] = ()
    renamed: Mapping[str, str] = field(default_factory=dict)
