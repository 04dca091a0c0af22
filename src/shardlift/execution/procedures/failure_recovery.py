"""Recovery from a failure during a full-cluster restart. It is automatic only if no write can be lost."""

from collections.abc import Collection, Mapping
from contextlib import suppress

from shardlift.errors import DriverError, EngineError
from shardlift.execution.context import StepContext
from shardlift.execution.downtime.start_order import StartOrder
from shardlift.execution.downtime.state import FullRestartState
from shardlift.execution.nodes.versions import WrongRollbackVersionError, start_planned_version, verify_rollback_data
from shardlift.execution.procedures.procedure import FailureRecoveryResult
from shardlift.hosts.concurrency import map_concurrently
from shardlift.hosts.guards import StopGuard
from shardlift.messages.formatting import format_names
from shardlift.messages.remedy import advise
from shardlift.model import Node, NodePlan, RollbackData, SubStep, TaskKind, Version
from shardlift.model.host_report import parse_version

_RESTARTED = "all nodes are running again unchanged; a retry starts over"


class _ClusterFormedError(Exception):
    """The nodes have elected a master just before they would have been stopped for a rollback."""


async def recover_cluster(downtime: FullRestartState, ctx: StepContext, *, were_running: bool) -> FailureRecoveryResult:
    """Bring the nodes back up after a failed full-cluster restart, unless that could lose writes.

    `were_running` indicates whether all nodes were running before the task. This function is safe to repeat.
    """
    task = downtime.task
    if (
        task.policy.is_operator_managed
        or task.plan.automatic
        or downtime.get_step_start_time(SubStep.NODE_SHUTDOWN) is None
    ):
        return FailureRecoveryResult()
    if were_running and not downtime.has_changed_nodes and not downtime.get_finished_nodes(SubStep.PLUGIN_INSTALLATION):
        return FailureRecoveryResult(await _restart_unchanged_nodes(downtime, ctx) or (_RESTARTED,))
    if task.kind is not TaskKind.UPGRADING:
        return FailureRecoveryResult()
    if await _is_unchanged(downtime, ctx) and not await _restart_unchanged_nodes(downtime, ctx):
        await downtime.journal.release_rollback_data()
        return FailureRecoveryResult((_RESTARTED,))
    return await _decide_rollback(downtime, ctx)


async def _is_unchanged(downtime: FullRestartState, ctx: StepContext) -> bool:
    """Return whether the installation failed on every host before it changed anything."""
    if downtime.get_finished_nodes(SubStep.NODE_REPLACEMENT):
        return False
    with suppress(DriverError):
        return all(
            await map_concurrently(downtime.nodes, lambda node: ctx.driver.is_unchanged(node, task_id=ctx.task_id))
        )
    return False


async def _decide_rollback(downtime: FullRestartState, ctx: StepContext) -> FailureRecoveryResult:
    if downtime.task.plan.keeps is None or (rollback_data := await downtime.journal.load_rollback_data()) is None:
        return FailureRecoveryResult(
            ("there is no rollback data, so the old version can only be recovered from a snapshot",)
        )
    try:
        reason = await _prepare_automatic_rollback(downtime, ctx, rollback_data)
    except WrongRollbackVersionError as error:
        return FailureRecoveryResult((f"there is no rollback, because {error.message}",))
    except DriverError as error:
        reason = error.message
    if reason is None:
        return FailureRecoveryResult(
            ("the new version accepted no writes, so all nodes are rolled back automatically",), rolls_back=True
        )
    manual = advise(
        "a manual rollback (`shardlift task rollback {}`) loses all writes since the nodes stopped", ctx.cluster.name
    )
    return FailureRecoveryResult((f"there is no automatic rollback, because {reason}", manual))


async def _prepare_automatic_rollback(
    downtime: FullRestartState, ctx: StepContext, rollback_data: RollbackData
) -> str | None:
    """Stop all nodes for an automatic rollback, unless the rollback could lose writes.

    Returns None on success, or the reason that a rollback is unsafe.

    A rollback is safe if no engine has opened a shard copy since the data was saved. This is checked before the stop,
    to avoid stopping a cluster that is serving clients, and again afterwards, because only then is the result
    conclusive.
    """
    driver = ctx.rollback_driver
    task_id = ctx.task_id
    nodes = downtime.nodes
    written = "the cluster may have accepted writes"

    async def is_data_untouched() -> bool:
        return all(await map_concurrently(nodes, lambda node: driver.is_data_untouched(node, task_id=task_id)))

    async def require_no_master() -> None:
        if await _has_master(ctx):
            raise _ClusterFormedError

    async def stop(node: Node) -> bool:
        with suppress(_ClusterFormedError):
            await driver.stop(node, timeout_s=ctx.settings.stop_timeout_s)
            return True
        return False

    guard = StopGuard(require_no_master, ctx.clock)
    if downtime.get_finished_nodes(SubStep.CLUSTER_REJOIN) or await _has_master(ctx) or not await is_data_untouched():
        return written
    await map_concurrently(nodes, lambda node: verify_rollback_data(driver, node, task_id, rollback_data.version))
    running = await downtime.fetch_running_nodes()
    ctx.check_lease()
    with guard.activate():
        stopped = await map_concurrently(nodes, stop)
    if all(stopped) and await is_data_untouched():
        return None
    await _start_nodes(downtime, ctx, {node.name: {ctx.image.version} for node in nodes if node.name in running})
    return written


async def _has_master(ctx: StepContext) -> bool:
    with suppress(EngineError):
        return await ctx.engine.fetch_elected_master() is not None
    return False


async def _restart_unchanged_nodes(downtime: FullRestartState, ctx: StepContext) -> tuple[str, ...]:
    """Restart all nodes on their original version, and return any problems."""
    nodes = downtime.nodes
    versions = {plan.name: _list_earlier_versions(downtime, ctx, plan) for plan in downtime.task.plan.nodes}
    if problems := await _start_nodes(downtime, ctx, versions):
        return problems
    missing = list(downtime.task.total)
    async for _ in ctx.poll_until_timeout(ctx.settings.boot_timeout_s):
        with suppress(EngineError):
            members = await ctx.engine.fetch_members()
            missing = [node.name for node in nodes if node.name not in members]
        if not missing:
            for node in nodes:
                await downtime.journal.record_node_revert(ctx.task_id, node.name)
            return ()
        with suppress(DriverError):
            if len(await downtime.fetch_running_nodes()) < len(nodes):
                break
    return (f"Shardlift restarted all nodes, but {format_names(missing)} did not join the cluster",)


def _list_earlier_versions(downtime: FullRestartState, ctx: StepContext, plan: NodePlan) -> set[Version]:
    """Return the versions that the node may have run before the task.

    After an interrupted rollback, the node can have either the old or the new version.
    """
    before = parse_version(plan.from_version) or ctx.cluster.version
    return {before} if downtime.task.kind is TaskKind.UPGRADING else {before, ctx.image.version}


async def _start_nodes(
    downtime: FullRestartState, ctx: StepContext, versions: Mapping[str, Collection[Version]]
) -> tuple[str, ...]:
    """Start each node whose host has one of its allowed versions, and return a message for each failure."""

    async def start(node: Node) -> str:
        try:
            await start_planned_version(ctx, node, versions[node.name])
        except DriverError as error:
            return f"{node.name} failed to restart: {error.message}"
        return ""

    nodes = [node for node in downtime.nodes if node.name in versions]
    return tuple(filter(None, await StartOrder(downtime).start_nodes(ctx, nodes, start)))
