"""The sub-steps of a canary rejection that differ from those of an upgrade.

The canary stays excluded from allocation until sub-step 11 has seen the old version. Before the stop, the task waits
instead of failing if the cluster still needs the canary. Waiting does no harm, and an operator can abort it.
"""

import math
from functools import partial

from shardlift.execution.context import Step, StepContext, StepFailedError, StepResult
from shardlift.execution.host_work import get_host_operations
from shardlift.execution.host_work.driver import confirm_data_paths
from shardlift.execution.nodes.stop_check import find_stop_blocker
from shardlift.execution.steps.task_status_update import finish_node
from shardlift.messages.formatting import pluralize
from shardlift.model import EXCLUDE_NAME, Health, ObservedNode, SubStep
from shardlift.model.observation import UnresponsiveNode
from shardlift.timing.deadlines import POLL_IDLE_FACTOR


async def exclude_canary(ctx: StepContext) -> StepResult:
    """Exclude the canary from shard allocation (sub-step 0). May run twice: the undo log tracks the exclusion."""
    await ctx.undo_log.add_list_item(EXCLUDE_NAME, ctx.node.name)
    return StepResult("The canary remains excluded from shard allocation.")


async def check_rejection_safety(ctx: StepContext) -> StepResult:
    """Wait until the canary can be reverted, and record its identity (sub-step 1).

    The usual safety rules do not apply here. They would wait for replicas that only the canary can hold, and those
    replicas cannot be assigned until the canary has been reverted. May run twice: it only waits.
    """
    notes = await ctx.undo_log.reapply_settings()
    member = await _wait_until_safe_to_stop(ctx)
    noted = f" Note: {'; '.join(notes)}." if notes else ""
    desc = f"The canary holds no shards, and all other nodes are up with the old version.{noted}"
    if member is None:
        return StepResult(desc)
    version = {"version": str(member.version)} if isinstance(member, ObservedNode) else {}
    return StepResult(desc, {"ephemeral_id": member.ephemeral_id, "node_id": member.id, **version})


async def prepare_old_release(ctx: StepContext) -> StepResult:
    """Ensure that the host has everything the old version needs (sub-step 5). May run twice: backups are kept."""
    if ctx.policy.is_operator_managed:
        return await get_host_operations(ctx.policy).backup(ctx)
    ctx.check_lease()
    await ctx.driver.prepare_rejection(ctx.node, ctx.image, upgrade_id=_get_upgrade_id(ctx))
    await ctx.driver.back_up_config(ctx.node, task_id=ctx.task_id)
    old = await ctx.driver.back_up_config(ctx.node, task_id=_get_upgrade_id(ctx))
    return StepResult(
        f"The host has {ctx.image.reference}, and {pluralize(len(old.files), 'file')} from before the upgrade.",
        {"digest": old.digest, "plugins": [f"{plugin.name} {plugin.version}" for plugin in old.plugins]},
    )


async def stop_canary(ctx: StepContext) -> StepResult:
    """Stop the canary (sub-step 6).

    Checks first: whether the canary can be reverted, as in sub-step 1. May run twice: stopping a stopped node does
    nothing.
    """
    if not ctx.policy.by_hand:  # a manual stop repeats the check itself until the operator acts
        await _wait_until_safe_to_stop(ctx)
        ctx = ctx.with_stop_guard(partial(_wait_until_safe_to_stop, ctx))
    return await get_host_operations(ctx.policy).stop(ctx)


async def revert_canary(ctx: StepContext) -> StepResult:
    """Restore the canary's old engine, plugins and files, and empty its data directory (sub-step 7).

    Checks first: whether the cluster is missing data. May run twice: the host records what it has done.
    """
    if (await ctx.engine.fetch_health()).status is Health.RED:
        raise StepFailedError(
            "the cluster is red while the canary is down, so Shardlift did not empty the canary",
            remedy="find out why a primary is missing with GET _cluster/allocation/explain, recover it, then try again",
        )
    if ctx.policy.is_operator_managed:
        return await get_host_operations(ctx.policy).replace(ctx)
    ctx.check_lease()
    await confirm_data_paths(ctx)  # a stored task may have stopped the node without this check
    restored = await ctx.driver.revert_canary(ctx.node, ctx.image, task_id=ctx.task_id, upgrade_id=_get_upgrade_id(ctx))
    return StepResult(
        f"Reinstalled {ctx.image.reference}, and emptied the node's data path.",
        {"image_id": ctx.image.id, "fresh_data": True, "translated": restored.translated, "changed": restored.diffs},
    )


async def report_restored_configuration(ctx: StepContext) -> StepResult:
    """Report the restored configuration (sub-step 8).

    The configuration files were already restored in sub-step 7, because the engine's package reads them during
    installation.
    """
    if ctx.policy.is_operator_managed:
        return await get_host_operations(ctx.policy).restore(ctx)
    done = ctx.get_evidence(SubStep.NODE_REPLACEMENT)
    return StepResult(
        "Restored the configuration from before the upgrade, without the list of initial masters.",
        {"translated": done.get("translated", ()), "kept": (), "diffs": done.get("changed", ())},
    )


async def finish_rejection(ctx: StepContext) -> StepResult:
    """Finish the node and delete the data that the upgrade set aside (sub-step 12). May run twice."""
    outcome = await finish_node(ctx)
    if not ctx.policy.is_operator_managed:
        ctx.check_lease()
        await ctx.driver.discard_old_data(ctx.node, task_id=_get_upgrade_id(ctx))
    return outcome


REJECTION_STEPS: dict[SubStep, Step] = {
    SubStep.DATA_MIGRATION: exclude_canary,
    SubStep.SAFETY_CHECK: check_rejection_safety,
    SubStep.CONFIGURATION_BACKUP: prepare_old_release,
    SubStep.NODE_SHUTDOWN: stop_canary,
    SubStep.NODE_REPLACEMENT: revert_canary,
    SubStep.CONFIGURATION_RESTORATION: report_restored_configuration,
    SubStep.TASK_STATUS_UPDATE: finish_rejection,
}


async def _wait_until_safe_to_stop(ctx: StepContext) -> ObservedNode | UnresponsiveNode | None:
    """Wait until the canary can stop, and return it if it is in the cluster.

    Raises StepFailedError after `safety_timeout_s`, or AbortedError.
    """
    next_check_s = -math.inf
    reported, problem = "", None
    async for left_s in ctx.poll_until_timeout(ctx.settings.safety_timeout_s):
        if (start_s := ctx.clock.elapsed_s()) >= next_check_s or not left_s:
            await ctx.undo_log.add_list_item(EXCLUDE_NAME, ctx.node.name)
            problem = await find_stop_blocker(ctx)
            if problem is None and not await ctx.engine.is_snapshot_running():
                return (await ctx.engine.fetch_members()).by_name.get(ctx.node.name)
            next_check_s = start_s + POLL_IDLE_FACTOR * (ctx.clock.elapsed_s() - start_s)
            reason = "a snapshot to finish" if problem is None else f"the canary to be safe to stop: {problem.message}"
            if reason != reported:
                await ctx.report({"waiting_for": reason})
                reported = reason
        await ctx.raise_if_aborted("before the canary was stopped")
    raise problem or StepFailedError(
        f"a snapshot has been running for {ctx.settings.safety_timeout_s:.0f} s",
        remedy="check it with GET _snapshot/_status, and try again when it has finished",
    )


def _get_upgrade_id(ctx: StepContext) -> str:
    assert ctx.rejected_task_id is not None, "these are the sub-steps of a rejection"
    return ctx.rejected_task_id
