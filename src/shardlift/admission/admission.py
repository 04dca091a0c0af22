"""Task admission, which turns a request into a stored task. Only rollbacks and rejections bypass it.

1. Verify the repositories if the task relies on a snapshot. Observe the cluster, evaluate the rules, and plan. If the
request is refused here, no host has been changed. At the start of an upgrade path, this step covers all hops.
2. Claim the cluster. Download, inspect and rehearse, under the cluster lease.
3. Observe again, evaluate all rules, and store the task. A refusal cleans up the hosts and stores nothing.

If the client cannot wait for step 2, the task is stored with the plan from step 1 and prepares the hosts itself. This
never applies to a full-cluster restart, whose plan depends on whether the hosts can save rollback data.
"""

import asyncio
import uuid
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, nullcontext, suppress
from dataclasses import dataclass, replace

from shardlift.access.permissions import Permission, deny_by_default, needs_permission
from shardlift.admission.checks.check import (
    check_cluster_and_hosts,
    check_cluster_only,
    check_with_downtime_alternative,
)
from shardlift.admission.checks.comparison_history import add_failed_comparisons
from shardlift.admission.checks.reports import CheckReport
from shardlift.admission.checks.task_history import add_node_duration_estimate
from shardlift.config.settings import Settings
from shardlift.errors import BusyError, DriverError, EngineError, RefusedError, ShardliftError, UsageError
from shardlift.execution.backend import ClusterBackend
from shardlift.execution.claims import ClusterClaim
from shardlift.execution.preparation import describe_preparation_wait, prepare_hosts
from shardlift.hosts.activity import Activities
from shardlift.messages.formatting import collapse_findings
from shardlift.model import Cluster, Finding, Image, Plan, Task, TaskKind, TaskStatus
from shardlift.model.plan import PriorSnapshots
from shardlift.model.requests import Intent, extract_options
from shardlift.model.rule_options import RuleOptions
from shardlift.model.stages import CHECK_STAGE, Stage
from shardlift.model.task import Preparation
from shardlift.planning.plan.batches import explain_single_node_batches
from shardlift.planning.rules.archived_settings import list_removable_settings
from shardlift.planning.rules.ignoring import list_ignored_findings
from shardlift.planning.rules.rule_input import RuleInput
from shardlift.planning.snapshots import list_working_repositories, summarize_snapshot_coverage
from shardlift.snapshots.repository import NoRepositoryError, resolve_repository
from shardlift.snapshots.repository_verification import RepositoryVerifier
from shardlift.store.cluster_status import require_not_busy
from shardlift.store.leases import Lease, Leases, retry_on_late_renewal
from shardlift.store.snapshots import SnapshotStore
from shardlift.store.store import Store
from shardlift.timing.clock import Clock

SaveTask = Callable[[Task], Awaitable[None]]
InitialCheck = Callable[[Cluster, Intent], Awaitable[tuple[CheckReport, RuleInput]]]

_ACTION_PHRASES = {
    TaskKind.UPGRADING: "be upgraded to {image}",
    TaskKind.AZ_MIGRATION: "change zones",
    TaskKind.REPLACING: "replace the node",
    TaskKind.REBOOTING: "restart nodes",
}


class RequestDeadline:
    """The deadline for responding to a client's request.

    `seconds` is the time from now until the deadline. `is_disconnected` is a callback that returns whether the client
    has closed its connection.
    """

    def __init__(self, seconds: float, is_disconnected: Callable[[], Awaitable[bool]] | None = None) -> None:
        self.until = asyncio.get_running_loop().time() + seconds
        self._is_disconnected = is_disconnected

    async def require_client_connected(self) -> None:
        """Raise ShardliftError if the client has disconnected.

        A client that receives no response assumes that no task was started, so none may be started.
        """
        if self._is_disconnected is not None and await self._is_disconnected():
            raise ShardliftError(
                "the client disconnected before the response, so no task was started", remedy="repeat the request"
            )


@deny_by_default
@dataclass(frozen=True)
class Admission:
    """Validates requests and stores them as tasks. `activities` tracks the progress of host preparation."""

    store: Store
    leases: Leases
    backend: ClusterBackend
    settings: Settings
    clock: Clock
    activities: Activities

    @needs_permission(Permission.RUN_TASKS)
    async def admit_task(
        self,
        cluster: Cluster,
        image: Image,
        intent: Intent,
        *,
        save_task: SaveTask | None = None,
        lease: Lease | None = None,
        deadline: RequestDeadline | None = None,
        initial_check: InitialCheck | None = None,
        on_check: Callable[[CheckReport], None] = lambda _report: None,
        stages: Sequence[Stage] = (),
    ) -> Task:
        """Check a request, then store and return a RUNNING task. Raises RefusedError or BusyError.

        `save_task`: a callback that stores the task together with its job.
        `lease`: the cluster lease, if the caller already holds it.
        `initial_check`: a wider check to run before the preparation, in place of `check_cluster_only`.
        `on_check`: receives the complete check on which the task is based.
        `stages`: the stages that the caller has finished.
        """
        require_not_busy(cluster)
        hosts = self.backend.get_cluster_driver(cluster)
        can_rehearse = hosts.inspects if intent.kind is TaskKind.REBOOTING else intent.installs_image
        intent = replace(intent, rehearse=can_rehearse and intent.rehearse is not False)
        intent = await add_node_duration_estimate(self.store, cluster, intent)
        intent = await add_failed_comparisons(self.store, cluster, hosts, intent)
        cluster = await self.verify_snapshot_repositories(cluster, intent)
        claim = self.create_claim(cluster)
        draft = None
        with self.activities.record(cluster.id) as progress:
            progress.stages += dict.fromkeys(stages)
            checked = await initial_check(cluster, intent) if initial_check else None
            if not intent.policy.is_operator_managed and (
                hosts.inspects or (intent.installs_image and not hosts.prepares_at_once)
            ):
                report, rule_input = checked or await check_cluster_only(
                    self.backend, self.clock, cluster, image, intent
                )
                await claim.require_unclaimed()  # another task explains what the rules have found
                draft = self._build_task(cluster, intent, report, rule_input)
                progress.findings = draft.plan.findings
                intent = replace(intent, down_nodes=frozenset(node.name for node in rule_input.missing_nodes))

            async def try_admit_task() -> Task:
                async with self._lock_hosts(cluster, lease) as held_lease, AsyncExitStack() as claims:
                    claiming = claim.acquire_for_request(None if deadline is None else deadline.until)
                    if draft is not None:  # the hosts are about to change
                        await claims.enter_async_context(claiming)
                    task, check = await self._prepare_and_check(
                        cluster, image, intent, draft=draft, lease=held_lease, deadline=deadline
                    )
                    passed = () if check is None else (CHECK_STAGE,)  # the hosts can still refuse a draft
                    finished = tuple(dict.fromkeys((*progress.stages, *passed)))
                    task = replace(task, plan=replace(task.plan, stages=finished))
                    if draft is None:  # only now, so that a refused request writes nothing
                        await claims.enter_async_context(claiming)
                    if check is not None:
                        on_check(check)
                    if held_lease is not None:
                        held_lease.check()
                        held_lease.is_released |= lease is None  # a restarted request would conflict with its own task
                    await self.store_repository_choice(cluster.id, intent)
                    await (save_task or self.store.add_task)(task)
                return task

            task = await (retry_on_late_renewal(try_admit_task) if lease is None else try_admit_task())
        return await self.store.load_task(task.id)

    @needs_permission(Permission.SEE)
    def create_claim(self, cluster: Cluster) -> ClusterClaim:
        return ClusterClaim(self.store, self.backend, self.settings, self.clock, cluster)

    @needs_permission(Permission.RUN_TASKS)
    async def store_repository_choice(self, cluster_id: str, options: RuleOptions) -> None:
        """Store the repository of an accepted request. Without a snapshot, no rule has confirmed that it exists."""
        if options.snapshot is not False:
            await SnapshotStore(self.store.database).store_repository_choice(cluster_id, options.repository)

    @needs_permission(Permission.RUN_TASKS)
    async def verify_snapshot_repositories(self, cluster: Cluster, intent: Intent) -> Cluster:
        """Verify the repositories that the task relies on, and return the cluster with the results.

        A backup check relies on all, and so does a full-cluster restart unless its hosts can save rollback data, which
        is not known yet. Any other upgrade relies on the one that receives its snapshots.
        """
        is_upgrade = intent.kind is TaskKind.UPGRADING
        needs_all = intent.backup_check or (is_upgrade and intent.policy.downtime)
        if cluster.busy_with or not (needs_all or (is_upgrade and intent.snapshot is not False)):
            return cluster
        async with self.backend.open_engine(cluster) as engine:
            verifier = RepositoryVerifier(SnapshotStore(self.store.database), self.clock, cluster, engine)
            with suppress(NoRepositoryError, EngineError):  # the rules report these
                only = None if needs_all else await resolve_repository(cluster, engine, intent.repository)
                return replace(cluster, verifications=await verifier.verify_all(only))
        return cluster

    @needs_permission(Permission.RUN_TASKS)
    async def check_with_rehearsal(self, cluster: Cluster, image: Image, intent: Intent) -> CheckReport:
        """Run a check that includes a rehearsal, staging the image on the hosts and removing it afterwards.

        An upgrade path may be waiting. It cannot start its next hop meanwhile, because that needs the cluster lease.
        """

        async def try_rehearsal() -> CheckReport:
            async with self._lock_hosts(cluster, None) as lease:
                require_not_busy(await self.store.load_cluster(cluster.id))  # the cleanup would remove a task's image
                try:
                    if intent.kind is not TaskKind.REBOOTING:
                        await self.backend.get_cluster_driver(cluster).prepare_image(image)
                    return await check_with_downtime_alternative(self.backend, self.clock, cluster, image, intent)
                finally:
                    await self._remove_staged_packages(cluster, lease)

        with self.activities.record(cluster.id):
            return await retry_on_late_renewal(try_rehearsal)

    async def _prepare_and_check(
        self,
        cluster: Cluster,
        image: Image,
        intent: Intent,
        *,
        draft: Task | None,
        lease: Lease | None,
        deadline: RequestDeadline | None,
    ) -> tuple[Task, CheckReport | None]:
        """Prepare the hosts and check all rules, then return the task and its check report.

        If the request deadline passes first, this returns the `draft` task and no report. That task then prepares the
        hosts when it runs.
        """
        check = None
        limit = asyncio.timeout_at(deadline.until if deadline and draft and not draft.plan.downtime else None)
        new_hosts = {node.name: node.host for node in (draft.plan.nodes if draft else ()) if node.host}
        try:
            try:
                async with limit:
                    reports = await prepare_hosts(self.backend.get_cluster_driver(cluster), cluster, image, intent)
                    check, rule_input = await check_cluster_and_hosts(
                        self.backend, self.clock, cluster, image, intent, reports=reports, new_hosts=new_hosts
                    )
                    await self.create_claim(cluster).require_unclaimed()
                    task = self._build_task(cluster, intent, check, rule_input)
            except TimeoutError:
                if draft is None or not limit.expired():
                    raise
                to_prepare = Preparation.REHEARSE if intent.rehearse else Preparation.INSPECT
                task = replace(draft, to_prepare=to_prepare, between_nodes=describe_preparation_wait())
            if deadline is not None:
                await deadline.require_client_connected()
        except ShardliftError, asyncio.CancelledError:
            await self._remove_staged_packages(cluster, lease)
            raise
        return task, check

    @needs_permission(Permission.RUN_TASKS)
    async def clean_up_hosts(self, cluster: Cluster, lease: Lease | None = None) -> None:
        """Remove the host agent after an inspection, unless other work may be using the hosts."""
        with suppress(BusyError):
            async with self._lock_hosts(cluster, lease) as held_lease:
                await self._remove_staged_packages(cluster, held_lease)

    def _lock_hosts(self, cluster: Cluster, lease: Lease | None) -> AbstractAsyncContextManager[Lease | None]:
        """Return a context manager that holds the cluster lease, if host preparation needs it.

        The lease prevents a concurrent request from removing the packages that were staged over SSH.
        """
        needs_lease = lease is None and self.backend.get_cluster_driver(cluster).inspects
        return self.leases.hold(cluster.id) if needs_lease else nullcontext(lease)

    async def _remove_staged_packages(self, cluster: Cluster, lease: Lease | None) -> None:
        """Remove the staged image from SSH hosts.

        This does nothing if a new task needs the image, or if the cluster lease may have been lost.
        """
        if lease is None or not self.backend.get_cluster_driver(cluster).inspects:
            return
        with suppress(BusyError, DriverError):
            require_not_busy(await self.store.load_cluster(cluster.id))
            await self.create_claim(cluster).require_unclaimed()
            if lease.is_held():
                await self.backend.get_cluster_driver(cluster).clean_up(task_id="no-task")

    def _build_task(self, cluster: Cluster, intent: Intent, report: CheckReport, rule_input: RuleInput) -> Task:
        """Create a task from a check report. Raises RefusedError if a rule blocks it."""
        plan = require_plan(cluster, rule_input.image, report, intent.kind)
        lacks_batches = intent.needs_batches and len(plan.batches) == len(plan.nodes) > 1
        if lacks_batches and (reason := explain_single_node_batches(rule_input)):
            raise UsageError(
                f"batch_size is {intent.batch_size}, but no two nodes can stop together: {reason}",
                field="batch_size",
                value=intent.batch_size,
                remedy="omit it; see `shardlift docs tasks#batches` for when nodes can form a batch",
            )
        return Task(
            id=str(uuid.uuid4()),
            cluster_id=cluster.id,
            project_id=cluster.project_id,
            kind=intent.kind,
            status=TaskStatus.RUNNING,
            image_id=plan.image_id,
            strategy=plan.strategy,
            plan=replace(
                plan,
                balancing_max_s=self.settings.rejoin_timeout_s,
                findings=_collapse_warnings(report.findings),
                backup=_describe_backup(rule_input) if intent.kind is TaskKind.UPGRADING else None,
                repositories=list_working_repositories(rule_input.observation),
                removable_settings=list_removable_settings(rule_input) if intent.kind is TaskKind.UPGRADING else (),
                rule_options=replace(
                    RuleOptions(**extract_options(intent, RuleOptions)),
                    accepted_findings=list_ignored_findings(report.findings),
                ),
            ),
            agency=intent.agency,
            created_at=self.clock.now(),
            ended_at=None,
            execute_times=1,
            revision=1,
            bytes_moved=0,
            policy=intent.policy,
            at_rest=True,
        )


def _describe_backup(rule_input: RuleInput) -> PriorSnapshots | None:
    """Return the snapshots that can restore the old version, or None if there is nothing to restore."""
    coverage = summarize_snapshot_coverage(rule_input.observation, for_rollback=True)
    backup = PriorSnapshots(coverage.names, coverage.oldest_at, len(coverage.missing or ()))
    return backup if coverage.indices else None


def _collapse_warnings(warnings: Iterable[Finding]) -> tuple[Finding, ...]:
    """Collapse repeated warnings for storage, because the same one can apply to thousands of indices."""
    return tuple(
        map(
            Finding.from_dict,
            collapse_findings((finding.as_dict() for finding in warnings), "the JSON output of an earlier check"),
        )
    )


def require_plan(cluster: Cluster, image: Image, report: CheckReport, kind: TaskKind) -> Plan:
    """Return the check report's plan, or raise RefusedError if a rule blocks it."""
    if report.plan is None:
        action = _ACTION_PHRASES[kind].format(image=image.reference)
        remedy = "; ".join(dict.fromkeys(finding.remedy for finding in report.blocking))
        raise RefusedError(f"cluster {cluster.name} cannot {action} now", report.blocking, remedy=remedy)
    return report.plan
