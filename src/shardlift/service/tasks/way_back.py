"""Requests to roll back an upgrade, or to finalize it by deleting its rollback data."""

from __future__ import annotations

from dataclasses import dataclass, replace

from shardlift.access.audit import note
from shardlift.access.rights import Right, guarded, may, needs, require
from shardlift.errors import DriverError, EngineError, RefusedError
from shardlift.execution.backend import Backend
from shardlift.execution.downtime.rollback import require_same_nodes, rollback_of
from shardlift.execution.kept_files import free_kept_files
from shardlift.execution.nodes.versions import verify_rollback_data
from shardlift.hosts.activity import Activities
from shardlift.hosts.at_once import on_each
from shardlift.hosts.protocol import Keeper, able
from shardlift.model import Cluster, Health, Kept, SubStep, Task, TaskKind, TaskStatus
from shardlift.model.job import JobKind
from shardlift.model.task import NEW_IMAGE
from shardlift.service.tasks.rollback_rehearsal import rehearse_rollback
from shardlift.store.jobs import JobStore
from shardlift.store.leases import Held, despite_late_renewals
from shardlift.store.store import Store, require_free
from shardlift.store.way_back import WayBackJournal, add_way_back
from shardlift.system.clock import Clock
from shardlift.text.readable import some
from shardlift.text.remedy import advise

_LOOKED_AT_MAX = 100
_CHECKS_TIMEOUT_S = 1500.0  # Below the CLI's response timeout of 1,800 s.
_CHANGE = SubStep.NODE_REPLACEMENT


@dataclass(frozen=True, slots=True)
class Finalized:
    """The result of finalizing an upgrade.

    `left` has a message for each host that did not delete its rollback data. The runner retries those hosts.
    """

    kept: Kept
    left: tuple[str, ...] = ()


@guarded
@dataclass(frozen=True)
class WayBack:
    """The service that rolls back and finalizes upgrades.

    Each method accepts the upgrade task or any later task of the cluster. `_held` acquires a cluster's lease.
    """

    _store: Store
    _backend: Backend
    _clock: Clock
    _held: Held
    _activities: Activities

    @needs(Right.SEE)
    async def kept_of(self, task: Task) -> Kept:
        """Return the record of the cluster's rollback data.

        Raises RefusedError if there is none, and BusyError while a task is running.
        """
        return (await self._found(task))[1]

    @needs(Right.ROLL_BACK)
    async def rollback(self, task: Task, *, rehearse: bool = True) -> Task:
        """Verify all nodes and their rollback data, then store the rollback task.

        The caller must already have the operator's confirmation.
        """
        note("rollback", project_id=task.project_id, cluster_id=task.cluster_id, task_id=task.id)
        cluster, kept = await self._found(task)
        keeper = able(self._backend.hosts(cluster), Keeper, "roll back")
        deadline_s = self._clock.elapsed_s() + _CHECKS_TIMEOUT_S if rehearse else None

        async def with_lease() -> Task:
            """Hold the lease so that no other request finalizes or cleans up the hosts during the long rehearsal."""
            async with self._held(cluster.id):
                return await self._start_rollback(keeper, *await self._found(task), deadline_s)

        with self._activities.recording(cluster.id):
            if rehearse and keeper.inspects:
                back = await despite_late_renewals(with_lease)
            else:
                back = await self._start_rollback(keeper, cluster, kept, deadline_s)
        note("rollback", task_id=back.id)
        return await self._store.task(back.id)

    async def _start_rollback(self, keeper: Keeper, cluster: Cluster, kept: Kept, deadline_s: float | None) -> Task:
        """Check and store the rollback task. `deadline_s` is the rehearsal's deadline, or None to skip it."""
        upgrade = await self._store.task(kept.task_id)
        async with self._backend.engine(cluster) as engine:
            await require_same_nodes(cluster, engine, upgrade.total)
        try:
            known = await on_each(
                cluster.nodes, lambda node: verify_rollback_data(keeper, node, kept.task_id, kept.version)
            )
        except DriverError as error:
            raise RefusedError(
                f"cluster {cluster.name} cannot be rolled back: {error.message}", remedy=error.remedy
            ) from None
        warnings: tuple[str, ...] = ()
        unknown = [node.name for node, is_known in zip(cluster.nodes, known, strict=True) if not is_known]
        if unknown and keeper.inspects:
            cause = f"The host agent on {some(unknown)} is too old to report the version in its rollback data"
            warnings += (f"{cause}. If that is not {kept.version}, the node is not started.",)
        if deadline_s is not None:
            warnings += await rehearse_rollback(keeper, cluster, kept, deadline_s - self._clock.elapsed_s())
        version = str(self._backend.target(cluster, upgrade.image_id).version)
        back = rollback_of(upgrade, cluster, version, self._clock.now())
        await add_way_back(self._store.database, replace(back, plan=replace(back.plan, warnings=warnings)))
        return back

    @needs(Right.RUN_TASKS)
    async def finalize(self, task: Task) -> Finalized:
        """Delete the rollback data, which makes a rollback impossible.

        Raises RefusedError while it may be the only intact copy of the data.
        """
        note("finalize", project_id=task.project_id, cluster_id=task.cluster_id, task_id=task.id)
        cluster, kept = await self._found(task)
        await self._require_may_finalize(cluster, kept)
        if problem := await self._needs_files(cluster):
            raise RefusedError(
                f"cluster {cluster.name} may still need its rollback data: {problem}",
                remedy=advise(
                    "repair the cluster, then try again; or roll back to {} with `shardlift task rollback {}`; if a "
                    "host is permanently lost, see `shardlift docs recovery`",
                    kept.release,
                    cluster.name,
                ),
            )

        async def attempt() -> tuple[str, ...]:
            async with self._held(cluster.id) as lease:
                await self._require_may_finalize(cluster, kept)  # A rollback may have just released the lease.
                journal = WayBackJournal(self._store.database, lease)
                await journal.give_up_kept(idle=True)
                return await free_kept_files(journal, self._backend.hosts(cluster), cluster)

        left, jobs = await despite_late_renewals(attempt), JobStore(self._store.database)
        for path in await jobs.active(JobKind.UPGRADE, cluster.id):  # The next hop is waiting for this.
            await jobs.resume(path.id)
        return Finalized(kept, left)

    async def _require_may_finalize(self, cluster: Cluster, kept: Kept) -> None:
        """Raise NotPermittedError if the caller would delete data that an administrator's rollback needs."""
        if may(Right.ROLL_BACK):
            return
        _, rollbacks = await self._store.tasks(cluster.id, TaskKind.ROLLING_BACK)
        if any(one.plan.undoes == kept.task_id and not one.plan.automatic for one in rollbacks):
            require(Right.ROLL_BACK, "finalize an upgrade after an administrator has started its rollback")

    async def _needs_files(self, cluster: Cluster) -> str | None:
        try:
            async with self._backend.engine(cluster) as engine:
                health, members = await engine.health(), await engine.nodes()
        except EngineError as error:
            return f"it is not responding ({error.message})"
        if len(releases := sorted({f"{member.engine}:{member.version}" for member in members})) > 1:
            return f"its nodes run {some(releases)}"
        if health.status is Health.RED:
            return "it is red"
        away = [node for node in cluster.nodes if node.name not in {member.name for member in members}]
        _, tasks = await self._store.tasks(cluster.id, limit=_LOOKED_AT_MAX)
        changes = (one for one in tasks if one.kind in NEW_IMAGE and _has_changed(one))
        if away and (last := next(changes, None)) and last.status is not TaskStatus.SUCCESS:
            return f"task {last.id} has not finished, and {some([node.name for node in away])} is not in the cluster"
        return None

    async def _found(self, task: Task) -> tuple[Cluster, Kept]:
        cluster = await self._store.cluster(task.cluster_id)
        _, tasks = await self._store.tasks(cluster.id, limit=_LOOKED_AT_MAX)
        if cluster.kept is None:
            raise _nothing_kept(cluster, next((one for one in tasks if one.kind in NEW_IMAGE), None))
        order = [one.id for one in tasks]
        if cluster.kept.task_id in order and task.id not in order[: order.index(cluster.kept.task_id) + 1]:
            raise RefusedError(
                f"the rollback data of cluster {cluster.name} belongs to a later upgrade than task {task.id}",
                remedy=f"to use that upgrade, specify the cluster or the task {cluster.kept.task_id}",
            )
        require_free(cluster)
        return cluster, cluster.kept


def _has_changed(task: Task) -> bool:
    """Return whether the task may have changed the version of any node."""
    return any(row.begin for row in task.steps if row.order == _CHANGE)


def _nothing_kept(cluster: Cluster, last: Task | None) -> RefusedError:
    """Build the error that explains why there is no rollback data. `last` is the latest task that changes images."""
    remedy = "restore a snapshot from before the upgrade into a new cluster: see `shardlift docs recovery`"
    if last is None:
        why, remedy = "Shardlift has not upgraded it", "only an upgrade with --downtime saves rollback data"
    elif last.kind is TaskKind.ROLLING_BACK and last.status is TaskStatus.SUCCESS:
        why, remedy = "it has already been rolled back", "no action is needed"
    elif not last.plan.downtime:
        why = "a rolling upgrade saves none"
    elif last.kind is TaskKind.UPGRADING and last.plan.keeps is None:
        why = "its upgrade could not save any, and relies on a snapshot"
    elif last.kind is TaskKind.UPGRADING and not _has_changed(last):
        why, remedy = "its upgrade did not change any node", "there is nothing to undo"
    else:
        why = "`shardlift task finalize` deleted it"
    return RefusedError(f"cluster {cluster.name} has no rollback data: {why}", remedy=remedy)
