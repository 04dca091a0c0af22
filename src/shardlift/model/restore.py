"""What a snapshot can bring back, what is in its way, and how far a restore is."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from shardlift.text.remedy import join_remedies

NO_INDICES = "-*"  # selects only the missing templates, pipelines, scripts, policies and aliases


@dataclass(frozen=True, slots=True)
class Contents:
    """What a finished snapshot has. `indices` include those of its data streams. `incomplete`: these lack shards.

    `sizes`: bytes of the primaries by index, None if the engine did not say them in time. `failures`: why shards are
    missing. `feature_states`: the system indices of each Elasticsearch feature.
    """

    indices: tuple[str, ...]
    data_streams: tuple[str, ...] = ()
    incomplete: frozenset[str] = frozenset()
    sizes: Mapping[str, int] | None = None
    failures: tuple[str, ...] = ()
    global_state: bool = True
    feature_states: Mapping[str, tuple[str, ...]] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class RestoreOptions:
    """What a restore may replace. `replace`: existing indices. `confirm`: the name of the target cluster."""

    replace: bool = False
    global_state: bool = False
    feature_states: tuple[str, ...] = ()
    confirm: str = ""


class NameKind(StrEnum):
    """What can have a name in a cluster. They all share one set of names."""

    INDEX = "an index"
    CLOSED = "a closed index"
    ALIAS = "an alias"
    DATA_STREAM = "a data stream"


@dataclass(frozen=True, slots=True)
class RestoreOrder:
    """What an engine is to restore. `names`: of indices and data streams in the snapshot, without patterns.

    `pattern` and `replacement` are those of Java's `replaceAll`, and empty if the names stay. `feature_states`: None
    leaves them to the engine, which restores all of them with the global state.
    """

    repository: str
    snapshot: str
    names: tuple[str, ...]
    aliases: bool = False
    pattern: str = ""
    replacement: str = ""
    global_state: bool = False
    feature_states: tuple[str, ...] | None = None


@dataclass(frozen=True, slots=True)
class ObjectName:
    """`kind`: an `ObjectKind`, or `alias`."""

    kind: str
    name: str


@dataclass(frozen=True, slots=True)
class Missing:
    """Something that the application may need, and that the restore could not provide."""

    kind: str
    name: str
    reason: str
    remedy: str


@dataclass(frozen=True, slots=True)
class Suspension:
    """A lifecycle policy that would have deleted a restored index. `resume`: the request that lets it continue."""

    index: str
    policy: str
    resume: str


@dataclass(frozen=True, slots=True)
class RestoreReport:
    """What a restore did besides restoring indices. `not_needed`: saved objects that a partial restore left out."""

    created: tuple[ObjectName, ...] = ()
    missing: tuple[Missing, ...] = ()
    not_needed: tuple[ObjectName, ...] = ()
    suspended: tuple[Suspension, ...] = ()
    warnings: tuple[str, ...] = ()

    @property
    def commands(self) -> tuple[str, ...]:
        """Return the commands and requests in its remedies and warnings."""
        texts = (*(one.remedy for one in self.missing), *(one.resume for one in self.suspended), *self.warnings)
        return join_remedies(" ", texts).commands


@dataclass(frozen=True, slots=True)
class IndexRestore:
    """An index whose primaries come from a snapshot. Of its `shards`, `left` have not started, and `failed` never will.

    `problem`: the engine's words for a failure, if it has any. `started_at_ms`: 0 until the first shard has begun.
    `node_id`: where it failed.
    """

    index: str
    snapshot: str
    shards: int
    left: int = 0
    failed: int = 0
    done_bytes: int = 0
    started_at_ms: int = 0
    problem: str = ""
    node_id: str = ""


@dataclass(frozen=True, slots=True)
class RestoresSeen:
    """`restored`: an index leaves them once its primaries have moved or restarted. `indices`: all of the cluster."""

    restored: tuple[IndexRestore, ...] = ()
    indices: tuple[str, ...] = ()
