"""Restarts the canary on the new version if its rejection fails after the stop. It stays excluded from allocation."""

from contextlib import suppress
from dataclasses import replace

from shardlift.errors import DriverError, EngineError
from shardlift.execution.context import StepContext, StepFailedError
from shardlift.execution.host_work.external import fetch_members_if_reachable, has_original_process_exited
from shardlift.execution.host_work.host_command import CANNOT_BOOTSTRAP, HostCommandOperations
from shardlift.execution.nodes.revert import NodeRevertResult
from shardlift.messages.quoting import quote_name
from shardlift.model import EXCLUDE_NAME, EngineKind, SubStep, Version
from shardlift.planning.advice.discovery import BOOTSTRAP_REMOVAL


async def restart_canary(ctx: StepContext, failed: SubStep) -> NodeRevertResult | None:
    """Restart the canary node on the new version, after `task reject` has failed to reinstall the old one.

    Returns None if there is nothing to do. Otherwise, `NodeRevertResult.has_rejoined` tells whether a retry of the task
    must start from its first sub-step. This function is safe to repeat, because it never stops a node that is in the
    cluster.
    """
    if ctx.policy.by_hand or not SubStep.NODE_SHUTDOWN <= failed <= SubStep.NODE_START:
        return None
    # The cluster may need the canary's vote to respond. The exclusion is already set unless someone removed it.
    with suppress(EngineError):
        await ctx.undo_log.add_list_item(EXCLUDE_NAME, ctx.node.name)
    members = await fetch_members_if_reachable(ctx)
    if members is not None and ctx.node.name in members:
        member = members.details.get(ctx.node.name)
        restarted = member and has_original_process_exited(ctx, member) and str(member.version) == ctx.plan.from_version
        return (
            NodeRevertResult(has_rejoined=ctx.policy.is_operator_managed, note=_describe_restart_success(ctx))
            if restarted
            else None
        )
    if members is None and await ctx.engine.is_reachable(ctx.node.name):
        return None
    return await (_restart_with_script(ctx, failed) if ctx.policy.is_operator_managed else _restart_with_driver(ctx))


async def _restart_with_driver(ctx: StepContext) -> NodeRevertResult | None:
    """Restart the canary through the driver.

    The driver refuses to start a node whose old version is only partially restored. If the rejection is retried later,
    it detects the running canary and stops it again.
    """
    try:
        if await ctx.driver.fetch_image_id(ctx.node) != ctx.node.image_id:
            return None
        ctx.check_lease()
        await ctx.driver.start(ctx.node)
        async for _ in ctx.poll_until_timeout(ctx.settings.boot_timeout_s):
            if ctx.node.name in (await fetch_members_if_reachable(ctx) or {}):
                return NodeRevertResult(has_rejoined=False, note=_describe_restart_success(ctx))
            if await ctx.hosts.find_process(ctx.node) is None:
                break
    except DriverError as error:
        return NodeRevertResult(has_rejoined=False, note=_describe_restart_failure(ctx, error.message))
    return NodeRevertResult(has_rejoined=False, note=_describe_restart_failure(ctx, "it did not join the cluster"))


async def _restart_with_script(ctx: StepContext, failed: SubStep) -> NodeRevertResult:
    """Restart the canary with the host command's stop, install and start actions.

    Every script implements these actions. All three are run, because a script may switch the version in any of them.
    """
    if failed is SubStep.NODE_REPLACEMENT and not ctx.get_evidence(SubStep.CONFIGURATION_BACKUP).get(CANNOT_BOOTSTRAP):
        cause = (
            "your script may have emptied it, so it could bootstrap a new cluster; "
            f"before any start, {BOOTSTRAP_REMOVAL}"
        )
        return NodeRevertResult(has_rejoined=False, note=_describe_restart_failure(ctx, cause))
    version = Version.parse(ctx.plan.from_version)
    # Only a migration from Elasticsearch to OpenSearch lowers the version number.
    engine = EngineKind.OPENSEARCH if version < ctx.image.version else ctx.image.engine
    upgrade = replace(ctx, image=replace(ctx.image, engine=engine, version=version))
    try:
        await HostCommandOperations().reinstall(upgrade)
    except StepFailedError as error:
        return NodeRevertResult(has_rejoined=True, note=_describe_restart_failure(ctx, error.message))
    return NodeRevertResult(has_rejoined=True, note=_describe_restart_success(ctx))


def _describe_restart_success(ctx: StepContext) -> str:
    advice = (
        "; check that your script implements the reject action before you retry"
        if ctx.policy.is_operator_managed
        else ""
    )
    return f"{quote_name(ctx.node.name)} is running {ctx.plan.from_version} again{advice}"


def _describe_restart_failure(ctx: StepContext, cause: str) -> str:
    return f"{quote_name(ctx.node.name)} could not be restarted on {ctx.plan.from_version}: {cause}"
