"""Indices that Shardlift rebuilds on the present version, because the next version cannot open them."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from shardlift.model.finding import Finding

WRITE_BLOCK = "index.blocks.write"


@dataclass(frozen=True, slots=True)
class IndexBody:
    """Everything that it takes to create an index again, as `GET INDEX` returns it.

    `settings` are flat `index.*` keys. `aliases` have their properties by name. `data_stream`: the one it belongs to.
    """

    name: str
    settings: Mapping[str, Any] = field(default_factory=dict)
    mappings: Mapping[str, Any] = field(default_factory=dict)
    aliases: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    data_stream: str | None = None

    @property
    def blocked(self) -> bool:
        """Whether the engine refuses to write documents."""
        return str(self.settings.get(WRITE_BLOCK)).lower() == "true"

    @property
    def primaries(self) -> int:
        return int(self.settings["index.number_of_shards"])


@dataclass(frozen=True, slots=True)
class ReindexTask:
    """The engine's work on a `_reindex`. `failure`: why it ended early, empty if it did not."""

    copied: int
    total: int
    running: bool
    failure: str = ""


@dataclass(frozen=True, slots=True)
class Rebuild:
    """An index to build again as the index `new`. None: Shardlift only deletes it, because nobody needs its documents.

    `size_bytes`: of all its shard copies, None if unknown. `blocks_writes`: clients that write to it get errors until
    the new index is complete.
    """

    index: str
    new: str | None
    size_bytes: int | None = None
    data_stream: str | None = None
    blocks_writes: bool = True


@dataclass(frozen=True, slots=True)
class ReindexPlan:
    """What a target image needs. `findings`: the indices that Shardlift cannot build again, each with its remedy.

    `not_in_snapshot`: the indices to rebuild that no snapshot contains; None if that is unknown.
    """

    rebuilds: tuple[Rebuild, ...]
    findings: tuple[Finding, ...] = ()
    not_in_snapshot: tuple[str, ...] | None = None
