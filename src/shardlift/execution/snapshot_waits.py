"""The waits of a sub-step for the snapshots of others, and for a fresh one of its own."""

import math

from shardlift.execution.context import StepContext
from shardlift.execution.running_snapshots import SnapshotFailedError, SnapshotWatch, describe_other_snapshots
from shardlift.messages.remedy import advise
from shardlift.model import Wait


class _StepReporter:
    """Shows a wait as the progress of the sub-step, and ends it after an abort."""

    def __init__(self, ctx: StepContext) -> None:
        self._ctx = ctx
        self._reported: Wait | None = None

    async def report(self, wait: Wait) -> None:
        self._ctx.check_lease()
        await self._ctx.raise_if_aborted("before the node was stopped")
        if wait != self._reported:
            await self._ctx.report(wait.as_progress())
            self._reported = wait

    async def clear(self) -> None:
        if self._reported is not None:
            await self._ctx.report({})


async def wait_for_running_snapshots(ctx: StepContext, *, is_urgent: bool = False) -> None:
    """Wait while snapshots advance, because stopping the node would make them partial. Raises SnapshotFailedError.

    A repair, a rejection and anything else that `is_urgent` wait for `safety_timeout_s` at most.
    """
    is_limited = is_urgent or ctx.plan.repair or ctx.rejected_task_id is not None
    watch = SnapshotWatch(
        ctx.engine, ctx.clock, ctx.settings, ctx.settings.safety_timeout_s if is_limited else math.inf
    )
    reporter = _StepReporter(ctx)
    try:
        async for _ in ctx.poll_until_timeout(math.inf):
            await watch.poll()
            if not watch.running:
                break
            await reporter.report(describe_other_snapshots(watch.running))
    except SnapshotFailedError as error:
        raise SnapshotFailedError(error.message, remedy=advise("{}; then try again", error.remedy)) from None
    await reporter.clear()


async def refresh_snapshot(ctx: StepContext) -> bool:
    """Take a new snapshot if the next step may bring the first shard to the new version. Return whether it did.

    A canary receives no shards until its approval, which has its own check. A repair does not wait, unless
    healthy nodes stop with it.
    """
    if not ctx.snapshots.is_needed or (ctx.plan.repair and not ctx.policy.downtime):
        return False
    if ctx.plan.canary and ctx.plan.spare is None and not (await ctx.control()).approved:
        return False
    reporter = _StepReporter(ctx)
    has_waited = await ctx.snapshots.refresh(reporter.report)
    await reporter.clear()
    return has_waited
