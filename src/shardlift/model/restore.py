"""What a snapshot can bring back, what is in its way, and how far a restore is."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum


@dataclass(frozen=True, slots=True)
class Contents:
    """What a finished snapshot has. `indices` include those of its data streams. `incomplete`: these lack shards.

    `sizes`: bytes of the primaries by index, None if the engine did not say them in time.
    """

    indices: tuple[str, ...]
    data_streams: tuple[str, ...] = ()
    incomplete: frozenset[str] = frozenset()
    sizes: Mapping[str, int] | None = None


class NameKind(StrEnum):
    """What can have a name in a cluster. They all share one set of names."""

    INDEX = "an index"
    CLOSED = "a closed index"
    ALIAS = "an alias"
    DATA_STREAM = "a data stream"


@dataclass(frozen=True, slots=True)
class RestoreOrder:
    """What an engine is to restore. `names`: of indices and data streams in the snapshot, without patterns.

    `pattern` and `replacement` are those of Java's `replaceAll`, and empty if the names stay.
    """

    repository: str
    snapshot: str
    names: tuple[str, ...]
    aliases: bool = False
    pattern: str = ""
    replacement: str = ""


@dataclass(frozen=True, slots=True)
class IndexRestore:
    """An index whose primaries come from a snapshot. Of its `shards`, `left` have not started, and `failed` never will.

    `problem`: the engine's words for a failure, if it has any. `started_at_ms`: 0 until the first shard has begun.
    """

    index: str
    snapshot: str
    shards: int
    left: int = 0
    failed: int = 0
    done_bytes: int = 0
    started_at_ms: int = 0
    problem: str = ""


@dataclass(frozen=True, slots=True)
class RestoresSeen:
    """`restored`: an index leaves them once its primaries have moved or restarted. `indices`: all of the cluster."""

    restored: tuple[IndexRestore, ...] = ()
    indices: tuple[str, ...] = ()
