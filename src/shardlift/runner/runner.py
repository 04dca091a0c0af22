"""Finds clusters with unfinished work, leases each of them, and runs their tasks and jobs."""

import asyncio
import random
from collections.abc import Callable
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass
from functools import partial

import structlog

from shardlift.admission.checks.repeated_check import repeat_check
from shardlift.config.settings import Settings
from shardlift.engine.protocol import Engine
from shardlift.errors import BusyError, DriverError, EngineError, ShardliftError, UsageError
from shardlift.execution.backend import ClusterBackend
from shardlift.execution.claims import ClusterClaim
from shardlift.execution.context import ClusterContext, NewExecutorNeededError, StepFailedError
from shardlift.execution.dependent_units import DependentUnits
from shardlift.execution.executor import Executor, StepEvent
from shardlift.execution.load_balancer import ClusterLoadBalancer
from shardlift.execution.procedures import create_procedure
from shardlift.execution.rollback_data import delete_obsolete_rollback_data
from shardlift.execution.task_completion import TaskFinisher
from shardlift.execution.task_run import TaskRun
from shardlift.execution.undo_log import UndoLog
from shardlift.hosts.protocol import AgentMismatchError, HostUnreachableError
from shardlift.messages.remedy import get_commands
from shardlift.model import Cluster, Task, TaskKind, TaskStatus, Wait, WaitKind
from shardlift.model.job import JobKind
from shardlift.model.wait import HOST_UNREACHABLE
from shardlift.runner.job_processor import JobProcessor
from shardlift.runner.reachability import UnreachableClusters
from shardlift.snapshots.starter import SnapshotStarter
from shardlift.snapshots.taker import SnapshotTaker
from shardlift.store.database import DatabaseStalledError, StoreError
from shardlift.store.encryption import Encryption, EncryptionError
from shardlift.store.hooks import HookStore
from shardlift.store.host_commands import HostCommandStore
from shardlift.store.journal import Journal
from shardlift.store.leases import LateRenewalError, Lease, Leases, PendingWork
from shardlift.store.program_outputs import ProgramOutputStore
from shardlift.store.rollback_journal import RollbackJournal
from shardlift.store.snapshot_objects import SnapshotObjectStore
from shardlift.store.snapshots import SnapshotStore
from shardlift.store.store import Store
from shardlift.timing.clock import Clock

_log = structlog.get_logger(__name__)
# How often the runner polls for work if no database change wakes it.
_POLL_INTERVAL_S = 2.0
_DEBOUNCE_S = 0.5
_DEBOUNCE_MIN_S = 0.05
# Processes that poll at the same moment share the work in batches of this size.
_LEASE_BATCH_SIZE = 20
# The backoff for a cluster after an error.
_BACK_OFF_FIRST_S = 1.0
_BACK_OFF_LAST_S = 60.0
# How often the runner checks whether a node is up and can rejoin the load balancer. A retry is delayed just as long.
_CLEANUP_RETRY_S = 5.0


class _CleanupPendingError(ShardliftError):
    """Raised when the cleanup after a cluster's tasks cannot be completed yet.

    A node is still out of the load balancer, its dependent units are stopped, or a spare node cannot be removed yet.
    """

    code = "left_out"


@dataclass(eq=False, repr=False)
class Runner:
    """Runs the tasks and jobs of up to `clusters_max` clusters concurrently, each under its own cluster lease.

    `min_poll_interval_s`: the minimum time between two polls for work.
    `can_lease`: whether this runner may lease the cluster with the given ID.
    `jobs`: the job processor, or None to run no jobs.
    """

    store: Store
    leases: Leases
    _: KW_ONLY
    backend: ClusterBackend
    settings: Settings
    clock: Clock
    observer: Callable[[StepEvent], None] = lambda _event: None
    min_poll_interval_s: float = _DEBOUNCE_S
    can_lease: Callable[[str], bool] = lambda _cluster_id: True
    jobs: JobProcessor | None = None

    def __post_init__(self) -> None:
        self._workers: dict[str, asyncio.Task[None]] = {}
        self._not_before_s: dict[str, float] = {}
        self._back_off_s: dict[str, float] = {}
        self._cleanup_errors: dict[str, str] = {}
        self._cleaning_up: set[str] = set()
        self._postponed = frozenset[str]()
        self._unreachable = UnreachableClusters(self.clock)
        database, encryption = self.store.database, Encryption(self.settings.master_key_path)
        self._hooks = HookStore(database, encryption)
        self._host_commands = HostCommandStore(database, encryption)
        self._outputs = ProgramOutputStore(database, encryption)
        self._snapshot_starter = SnapshotStarter(
            SnapshotStore(database), SnapshotObjectStore(database, encryption), self.store, self.backend, self.clock
        )

    async def run(self) -> None:
        """Run until canceled. Work on each cluster then stops at its next await and releases the cluster lease."""
        mark: int | None = None
        try:
            while True:  # each iteration waits for a database change or the poll interval
                try:
                    next_end_s = await self._claim_work()
                    free_in_s = max(next_end_s - self.clock.elapsed_s(), _DEBOUNCE_MIN_S)
                    # Every sub-step of every cluster changes the database, so let one poll cover many changes.
                    await self.clock.sleep(min(self.min_poll_interval_s, free_in_s))
                    pause_s = _POLL_INTERVAL_S * random.uniform(0.75, 1.25)  # noqa: S311  (only jitter)
                    free_in_s = max(next_end_s - self.clock.elapsed_s(), 0)
                    mark = await self.store.database.wait_for_change(mark, min(pause_s, free_in_s))
                except ShardliftError as error:
                    _log.warning("the database did not respond", error=error.message, remedy=error.remedy)
                    await self.clock.sleep(_POLL_INTERVAL_S)
        finally:
            for worker in self._workers.values():
                worker.cancel()
            await asyncio.gather(*self._workers.values(), return_exceptions=True)

    async def _claim_work(self) -> float:
        """Acquire the leases of clusters that have pending work, and start a worker for each.

        Returns the earliest time at which the lease of any other cluster expires.
        """
        self._workers = {cluster: worker for cluster, worker in self._workers.items() if not worker.done()}
        work = await self.leases.find_work(None if self.jobs is None else self.jobs.kinds)
        for cluster_id in self._cleaning_up.intersection(work.interrupted):  # a rollback or a retry skips the backoff
            self._not_before_s.pop(cluster_id, None)
        interrupted = [candidate_id for candidate_id in work.interrupted if self._can_claim(candidate_id)]
        postponed = self._select_postponed_clusters(work)
        others = [
            candidate_id
            for candidate_id in work.others
            if self._can_claim(candidate_id) and candidate_id not in postponed
        ]
        if self.store.database.shared:  # leave some for other processes that are polling now
            random.shuffle(interrupted)
            chosen = random.sample(range(len(others)), -(-len(others) // 2))
            others = [others[at] for at in sorted(chosen)]
        # Clusters with half-upgraded nodes do not wait for a free slot.
        room = max(self.settings.clusters_max - len(self._workers) - len(interrupted), 0)
        await self._start_workers([*interrupted, *others[:room]], work.with_job)
        return work.next_end_s

    def _select_postponed_clusters(self, work: PendingWork) -> frozenset[str]:
        """Return the clusters whose new tasks are postponed because this process is overloaded.

        The process counts as overloaded when its lease renewals are late.
        """
        overloaded = self._workers and self.leases.is_overloaded()
        postponed = work.unstarted.intersection(work.others if overloaded else ())
        if postponed and not self._postponed:
            _log.warning("lease renewals are late, postponing tasks that have not started", tasks=len(postponed))
        self._postponed = postponed
        return postponed

    async def _start_workers(self, cluster_ids: list[str], with_job: frozenset[str]) -> None:
        """Acquire the clusters' leases in batches, and start a worker for each.

        The workers wait until the last batch is done, so that they do not delay acquiring the remaining leases.
        """
        leased = asyncio.Event()
        try:
            for first in range(0, len(cluster_ids), _LEASE_BATCH_SIZE):
                for lease in await self.leases.claim_all(cluster_ids[first : first + _LEASE_BATCH_SIZE]):
                    worker = self._run_worker(lease, leased, self.jobs if lease.cluster_id in with_job else None)
                    self._workers[lease.cluster_id] = asyncio.create_task(worker, name=f"drive {lease.cluster_id}")
        finally:
            leased.set()

    def _can_claim(self, cluster_id: str) -> bool:
        is_waiting = self.clock.elapsed_s() < self._not_before_s.get(cluster_id, 0)
        return cluster_id not in self._workers and not is_waiting and self.can_lease(cluster_id)

    async def finish_pending_work(self) -> None:
        """Run all work that is possible now, such as cleanup after finished tasks, and wait for it."""
        await self._claim_work()
        await asyncio.gather(*self._workers.values())

    async def _run_worker(self, lease: Lease, ready: asyncio.Event, jobs: JobProcessor | None) -> None:
        """Run a cluster's tasks and jobs, then release its lease.

        After an error, the next attempt is delayed. `jobs` is None if the cluster has no due job.
        """
        cluster_id = lease.cluster_id
        try:
            await self._run_under_lease(lease, ready, jobs)
            self._back_off_s.pop(cluster_id, None)
            self._cleanup_errors.pop(cluster_id, None)
        except _CleanupPendingError as error:
            self._not_before_s[cluster_id] = self.clock.elapsed_s() + _CLEANUP_RETRY_S
            if self._cleanup_errors.get(cluster_id) != error.message:
                self._cleanup_errors[cluster_id] = error.message
                _log.warning(
                    "the cleanup after a task has to wait",
                    cluster=cluster_id,
                    error=error.message,
                )
        except ShardliftError as error:
            remedy = {"remedy": error.remedy} if isinstance(error, StoreError) else {}
            _log.warning(
                "work on the cluster stopped, trying again later", cluster=cluster_id, error=error.message, **remedy
            )
            if isinstance(
                error, DatabaseStalledError
            ):  # an overload must not keep increasing the backoff of started work
                self._back_off_s.pop(cluster_id, None)
            self._back_off(cluster_id)
        except Exception:  # noqa: BLE001  (an unexpected error must not leave the cluster busy forever)
            _log.exception("work on the cluster failed, trying again later", cluster=cluster_id)
            self._back_off(cluster_id)

    async def _run_under_lease(self, lease: Lease | None, ready: asyncio.Event, jobs: JobProcessor | None) -> None:
        """Run the cluster's tasks and jobs while renewing its lease.

        If they are canceled because a renewal was late, acquire the lease again and restart them.
        """
        while lease is not None:
            try:
                async with self.leases.keep_alive(lease, self.settings.cluster_lease_renew_s):
                    await ready.wait()
                    await (self._process_tasks(lease) if jobs is None else self._process_jobs(lease, jobs))
            except LateRenewalError as error:
                _log.warning("restarting work on the cluster", cluster=lease.cluster_id, error=error.message)
                lease = await self.leases.claim(lease.cluster_id)
            else:
                return

    def _back_off(self, cluster_id: str) -> None:
        """Schedule the next attempt on the cluster with exponential backoff.

        That attempt resumes from the progress recorded in the journal.
        """
        pause_s = min(self._back_off_s.get(cluster_id, _BACK_OFF_FIRST_S), _BACK_OFF_LAST_S)
        self._not_before_s[cluster_id] = self.clock.elapsed_s() + pause_s
        self._back_off_s[cluster_id] = pause_s * 2

    async def _process_jobs(self, lease: Lease, jobs: JobProcessor) -> None:
        """Advance the cluster's due jobs: index rebuilds, then upgrade paths, then comparisons.

        Rebuilds run before any task, because an index rejects writes until its rebuild ends. An upgrade path starts its
        next hop only after rebuilds, tasks and cleanup. The lease is then released, so the hop's task goes through the
        queue like any other task.
        """
        await jobs.advance_due_jobs(lease, JobKind.REINDEX)
        try:
            if not await self.store.list_running_tasks(lease.cluster_id):  # the next poll schedules running tasks
                await self._process_tasks(lease)
        except _CleanupPendingError, EngineError, DriverError, BusyError:
            await jobs.advance_due_jobs(lease, JobKind.UPGRADE)  # the job ends, or its rules report the obstacle
            raise
        await jobs.advance_due_jobs(lease, JobKind.UPGRADE)
        await jobs.advance_due_jobs(lease, JobKind.COMPARE)

    async def _process_tasks(self, lease: Lease) -> None:
        """Run the cluster's unfinished tasks, and revert any changes that finished tasks left behind."""
        while True:  # each round needs a moved node, a new recovery task or new credentials
            with suppress(NewExecutorNeededError):
                if await self._run_tasks_and_clean_up(await self.store.load_cluster(lease.cluster_id), lease):
                    return

    async def _run_tasks_and_clean_up(self, cluster: Cluster, lease: Lease) -> bool:
        """Run the cluster's tasks, then clean up after them.

        Returns False, without cleaning up, if a rollback or rejection has taken over a failed task's unreverted
        changes. Raises NewExecutorNeededError if a node's address or the credentials change.
        """
        self._cleaning_up.discard(cluster.id)
        journal = Journal(self.store.database, lease)
        engine = self.backend.open_engine(cluster)
        try:
            for task in await self.store.list_running_tasks(cluster.id):
                engine.logins.lift_once((task.id, task.execute_times, task.aborting, task.approved, task.rejected))
                if task.plan.undoes is None:
                    await UndoLog(journal, engine, task.id).revert_leftover_changes()
                context = await self._create_context(cluster, journal, engine, task)
                _log.info("task continues", task=task.id, cluster=cluster.name, epoch=lease.epoch)
                status = await self._execute_task(context, task)
                if status is TaskStatus.RUNNING:
                    # It is waiting for an operator or a maintenance window. Its cluster settings stay until it ends.
                    _log.info("task waits", task=task.id, cluster=cluster.name)
                    return True
                _log.info("task ended", task=task.id, cluster=cluster.name, status=str(status))
                if status is TaskStatus.FAILED and await self._has_recovery_task(task):
                    return False
            self._cleaning_up.add(cluster.id)
            leftovers = await self._remove_spare_nodes(cluster, journal, engine)
            await UndoLog(journal, engine, "").revert_changes()
            await UndoLog(journal, engine, "").release_claim()
            leftovers = (
                *leftovers,
                *await (await self._open_load_balancer(cluster, journal, engine, "")).restore_all_nodes(),
                *await DependentUnits(cluster, self.backend.get_cluster_driver(cluster), engine, journal).start_all(),
            )
            errors = await delete_obsolete_rollback_data(
                RollbackJournal.from_journal(journal), self.backend.get_cluster_driver(cluster), cluster
            )
            await self._clean_up_hosts(cluster, journal, engine)
            if leftovers:
                raise _CleanupPendingError("; ".join(leftovers))
            if errors:
                raise DriverError("; ".join(errors))
            self._cleaning_up.discard(cluster.id)
        finally:
            with suppress(ShardliftError):
                await engine.close()
        return True

    async def _has_recovery_task(self, task: Task) -> bool:
        return any(other.plan.undoes == task.id for other in await self.store.list_running_tasks(task.cluster_id))

    async def _execute_task(self, context: ClusterContext, task: Task) -> TaskStatus:
        def should_retry(*, stopped: bool) -> bool:
            return (stopped or self.store.database.shared) and self._unreachable.should_retry(task, stopped=stopped)

        def handle_event(event: StepEvent) -> None:
            if event.kind == "journaled":
                self._unreachable.mark_reachable(task.id)
            self.backend.on_step_event(context.cluster, event.kind, event.node, event.order)
            self.observer(event)

        try:
            return await Executor(context, task, handle_event, should_retry).run()
        except (EngineError, DriverError, StepFailedError) as error:
            await context.journal.record_wait(task.id, _describe_wait(error))
            raise

    async def _create_context(self, cluster: Cluster, journal: Journal, engine: Engine, task: Task) -> ClusterContext:
        return ClusterContext(
            journal=journal,
            cluster=cluster,
            image=self.backend.get_target_image(cluster, task.image_id),
            engine=engine,
            hosts=self.backend.get_cluster_driver(cluster),
            load_balancer=await self._open_load_balancer(cluster, journal, engine, task.id),
            settings=self.settings,
            clock=self.backend.get_clock(cluster, self.clock),
            with_node_address=self.backend.replace_node_address,
            get_image=partial(self.backend.get_target_image, cluster),
            read_host_command=self._host_commands.read,
            outputs=self._outputs,
            claim=self._create_claim(cluster),
            snapshots=SnapshotTaker(self._snapshot_starter, journal.lease, cluster, engine),
            repeat_check=partial(repeat_check, self.store, self.backend, self.clock),
        )

    def _create_claim(self, cluster: Cluster) -> ClusterClaim:
        return ClusterClaim(self.store, self.backend, self.settings, self.clock, cluster)

    async def _remove_spare_nodes(self, cluster: Cluster, journal: Journal, engine: Engine) -> tuple[str, ...]:
        """Remove the spare nodes of finished tasks, and return a note for each that cannot be removed yet.

        A failed task keeps its spare node for a retry.
        """
        for change in await UndoLog(journal, engine, "").list_spare_nodes():
            task = await self.store.load_task(change.task_id)
            if task.can_continue:
                continue
            await self._create_claim(cluster).require_unclaimed()
            run = TaskRun(await self._create_context(cluster, journal, engine, task), task)
            if leftovers := await TaskFinisher(create_procedure(run)).remove_spare_nodes():
                return leftovers
        return ()

    async def _clean_up_hosts(self, cluster: Cluster, journal: Journal, engine: Engine) -> None:
        """Delete the files that ended tasks left on the hosts.

        The latest task's files are kept as long as that task can be retried, and a held canary keeps those that its
        rejection needs.
        """
        changes = await UndoLog(journal, engine, "").list_host_file_changes()
        for task_id in dict.fromkeys(change.task_id for change in await journal.omit_held_changes(changes)):
            task = await self.store.load_task(task_id)
            if task_id == changes[0].task_id and task.can_continue:
                continue
            await self._create_claim(cluster).require_unclaimed()  # the cleanup would disturb another record's task
            if task.kind is TaskKind.REJECTING and task.plan.undoes:  # a rejection inherits its upgrade's files
                await self.backend.get_cluster_driver(cluster).clean_up(task_id=task.plan.undoes)
            task_changes = [change for change in changes if change.task_id == task_id]
            await self.backend.get_cluster_driver(cluster).clean_up(
                task_id=task_id, hosts=[change.key for change in task_changes if change.key]
            )
            for change in task_changes:
                await journal.mark_change_restored(change.id, "")

    async def _open_load_balancer(
        self, cluster: Cluster, journal: Journal, engine: Engine, task_id: str
    ) -> ClusterLoadBalancer:
        hook = None
        client = None
        unreadable = None
        if cluster.traffic_hook is not None:
            try:
                hook = await self._hooks.read(cluster.id)
                client = None if hook is None else self.backend.get_load_balancer(cluster, hook, self.settings)
            except (EncryptionError, UsageError) as error:
                # Continue. The task fails with this reason when it needs the hook.
                unreadable = error.message
        return ClusterLoadBalancer(
            cluster=cluster,
            hook=hook,
            client=client,
            journal=journal,
            engine=engine,
            clock=self.backend.get_clock(cluster, self.clock),
            task_id=task_id,
            outputs=self._outputs,
            hook_error=unreadable,
        )


def _describe_wait(error: ShardliftError) -> Wait:
    """Return what a task is waiting for after an error that only delays it."""
    if isinstance(error, AgentMismatchError):
        evidence = {HOST_UNREACHABLE: True, "commands": list(get_commands(error.remedy))}
        return Wait(WaitKind.OTHER, f"an update of the host agent: {error.explanation}", evidence)
    reason = f"a response from the cluster and its hosts: {error.message}"
    return Wait(WaitKind.OTHER, reason, {HOST_UNREACHABLE: True} if isinstance(error, HostUnreachableError) else {})
