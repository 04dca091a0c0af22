"""Waits for retention leases before a node stops in place, so that its copies can later recover by operations."""

from __future__ import annotations

from shardlift.errors import EngineError
from shardlift.execution.context import StepContext
from shardlift.model import RetainedCopy
from shardlift.planning.estimates.lease_wait import behind_again, best_wait_s, copy_rate, copying_s, size_bytes
from shardlift.text.readable import size

_LOOK_S, _SOON_S = 2.0, 0.4  # between two looks, and the same when the renewal is near


async def wait_for_leases(ctx: StepContext) -> tuple[tuple[RetainedCopy, ...], dict[str, object]]:
    """Wait until the node's copies could later catch up by operations. Return those that could not, and evidence.

    The engines renew retention leases every 30 s. If clients write much and the node stops before a renewal, its copies
    lose their leases. Then the engine sends all their files again, and for small copies that is faster than the wait.
    The ETA uses the evidence.
    """
    begun_s, rate, limit_s = ctx.clock.elapsed_s(), 0.0, ctx.settings.retention_lease_timeout_s
    wait_s: float | None = None
    worth_s, look_at_s = 0.0, begun_s
    rebuilt: tuple[RetainedCopy, ...] = ()
    looks: list[tuple[float, tuple[RetainedCopy, ...]]] = []
    async for left_s in ctx.rounds(limit_s, pause_last_s=_SOON_S):
        if not limit_s:  # the operator has disabled this wait
            break
        if left_s and ctx.clock.elapsed_s() < look_at_s:
            continue
        try:
            looks.append((ctx.clock.elapsed_s(), await ctx.engine.retained(ctx.node.name)))
            rebuilt = tuple(one for one in looks[-1][1] if one.rebuilt)
            if rebuilt and not rate:
                rate = copy_rate(await ctx.engine.settings(defaults=True), await ctx.engine.recoveries())
        except EngineError as error:
            await ctx.report({"waiting_for": f"the cluster to respond: {error.message}"})
            continue
        if (wait_s := best_wait_s(rebuilt, rate)) is None:
            break
        # While one index gets new leases, others can fall behind again. Many short waits must pay as a whole.
        worth_s = max(worth_s, copying_s(rebuilt, rate))
        if ctx.clock.elapsed_s() - begun_s > worth_s:
            break
        if wait_s > 2 * _LOOK_S:
            look_at_s = looks[-1][0] + _LOOK_S
        await ctx.report(
            {
                "waiting_for": f"the engine to renew the retention leases of {len(rebuilt)} shard copies, "
                f"which it does every 30 s; otherwise it would copy about {size(size_bytes(rebuilt))} again",
                "lease_wait_s": round(min(ctx.clock.elapsed_s() - begun_s + wait_s, limit_s)),
            }
        )
    if len(looks) <= 1 or not rate:
        return rebuilt, {}
    again = wait_s is not None or behind_again(looks, rate)
    return rebuilt, {"leases_waited_s": round(ctx.clock.elapsed_s() - begun_s, 3), "leases_again": again}
