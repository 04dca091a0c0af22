"""Requests to roll back an upgrade, or to finalize it by deleting its rollback data."""

from collections.abc import Callable
from dataclasses import dataclass, replace

from shardlift.access.audit import set_audit_action
from shardlift.access.permissions import (
    Permission,
    deny_by_default,
    has_permission,
    needs_permission,
    require_permission,
)
from shardlift.errors import DriverError, EngineError, RefusedError, UnresponsiveMemberError, report_completed
from shardlift.execution.backend import ClusterBackend
from shardlift.execution.claims import ClusterClaim
from shardlift.execution.downtime.rollback import create_rollback_task, require_same_nodes
from shardlift.execution.nodes.versions import verify_rollback_data
from shardlift.execution.rollback_data import delete_obsolete_rollback_data
from shardlift.hosts.activity import Activities
from shardlift.hosts.concurrency import map_concurrently
from shardlift.hosts.protocol import RollbackDriver, require_capability
from shardlift.messages.formatting import format_names
from shardlift.messages.remedy import advise
from shardlift.model import Cluster, Health, RollbackData, SubStep, Task, TaskKind, TaskStatus
from shardlift.model.job import JobKind
from shardlift.model.task import IMAGE_CHANGING_KINDS
from shardlift.service.tasks.rollback_rehearsal import rehearse_rollback
from shardlift.store.cluster_status import require_not_busy
from shardlift.store.jobs import JobStore
from shardlift.store.leases import LeaseAcquirer, retry_on_late_renewal
from shardlift.store.rollback_journal import RollbackJournal, add_recovery_task
from shardlift.store.store import Store
from shardlift.timing.clock import Clock

_FINALIZED = ("the upgrade was finalized, so a rollback is no longer possible",)
_RECENT_TASKS_MAX = 100
_CHECKS_TIMEOUT_S = 1500.0  # Below the CLI's response timeout of 1,800 s.
_VERSION_CHANGE_STEP = SubStep.NODE_REPLACEMENT


@dataclass(frozen=True, slots=True)
class FinalizeResult:
    """The result of finalizing an upgrade.

    `host_errors` has a message for each host that did not delete its rollback data. The runner retries those hosts.
    """

    rollback_data: RollbackData
    host_errors: tuple[str, ...] = ()


@deny_by_default
@dataclass(frozen=True)
class RollbackService:
    """The service that rolls back and finalizes upgrades.

    The `task` argument of each method can be the upgrade task or any later task of the same cluster. `_hold_lease` is a
    function that acquires a cluster's lease.
    """

    _store: Store
    _backend: ClusterBackend
    _clock: Clock
    _hold_lease: LeaseAcquirer
    _activities: Activities
    _create_claim: Callable[[Cluster], ClusterClaim]

    @needs_permission(Permission.SEE)
    async def load_rollback_data(self, task: Task) -> RollbackData:
        """Return the record of the cluster's rollback data.

        Raises RefusedError if there is none, and BusyError while a task is running.
        """
        return (await self._require_rollback_data(task))[1]

    @needs_permission(Permission.ROLL_BACK)
    async def rollback(self, task: Task, *, rehearse: bool = True) -> Task:
        """Verify all nodes and their rollback data, then store the rollback task.

        The caller must already have the operator's confirmation.
        """
        set_audit_action("rollback", project_id=task.project_id, cluster_id=task.cluster_id, task_id=task.id)
        cluster, rollback_data = await self._require_rollback_data(task)
        driver = require_capability(self._backend.get_cluster_driver(cluster), RollbackDriver, "roll back")
        deadline_s = self._clock.elapsed_s() + _CHECKS_TIMEOUT_S if rehearse else None

        async def start_rollback_with_lease() -> Task:
            """Start the rollback while holding the cluster lease.

            The rehearsal takes minutes, and no other request may finalize or clean up the hosts in that time.
            """
            async with self._hold_lease(cluster.id):
                return await self._start_rollback(driver, *await self._require_rollback_data(task), deadline_s)

        with self._activities.record(cluster.id):
            if rehearse and driver.inspects:
                rollback = await retry_on_late_renewal(start_rollback_with_lease)
            else:
                rollback = await self._start_rollback(driver, cluster, rollback_data, deadline_s)
        set_audit_action("rollback", task_id=rollback.id)
        return await self._store.load_task(rollback.id)

    async def _start_rollback(
        self, driver: RollbackDriver, cluster: Cluster, rollback_data: RollbackData, deadline_s: float | None
    ) -> Task:
        """Check that the cluster can be rolled back, and store the rollback task.

        `deadline_s` is the deadline for the rehearsal. If it is None, the rehearsal is skipped.
        """
        upgrade = await self._store.load_task(rollback_data.task_id)
        gap = await self._create_claim(cluster).require_unclaimed()
        async with self._backend.open_engine(cluster) as engine:
            await require_same_nodes(cluster, engine, upgrade.total)
        try:
            known = await map_concurrently(
                cluster.nodes,
                lambda node: verify_rollback_data(driver, node, rollback_data.task_id, rollback_data.version),
            )
        except DriverError as error:
            raise RefusedError(
                f"cluster {cluster.name} cannot be rolled back: {error.message}", remedy=error.remedy
            ) from None
        warnings: tuple[str, ...] = (gap,) if gap else ()
        unknown = [node.name for node, is_known in zip(cluster.nodes, known, strict=True) if not is_known]
        if unknown and driver.inspects:
            cause = f"Shardlift cannot determine the version in the rollback data of {format_names(unknown)}"
            warnings += (f"{cause}. If that is not {rollback_data.version}, the node is not started.",)
        if deadline_s is not None:
            warnings += await rehearse_rollback(driver, cluster, rollback_data, deadline_s - self._clock.elapsed_s())
        version = str(self._backend.get_target_image(cluster, upgrade.image_id).version)
        rollback = create_rollback_task(upgrade, cluster, version, self._clock.now())
        await add_recovery_task(self._store.database, replace(rollback, plan=replace(rollback.plan, warnings=warnings)))
        return rollback

    @needs_permission(Permission.RUN_TASKS)
    async def finalize(self, task: Task) -> FinalizeResult:
        """Delete the rollback data, which makes a rollback impossible.

        Raises RefusedError while it may be the only intact copy of the data.
        """
        set_audit_action("finalize", project_id=task.project_id, cluster_id=task.cluster_id, task_id=task.id)
        cluster, rollback_data = await self._require_rollback_data(task)
        await self._authorize_finalize(cluster, rollback_data)
        if problem := await self._find_finalize_blocker(cluster):
            raise RefusedError(
                f"cluster {cluster.name} may still need its rollback data: {problem}",
                remedy=advise(
                    "repair the cluster, then try again; or roll back to {} with `shardlift task rollback {}`; if a "
                    "host is permanently lost, see `shardlift docs recovery`",
                    rollback_data.release,
                    cluster.name,
                ),
            )

        async def finalize_upgrade_with_lease() -> tuple[str, ...]:
            async with self._hold_lease(cluster.id) as lease:
                await self._authorize_finalize(cluster, rollback_data)  # A rollback may have just released the lease.
                journal = RollbackJournal(self._store.database, lease)
                await journal.release_rollback_data(idle=True)
                with report_completed(_FINALIZED):
                    return await delete_obsolete_rollback_data(
                        journal, self._backend.get_cluster_driver(cluster), cluster
                    )

        leftovers = await retry_on_late_renewal(finalize_upgrade_with_lease)
        jobs = JobStore(self._store.database)
        with report_completed(_FINALIZED):
            for path in await jobs.list_active(JobKind.UPGRADE, cluster.id):  # The next hop is waiting for this.
                await jobs.recheck(path.id)
        return FinalizeResult(rollback_data, leftovers)

    async def _authorize_finalize(self, cluster: Cluster, rollback_data: RollbackData) -> None:
        """Raise NotPermittedError if the caller may not finalize the upgrade.

        Finalizing deletes the rollback data. Once an administrator has started a rollback that needs this data,
        finalizing requires the rollback permission.
        """
        if has_permission(Permission.ROLL_BACK):
            return
        _, rollbacks = await self._store.list_tasks(cluster.id, TaskKind.ROLLING_BACK)
        if any(rollback.plan.undoes == rollback_data.task_id and not rollback.plan.automatic for rollback in rollbacks):
            require_permission(
                Permission.ROLL_BACK, "finalize an upgrade after an administrator has started its rollback"
            )

    async def _find_finalize_blocker(self, cluster: Cluster) -> str | None:
        try:
            async with self._backend.open_engine(cluster) as engine:
                health = await engine.fetch_health()
                members = await engine.fetch_all_nodes()
        except EngineError as error:
            return (
                error.message
                if isinstance(error, UnresponsiveMemberError)
                else f"it is not responding ({error.message})"
            )
        if len(releases := sorted({f"{member.engine}:{member.version}" for member in members})) > 1:
            return f"its nodes run {format_names(releases)}"
        if health.status is Health.RED:
            return "it is red"
        down = [node for node in cluster.nodes if node.name not in {member.name for member in members}]
        _, tasks = await self._store.list_tasks(cluster.id, limit=_RECENT_TASKS_MAX)
        changes = (task for task in tasks if task.kind in IMAGE_CHANGING_KINDS and _has_started_installation(task))
        if down and (last := next(changes, None)) and last.status is not TaskStatus.SUCCESS:
            return (
                f"task {last.id} has not finished, "
                f"and {format_names([node.name for node in down])} is not in the cluster"
            )
        return None

    async def _require_rollback_data(self, task: Task) -> tuple[Cluster, RollbackData]:
        cluster = await self._store.load_cluster(task.cluster_id)
        _, tasks = await self._store.list_tasks(cluster.id, limit=_RECENT_TASKS_MAX)
        if cluster.kept is None:
            raise _make_no_rollback_data_error(
                cluster, next((other for other in tasks if other.kind in IMAGE_CHANGING_KINDS), None)
            )
        order = [other.id for other in tasks]
        if cluster.kept.task_id in order and task.id not in order[: order.index(cluster.kept.task_id) + 1]:
            raise RefusedError(
                f"the rollback data of cluster {cluster.name} belongs to a later upgrade than task {task.id}",
                remedy=f"to use that upgrade, specify the cluster or the task {cluster.kept.task_id}",
            )
        require_not_busy(cluster)
        return cluster, cluster.kept


def _has_started_installation(task: Task) -> bool:
    """Return whether the task may have changed the version of any node."""
    return any(row.begin for row in task.steps if row.order == _VERSION_CHANGE_STEP)


def _make_no_rollback_data_error(cluster: Cluster, last: Task | None) -> RefusedError:
    """Build the error that explains why there is no rollback data. `last` is the latest task that changes images."""
    remedy = "restore a snapshot from before the upgrade into a new cluster: see `shardlift docs recovery`"
    if last is None:
        reason, remedy = "Shardlift has not upgraded it", "only an upgrade with --downtime saves rollback data"
    elif last.kind is TaskKind.ROLLING_BACK and last.status is TaskStatus.SUCCESS:
        reason, remedy = "it has already been rolled back", "no action is needed"
    elif not last.plan.downtime:
        reason = "a rolling upgrade saves none"
    elif last.kind is TaskKind.UPGRADING and last.plan.keeps is None:
        reason = "its upgrade could not save any, and relies on a snapshot"
    elif last.kind is TaskKind.UPGRADING and not _has_started_installation(last):
        reason, remedy = "its upgrade did not change any node", "there is nothing to undo"
    else:
        reason = "`task finalize` deleted it"
    return RefusedError(f"cluster {cluster.name} has no rollback data: {reason}", remedy=remedy)
