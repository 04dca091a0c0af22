"""Waiting for retention leases before an in-place stop, so that copies can use operation-based recovery."""

from __future__ import annotations

from shardlift.errors import EngineError
from shardlift.execution.context import StepContext
from shardlift.model import RetainedCopy
from shardlift.planning.estimates.lease_wait import behind_again, best_wait_s, copy_rate, copying_s, size_bytes
from shardlift.text.readable import size

_LOOK_S, _SOON_S = 2.0, 0.4  # poll intervals: normal, and shortly before a renewal


async def wait_for_leases(ctx: StepContext) -> tuple[tuple[RetainedCopy, ...], dict[str, object]]:
    """Wait until the node's shard copies qualify for operation-based recovery.

    The engines renew retention leases every 30 s. If the node stops before a renewal under heavy writes, its copies
    lose their leases and the engine resends all their files. For small copies, that is faster than waiting.

    Returns the copies that still do not qualify, and evidence for the ETA.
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
        # While one index renews its leases, others can fall behind again. The total wait must not exceed the copying
        # time that it saves.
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
