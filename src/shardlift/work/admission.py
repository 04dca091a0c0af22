"""Task admission, which turns a request into a stored task. Only rollbacks and rejections bypass it.

1. Verify the repositories if the task relies on a snapshot. Observe the cluster, evaluate the rules, and plan. If the
request is refused here, no host has been changed.
2. Download, inspect and rehearse, under the cluster lease.
3. Observe again, evaluate all rules, and store the task. A refusal cleans up the hosts and stores nothing.

If the client cannot wait for step 2, the task is stored with the plan from step 1 and prepares the hosts itself. This
never applies to a full-cluster restart, whose plan depends on whether the hosts can save rollback data.
"""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import Awaitable, Callable, Iterable
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from dataclasses import dataclass, replace

from shardlift.access.rights import Right, guarded, needs
from shardlift.config.settings import Settings
from shardlift.errors import BusyError, DriverError, RefusedError, ShardliftError, UsageError
from shardlift.execution.backend import Backend
from shardlift.execution.preparation import prepare_hosts, preparing
from shardlift.hosts.activity import Activities
from shardlift.model import Cluster, Finding, Image, Plan, Task, TaskKind, TaskStatus
from shardlift.model.requests import Intent
from shardlift.model.task import Preparation
from shardlift.planning.plan.batches import why_alone
from shardlift.planning.rules.archived_settings import removable_settings
from shardlift.planning.rules.rule_input import RuleInput
from shardlift.store.leases import Lease, Leases, despite_late_renewals
from shardlift.store.snapshots import SnapshotStore
from shardlift.store.store import Store, require_free, require_idle
from shardlift.system.clock import Clock
from shardlift.text.readable import folded
from shardlift.work.checking.check import check_before_hosts, check_intent, check_rules
from shardlift.work.checking.earlier_tasks import with_usual_time
from shardlift.work.checking.reports import CheckReport
from shardlift.work.repository_verification import RepositoryVerifier

Keep = Callable[[Task], Awaitable[None]]

_WISHES = {
    TaskKind.UPGRADING: "be upgraded to {image}",
    TaskKind.AZ_MIGRATION: "change zones",
    TaskKind.REPLACING: "replace the node",
    TaskKind.REBOOTING: "restart nodes",
}


class Patience:
    """The time until which a client waits for its response.

    `seconds` counts from now. `gone` returns whether the client has closed its connection.
    """

    def __init__(self, seconds: float, gone: Callable[[], Awaitable[bool]] | None = None) -> None:
        self.until = asyncio.get_running_loop().time() + seconds
        self._gone = gone

    async def require_client(self) -> None:
        """Raise ShardliftError if the client has disconnected, because it would assume that nothing was started."""
        if self._gone is not None and await self._gone():
            raise ShardliftError(
                "the client disconnected before the response, so no task was started", remedy="repeat the request"
            )


@guarded
@dataclass(frozen=True)
class Admission:
    """Validates requests and stores them as tasks. `activities` tracks the progress of host preparation."""

    store: Store
    leases: Leases
    backend: Backend
    settings: Settings
    clock: Clock
    activities: Activities

    @needs(Right.RUN_TASKS)
    async def admit(
        self,
        cluster: Cluster,
        image: Image,
        intent: Intent,
        *,
        keep: Keep | None = None,
        lease: Lease | None = None,
        patience: Patience | None = None,
        on_check: Callable[[CheckReport], None] = lambda _report: None,
    ) -> Task:
        """Check a request, then store and return a RUNNING task. Raises RefusedError or BusyError.

        `keep`: a callback that stores the task together with its job.
        `lease`: the cluster lease, if the caller already holds it.
        `on_check`: receives the complete check on which the task is based.
        """
        require_free(cluster)
        intent = replace(intent, rehearse=intent.installs and intent.rehearse is not False)
        intent = await with_usual_time(self.store, cluster, intent)
        cluster = await self.verify_backups(cluster, intent)
        hosts, draft = self.backend.hosts(cluster), None
        with self.activities.recording(cluster.id):
            if not intent.policy.operated and (hosts.inspects or (intent.installs and not hosts.prepares_at_once)):
                report, rule_input = await check_before_hosts(self.backend, self.clock, cluster, image, intent)
                draft = self._task(cluster, intent, report, rule_input)

            async def attempt() -> Task:
                async with self._alone_on_hosts(cluster, lease) as held:
                    task, check = await self._prepared(
                        cluster, image, intent, draft=draft, lease=held, patience=patience
                    )
                    if check is not None:
                        on_check(check)
                    if held is not None:
                        held.check()
                        held.over |= lease is None  # a restarted request would conflict with its own task
                    await (keep or self.store.add_task)(task)
                return task

            task = await (despite_late_renewals(attempt) if lease is None else attempt())
        return await self.store.task(task.id)

    @needs(Right.RUN_TASKS)
    async def verify_backups(self, cluster: Cluster, intent: Intent) -> Cluster:
        """Verify the repositories if the task relies on a snapshot, and return the cluster with the results.

        An upgrade with a full-cluster restart relies on one unless its hosts can save rollback data, which is not known
        yet.
        """
        with_downtime = intent.kind is TaskKind.UPGRADING and intent.policy.downtime
        if cluster.busy_with or not (intent.backup_check or intent.snapshot_first or with_downtime):
            return cluster
        async with self.backend.engine(cluster) as engine:
            verifier = RepositoryVerifier(SnapshotStore(self.store.database), self.clock, cluster, engine)
            return replace(cluster, verifications=await verifier.verify_all())

    @needs(Right.RUN_TASKS)
    async def rehearse(self, cluster: Cluster, image: Image, intent: Intent) -> CheckReport:
        """Run a check that includes a rehearsal, staging the image on the hosts and removing it afterwards."""

        async def attempt() -> CheckReport:
            async with self._alone_on_hosts(cluster, None) as lease:
                await require_idle(self.store.database, cluster)  # the cleanup would remove a task's image
                try:
                    await self.backend.hosts(cluster).prepare(image)
                    return await check_intent(self.backend, self.clock, cluster, image, intent)
                finally:
                    await self._tidy_hosts(cluster, lease)

        with self.activities.recording(cluster.id):
            return await despite_late_renewals(attempt)

    async def _prepared(
        self,
        cluster: Cluster,
        image: Image,
        intent: Intent,
        *,
        draft: Task | None,
        lease: Lease | None,
        patience: Patience | None,
    ) -> tuple[Task, CheckReport | None]:
        """Prepare the hosts and check all rules, then return the task and its report.

        If the request deadline passes first, return `draft` as a task that prepares the hosts itself, without a report.
        """
        check = None
        limit = asyncio.timeout_at(patience.until if patience and draft and not draft.plan.downtime else None)
        new_hosts = {node.name: node.host for node in (draft.plan.nodes if draft else ()) if node.host}
        try:
            try:
                async with limit:
                    reports = await prepare_hosts(self.backend.hosts(cluster), cluster, image, intent)
                    check, rule_input = await check_rules(
                        self.backend, self.clock, cluster, image, intent, reports=reports, new_hosts=new_hosts
                    )
                    task = self._task(cluster, intent, check, rule_input)
            except TimeoutError:
                if draft is None or not limit.expired():
                    raise
                to_prepare = Preparation.REHEARSE if intent.rehearse else Preparation.INSPECT
                task = replace(draft, to_prepare=to_prepare, between_nodes=preparing())
            if patience is not None:
                await patience.require_client()
        except (ShardliftError, asyncio.CancelledError):
            await self._tidy_hosts(cluster, lease)
            raise
        return task, check

    def _alone_on_hosts(self, cluster: Cluster, lease: Lease | None) -> AbstractAsyncContextManager[Lease | None]:
        """Take the cluster lease if needed, so that a concurrent request cannot remove packages staged over SSH."""
        takes = lease is None and self.backend.hosts(cluster).inspects
        return self.leases.held(cluster.id) if takes else nullcontext(lease)

    async def _tidy_hosts(self, cluster: Cluster, lease: Lease | None) -> None:
        """Remove the staged image from SSH hosts, unless a new task needs it or the lease may have been lost."""
        if lease is None or not self.backend.hosts(cluster).inspects:
            return
        with suppress(BusyError, DriverError):
            require_free(await self.store.cluster(cluster.id))
            if lease.certain():
                await self.backend.hosts(cluster).tidy(key="no-task")

    def _task(self, cluster: Cluster, intent: Intent, report: CheckReport, rule_input: RuleInput) -> Task:
        """Create a task from a check report. Raises RefusedError if a rule blocks it."""
        plan = required_plan(cluster, rule_input.image, report, intent.kind)
        if intent.needs_batches and len(plan.batches) == len(plan.nodes) > 1:
            raise UsageError(
                f"batch_size is {intent.batch_size}, but no two nodes can stop together: {why_alone(rule_input)}",
                field="batch_size",
                value=intent.batch_size,
                remedy="omit it; see `shardlift docs strategies#batches` for when nodes can form a batch",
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
                findings=_folded(report.findings),
                removable_settings=removable_settings(rule_input) if intent.kind is TaskKind.UPGRADING else (),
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


def _folded(warnings: Iterable[Finding]) -> tuple[Finding, ...]:
    """Collapse repeated warnings for storage, because the same one can apply to thousands of indices."""
    return tuple(map(Finding.from_dict, folded((one.as_dict() for one in warnings), "`shardlift check --json`")))


def required_plan(cluster: Cluster, image: Image, report: CheckReport, kind: TaskKind) -> Plan:
    """Return the check report's plan, or raise RefusedError if a rule blocks it."""
    if report.plan is None:
        wish = _WISHES[kind].format(image=image.reference)
        remedy = "; ".join(dict.fromkeys(finding.remedy for finding in report.blocking))
        raise RefusedError(f"cluster {cluster.name} cannot {wish} now", report.blocking, remedy=remedy)
    return report.plan
