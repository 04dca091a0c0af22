"""Rollback: stop all nodes, restore their rollback data, and start them with the old version.

No response from the cluster is needed before the restart, because the new version may not run at all.
"""

from __future__ import annotations

import uuid
from collections.abc import Collection
from contextlib import suppress
from datetime import datetime

from shardlift.engine.protocol import Engine
from shardlift.errors import EngineError, RefusedError
from shardlift.execution.context import Outcome, StepContext, StepFailedError, Steps, not_needed
from shardlift.execution.downtime.rejoin import Rejoin
from shardlift.execution.downtime.repositories import record_exposed, repair_repositories
from shardlift.execution.downtime.state import Downtime
from shardlift.execution.host_work import host_work
from shardlift.execution.nodes.versions import verify_rollback_data
from shardlift.execution.steps.traffic_removal import traffic_removal
from shardlift.model import Cluster, NodePlan, Plan, Policy, SubStep, Task, TaskKind, TaskStatus
from shardlift.text.readable import some
from shardlift.text.remedy import advise

RAN = "ran"
"""Evidence key of sub-step 1: whether the node was running before the rollback."""
_ELSE_SNAPSHOT = "restore a snapshot into a new cluster instead"


def rollback_of(upgrade: Task, cluster: Cluster, version: str, at: datetime, *, automatic: bool = False) -> Task:
    """Create the task that rolls back an upgrade. The task is never queued.

    `version` is the upgrade's target version.
    """
    image_id = str(upgrade.plan.keeps)
    nodes = tuple(NodePlan(cluster.node(name).id, name, version, fresh_data=False) for name in upgrade.total)
    plan = Plan(
        cluster.id,
        upgrade.strategy,
        image_id,
        (nodes,),
        downtime=True,
        downtime_s=upgrade.plan.downtime_s,
        undoes=upgrade.id,
        automatic=automatic,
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
        present |= {member.name for member in await engine.nodes()}
    if new := sorted(present - {*names}):
        raise RefusedError(
            f"cluster {cluster.name} cannot be rolled back: {some(new)} joined after the upgrade, and no rollback "
            "data exists there",
            remedy=f"stop {some(new)} permanently, and adopt the cluster again if Shardlift still lists it; or "
            f"{_ELSE_SNAPSHOT}",
        )
    if gone := sorted({*names} - known):
        raise RefusedError(
            f"cluster {cluster.name} cannot be rolled back: {some(gone)} left after the upgrade, and a rollback "
            "requires all nodes",
            remedy=f"start {some(gone)}, and adopt the cluster again; or {_ELSE_SNAPSHOT}",
        )


class RollbackSteps:
    """The sub-steps of a rollback. Each may run twice."""

    def __init__(self, downtime: Downtime) -> None:
        self._downtime = downtime
        self._key = str(downtime.task.plan.undoes)
        self._rejoin = Rejoin(downtime, self._repair_repositories)

    @property
    def steps(self) -> Steps:
        with_files = not_needed("it was restored with the rollback data")
        return {
            SubStep.DATA_MIGRATION: not_needed("the node's data is restored from the rollback data"),
            SubStep.SAFETY_CHECK: self._verify,
            SubStep.MASTER_HANDOVER: not_needed("all nodes stop"),
            SubStep.TRAFFIC_REMOVAL: traffic_removal,
            SubStep.ALLOCATION_HOLD: not_needed("the restored cluster state already holds the replicas"),
            SubStep.CONFIGURATION_BACKUP: not_needed(
                "the rollback data contains the configuration from before the upgrade"
            ),
            SubStep.NODE_SHUTDOWN: self._shutdown,
            SubStep.NODE_REPLACEMENT: self._return,
            SubStep.CONFIGURATION_RESTORATION: with_files,
            SubStep.PLUGIN_INSTALLATION: with_files,
            SubStep.NODE_START: self._start,
            SubStep.CLUSTER_REJOIN: self._rejoin.rejoin,
        }

    async def _verify(self, ctx: StepContext) -> Outcome:
        await self._require_kept(ctx)
        if ctx.node.name == self._downtime.task.total[0]:
            await require_same_nodes(ctx.cluster, ctx.engine, self._downtime.task.total)
            if not self._downtime.task.plan.automatic:
                await record_exposed(ctx, self._downtime.journal, self._key)
        await verify_rollback_data(ctx.keeper, ctx.node, self._key, ctx.image.version)
        return Outcome(
            f"The rollback data for {ctx.image.reference} is complete and unchanged.",
            {RAN: await ctx.hosts.process(ctx.node) is not None},
        )

    async def _require_kept(self, ctx: StepContext) -> None:
        if ctx.cluster.kept is None or ctx.cluster.kept.task_id != self._key:
            raise StepFailedError("the rollback data has been deleted", remedy=f"abort this task; {_ELSE_SNAPSHOT}")

    async def _shutdown(self, ctx: StepContext) -> Outcome:
        await self._require_kept(ctx)
        if self._downtime.task.plan.automatic:
            await self._require_no_write(ctx)
        return await host_work(ctx.policy).stop(ctx)

    async def _require_no_write(self, ctx: StepContext) -> None:
        """Fail an automatic rollback if the node may have accepted writes since Shardlift stopped it.

        No operator has agreed to lose those writes.
        """
        ran = await ctx.hosts.process(ctx.node) is not None
        if ran or not await ctx.keeper.data_untouched(ctx.node, key=self._key):
            raise StepFailedError(
                "the node was started outside Shardlift, so it may have accepted writes that a rollback would lose",
                remedy=advise("if you can afford to lose them, run `shardlift task rollback {}`", ctx.cluster.name),
            )

    async def _return(self, ctx: StepContext) -> Outcome:
        await self._require_kept(ctx)
        # The data is restored again after each additional stop.
        attempt = f"{ctx.task_id}-{self._downtime.rows[ctx.node.name, SubStep.NODE_SHUTDOWN].attempts}"
        await ctx.report({"waiting_for": f"the host to restore {ctx.image.reference} and its data"})
        ctx.check_lease()
        await ctx.keeper.return_to_kept(ctx.node, key=self._key, attempt=attempt)
        return Outcome(
            f"Restored {ctx.image.reference}, with the data and configuration from before the upgrade.",
            {"image_id": ctx.image.id},
        )

    async def _start(self, ctx: StepContext) -> Outcome:
        if ctx.node.name == self._downtime.task.total[0]:  # the saved cluster state contains the upgrade's settings
            await ctx.undo_log.come_back(await self._downtime.journal.changes_of(self._key))
        return await self._rejoin.start(ctx)

    async def _repair_repositories(self, ctx: StepContext) -> tuple[str, ...]:
        """Repair snapshot repositories after a rollback.

        The engine disables any in which the new version took or deleted a snapshot.
        """
        if self._downtime.task.plan.automatic:  # the new version never elected a master
            return ()
        return await repair_repositories(ctx, self._downtime.journal)
