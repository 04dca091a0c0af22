"""The shard copies on a waiting canary, and the replicas that are missing while it waits."""

import asyncio
import math
from collections import Counter
from collections.abc import Collection, Mapping
from typing import Self

from shardlift.errors import EngineError
from shardlift.execution.context import StepContext
from shardlift.messages.formatting import format_names, pluralize
from shardlift.model import ShardCopy
from shardlift.model.wait import IS_REPLICATED, SINGLE_COPIES
from shardlift.planning.safety import Shard, format_shard_names
from shardlift.timing.deadlines import POLL_IDLE_FACTOR

_HELD = "copies_held"
_MISSING = "missing_replicas"
_INTERVAL_MIN_S = 15.0
_COPIES_PER_SECOND = 30  # at about 100 bytes for each copy, this reads 260 MB a day
_PATIENCE_S = 2.0
_PATIENCE_STEP_S = 0.05


class CanaryShards:
    """Reads the routing table in the background, because a slow read must not delay the news of the canary's death.

    `held`: the number of copies on the canary, or None if unknown. It has some only if it was started manually after
    its task had failed.
    `missing`: a description of the unassigned replicas, if any.
    `single`: a description of the replicated indices that are down to one copy, if any. An auto-expanded index is green
    without its replica, so only the plan knows that it had one.

    They keep their values if a read fails. They start with those in `earlier`, the evidence of an earlier process.
    """

    def __init__(self, ctx: StepContext, earlier: Mapping[str, object]) -> None:
        self._ctx = ctx
        self._reading: asyncio.Task[None] | None = None
        self._read_at_s = -math.inf
        self.held = int(str(earlier[_HELD])) if _HELD in earlier else None
        self.missing = str(earlier.get(_MISSING, ""))
        self.single = str(earlier.get(SINGLE_COPIES, ""))
        self._is_replicated = bool(earlier.get(IS_REPLICATED))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        if self._reading is not None:
            self._reading.cancel()
            await asyncio.wait({self._reading})
            if not self._reading.cancelled():
                self._reading.result()

    @property
    def evidence(self) -> dict[str, object]:
        held = {} if self.held is None else {_HELD: self.held}
        copies = {_MISSING: self.missing, SINGLE_COPIES: self.single, IS_REPLICATED: self._is_replicated}
        return {**held, **{key: value for key, value in copies.items() if value}}

    async def refresh(self) -> None:
        """Start a read if one is due, and wait a moment for it."""
        clock = self._ctx.clock
        if self._reading is None and clock.elapsed_s() >= self._read_at_s:
            self._reading = asyncio.create_task(self._read())
            end_s = clock.elapsed_s() + _PATIENCE_S
            while not self._reading.done() and clock.elapsed_s() < end_s:
                await clock.sleep(_PATIENCE_STEP_S)
        if self._reading is not None and self._reading.done():
            reading, self._reading = self._reading, None
            reading.result()

    async def _read(self) -> None:
        ctx = self._ctx
        start_s = ctx.clock.elapsed_s()
        try:
            shards = await ctx.engine.fetch_shards()
        except EngineError:
            shards = ()
        else:
            self.held = sum(copy.node == ctx.node.name for copy in shards)
            started = Counter(copy.group for copy in shards if copy.is_serving)
            self.missing = _describe_missing_replicas(shards)
            self.single = _describe_single_copies(shards, started, ctx.plan.single_copy_indices)
            self._is_replicated = all(started[copy.group] > 1 for copy in shards)
        pause_s = max(POLL_IDLE_FACTOR * (ctx.clock.elapsed_s() - start_s), len(shards) / _COPIES_PER_SECOND)
        self._read_at_s = start_s + max(_INTERVAL_MIN_S, pause_s)


def _describe_missing_replicas(shards: tuple[ShardCopy, ...]) -> str:
    missing = [copy.group for copy in shards if copy.node is None and not copy.primary]
    if not missing:
        return ""
    return (
        f"{pluralize(len(missing), 'replica is', 'replicas are')} unassigned until then "
        f"({format_names(format_shard_names(set(missing)))})"
    )


def _describe_single_copies(shards: tuple[ShardCopy, ...], started: Counter[Shard], planned: Collection[str]) -> str:
    replicated = {*planned, *(copy.index for copy in shards if not copy.primary and not copy.search_only)}
    names = sorted({index for (index, _), count in started.items() if count == 1 and index in replicated})
    if not names:
        return ""
    return f"{pluralize(len(names), 'index has', 'indices have')} only one copy of a shard: {format_names(names)}"
