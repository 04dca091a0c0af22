"""Stall detection for shard copies that an evacuation is waiting for.

Each shard has its own timer, so that other indices cannot reset it. A timer pauses while the wait has a cause that ends
by itself, such as a recovery or a snapshot. Only the relocation of an awaited copy resets it.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable

from shardlift.errors import EngineError
from shardlift.execution.context import StepContext, StepFailedError
from shardlift.messages.formatting import format_names
from shardlift.model import CopyState, Explanation, ShardCopy
from shardlift.planning.safety import Shard, format_shard_names

FAILING_SHARD_REMEDY = 'search the elected master\'s log for "failing shard", fix the cause, then try again'
_RECOVERY_READ_INTERVAL_S = 60.0
_RELOCATIONS_MAX = 5


class StallTimers:
    """Measures how long each shard has been stalled. Losing the timers in a crash only delays stall detection."""

    def __init__(self, ctx: StepContext) -> None:
        self._clock = ctx.clock
        self._stalled_s: dict[Shard, float] = defaultdict(float)
        self._counted_until_s: dict[Shard, float] = {}

    def record(self, stalled: Iterable[Shard], observed_s: float) -> None:
        """Run the timers of these shards, and pause all others. `observed_s` is when the poll started reading."""
        earlier, now_s = self._counted_until_s, self._clock.elapsed_s()
        self._counted_until_s = {shard: max(earlier.get(shard, now_s), observed_s) for shard in stalled}
        for shard, until_s in self._counted_until_s.items():
            self._stalled_s[shard] += until_s - earlier.get(shard, until_s)

    def pause(self) -> None:
        self._counted_until_s = {}

    def reset(self) -> None:
        self.pause()
        self._stalled_s.clear()

    def find_expired(self, timeout_s: float) -> frozenset[Shard]:
        """Return the shards that are stalled now, and have been for at least `timeout_s` in total."""
        stalled_s = {shard: self._stalled_s[shard] for shard in self._counted_until_s}
        return frozenset(shard for shard, total_s in stalled_s.items() if total_s and total_s >= timeout_s)


class RelocationAttempts:
    """Detects a relocation that keeps failing, which the routing table hides because the engine restarts it."""

    def __init__(self, ctx: StepContext) -> None:
        self._ctx = ctx
        self._read_at_s = ctx.clock.elapsed_s() + _RECOVERY_READ_INTERVAL_S
        self._attempts: dict[Shard, set[str]] = defaultdict(set)

    async def raise_if_failing(self, shards: Iterable[ShardCopy]) -> None:
        """Raise StepFailedError if one of these copies has started to relocate too often. Call it on every poll."""
        ctx = self._ctx
        moving = {(copy.group, copy.relocating_to) for copy in shards if copy.state is CopyState.RELOCATING}
        if not moving or ctx.clock.elapsed_s() < self._read_at_s:
            return
        self._read_at_s = ctx.clock.elapsed_s() + _RECOVERY_READ_INTERVAL_S
        try:
            recoveries = await ctx.engine.fetch_active_recoveries()
        except EngineError:  # the evacuation's own timeout still applies
            return
        for recovery in recoveries:
            if ((shard := (recovery.index, recovery.shard)), recovery.target) in moving:
                self._attempts[shard].add(recovery.key)
        if failing := [shard for shard, attempts in self._attempts.items() if len(attempts) > _RELOCATIONS_MAX]:
            raise make_failing_relocation_error(failing)


def make_failing_relocation_error(shards: Collection[Shard]) -> StepFailedError:
    return StepFailedError(
        f"the relocation of {format_names(format_shard_names(shards))} keeps failing", remedy=FAILING_SHARD_REMEDY
    )


def find_recovering_shards(shards: Iterable[ShardCopy], down: Collection[str]) -> frozenset[Shard]:
    """Return the shards that are about to get a started copy on a node that stays up."""
    return frozenset(
        copy.group
        for copy in shards
        if copy.state is CopyState.INITIALIZING and copy.node not in down and not copy.search_only
    )


async def find_queued_shards(ctx: StepContext, explained: Iterable[Explanation]) -> frozenset[Shard]:
    """Return the throttled shards that wait for a snapshot or for other recoveries.

    Throttling without either never ends, for example if the limit on concurrent recoveries is 0.
    """
    throttled = [reason for reason in explained if reason.can_move == "throttled"]
    if not throttled:
        return frozenset()
    health = await ctx.engine.fetch_health()
    return frozenset(
        reason.group
        for reason in throttled
        if health.relocating
        or health.initializing
        or any(d.decider == "snapshot_in_progress" for d in reason.decisions)
    )


async def explain_copies(ctx: StepContext, copies: Iterable[ShardCopy]) -> list[Explanation] | None:
    """Return the engine's explanations, or None if a copy has been moved or deleted since the caller read it."""
    explained = []
    for copy in copies:
        try:
            explained.append(await ctx.engine.explain_allocation(copy))
        except EngineError:
            if copy in await ctx.engine.fetch_shards():
                raise
            return None
    return explained
