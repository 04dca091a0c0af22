"""Rollback: stop all nodes, restore their rollback data, and start them with the old version.

No response from the cluster is needed before the restart, because the new version may not run at all.
"""

import uuid
from collections.abc import Collection
from contextlib import suppress
from datetime import datetime
from functools import partial

from shardlift.engine.protocol import Engine
from shardlift.errors import EngineError, RefusedError
from shardlift.execution.context import StepContext, StepFailedError, StepResult, Steps, make_skipped_step
from shardlift.execution.downtime.rejoin import ClusterRejoinSteps
from shardlift.execution.downtime.repositories import record_repositories_used_by_new_version
from shardlift.execution.downtime.safe_backups import secure_repositories
from shardlift.execution.downtime.state import FullRestartState
from shardlift.execution.host_work import get_host_operations
from shardlift.execution.index_files import find_missing_files
from shardlift.execution.nodes.versions import verify_rollback_data
from shardlift.execution.steps.traffic_removal import drain_client_traffic
from shardlift.messages.formatting import format_names
from shardlift.messages.remedy import advise
from shardlift.model import Cluster, NodePlan, Plan, Policy, SubStep, Task, TaskKind, TaskStatus
from shardlift.planning.rules.index_files import describe_missing_file, group_indices_by_file

WAS_RUNNING = "ran"
"""Evidence key of sub-step 1: whether the node was running before the rollback."""
_SNAPSHOT_REMEDY = "restore a snapshot into a new cluster instead"


def create_rollback_task(
    upgrade: Task, cluster: Cluster, version: str, at: datetime, *, automatic: bool = False
) -> Task:
    """Create the task that rolls back an upgrade. The task is never queued.

    `version` is the upgrade's target version.
    """
    image_id = str(upgrade.plan.keeps)
    nodes = tuple(NodePlan(cluster.get_node(name).id, name, version, fresh_data=False) for name in upgrade.total)
    plan = Plan(
        cluster.id,
        upgrade.strategy,
        image_id,
        (nodes,),
        downtime=True,
        downtime_s=upgrade.plan.downtime_s,
        starts_first=upgrade.plan.starts_first,  # the rollback restores the settings that this order was planned for
        undoes=upgrade.id,
        automatic=automatic,
        repositories=upgrade.plan.repositories,
    )
    return Task(
        id=str(uuid.uuid4()),
        cluster_id=cluster.id,
        project_id=cluster.project_id,
        kind=TaskKind.ROLLING_BACK,
        status=TaskStatus.RUNNING,
        image_id=image_id,
        strategy=plan.strategy,
        plan=plan,
        agency="",
        created_at=at,
        ended_at=None,
        execute_times=1,
        revision=1,
        bytes_moved=0,
        policy=Policy(downtime=True),
    )


async def require_same_nodes(cluster: Cluster, engine: Engine, names: Collection[str]) -> None:
    """Raise RefusedError unless the cluster consists of exactly the nodes that have rollback data.

    If the cluster is unreachable, its stored node list is used.
    """
    known = {node.name for node in cluster.nodes}
    present = set(known)
    with suppress(EngineError):
        present |= (await engine.fetch_members()).by_name.keys()
    if new := sorted(present - {*names}):
        raise RefusedError(
            f"cluster {cluster.name} cannot be rolled back: "
            f"{format_names(new)} joined after the upgrade, and no rollback "
            "data exists there",
            remedy=f"stop {format_names(new)} permanently, and adopt the cluster again if Shardlift still lists it; or "
            f"{_SNAPSHOT_REMEDY}",
        )
    if gone := sorted({*names} - known):
        raise RefusedError(
            f"cluster {cluster.name} cannot be rolled back: "
            f"{format_names(gone)} left after the upgrade, and a rollback "
            "requires all nodes",
            remedy=f"start {format_names(gone)}, and adopt the cluster again; or {_SNAPSHOT_REMEDY}",
        )


async def _describe_missing_files(ctx: StepContext) -> str:
    """Return a note about the analyzers' files that the hosts lack now, and that the rollback may not restore."""
    try:
        users = group_indices_by_file(await ctx.engine.observe()) if ctx.hosts.inspects else {}
    except EngineError:
        return ""
    missing = await find_missing_files(ctx.hosts, ctx.cluster.nodes, users)
    problems = [
        f"{name} lacks a file: {describe_missing_file(path, users[path])}" for name in missing for path in missing[name]
    ]
    return f" Note: {format_names(problems)}." if problems else ""


class RollbackSteps:
    """The sub-steps of a rollback. Each may run twice."""

    def __init__(self, downtime: FullRestartState) -> None:
        self._downtime = downtime
        self._upgrade_id = str(downtime.task.plan.undoes)
        self._rejoin = ClusterRejoinSteps(downtime, self._secure_repositories)

    @property
    def steps(self) -> Steps:
        with_files = make_skipped_step("it was restored with the rollback data")
        return {
            SubStep.DATA_MIGRATION: make_skipped_step("the node's data is restored from the rollback data"),
            SubStep.SAFETY_CHECK: self._verify_rollback_data,
            SubStep.MASTER_HANDOVER: make_skipped_step("all nodes stop"),
            SubStep.TRAFFIC_REMOVAL: drain_client_traffic,
            SubStep.ALLOCATION_HOLD: make_skipped_step("the restored cluster state already holds the replicas"),
            SubStep.CONFIGURATION_BACKUP: make_skipped_step(
                "the rollback data contains the configuration from before the upgrade"
            ),
            SubStep.NODE_SHUTDOWN: self._stop_node,
            SubStep.NODE_REPLACEMENT: self._restore_rollback_data,
            SubStep.CONFIGURATION_RESTORATION: with_files,
            SubStep.PLUGIN_INSTALLATION: with_files,
            SubStep.NODE_START: self._start_node,
            SubStep.CLUSTER_REJOIN: self._rejoin.rejoin_cluster,
        }

    async def _verify_rollback_data(self, ctx: StepContext) -> StepResult:
        await self._require_rollback_data(ctx)
        if ctx.node.name == self._downtime.task.total[0]:
            await require_same_nodes(ctx.cluster, ctx.engine, self._downtime.task.total)
            if not self._downtime.task.plan.automatic:
                await record_repositories_used_by_new_version(ctx, self._downtime.journal, self._upgrade_id)
        await verify_rollback_data(ctx.rollback_driver, ctx.node, self._upgrade_id, ctx.image.version)
        is_first = ctx.node.name == self._downtime.task.total[0] and not self._downtime.task.plan.automatic
        note = await _describe_missing_files(ctx) if is_first else ""
        return StepResult(
            f"The rollback data for {ctx.image.reference} is complete and unchanged.{note}",
            {WAS_RUNNING: await ctx.hosts.find_process(ctx.node) is not None},
        )

    async def _require_rollback_data(self, ctx: StepContext) -> None:
        if ctx.cluster.kept is None or ctx.cluster.kept.task_id != self._upgrade_id:
            raise StepFailedError("the rollback data has been deleted", remedy=f"abort this task; {_SNAPSHOT_REMEDY}")

    async def _stop_node(self, ctx: StepContext) -> StepResult:
        await self._require_rollback_data(ctx)
        if self._downtime.task.plan.automatic:
            await self._require_no_writes(ctx)
            ctx = ctx.with_stop_guard(partial(self._require_no_writes, ctx))
        return await get_host_operations(ctx.policy).stop(ctx)

    async def _require_no_writes(self, ctx: StepContext) -> None:
        """Fail an automatic rollback if the node may have accepted writes since Shardlift stopped it.

        A rollback would discard those writes, which requires an operator's consent.
        """
        ran = await ctx.hosts.find_process(ctx.node) is not None
        if ran or not await ctx.rollback_driver.is_data_untouched(ctx.node, task_id=self._upgrade_id):
            raise StepFailedError(
                "the node was started outside Shardlift, so it may have accepted writes that a rollback would lose",
                remedy=advise("if you can afford to lose them, run `shardlift task rollback {}`", ctx.cluster.name),
            )

    async def _restore_rollback_data(self, ctx: StepContext) -> StepResult:
        await self._require_rollback_data(ctx)
        # The data is restored again after each additional stop.
        attempt = f"{ctx.task_id}-{self._downtime.rows[ctx.node.name, SubStep.NODE_SHUTDOWN].attempts}"
        await ctx.report({"waiting_for": f"the host to restore {ctx.image.reference} and its data"})
        ctx.check_lease()
        await ctx.rollback_driver.restore_rollback_data(ctx.node, task_id=self._upgrade_id, attempt=attempt)
        return StepResult(
            f"Restored {ctx.image.reference}, with the data and configuration from before the upgrade.",
            {"image_id": ctx.image.id},
        )

    async def _start_node(self, ctx: StepContext) -> StepResult:
        if ctx.node.name == self._downtime.task.total[0]:  # the saved cluster state contains the upgrade's settings
            await ctx.undo_log.mark_changes_unreverted(await self._downtime.journal.list_task_changes(self._upgrade_id))
        return await self._rejoin.start_node(ctx)

    async def _secure_repositories(self, ctx: StepContext) -> tuple[str, ...]:
        if self._downtime.task.plan.automatic:  # the new version never elected a master
            return ()
        return await secure_repositories(ctx, self._downtime.journal)
