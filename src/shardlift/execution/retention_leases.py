"""Retention leases: before a node stops in place, the engine should know which operations its copies have."""

from __future__ import annotations

from shardlift.errors import EngineError
from shardlift.execution.context import StepContext
from shardlift.model import RetainedCopy
from shardlift.planning.lease_wait import LEASES_RENEWED_S, behind_again, copy_rate, size_bytes, wait_pays
from shardlift.readable import size


async def wait_for_leases(ctx: StepContext) -> tuple[tuple[RetainedCopy, ...], dict[str, object]]:
    """Wait until the node's copies could later catch up by operations. Return those that could not, and evidence.

    The engines renew retention leases every 30 s. If clients write much and the node stops before a renewal, its copies
    lose their leases. Then the engine sends all their files again, and for small copies that is faster than the wait.
    The ETA uses the evidence.
    """
    begun_s, rate = ctx.clock.elapsed_s(), 0.0
    rebuilt: tuple[RetainedCopy, ...] = ()
    looks: list[tuple[float, tuple[RetainedCopy, ...]]] = []
    async for _ in ctx.rounds(ctx.settings.retention_lease_timeout_s):
        try:
            looks.append((ctx.clock.elapsed_s(), await ctx.engine.retained(ctx.node.name)))
            rebuilt = tuple(one for one in looks[-1][1] if one.rebuilt)
            if rebuilt and not rate:
                rate = copy_rate(await ctx.engine.settings(defaults=True), await ctx.engine.recoveries())
        except EngineError as error:
            await ctx.report({"waiting_for": f"the cluster to answer: {error.message}"})
            continue
        if not rebuilt or not wait_pays(rebuilt, rate):
            break
        await ctx.report(
            {
                "waiting_for": f"the engine to renew the retention leases of {len(rebuilt)} shard copies, as it does "
                f"every 30 s; without that it would copy about {size(size_bytes(rebuilt))} again",
                "lease_wait_s": min(LEASES_RENEWED_S, ctx.settings.retention_lease_timeout_s),
            }
        )
    if len(looks) <= 1 or not rate:
        return rebuilt, {}
    again = wait_pays(rebuilt, rate) or behind_again(looks, rate)
    return rebuilt, {"leases_waited_s": round(ctx.clock.elapsed_s() - begun_s, 3), "leases_again": again}
