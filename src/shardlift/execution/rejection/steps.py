"""The sub-steps of a canary rejection that differ from those of an upgrade.

The canary stays excluded from allocation until sub-step 11 has seen the old version. Before the stop, the task waits
instead of failing if the cluster still needs the canary. Waiting does no harm, and an operator can abort it.
"""

from __future__ import annotations

import math

from shardlift.execution.context import READING_REST, Outcome, Step, StepContext, StepFailedError
from shardlift.execution.host_work import host_work
from shardlift.execution.host_work.by_driver import confirm_data_paths
from shardlift.execution.nodes.stop_check import why_not_stop
from shardlift.execution.steps.task_status_update import task_status_update
from shardlift.model import EXCLUDE_NAME, Health, NodeSeen, SubStep
from shardlift.text.readable import counted


async def keep_out(ctx: StepContext) -> Outcome:
    """Exclude the canary from shard allocation (sub-step 0). May run twice: the undo log tracks the exclusion."""
    await ctx.undo_log.add_token(EXCLUDE_NAME, ctx.node.name)
    return Outcome("The canary remains excluded from shard allocation.")


async def may_return(ctx: StepContext) -> Outcome:
    """Wait until the canary can be reverted, and record its identity (sub-step 1).

    The usual rules are not used: they would require replicas that only the canary can hold, and that are waiting for
    this very task. May run twice: it only waits.
    """
    notes = await ctx.undo_log.reassert()
    member = await _until_it_may_stop(ctx)
    noted = f" Note: {'; '.join(notes)}." if notes else ""
    said = f"The canary holds no shards, and all other nodes are up with the old version.{noted}"
    if member is None:
        return Outcome(said)
    return Outcome(said, {"ephemeral_id": member.ephemeral_id, "node_id": member.id, "version": str(member.version)})


async def old_release(ctx: StepContext) -> Outcome:
    """Ensure that the host has everything the old version needs (sub-step 5). May run twice: backups are kept."""
    if ctx.policy.operated:
        return await host_work(ctx.policy).backup(ctx)
    ctx.check_lease()
    await ctx.driver.prepare_return(ctx.node, ctx.image, upgrade=_upgrade(ctx))
    await ctx.driver.backup(ctx.node, key=ctx.task_id)
    old = await ctx.driver.backup(ctx.node, key=_upgrade(ctx))
    return Outcome(
        f"The host has {ctx.image.reference}, and {counted(len(old.files), 'file')} from before the upgrade.",
        {"digest": old.digest, "plugins": [f"{plugin.name} {plugin.version}" for plugin in old.plugins]},
    )


async def stop(ctx: StepContext) -> Outcome:
    """Stop the canary (sub-step 6).

    Checks first: the same conditions as sub-step 1. May run twice, like any stop.
    """
    if not ctx.policy.by_hand:  # a manual stop repeats the check itself until the operator acts
        await _until_it_may_stop(ctx)
    return await host_work(ctx.policy).stop(ctx)


async def take_back(ctx: StepContext) -> Outcome:
    """Restore the canary's old engine, plugins and files, and empty its data directory (sub-step 7).

    Checks first: whether the cluster is missing data. May run twice: the host records what it has done.
    """
    if (await ctx.engine.health()).status is Health.RED:
        raise StepFailedError(
            "the cluster is red while the canary is down, so Shardlift did not empty the canary",
            remedy="find out why a primary is missing with GET _cluster/allocation/explain, recover it, then try again",
        )
    if ctx.policy.operated:
        return await host_work(ctx.policy).replace(ctx)
    ctx.check_lease()
    await confirm_data_paths(ctx)  # an earlier release may have stopped the node
    restored = await ctx.driver.take_back(ctx.node, ctx.image, key=ctx.task_id, upgrade=_upgrade(ctx))
    return Outcome(
        f"Reinstalled {ctx.image.reference}, and emptied the node's data path.",
        {"image_id": ctx.image.id, "fresh_data": True, "translated": restored.translated, "changed": restored.diffs},
    )


async def old_configuration(ctx: StepContext) -> Outcome:
    """Report the restored configuration (sub-step 8).

    The files were already restored with the engine, because its package reads them.
    """
    if ctx.policy.operated:
        return await host_work(ctx.policy).restore(ctx)
    done = ctx.evidence_of(SubStep.NODE_REPLACEMENT)
    return Outcome(
        "Restored the configuration from before the upgrade, without the list of initial masters.",
        {"translated": done.get("translated", ()), "kept": (), "diffs": done.get("changed", ())},
    )


async def finish(ctx: StepContext) -> Outcome:
    """Finish the node and delete the data that the upgrade set aside (sub-step 12). May run twice."""
    outcome = await task_status_update(ctx)
    if not ctx.policy.operated:
        ctx.check_lease()
        await ctx.driver.discard(ctx.node, key=_upgrade(ctx))
    return outcome


REJECTION_STEPS: dict[SubStep, Step] = {
    SubStep.DATA_MIGRATION: keep_out,
    SubStep.SAFETY_CHECK: may_return,
    SubStep.CONFIGURATION_BACKUP: old_release,
    SubStep.NODE_SHUTDOWN: stop,
    SubStep.NODE_REPLACEMENT: take_back,
    SubStep.CONFIGURATION_RESTORATION: old_configuration,
    SubStep.TASK_STATUS_UPDATE: finish,
}


async def _until_it_may_stop(ctx: StepContext) -> NodeSeen | None:
    """Wait indefinitely until the canary can stop, and return it if it is in the cluster. Raises AbortedError."""
    look_at_s, said = -math.inf, ""
    async for _ in ctx.rounds(math.inf):
        if (begun_s := ctx.clock.elapsed_s()) >= look_at_s:
            await ctx.undo_log.add_token(EXCLUDE_NAME, ctx.node.name)
            if (reason := await _reason_to_wait(ctx)) is None:
                break
            look_at_s = begun_s + READING_REST * (ctx.clock.elapsed_s() - begun_s)
            if reason != said:
                await ctx.report({"waiting_for": reason})
                said = reason
        await ctx.unless_aborted("before the canary was stopped")
    return next((member for member in await ctx.engine.nodes() if member.name == ctx.node.name), None)


async def _reason_to_wait(ctx: StepContext) -> str | None:
    if (problem := await why_not_stop(ctx)) is not None:
        return f"the canary to be safe to stop: {problem.message}"
    return "a snapshot to finish" if await ctx.engine.snapshot_runs() else None


def _upgrade(ctx: StepContext) -> str:
    assert ctx.rejects is not None, "these are the sub-steps of a rejection"
    return ctx.rejects
