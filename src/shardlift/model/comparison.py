"""Data types for comparing the responses of two engine versions on the same data.

`Comparison` and its parts are stored, and contain no values from documents or queries. `Query`, `Request`, `Reply` and
`Example` do contain such values, and exist only in memory.
"""

from collections.abc import Collection, Mapping
from dataclasses import astuple, dataclass, field
from enum import StrEnum, auto
from typing import Any

from shardlift.model.defaults import ChangedDefault

_RESULT_AFFECTING_SETTINGS = (
    "search.max_buckets", "search.allow_expensive_queries", "search.concurrent_segment_search.", "script.",
    "search.aggs.", "indices.query.", "indices.id_field_data.", "indices.analysis.", "node.store.allow_mmap",
    "search.query.max_query_string_length",
)  # fmt: skip


def can_affect_results(setting: str) -> bool:
    """Return whether a node or cluster setting can affect query results, and so must be copied to the sandbox."""
    return setting.startswith(_RESULT_AFFECTING_SETTINGS)


class Origin(StrEnum):
    """The origin of a query: the operator's file, captured from the running cluster, or generated from mappings."""

    FILE = auto()
    CAUGHT = auto()
    MADE = auto()


class Source(StrEnum):
    """The category of a compared request. The last three subdivide `Origin.MADE`, whose public value cannot change.

    `OBJECTS` covers scripts, pipelines, templates and aliases. `DOCUMENTS` covers stored documents that are indexed and
    analyzed again.
    """

    FILE = auto()
    CAPTURED = auto()
    OBJECTS = auto()
    DOCUMENTS = auto()
    GENERATED = auto()


APPLICATION = frozenset(Source) - {Source.GENERATED}
SOURCES = {Origin.FILE: Source.FILE, Origin.CAUGHT: Source.CAPTURED, Origin.MADE: Source.GENERATED}


class Change(StrEnum):
    """The kinds of differences between two versions, most severe first."""

    START = auto()
    FAILS = auto()
    WRITE = auto()
    TOTAL = auto()
    MATCHES = auto()
    TOKENS = auto()
    ORDER = auto()
    BUCKETS = auto()
    FORMAT = auto()
    SCORES = auto()
    WARNING = auto()
    SLOWER = auto()

    @property
    def rank(self) -> int:
        return list(Change).index(self)

    @property
    def breaks(self) -> bool:
        """Whether the change causes failures or makes queries match different documents."""
        return self.rank < Change.ORDER.rank

    @property
    def alters_results(self) -> bool:
        return self.rank < Change.SCORES.rank


@dataclass(frozen=True, slots=True)
class Query:
    """A query that is sent to both engine versions.

    `indices`: index names or patterns, or empty for all indices.
    `endpoint`: the segments of the request path that follow the indices.
    `label`, `field`: the feature and the field that a generated query tests.
    `line`: the line number in the operator's query file.
    `volatile`: whether the hits can vary even on the same version.
    `logged`: whether the query comes from a slow log.
    `objects`: the labels of the stored objects that the query uses.
    `scripts`: the script source of those objects.
    `template_settings`: with `creates_index`, the names of the settings in the tested template and its components.
    """

    origin: Origin
    indices: tuple[str, ...]
    body: Mapping[str, Any]
    endpoint: tuple[str, ...] = ("_search",)
    params: Mapping[str, str] = field(default_factory=dict)
    label: str = ""
    field: str = ""
    line: int = 0
    volatile: bool = False
    logged: bool = False
    objects: tuple[str, ...] = ()
    scripts: str = ""
    creates_index: bool = False
    template_settings: frozenset[str] = frozenset()

    @property
    def source(self) -> Source:
        if self.origin is Origin.MADE and self.objects:
            return Source.OBJECTS
        return Source.DOCUMENTS if self.is_write or self.endpoint == ("_analyze",) else SOURCES[self.origin]

    @property
    def is_pipeline_simulation(self) -> bool:
        """Whether the query runs documents through an ingest pipeline."""
        return (self.endpoint[0], self.endpoint[-1]) == ("_ingest", "_simulate")

    @property
    def is_validation_only(self) -> bool:
        """Whether the query only validates an ingest pipeline definition, without input documents."""
        return self.is_pipeline_simulation and self.volatile

    @property
    def is_write(self) -> bool:
        """Whether this is a generated write request that reindexes an existing document."""
        return self.origin is Origin.MADE and self.endpoint[0] == "_doc"


@dataclass(frozen=True, slots=True)
class Request:
    """A request to the sandbox. `path` includes the query string, and a string `body` is newline-delimited JSON."""

    method: str
    path: str
    body: Mapping[str, Any] | str | None = None


@dataclass(frozen=True, slots=True)
class Reply:
    """A response from the sandbox.

    `status` is 0 if no complete response arrived. `body` is decoded JSON, and `warnings` holds the Warning headers.
    """

    status: int = 0
    body: Any = None
    warnings: tuple[str, ...] = ()
    too_large: bool = False


@dataclass(frozen=True, slots=True)
class SandboxCapacity:
    """The resources available for a sandbox on a host.

    `problem`: why the host cannot run a sandbox.
    `installed`: the installed release, such as `opensearch:2.19.4`.
    `shares_data_disk`: the sandbox would share a disk with the node's data.
    `repositories`: the directories in `path.repo`.
    """

    problem: str = ""
    installed: str = ""
    memory_bytes: int = 0
    free_bytes: int = 0
    disk_bytes: int = 0
    shares_data_disk: bool = False
    repositories: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class IndexMetadata:
    """An index definition from the cluster state, with flat settings."""

    name: str
    settings: Mapping[str, Any]
    mappings: Mapping[str, Any]
    aliases: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class CopiedIndex:
    """An index copied to the sandbox.

    `snapshot`: empty if its documents were sampled.
    `total_documents`: the documents in the cluster, and at least those in the copy. None if unknown.
    """

    index: str
    documents: int
    snapshot: str = ""
    total_documents: int | None = None


def sum_total_documents(copied: Collection[CopiedIndex]) -> int | None:
    totals = [index.total_documents for index in copied]
    return None if None in totals else sum(filter(None, totals))


@dataclass(frozen=True, slots=True)
class DataCoverage:
    """The share of the cluster's data that a comparison used.

    `documents`, `total_documents`: the sums for the copied indices.
    `total_indices`: the application's indices, or those that the operator selected.
    `obstacles`: why no comparison can restore all of them.
    `needs_snapshot`, `needs_all_indices`: whether a new snapshot, and selecting all indices, would add data.
    """

    documents: int
    total_documents: int | None
    indices: int
    total_indices: int
    complete: bool
    obstacles: tuple[str, ...] = ()
    needs_snapshot: bool = False
    needs_all_indices: bool = False


@dataclass(frozen=True, slots=True)
class Omission:
    """Indices or query file lines that were skipped for the same reason. `names` lists only the first few."""

    reason: str
    count: int
    names: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Difference:
    """A group of queries whose results differ for the same reason.

    `queries`: the number of queries, by origin.
    `lines`: their line numbers in the operator's query file.
    `shape`, `old`, `new`: an example query and its two responses, with values removed.
    `scoring`: whether the difference concerns scores and the resulting order.
    `sources`: the number of queries, by source. It is empty if the stored record does not have this field.
    """

    change: Change
    title: str
    old: str
    new: str
    remedy: str
    shape: str = ""
    queries: Mapping[Origin, int] = field(default_factory=dict)
    indices: tuple[str, ...] = ()
    fields: tuple[str, ...] = ()
    lines: tuple[int, ...] = ()
    objects: tuple[str, ...] = ()
    sources: Mapping[Source, int] = field(default_factory=dict)
    scoring: bool = False

    @property
    def counts_by_source(self) -> Mapping[Source, int]:
        overrides = {Origin.MADE: Source.DOCUMENTS} if self.change in {Change.WRITE, Change.TOKENS} else {}
        return self.sources or {(SOURCES | overrides)[origin]: count for origin, count in self.queries.items()}

    @property
    def affects_application(self) -> bool:
        return self.counts_by_source.keys() != {Source.GENERATED}

    @property
    def alters_results(self) -> bool:
        return self.change.alters_results and not self.scoring


@dataclass(frozen=True, slots=True)
class Tally:
    """Request counts for a comparison.

    The `compared` count includes the `different`, `rescored` and `warned` requests. A request can be in more than one
    of these three categories.
    """

    compared: int = 0
    different: int = 0
    rescored: int = 0
    warned: int = 0
    not_compared: int = 0


@dataclass(frozen=True, slots=True)
class Example:
    """An example request and its responses for a `Difference`, including the actual values."""

    request: str
    old: str
    new: str


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a comparison.

    `compared` counts the queries sent to both versions, by origin. `notes` has further information for the operator.
    """

    copied: tuple[CopiedIndex, ...] = ()
    indices_left_out: tuple[Omission, ...] = ()
    queries_left_out: tuple[Omission, ...] = ()
    compared: Mapping[Origin, int] = field(default_factory=dict)
    differences: tuple[Difference, ...] = ()
    notes: tuple[str, ...] = ()
    tallies: Mapping[Source, Tally] = field(default_factory=dict)
    objects_left_out: tuple[Omission, ...] = ()
    coverage: DataCoverage | None = None
    changed_defaults: tuple[ChangedDefault, ...] | None = None  # None if they were not compared

    @property
    def ok(self) -> bool:
        """Whether at least one query was compared and no breaking change was found.

        The failure conditions in `Comparison.fail_on` do not affect this value.
        """
        return bool(self.compared) and not any(difference.change.breaks for difference in self.differences)

    @property
    def has_startup_failure(self) -> bool:
        return any(difference.change is Change.START for difference in self.differences)

    def sum_tallies(self, sources: Collection[Source]) -> Tally:
        rows = [astuple(tally) for source, tally in self.tallies.items() if source in sources]
        return Tally(*map(sum, zip(*rows, strict=True)))


@dataclass(frozen=True, slots=True)
class Comparison:
    """A requested comparison of two releases, with its outcome once available.

    `source`, `target`: the releases, such as `opensearch:2.19.4`.
    `node`: the node whose host runs the sandbox.
    `patterns`: index patterns. If empty, one index is selected from each group of indices with the same structure.
    `listen_s`: how long to capture queries, or None to capture while the sandbox starts.
    `file_digest`: the digest of the operator's queries, or empty if there are none.
    `unread`: the lines that could not be parsed as queries.
    `fail_on`: the finding types that make the comparison's gate fail, if any.
    `file_notes`: notes about the parts of query file entries that are not used.
    `file_path`: the query file's path on the client, if known. It is only printed, and never opened.
    `is_node_requested`: whether the operator chose `node`.
    """

    source: str
    target: str
    node: str
    patterns: tuple[str, ...] = ()
    listen_s: float | None = None
    file_digest: str = ""
    unread: tuple[Omission, ...] = ()
    outcome: Outcome | None = None
    fail_on: tuple[str, ...] = ()
    file_notes: tuple[str, ...] = field(default=(), compare=False)
    file_path: str = field(default="", compare=False)
    is_node_requested: bool = field(default=False, compare=False)
