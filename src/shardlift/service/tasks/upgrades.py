"""The upgrade pipeline: resolve a request, check it, and start it as a task, an upgrade path or a group.

The CLI, both APIs and the web UI only translate requests and results. An API endpoint whose response can represent only
one `UpgradeKind` requests that kind explicitly. Otherwise, the service chooses the kind. The CLI queries that choice
to select the endpoint.
"""

import asyncio
import uuid
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial

from shardlift.access.audit import ACCEPTED, AuditLog, audit_group, audit_waivers, get_audit_entry, set_audit_action
from shardlift.access.permissions import Permission, deny_by_default, needs_permission, require_permission
from shardlift.admission.admission import Admission, RequestDeadline
from shardlift.admission.checks.check import require_idle_for_check
from shardlift.admission.checks.reports import CheckReport, UpgradePathReport
from shardlift.errors import RefusedError, ShardliftError, UsageError
from shardlift.jobs.hop_stages import make_queue_wait
from shardlift.model import Cluster, Finding, Task
from shardlift.model.job import Job, JobKind
from shardlift.model.requests import UpgradeKind, UpgradeRequest, build_upgrade_intent
from shardlift.planning.advice.runbook import RunbookAction
from shardlift.planning.full_restart_options import validate_full_restart_options
from shardlift.planning.rules.hosts import target_starts
from shardlift.planning.rules.ignoring import list_ignored_findings
from shardlift.service.clusters.node_versions import NodeVersionTracker
from shardlift.service.permissions import authorize_check, authorize_ignored_rules, authorize_policy
from shardlift.service.tasks.groups import GroupMemberCheck, list_warnings, make_group_error
from shardlift.service.tasks.target_state import TargetState, read_target_state
from shardlift.service.tasks.upgrade_checks import UpgradeChecker
from shardlift.service.tasks.upgrade_resolution import ResolvedUpgrade, add_old_indices, resolve_images, validate_group
from shardlift.service.tasks.upgrade_types import require_host_access, validate_host_options
from shardlift.store.cluster_status import require_not_busy
from shardlift.store.host_commands import HostCommandStore
from shardlift.store.jobs import JobStore, make_job_conflict_error

_CONCURRENT_CHECKS = 4


@dataclass(frozen=True, slots=True)
class StartedUpgrade:
    """The result of starting an upgrade.

    `task` is None for a group, and for an upgrade path that starts with a rebuild. These have `warnings` instead.
    `checks` holds the check of each cluster's first hop, by cluster name.
    """

    task: Task | None = None
    group_id: str | None = None
    warnings: tuple[Finding, ...] = ()
    checks: Mapping[str, CheckReport] = field(default_factory=dict)


@deny_by_default
@dataclass(frozen=True)
class Upgrades:
    """The service that checks and starts upgrades."""

    _admission: Admission
    _node_versions: NodeVersionTracker
    _checker: UpgradeChecker
    _jobs: JobStore
    _audit: AuditLog
    _host_commands: HostCommandStore

    @needs_permission(Permission.CHECK)
    async def resolve(self, request: UpgradeRequest, project_id: str | None = None) -> ResolvedUpgrade:
        """Resolve a request's target and hops against the cluster's current versions. Changes nothing."""
        return await self._resolve(await self._admission.store.load_cluster(request.cluster_id, project_id), request)

    async def _resolve(self, cluster: Cluster, request: UpgradeRequest, *, store: bool = False) -> ResolvedUpgrade:
        """Authorize, validate and resolve an upgrade request.

        The node versions are refreshed, because operators can upgrade nodes without Shardlift. If `store` is true, the
        refreshed versions are also saved, and so is the host command.
        """
        authorize_policy(request.policy)
        authorize_ignored_rules(request.ignore_rules)
        validate_full_restart_options(request.policy, request.strategy, request.batch_size)
        if store:
            request = replace(request, policy=await self._host_commands.seal(cluster.id, request.policy))
        backend = self._admission.backend
        cluster = await self._node_versions.refresh_versions(cluster, save=store)
        return await add_old_indices(backend, resolve_images(backend, cluster, request))

    @needs_permission(Permission.READ)
    async def read_state(self, cluster: Cluster, image: str) -> TargetState:
        """Return whether the cluster still needs the upgrade to this image. Changes nothing."""
        backend = self._admission.backend
        return await read_target_state(
            self._admission.store, backend, cluster, backend.get_target_image(cluster, image)
        )

    # Checking upgrades

    @needs_permission(Permission.CHECK)
    async def check(
        self, request: UpgradeRequest, project_id: str | None = None, *, kind: UpgradeKind | None = None
    ) -> UpgradePathReport:
        """Apply every rule to a fresh observation, and plan each hop. Changes nothing."""
        backend = self._admission.backend
        cluster = await self._admission.store.load_cluster(request.cluster_id, project_id)
        authorize_check(backend, cluster)
        upgrade = await self._resolve(cluster, request)
        if kind is UpgradeKind.TASK and request.rehearse and cluster.busy_with is None:
            require_host_access(cluster, backend.get_cluster_driver(cluster))
        as_path = upgrade.needs_path if kind is None else kind is not UpgradeKind.TASK
        return UpgradePathReport(cluster.id, await self._checker.check(upgrade, as_path=as_path))

    @needs_permission(Permission.RUN_TASKS)
    async def check_group(
        self, requests: Sequence[UpgradeRequest], report_progress: Callable[[int], None] = lambda _done: None
    ) -> tuple[GroupMemberCheck, ...]:
        """Check several clusters concurrently, without changing them.

        `report_progress` receives the completed count.
        """
        return await self._check_group(requests, report_progress, starting=False)

    async def _check_group(
        self, requests: Sequence[UpgradeRequest], report_progress: Callable[[int], None], *, starting: bool
    ) -> tuple[GroupMemberCheck, ...]:
        clusters = await self._load_group_clusters(requests)
        slots = asyncio.Semaphore(_CONCURRENT_CHECKS)
        done = list[str]()

        async def check_member(cluster: Cluster, request: UpgradeRequest) -> GroupMemberCheck:
            async with slots:
                try:
                    await self._require_no_active_upgrade_path(cluster)
                    upgrade = await self._resolve(cluster, request)
                    upgrade = await self._prepare_for_preflight_checks(upgrade) if starting else upgrade
                    result = GroupMemberCheck(
                        upgrade.cluster, await self._checker.check(upgrade, as_path=upgrade.needs_path)
                    )
                except ShardliftError as error:
                    result = GroupMemberCheck(cluster, error=error)
            done.append(cluster.id)
            report_progress(len(done))
            return result

        return tuple(await asyncio.gather(*map(check_member, clusters, requests, strict=True)))

    async def _prepare_for_preflight_checks(self, upgrade: ResolvedUpgrade) -> ResolvedUpgrade:
        """Prepare an upgrade for the checks that run before it starts.

        This verifies the snapshot repositories that the upgrade needs. Each hop runs its own rehearsal, so these checks
        include one only if the request ignores its rule: a job ignores only the findings that it was accepted with.
        """
        request = upgrade.request
        can_rehearse = request.rehearse is not False and not request.policy.is_operator_managed
        rehearse = can_rehearse and target_starts.id in request.ignore_rules
        intent = build_upgrade_intent(upgrade.cluster, request)
        cluster = await self._admission.verify_snapshot_repositories(upgrade.cluster, intent)
        return replace(upgrade, cluster=cluster, request=replace(request, rehearse=rehearse))

    @needs_permission(Permission.RUN_TASKS)
    async def build_runbook(self, request: UpgradeRequest) -> tuple[RunbookAction, ...]:
        """Return the requests and commands for performing a single-hop upgrade manually. Changes nothing."""
        return await self._checker.build_runbook(await self.resolve(request))

    # Starting upgrades

    @needs_permission(Permission.RUN_TASKS)
    async def start(
        self,
        request: UpgradeRequest,
        project_id: str | None = None,
        *,
        kind: UpgradeKind | None = None,
        deadline: RequestDeadline | None = None,
    ) -> StartedUpgrade:
        """Check and start the upgrade of one cluster. Raises RefusedError, or BusyError if other work is running.

        An upgrade that starts with a rebuild is queued without a task. Otherwise, this returns when all hosts are
        prepared, or when `deadline` expires.
        """
        cluster = await self._admission.store.load_cluster(request.cluster_id, project_id)
        _audit_start(cluster, kind or UpgradeKind.TASK)
        _authorize_job(request)
        upgrade = await self._resolve(cluster, request, store=True)
        kind = kind or upgrade.kind
        _audit_start(cluster, kind)
        if kind is UpgradeKind.PATH and upgrade.old_indices:
            accepted, started = await self._check_before_queueing([request])
            await self._store_jobs(await self._prepare_jobs(accepted), accepted)
            return started
        await self._require_startable(upgrade)
        try:
            return await self._start_first_task(upgrade, kind, deadline)
        except RefusedError as refusal:
            await self._checker.complete_refusal(upgrade, refusal)
            raise

    async def _start_first_task(
        self, upgrade: ResolvedUpgrade, kind: UpgradeKind, deadline: RequestDeadline | None
    ) -> StartedUpgrade:
        cluster, request = upgrade.cluster, upgrade.request
        checks: dict[str, CheckReport] = {}
        admit = partial(
            self._admission.admit_task,
            upgrade.cluster,
            intent=build_upgrade_intent(upgrade.cluster, request),
            deadline=deadline,
            on_check=lambda check: checks.update({cluster.name: check}),
        )
        if kind is UpgradeKind.TASK:
            task = await admit(upgrade.target)
        else:
            job = self._make_job(upgrade)
            await require_idle_for_check(self._admission.create_claim(upgrade.cluster))
            ignored_later = list[Finding]()
            task = await admit(
                upgrade.hops[0],
                initial_check=partial(self._checker.require_unblocked_path, upgrade, ignored_later),
                save_task=partial(self._store_upgrade_path, job, ignored_later),
            )
        set_audit_action(_get_audit_action(kind), task_id=task.id)
        return StartedUpgrade(task, checks=checks)

    async def _store_upgrade_path(self, job: Job, ignored_later: Sequence[Finding], first_task: Task) -> None:
        """Store the job with its first task, whose warnings then also show what the later hops will ignore."""
        plan = first_task.plan
        accepted = (*(plan.rule_options.accepted_findings or ()), *list_ignored_findings(ignored_later))
        job = replace(job, request=replace(job.request, accepted_findings=accepted), task_ids=(first_task.id,))
        await self._jobs.add(
            job, first=replace(first_task, plan=replace(plan, findings=(*plan.findings, *ignored_later)))
        )

    @needs_permission(Permission.RUN_TASKS)
    async def start_group(self, requests: Sequence[UpgradeRequest]) -> StartedUpgrade:
        """Check all clusters, then queue their upgrades in the given order.

        If any cluster cannot start now, store nothing and raise its error, or a RefusedError with all findings.
        """
        accepted, started = await self._check_before_queueing(requests)
        return replace(started, group_id=await self.enqueue(accepted))

    async def _check_before_queueing(
        self, requests: Sequence[UpgradeRequest]
    ) -> tuple[list[UpgradeRequest], StartedUpgrade]:
        """Return the requests with the findings that they may ignore, and the results of their checks."""
        for request in requests:
            _authorize_job(request)
        results = await self._check_group(requests, lambda _done: None, starting=True)
        if blocked := [result for result in results if not result.is_ready]:
            _audit_start(blocked[0].cluster, UpgradeKind.PATH)
            raise make_group_error(blocked, single_cluster=len(results) == 1)
        checks = {result.cluster.name: result.hops[0].check for result in results}
        accepted = [
            replace(
                request,
                accepted_findings=list_ignored_findings(
                    finding for hop in result.hops for finding in hop.check.findings
                ),
            )
            for request, result in zip(requests, results, strict=True)
        ]
        return accepted, StartedUpgrade(warnings=list_warnings(results), checks=checks)

    @needs_permission(Permission.RUN_TASKS)
    async def enqueue(self, requests: Sequence[UpgradeRequest], *, group_id: str | None = None) -> str:
        """Store one job per request, atomically. Each job is checked and started after the previous one succeeds.

        Returns the group ID, which defaults to the ID of the first job. Each cluster gets an audit record.
        """
        jobs = await self._prepare_jobs(requests)
        group_id = group_id or jobs[0].id
        await self._store_jobs([replace(job, group_id=group_id, group_size=len(jobs)) for job in jobs], requests)
        if (audit_entry := get_audit_entry()) is not None:
            if len(jobs) > 1:
                audit_group(group_id)
            for job in jobs[:-1]:  # The request's own audit record covers the last cluster.
                await self._audit.record(replace(audit_entry, cluster_id=job.cluster_id), ACCEPTED)
        return group_id

    async def _prepare_jobs(self, requests: Sequence[UpgradeRequest]) -> list[Job]:
        """Return a job without a task for each request. Each waits for the one before it."""
        clusters = await self._load_group_clusters(requests)
        jobs = list[Job]()
        for index, (cluster, request) in enumerate(zip(clusters, requests, strict=True)):
            _audit_start(cluster, UpgradeKind.PATH)
            _authorize_job(request)
            upgrade = await self._resolve(cluster, request, store=True)
            await self._require_startable(upgrade)
            require_not_busy(upgrade.cluster)
            job = self._make_job(upgrade)
            jobs.append(replace(job, after=jobs[-1].id, waits=make_queue_wait(clusters[index - 1])) if index else job)
        return jobs

    async def _store_jobs(self, jobs: Sequence[Job], requests: Sequence[UpgradeRequest]) -> None:
        for request in requests:  # first, because the jobs read it from the cluster
            await self._admission.store_repository_choice(request.cluster_id, request)
        await self._jobs.add(*jobs)

    async def _load_group_clusters(self, requests: Sequence[UpgradeRequest]) -> list[Cluster]:
        clusters = [await self._admission.store.load_cluster(request.cluster_id) for request in requests]
        validate_group(clusters)
        return clusters

    async def _require_startable(self, upgrade: ResolvedUpgrade) -> None:
        cluster = upgrade.cluster
        request = upgrade.request
        hosts = self._admission.backend.get_cluster_driver(cluster)
        validate_host_options(cluster, hosts, request.policy, request.strategy or cluster.strategy)
        await self._require_no_active_upgrade_path(cluster)
        await self._jobs.end_finished_upgrade(cluster.id, self._admission.clock.now())

    async def _require_no_active_upgrade_path(self, cluster: Cluster) -> None:
        """Raise BusyError if an upgrade path has work left."""
        for job in await self._jobs.list_active(JobKind.UPGRADE, cluster.id):
            if not job.has_finished_all_hops:
                raise make_job_conflict_error(JobKind.UPGRADE, cluster.id, cluster.name, cluster.running_task)

    def _make_job(self, upgrade: ResolvedUpgrade) -> Job:
        cluster = upgrade.cluster
        now = self._admission.clock.now()
        images = tuple(image.id for image in upgrade.require_upgrade_path())
        # The later hops use the cluster's stored repository, which an operator can still change.
        request = replace(upgrade.request, accepted_findings=upgrade.request.accepted_findings or (), repository="")
        return Job(str(uuid.uuid4()), cluster.id, cluster.project_id, JobKind.UPGRADE, request, now, images=images)


def _get_audit_action(kind: UpgradeKind) -> str:
    return "upgrade" if kind is UpgradeKind.TASK else "route.begin"


def _audit_start(cluster: Cluster, kind: UpgradeKind) -> None:
    set_audit_action(_get_audit_action(kind), project_id=cluster.project_id, cluster_id=cluster.id)


def _authorize_job(request: UpgradeRequest) -> None:
    """Raise NotPermittedError unless the caller may perform every action of the job.

    The runner does not check permissions again when it runs the job.
    """
    audit_waivers(request.ignore_rules, snapshot=request.snapshot)
    authorize_policy(request.policy)
    if request.reindex:
        require_permission(Permission.REBUILD_INDICES)
    elif request.system_indices:
        raise UsageError(
            "system indices are rebuilt only together with the other old indices",
            field="system_indices",
            value=True,
            remedy="also enable reindex",
        )
