"""Waiting for retention leases before an in-place stop, so that copies can use operation-based recovery."""

from shardlift.errors import EngineError
from shardlift.execution.context import StepContext
from shardlift.messages.formatting import format_size, pluralize
from shardlift.model import RetentionLease
from shardlift.planning.estimates.lease_wait import (
    choose_lease_wait_s,
    estimate_copy_bytes,
    estimate_copy_cost_s,
    estimate_copy_rate,
    needs_another_lease_wait,
)

_POLL_S, _FAST_POLL_S = 2.0, 0.4  # poll intervals: normal, and shortly before a renewal


async def wait_for_retention_leases(ctx: StepContext) -> tuple[tuple[RetentionLease, ...], dict[str, object]]:
    """Wait until the node's shard copies qualify for operation-based recovery.

    The engines renew retention leases every 30 seconds. If the node stops before a renewal under a heavy write load,
    its copies lose their leases and the engine has to resend all their files. The wait is skipped for small copies, for
    which resending the files is faster.

    Returns the copies that still do not qualify, and evidence for estimating the task's duration.
    """
    start_s = ctx.clock.elapsed_s()
    rate = 0.0
    timeout_s = ctx.settings.retention_lease_timeout_s
    wait_s: float | None = None
    worth_s = 0.0
    next_poll_s = start_s
    rebuilt: tuple[RetentionLease, ...] = ()
    samples: list[tuple[float, tuple[RetentionLease, ...]]] = []
    async for left_s in ctx.poll_until_timeout(timeout_s, pause_last_s=_FAST_POLL_S):
        if not timeout_s:  # the operator has disabled this wait
            break
        if left_s and ctx.clock.elapsed_s() < next_poll_s:
            continue
        try:
            samples.append((ctx.clock.elapsed_s(), await ctx.engine.fetch_retention_leases(ctx.node.name)))
            rebuilt = tuple(copy for copy in samples[-1][1] if copy.needs_file_recovery)
            if rebuilt and not rate:
                rate = estimate_copy_rate(
                    await ctx.engine.fetch_settings(defaults=True), await ctx.engine.fetch_recoveries()
                )
        except EngineError as error:
            await ctx.report({"waiting_for": f"the cluster to respond: {error.message}"})
            continue
        if (wait_s := choose_lease_wait_s(rebuilt, rate)) is None:
            break
        # While one index renews its leases, others can fall behind again. The total wait must not exceed the copying
        # time that it saves.
        worth_s = max(worth_s, estimate_copy_cost_s(rebuilt, rate))
        if ctx.clock.elapsed_s() - start_s > worth_s:
            break
        if wait_s > 2 * _POLL_S:
            next_poll_s = samples[-1][0] + _POLL_S
        await ctx.report(
            {
                "waiting_for": "the engine to renew the retention leases of "
                f"{pluralize(len(rebuilt), 'shard copy', 'shard copies')}, which it does every 30 s; "
                f"otherwise it would copy about {format_size(estimate_copy_bytes(rebuilt))} again",
                "lease_wait_s": round(min(ctx.clock.elapsed_s() - start_s + wait_s, timeout_s)),
            }
        )
    if len(samples) <= 1 or not rate:
        return rebuilt, {}
    wait_again = wait_s is not None or needs_another_lease_wait(samples, rate)
    return rebuilt, {"leases_waited_s": round(ctx.clock.elapsed_s() - start_s, 3), "leases_again": wait_again}
