"""The shard recoveries that a node's rejoin waits for, and whether they make progress."""

import math

from shardlift.execution.context import StepContext
from shardlift.model import CopyState, ObservedHealth
from shardlift.planning.safety import Shard
from shardlift.timing.deadlines import POLL_IDLE_FACTOR

_ROUTING_INTERVAL_S = 10.0


class RecoveryProgress:
    """Tracks the recoveries of the shard copies that existed before the stop.

    Recovering terabytes of data can take hours, so the timeout applies to the time without progress rather than to the
    total duration. In a cluster with lifecycle policies, other copies are always starting or moving. They neither delay
    the node, nor count as its progress.
    """

    def __init__(self, ctx: StepContext) -> None:
        self._ctx = ctx
        self._awaited: frozenset[Shard] | None = None
        self._last_state: object = None
        self._moved_s = ctx.clock.elapsed_s()
        self._read_at_s = 0.0
        self._routing_at_s = -math.inf

    @property
    def is_stalled(self) -> bool:
        return self._ctx.clock.elapsed_s() - self._moved_s >= self._ctx.settings.rejoin_timeout_s

    async def have_finished(self, health: ObservedHealth) -> bool:
        """Return whether no awaited copy is recovering. Unassigned copies are not considered."""
        ctx = self._ctx
        if health.relocating and ctx.plan.to_zone:
            self._awaited, self._routing_at_s = None, -math.inf
            return False
        if not health.initializing or not (ctx.has_policies or health.relocating):
            self._awaited, self._routing_at_s = None, -math.inf
            return not health.initializing
        if (start_s := ctx.clock.elapsed_s()) >= self._routing_at_s or self.is_stalled:
            copies = (copy for copy in await ctx.engine.fetch_shards() if copy.state is CopyState.INITIALIZING)
            self._awaited = frozenset(copy.group for copy in copies if not (copy.is_new and ctx.has_policies))
            took_s = ctx.clock.elapsed_s() - start_s
            self._routing_at_s = start_s + max(POLL_IDLE_FACTOR * took_s, _ROUTING_INTERVAL_S)
        return not self._awaited

    async def update_queue(self, health: ObservedHealth, *, is_queued: bool) -> None:
        """Count the progress of all recoveries, if the missing copies are queued behind them."""
        if is_queued and not health.is_stable:
            await self._read_progress(health, None)

    async def update(self, health: ObservedHealth) -> None:
        await self._read_progress(health, self._awaited)

    async def _read_progress(self, health: ObservedHealth, shards: frozenset[Shard] | None) -> None:
        start_s = self._ctx.clock.elapsed_s()
        if start_s < self._read_at_s and not self.is_stalled:
            return
        recoveries = await self._ctx.engine.fetch_active_recoveries()
        now_s = self._ctx.clock.elapsed_s()
        self._read_at_s = start_s + POLL_IDLE_FACTOR * (now_s - start_s)
        state: object = health.initializing, health.relocating, sum(recovery.bytes for recovery in recoveries)
        if shards is not None:
            own = (recovery for recovery in recoveries if (recovery.index, recovery.shard) in shards)
            state = shards, sum(recovery.bytes for recovery in own)
        if self._last_state != state:
            self._last_state = state
            self._moved_s = now_s
