"""A comparison of the answers of two versions on the same data.

`Comparison` and its parts are stored, and have no value of a document or a query. `Query`, `Request`, `Reply` and
`Example` have such values, and exist only in memory.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import astuple, dataclass, field
from enum import StrEnum, auto
from typing import Any

_OF_ANSWERS = (
    "search.max_buckets", "search.allow_expensive_queries", "search.concurrent_segment_search.", "script.",
    "search.aggs.", "indices.query.", "indices.id_field_data.", "indices.analysis.", "node.store.allow_mmap",
)  # fmt: skip


def decides_answers(setting: str) -> bool:
    """Return whether the sandbox needs this setting of a node or a cluster."""
    return setting.startswith(_OF_ANSWERS)


class Origin(StrEnum):
    """Where a query comes from: the operator's file, the running cluster, or the mappings."""

    FILE = auto()
    CAUGHT = auto()
    MADE = auto()


class Source(StrEnum):
    """What a request tests. The last three divide `Origin.MADE`, whose values are promised.

    `OBJECTS`: scripts, pipelines, templates and aliases. `DOCUMENTS`: stored ones, indexed and analyzed again.
    """

    FILE = auto()
    CAPTURED = auto()
    OBJECTS = auto()
    DOCUMENTS = auto()
    GENERATED = auto()


APPLICATION = frozenset(Source) - {Source.GENERATED}
SOURCES = {Origin.FILE: Source.FILE, Origin.CAUGHT: Source.CAPTURED, Origin.MADE: Source.GENERATED}


class Change(StrEnum):
    """What differs, the worst first."""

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
        """Whether something fails, or finds other documents."""
        return self.rank < Change.ORDER.rank

    @property
    def alters_results(self) -> bool:
        return self.rank < Change.SCORES.rank


@dataclass(frozen=True, slots=True)
class Query:
    """What both versions get. `indices`: names or patterns, none for all. `endpoint`: the rest of the path.

    `label`, `field`: what a made query tries. `line`: in the operator's file. `volatile`: its hits vary anyway.
    `logged`: it is from a slow log. `objects`: labels of the stored objects that it uses. `scripts`: their source.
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

    @property
    def source(self) -> Source:
        if self.origin is Origin.MADE and self.objects:
            return Source.OBJECTS
        return Source.DOCUMENTS if self.writes or self.endpoint == ("_analyze",) else SOURCES[self.origin]

    @property
    def simulates(self) -> bool:
        """Whether it runs documents through an ingest pipeline."""
        return (self.endpoint[0], self.endpoint[-1]) == ("_ingest", "_simulate")

    @property
    def only_validates(self) -> bool:
        """Whether it has the definition of an ingest pipeline, but no input."""
        return self.simulates and self.volatile

    @property
    def writes(self) -> bool:
        """Whether it is a stored document that is written again."""
        return self.origin is Origin.MADE and self.endpoint[0] == "_doc"


@dataclass(frozen=True, slots=True)
class Request:
    """A request to the sandbox. `path` has the parameters, too. A text as `body` has lines of JSON."""

    method: str
    path: str
    body: Mapping[str, Any] | str | None = None


@dataclass(frozen=True, slots=True)
class Reply:
    """`status` is 0 if no whole answer has arrived. `body`: decoded JSON. `warnings`: the texts of those headers."""

    status: int = 0
    body: Any = None
    warnings: tuple[str, ...] = ()
    too_large: bool = False


@dataclass(frozen=True, slots=True)
class Room:
    """What a host has for a sandbox. `problem`: why it can have none. `installed`: such as `opensearch:2.19.4`.

    `beside_data`: the sandbox would be on a disk of the node's data. `repositories`: folders of `path.repo`.
    """

    problem: str = ""
    installed: str = ""
    memory_bytes: int = 0
    free_bytes: int = 0
    disk_bytes: int = 0
    beside_data: bool = False
    repositories: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Described:
    """An index as the cluster state has it. `settings` are flat."""

    name: str
    settings: Mapping[str, Any]
    mappings: Mapping[str, Any]
    aliases: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Copied:
    """An index in the sandbox. `snapshot`: empty for a sample."""

    index: str
    documents: int
    snapshot: str = ""


@dataclass(frozen=True, slots=True)
class Omitted:
    """Indices, or lines of the operator's file, that were left out for one reason. `names`: the first of `count`."""

    reason: str
    count: int
    names: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Difference:
    """All queries that differ for one cause. `queries`: how many, by their origin. `lines`: in the operator's file.

    `shape`, `old` and `new` are one of them and its answers, without values. `scoring`: the finding about scores and
    the order that follows from them. `sources`: empty in the records of 1f3a1b29.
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
    def by_source(self) -> Mapping[Source, int]:
        of_data = {Origin.MADE: Source.DOCUMENTS} if self.change in {Change.WRITE, Change.TOKENS} else {}
        return self.sources or {(SOURCES | of_data)[origin]: count for origin, count in self.queries.items()}

    @property
    def affects_application(self) -> bool:
        return self.by_source.keys() != {Source.GENERATED}

    @property
    def alters_results(self) -> bool:
        return self.change.alters_results and not self.scoring


@dataclass(frozen=True, slots=True)
class Tally:
    """Numbers of requests. `different`, `rescored` and `warned` are among the `compared` ones, and may overlap."""

    compared: int = 0
    different: int = 0
    rescored: int = 0
    warned: int = 0
    not_compared: int = 0


@dataclass(frozen=True, slots=True)
class Example:
    """The example of a `Difference` with its values."""

    request: str
    old: str
    new: str


@dataclass(frozen=True, slots=True)
class Outcome:
    """`compared`: how many queries both versions got, by their origin. `notes`: what else the operator must know."""

    copied: tuple[Copied, ...] = ()
    indices_left_out: tuple[Omitted, ...] = ()
    queries_left_out: tuple[Omitted, ...] = ()
    compared: Mapping[Origin, int] = field(default_factory=dict)
    differences: tuple[Difference, ...] = ()
    notes: tuple[str, ...] = ()
    tallies: Mapping[Source, Tally] = field(default_factory=dict)
    objects_left_out: tuple[Omitted, ...] = ()

    @property
    def ok(self) -> bool:
        """The verdict without a gate."""
        return bool(self.compared) and not any(one.change.breaks for one in self.differences)

    @property
    def failed_to_start(self) -> bool:
        return any(one.change is Change.START for one in self.differences)

    def total(self, sources: Collection[Source]) -> Tally:
        rows = [astuple(tally) for source, tally in self.tallies.items() if source in sources]
        return Tally(*map(sum, zip(*rows, strict=True)))


@dataclass(frozen=True, slots=True)
class Comparison:
    """What an operator has asked for, and its `outcome` once it has one. Releases are such as `opensearch:2.19.4`.

    `node`: the sandbox is on its host. `patterns`: of indices; none for one of each shape. `listen_s`: None while the
    sandbox starts. `file_digest`: of the operator's queries, empty without any. `unread`: the lines that are no query.
    `fail_on`: the selectors of the gate, if there is one.
    """

    source: str
    target: str
    node: str
    patterns: tuple[str, ...] = ()
    listen_s: float | None = None
    file_digest: str = ""
    unread: tuple[Omitted, ...] = ()
    outcome: Outcome | None = None
    fail_on: tuple[str, ...] = ()
