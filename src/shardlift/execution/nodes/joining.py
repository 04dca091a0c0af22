"""Waits until a node joins, with a long poll of the cluster health."""

from __future__ import annotations

from collections.abc import Sized
from contextlib import suppress

from shardlift.errors import EngineError
from shardlift.execution.context import StepContext

_WAIT_S = 2.0
# For `StepContext.rounds`, if each round waits here.
JOIN_PAUSE_S = 0.1


async def another_joins(ctx: StepContext, members: Sized | None) -> bool:
    """Wait up to two seconds until the cluster has more nodes than these, and return whether it has.

    `members`: None if the cluster has not answered.
    """
    until_s = ctx.clock.elapsed_s() + _WAIT_S
    if members is not None:
        with suppress(EngineError):
            if (await ctx.engine.health(wait_nodes=len(members) + 1, timeout_s=_WAIT_S)).nodes > len(members):
                return True
    await ctx.clock.sleep(max(until_s - ctx.clock.elapsed_s(), 0))
    return False
