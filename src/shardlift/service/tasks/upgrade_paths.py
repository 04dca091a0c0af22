"""Requests about upgrade paths: find and check one, and store it as a job. `work/stages.py` begins its hops."""

from __future__ import annotations

import uuid
from collections.abc import Sequence
from dataclasses import dataclass, replace

from shardlift.access.audit import ACCEPTED, Audit, current_act, note
from shardlift.access.rights import Right, guarded, needs, require
from shardlift.errors import NotFoundError, RefusedError, UsageError
from shardlift.execution.backend import Backend
from shardlift.model import Cluster, Finding, Image, PlannedHop, Task, TaskStatus, UpgradePath, UpgradePathStatus
from shardlift.model.job import Job, JobKind
from shardlift.model.requests import UpgradeRequest, upgrade_intent
from shardlift.planning.downtime_request import require_fitting
from shardlift.planning.paths.later_hops import foreseen
from shardlift.planning.paths.reindexing import list_not_in_snapshot
from shardlift.planning.paths.upgrade_path import find_upgrade_path, plan_hops
from shardlift.planning.plan.dry_run import plan_and_forecast
from shardlift.planning.rules.rule_input import RuleInput, blocks
from shardlift.service.rights import permit_check, permit_policy
from shardlift.service.tasks.control import TaskControl
from shardlift.service.tasks.upgrade_types import require_hands
from shardlift.store.jobs import JobStore, occupied
from shardlift.store.store import Store, require_free
from shardlift.system.clock import Clock
from shardlift.text.remedy import advise
from shardlift.work.admission import Admission
from shardlift.work.checking.check import check_rules
from shardlift.work.checking.earlier_tasks import with_usual_time
from shardlift.work.checking.reports import CheckReport, HopReport, UpgradePathReport
from shardlift.work.checking.threads import in_thread_if_large
from shardlift.work.snapshots import Snapshots
from shardlift.work.stages import queued_after


@guarded
@dataclass(frozen=True)
class UpgradePaths:
    """The upgrade paths of all clusters."""

    _store: Store
    _jobs: JobStore
    _backend: Backend
    _clock: Clock
    _admission: Admission
    _control: TaskControl
    _snapshots: Snapshots
    _audit: Audit

    # finding one

    @needs(Right.CHECK)
    def way(self, cluster: Cluster, request: UpgradeRequest, via: Sequence[str] = ()) -> tuple[Image, ...]:
        """Return the image of each hop. Raises NotFoundError, and RefusedError if there is no upgrade path."""
        target = self._backend.target(cluster, request.image)
        if target.id == cluster.image_id:
            raise RefusedError(
                f"there is no upgrade path to {target.reference}: cluster {cluster.name} already runs this image",
                remedy=advise("choose a different image (`shardlift image list`)"),
            )
        stops = [self._backend.target(cluster, ref) for ref in via]
        found = find_upgrade_path((cluster.engine, cluster.version), target, self._backend.images(), stops)
        if not found:
            through = f" through {', '.join(via)}" if via else ""
            raise RefusedError(
                f"there is no upgrade path from {cluster.engine} {cluster.version} to {target.reference}{through}",
                remedy=advise("`shardlift docs paths#allowed-hops` lists the supported hops; ")
                + advise("`shardlift image add` adds a release that is not in the catalog"),
            )
        return found

    @needs(Right.CHECK)
    async def plan(
        self, cluster: Cluster, request: UpgradeRequest, via: Sequence[str] = (), *, snapshot: bool = False
    ) -> UpgradePathReport:
        """Check each hop of the upgrade path. Changes nothing. Raises as `way` does, and BusyError during a task.

        `snapshot`: Shardlift would take one first.
        """
        permit_check(self._backend, cluster)
        permit_policy(request.policy)
        require_fitting(request.policy, request.strategy, request.batch_size)
        images = self.way(cluster, request, via)
        require_free(cluster)
        intent = replace(upgrade_intent(cluster, request), rehearse=False)  # each hop has its own, when it begins
        intent = await with_usual_time(self._store, cluster, replace(intent, snapshot_first=snapshot))
        check, rule_input = await check_rules(self._backend, self._clock, cluster, images[0], intent)
        check = await self.after_snapshot(cluster, check) if snapshot else check
        planned = plan_hops((cluster.engine, cluster.version), images, rule_input.seen.indices)
        hops = [HopReport(planned[0], check, await self._download_bytes(cluster, images[0]))]
        known = {_identity(finding) for finding in check.findings}
        for at in range(1, len(images)):
            later = await self._later(cluster, rule_input, planned[: at + 1], images[at - 1])
            check = await in_thread_if_large(later.seen, _checked, later, known)
            known |= {_identity(finding) for finding in check.findings}
            hops.append(HopReport(planned[at], check, await self._download_bytes(cluster, images[at])))
        return UpgradePathReport(cluster.id, tuple(_with_missing_backups(hop, rule_input) for hop in hops))

    async def _later(
        self, cluster: Cluster, rule_input: RuleInput, planned: tuple[PlannedHop, ...], source: Image
    ) -> RuleInput:
        driver = self._backend.hosts(cluster)
        image = planned[-1].image
        return replace(
            foreseen(rule_input, planned, source),
            image_plugins=await driver.image_plugins(image),
            java_problem=await driver.java_problem(image),
        )

    async def _download_bytes(self, cluster: Cluster, image: Image) -> int:
        ready = await self._backend.hosts(cluster).image_ready(image)
        return 0 if ready else image.size_bytes

    # beginning and ending one

    @needs(Right.RUN_TASKS)
    async def begin(
        self, cluster: Cluster, request: UpgradeRequest, via: Sequence[str] = (), *, reindex: bool = False
    ) -> UpgradePath:
        """Check all hops, then store the upgrade path and the RUNNING task of its first hop. Raises RefusedError.

        `reindex`: between two hops, rebuild the indices that the next version cannot open.
        """
        note("route.begin", project_id=cluster.project_id, cluster_id=cluster.id)
        permit_job(request, reindex=reindex)
        require_hands(cluster, self._backend.hosts(cluster), request.policy, request.strategy or cluster.strategy)
        await self.require_none(cluster)
        cluster = await self.verify_backups(cluster, request)
        report = await self.plan(cluster, request, via)
        if report.blocking:
            hops = len(report.hops)
            raise RefusedError(
                f"cluster {cluster.name} cannot start the {hops} hops to {report.hops[-1].hop.image.reference} now",
                report.blocking,
                remedy="; ".join(dict.fromkeys(finding.remedy for finding in report.blocking)),
            )
        job = replace(self._new(cluster, request, [hop.hop.image for hop in report.hops]), reindex=reindex)

        async def keep(task: Task) -> None:
            await self._jobs.add(replace(job, task_ids=(task.id,)), first=task)

        task = await self._admission.admit(
            cluster, report.hops[0].hop.image, upgrade_intent(cluster, request), keep=keep
        )
        note("route.begin", task_id=task.id)
        return await self.newest(cluster)

    @needs(Right.RUN_TASKS)
    async def verify_backups(self, cluster: Cluster, request: UpgradeRequest, *, snapshot: bool = False) -> Cluster:
        """Verify the repositories that the upgrade relies on, so that its check does not use an outdated result."""
        intent = replace(upgrade_intent(cluster, request), snapshot_first=snapshot)
        return await self._admission.verify_backups(cluster, intent)

    @needs(Right.RUN_TASKS)
    async def queue(
        self,
        requests: Sequence[UpgradeRequest],
        via: Sequence[str] = (),
        *,
        snapshot: bool = False,
        reindex: bool = False,
        group_id: str | None = None,
    ) -> str:
        """Store a path for each request, or for none. Each begins when the one before it has succeeded.

        Shardlift checks a cluster when its turn comes. `snapshot`: it first takes one, and waits until it is complete.
        Returns the id of their group, by default that of the first path. Each cluster gets an audit record.
        """
        paths: list[Job] = []
        before: Cluster | None = None
        clusters = [await self._store.cluster(one.cluster_id) for one in requests]
        require_group(clusters)
        for cluster, request in zip(clusters, requests, strict=True):
            note("route.begin", project_id=cluster.project_id, cluster_id=cluster.id)
            permit_job(request, reindex=reindex)
            require_hands(cluster, self._backend.hosts(cluster), request.policy, request.strategy or cluster.strategy)
            require_fitting(request.policy, request.strategy, request.batch_size)
            require_free(cluster)
            await self.require_none(cluster)
            if snapshot and (findings := await self._snapshot_findings(cluster)):
                raise RefusedError(f"cluster {cluster.name} cannot take its snapshot", findings)
            new = self._new(cluster, request, self.way(cluster, request, via))
            group_id = group_id or new.id
            new = replace(new, snapshot=snapshot, reindex=reindex, group_id=group_id)
            paths.append(new if before is None else replace(new, after=paths[-1].id, waits=queued_after(before)))
            before = cluster
        await self._jobs.add(*paths)
        if (act := current_act()) is not None:
            for one in clusters[:-1]:  # the record of the request itself names the last one
                await self._audit.record(replace(act, cluster_id=one.id), ACCEPTED)
        return group_id or paths[0].id

    @needs(Right.CHECK)
    async def after_snapshot(self, cluster: Cluster, check: CheckReport) -> CheckReport:
        """Return the check of an upgrade that takes a snapshot first: blocked, if it could not."""
        found = await self._snapshot_findings(cluster)
        restart = check.with_downtime and await self.after_snapshot(cluster, check.with_downtime)
        return replace(check, findings=(*check.findings, *found), plan=None, with_downtime=restart) if found else check

    async def _snapshot_findings(self, cluster: Cluster) -> tuple[Finding, ...]:
        """Return what would keep a path from taking its snapshot. Its turn may come at night, when nobody looks."""
        error = await self._snapshots.obstacle(cluster)
        if error is None:
            return ()
        reason, remedy = "the pre-upgrade snapshot cannot start", error.remedy or "repair the repository"
        return (blocks(cluster.name, reason=reason, evidence=error.message, remedy=remedy, rule="snapshot_possible"),)

    def _new(self, cluster: Cluster, request: UpgradeRequest, images: Sequence[Image]) -> Job:
        hops = tuple(image.id for image in images)
        return Job(
            str(uuid.uuid4()), cluster.id, cluster.project_id, JobKind.UPGRADE, request, self._clock.now(), images=hops
        )

    @needs(Right.REBUILD_INDICES)
    async def allow_rebuilds(self, cluster: Cluster) -> None:
        """Let the running path rebuild the indices that its next hop cannot open, and then go on."""
        note("route.reindex", project_id=cluster.project_id, cluster_id=cluster.id)
        await self._jobs.resume((await self._running(cluster)).id, reindex=True)

    @needs(Right.SEE)
    async def running(self) -> dict[str, UpgradePath]:
        """Return the RUNNING path of each cluster that has one, by the cluster's id."""
        return {one.cluster_id: one.as_path() for one in await self._jobs.active(JobKind.UPGRADE)}

    @needs(Right.RUN_TASKS)
    async def require_none(self, cluster: Cluster) -> None:
        """Raises BusyError while the cluster is on an upgrade path."""
        if await self._jobs.active(JobKind.UPGRADE, cluster.id):
            raise occupied(JobKind.UPGRADE, cluster.id, cluster.name)

    @needs(Right.SEE)
    async def newest(self, cluster: Cluster) -> UpgradePath:
        """Return the newest upgrade path of the cluster. Raises NotFoundError if there was none."""
        upgrade_paths = await self._jobs.of_cluster(cluster.id, JobKind.UPGRADE, limit=1)
        if not upgrade_paths:
            raise NotFoundError(
                f"cluster {cluster.name} has no upgrade path",
                field="cluster",
                value=cluster.id,
                remedy=advise("for a target that needs several hops, run `shardlift upgrade CLUSTER --to IMAGE`"),
            )
        return upgrade_paths[0].as_path()

    @needs(Right.SEE)
    async def of_cluster(self, cluster: Cluster) -> tuple[UpgradePath, ...]:
        """Return the upgrade paths of the cluster, newest first."""
        return tuple(one.as_path() for one in await self._jobs.of_cluster(cluster.id, JobKind.UPGRADE))

    @needs(Right.RUN_TASKS)
    async def resume(self, cluster: Cluster) -> UpgradePath:
        """Try now to begin the next hop, instead of half a minute after the last try."""
        note("route.resume", project_id=cluster.project_id, cluster_id=cluster.id)
        await self._jobs.resume((await self._running(cluster)).id)
        return await self.newest(cluster)

    @needs(Right.RUN_TASKS)
    async def abort(self, cluster: Cluster) -> UpgradePath:
        """Begin no further hop, and abort the task of the present one."""
        note("route.abort", project_id=cluster.project_id, cluster_id=cluster.id)
        upgrade_path = await self._running(cluster)
        await self._jobs.abort(upgrade_path.id, self._clock.now())
        # The next hop may have begun just before. None begins afterwards.
        job = await self._jobs.get(upgrade_path.id)
        if job is not None and job.task_id is not None:
            task = await self._store.task(job.task_id)
            if task.status in {TaskStatus.RUNNING, TaskStatus.FAILED} and not task.aborting:
                await self._control.abort(task)
        return await self.newest(cluster)

    async def _running(self, cluster: Cluster) -> UpgradePath:
        upgrade_path = await self.newest(cluster)
        if upgrade_path.status is not UpgradePathStatus.RUNNING:
            raise RefusedError(
                f"the upgrade path of cluster {cluster.name} has ended: {upgrade_path.status}",
                remedy=advise("run `shardlift upgrade CLUSTER --to IMAGE` to start a new one"),
            )
        return upgrade_path


def require_group(clusters: Sequence[Cluster]) -> None:
    """Raise UsageError unless these are different clusters of one project. Each shows the name of the one before it."""
    seen: set[str] = set()
    for one in clusters:
        if one.id in seen:
            raise UsageError(f"cluster {one.name} is listed twice", field="clusters", remedy="list each cluster once")
        if one.project_id != clusters[0].project_id:
            raise UsageError(
                f"the clusters {clusters[0].name} and {one.name} are in different projects",
                field="clusters",
                remedy="upgrade each project's clusters as a separate group",
            )
        seen.add(one.id)


def _with_missing_backups(report: HopReport, rule_input: RuleInput) -> HopReport:
    if rule_input.snapshot_first or not report.hop.rebuild:
        return replace(report, not_in_snapshot=())
    return replace(report, not_in_snapshot=list_not_in_snapshot(report.hop.rebuild, rule_input.seen))


def permit_job(request: UpgradeRequest, *, reindex: bool) -> None:
    """Raise NotPermittedError unless the caller may ask for all that the job will do. The runner does not ask again."""
    permit_policy(request.policy)
    if reindex:
        require(Right.REBUILD_INDICES)


def _identity(finding: Finding) -> tuple[str, str, str]:
    return finding.rule, finding.subject, finding.evidence


def _checked(later: RuleInput, known: set[tuple[str, str, str]]) -> CheckReport:
    """Check a later hop, without the findings that an earlier hop has too."""
    plan, forecast, findings = plan_and_forecast(later)
    fresh = tuple(one for one in findings if _identity(one) not in known)
    return replace(CheckReport.of(later, findings, plan, forecast), findings=fresh, snapshots=None)
