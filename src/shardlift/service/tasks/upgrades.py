"""The upgrade pipeline: resolve a request, check it, and start it as a task, an upgrade path or a group.

The CLI, both APIs and the web UI only translate requests and results. A route whose response has the shape of one
`UpgradeKind` passes that kind. Otherwise the service chooses.
"""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from shardlift.access.audit import ACCEPTED, Audit, current_act, note
from shardlift.access.rights import Right, guarded, needs, require
from shardlift.errors import RefusedError, ShardliftError, UsageError
from shardlift.model import Cluster, Finding, Task
from shardlift.model.job import Job, JobKind
from shardlift.model.requests import UpgradeKind, UpgradeRequest, upgrade_intent
from shardlift.planning.advice.runbook import Action
from shardlift.planning.downtime_request import require_fitting
from shardlift.service.clusters.adoption import Adoption
from shardlift.service.rights import permit_check, permit_policy
from shardlift.service.tasks.groups import Checked, list_warnings, make_refusal
from shardlift.service.tasks.target_state import TargetState, read_target_state
from shardlift.service.tasks.upgrade_checks import UpgradeChecker
from shardlift.service.tasks.upgrade_resolution import ResolvedUpgrade, require_group, resolve_images
from shardlift.service.tasks.upgrade_types import require_hands, require_host_access
from shardlift.store.jobs import JobStore, occupied
from shardlift.store.store import require_free
from shardlift.work.admission import Admission, Patience
from shardlift.work.checking.reports import CheckReport, UpgradePathReport
from shardlift.work.stages import queued_after

_CONCURRENT_CHECKS = 4


@dataclass(frozen=True, slots=True)
class StartedUpgrade:
    """The result of starting an upgrade.

    A single task or an upgrade path sets `task`. A group sets `group_id` and `warnings` instead. `checks` holds the
    check of each cluster's first hop, by cluster name.
    """

    task: Task | None = None
    group_id: str | None = None
    warnings: tuple[Finding, ...] = ()
    checks: Mapping[str, CheckReport] = field(default_factory=dict)


@guarded
@dataclass(frozen=True)
class Upgrades:
    """The service that checks and starts upgrades."""

    _admission: Admission
    _adoption: Adoption
    _checker: UpgradeChecker
    _jobs: JobStore
    _audit: Audit

    @needs(Right.CHECK)
    async def resolve(self, request: UpgradeRequest, project_id: str | None = None) -> ResolvedUpgrade:
        """Resolve a request's target and hops against the cluster's current versions. Changes nothing."""
        return await self._resolve(await self._admission.store.cluster(request.cluster_id, project_id), request)

    async def _resolve(self, cluster: Cluster, request: UpgradeRequest, *, store: bool = False) -> ResolvedUpgrade:
        """Authorize, validate and resolve an upgrade request.

        With `store`, also record the current versions, because operators can upgrade nodes without Shardlift.
        """
        permit_policy(request.policy)
        require_fitting(request.policy, request.strategy, request.batch_size)
        return resolve_images(self._admission.backend, await self._adoption.refreshed(cluster, keep=store), request)

    @needs(Right.READ)
    async def read_state(self, cluster: Cluster, image: str) -> TargetState:
        """Return whether the cluster still needs the upgrade to this image. Changes nothing."""
        backend = self._admission.backend
        return await read_target_state(self._admission.store, backend, cluster, backend.target(cluster, image))

    # Checking upgrades

    @needs(Right.CHECK)
    async def check(
        self, request: UpgradeRequest, project_id: str | None = None, *, kind: UpgradeKind | None = None
    ) -> UpgradePathReport:
        """Apply every rule to a fresh observation, and plan each hop. Changes nothing."""
        backend = self._admission.backend
        cluster = await self._admission.store.cluster(request.cluster_id, project_id)
        permit_check(backend, cluster)
        upgrade = await self._resolve(cluster, request)
        if kind is UpgradeKind.TASK and request.rehearse and cluster.busy_with is None:
            require_host_access(cluster, backend.hosts(cluster))
        as_path = upgrade.needs_path if kind is None else kind is not UpgradeKind.TASK
        return UpgradePathReport(cluster.id, await self._checker.check(upgrade, as_path=as_path))

    @needs(Right.RUN_TASKS)
    async def check_group(
        self, requests: Sequence[UpgradeRequest], report_progress: Callable[[int], None] = lambda _done: None
    ) -> tuple[Checked, ...]:
        """Check several clusters concurrently, without changing them.

        `report_progress` receives the completed count.
        """
        return await self._check_group(requests, report_progress, starting=False)

    async def _check_group(
        self, requests: Sequence[UpgradeRequest], report_progress: Callable[[int], None], *, starting: bool
    ) -> tuple[Checked, ...]:
        clusters = await self._find_group(requests)
        slots, done = asyncio.Semaphore(_CONCURRENT_CHECKS), list[str]()

        async def check_member(cluster: Cluster, request: UpgradeRequest) -> Checked:
            async with slots:
                try:
                    await self._require_no_path(cluster)
                    upgrade = await self._resolve(cluster, request)
                    upgrade = await self._prepare_start_check(upgrade) if starting else upgrade
                    result = Checked(upgrade.cluster, await self._checker.check(upgrade, as_path=upgrade.needs_path))
                except ShardliftError as error:
                    result = Checked(cluster, error=error)
            done.append(cluster.id)
            report_progress(len(done))
            return result

        return tuple(await asyncio.gather(*map(check_member, clusters, requests)))

    async def _prepare_start_check(self, upgrade: ResolvedUpgrade) -> ResolvedUpgrade:
        """Verify the snapshot repositories that the upgrade needs, and defer the rehearsal to the start of each hop."""
        intent = upgrade_intent(upgrade.cluster, upgrade.request, snapshot_first=upgrade.request.snapshot)
        cluster = await self._admission.verify_backups(upgrade.cluster, intent)
        return replace(upgrade, cluster=cluster, request=replace(upgrade.request, rehearse=False))

    @needs(Right.RUN_TASKS)
    async def runbook(self, request: UpgradeRequest) -> tuple[Action, ...]:
        """Return the requests and commands for performing a single-hop upgrade manually. Changes nothing."""
        _require_single_task(request)
        return await self._checker.write_runbook(await self.resolve(request))

    # Starting upgrades

    @needs(Right.RUN_TASKS)
    async def start(
        self,
        request: UpgradeRequest,
        project_id: str | None = None,
        *,
        kind: UpgradeKind | None = None,
        patience: Patience | None = None,
    ) -> StartedUpgrade:
        """Check and start the upgrade of one cluster. Raises RefusedError, or BusyError if other work is running.

        An upgrade with a snapshot is queued as a group of one. Otherwise, this returns when all hosts are prepared or
        when `patience` expires.
        """
        if kind is UpgradeKind.TASK:
            _require_single_task(request)
        cluster = await self._admission.store.cluster(request.cluster_id, project_id)
        _note_start(cluster, kind or UpgradeKind.TASK)
        _permit_job(request)
        upgrade = await self._resolve(cluster, request, store=True)
        kind = upgrade.kind if kind is None or request.snapshot else kind
        _note_start(cluster, kind)
        if kind is UpgradeKind.GROUP:
            return await self.start_group([request])
        await self._require_startable(upgrade)
        job = await self._plan_job(upgrade) if kind is UpgradeKind.PATH else None
        checks: dict[str, CheckReport] = {}

        async def store_path(task: Task) -> None:
            assert job is not None, "only an upgrade path is stored this way"
            await self._jobs.add(replace(job, task_ids=(task.id,)), first=task)

        task = await self._admission.admit(
            upgrade.cluster,
            upgrade.target if job is None else upgrade.hops[0],
            upgrade_intent(upgrade.cluster, request),
            keep=None if job is None else store_path,
            patience=patience,
            on_check=lambda check: checks.update({cluster.name: check}),
        )
        note(_get_action(kind), task_id=task.id)
        return StartedUpgrade(task, checks=checks)

    async def _plan_job(self, upgrade: ResolvedUpgrade) -> Job:
        """Check all hops and build the job for the upgrade path. Raises RefusedError if a hop is blocked."""
        hops = await self._checker.check(await self._prepare_start_check(upgrade), as_path=True)
        if blocking := UpgradePathReport(upgrade.cluster.id, hops).blocking:
            raise RefusedError(
                f"cluster {upgrade.cluster.name} cannot start the {len(hops)} hops to {upgrade.target.reference} now",
                blocking,
                remedy="; ".join(dict.fromkeys(finding.remedy for finding in blocking)),
            )
        return self._make_job(upgrade)

    @needs(Right.RUN_TASKS)
    async def start_group(self, requests: Sequence[UpgradeRequest]) -> StartedUpgrade:
        """Check all clusters, then queue their upgrades in the given order.

        If any cluster cannot start now, store nothing and raise its error, or a RefusedError with all findings.
        """
        for request in requests:
            _permit_job(request)
        found = await self._check_group(requests, lambda _done: None, starting=True)
        if blocked := [one for one in found if not one.ready]:
            _note_start(blocked[0].cluster, UpgradeKind.GROUP)
            raise make_refusal(blocked, alone=len(found) == 1)
        checks = {one.cluster.name: one.hops[0].check for one in found}
        return StartedUpgrade(None, await self.queue(requests), list_warnings(found), checks)

    @needs(Right.RUN_TASKS)
    async def queue(self, requests: Sequence[UpgradeRequest], *, group_id: str | None = None) -> str:
        """Store one job per request, atomically. Each job is checked and started after the previous one succeeds.

        Returns the group ID, which defaults to the ID of the first job. Each cluster gets an audit record.
        """
        clusters, jobs = await self._find_group(requests), list[Job]()
        for at, (cluster, request) in enumerate(zip(clusters, requests, strict=True)):
            _note_start(cluster, UpgradeKind.GROUP)
            _permit_job(request)
            upgrade = await self._resolve(cluster, request, store=True)
            await self._require_startable(upgrade)
            require_free(upgrade.cluster)
            if findings := await self._checker.find_snapshot_obstacles(upgrade):
                raise RefusedError(f"cluster {cluster.name} cannot take its snapshot", findings)
            job = self._make_job(upgrade)
            group_id = group_id or job.id
            job = replace(job, group_id=group_id)
            jobs.append(replace(job, after=jobs[-1].id, waits=queued_after(clusters[at - 1])) if at else job)
        await self._jobs.add(*jobs)
        if (act := current_act()) is not None:
            for one in clusters[:-1]:  # The request's own audit record covers the last cluster.
                await self._audit.record(replace(act, cluster_id=one.id), ACCEPTED)
        return group_id or jobs[0].id

    async def _find_group(self, requests: Sequence[UpgradeRequest]) -> list[Cluster]:
        clusters = [await self._admission.store.cluster(one.cluster_id) for one in requests]
        require_group(clusters)
        return clusters

    async def _require_startable(self, upgrade: ResolvedUpgrade) -> None:
        cluster, request = upgrade.cluster, upgrade.request
        hosts = self._admission.backend.hosts(cluster)
        require_hands(cluster, hosts, request.policy, request.strategy or cluster.strategy)
        await self._require_no_path(cluster)

    async def _require_no_path(self, cluster: Cluster) -> None:
        if await self._jobs.active(JobKind.UPGRADE, cluster.id):
            raise occupied(JobKind.UPGRADE, cluster.id, cluster.name)

    def _make_job(self, upgrade: ResolvedUpgrade) -> Job:
        cluster, now = upgrade.cluster, self._admission.clock.now()
        images = tuple(image.id for image in upgrade.require_hops())
        return Job(
            str(uuid.uuid4()), cluster.id, cluster.project_id, JobKind.UPGRADE, upgrade.request, now, images=images
        )


def _get_action(kind: UpgradeKind) -> str:
    return "upgrade" if kind is UpgradeKind.TASK else "route.begin"


def _note_start(cluster: Cluster, kind: UpgradeKind) -> None:
    note(_get_action(kind), project_id=cluster.project_id, cluster_id=cluster.id)


def _permit_job(request: UpgradeRequest) -> None:
    """Raise NotPermittedError unless the caller may perform every action of the job. The runner does not recheck."""
    permit_policy(request.policy)
    if request.reindex:
        require(Right.REBUILD_INDICES)


def _require_single_task(request: UpgradeRequest) -> None:
    if request.snapshot:
        remedy = "send the same body to `route` instead, which takes the snapshot and then starts the task"
        raise UsageError("this call does not take a snapshot", field="snapshot", value=True, remedy=remedy)
