"""Waiting for a node to join, by long-polling the cluster health."""

from collections.abc import Sized
from contextlib import suppress

from shardlift.errors import EngineError
from shardlift.execution.context import StepContext

_LONG_POLL_S = 2.0
# The delay for `StepContext.poll_until_timeout` when each iteration already waits here.
JOIN_POLL_INTERVAL_S = 0.1


async def wait_for_new_member(ctx: StepContext, members: Sized | None) -> bool:
    """Wait up to two seconds for another node to join the cluster, and return whether one did.

    `members`: the current nodes, or None if the cluster did not respond.
    """
    until_s = ctx.clock.elapsed_s() + _LONG_POLL_S
    if members is not None:
        with suppress(EngineError):
            health = await ctx.engine.fetch_health(wait_nodes=len(members) + 1, timeout_s=_LONG_POLL_S)
            if health.nodes > len(members):
                return True
    await ctx.clock.sleep(max(until_s - ctx.clock.elapsed_s(), 0))
    return False
