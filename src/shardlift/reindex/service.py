"""Requests to rebuild the indices that a target image cannot open. Each becomes a REINDEX job."""

from collections.abc import Collection
from dataclasses import replace
from http import HTTPStatus

import structlog

from shardlift.access.audit import WITHOUT_SNAPSHOT, set_audit_action
from shardlift.access.permissions import Permission, deny_by_default, needs_permission, require_permission
from shardlift.admission.admission import Admission
from shardlift.engine.protocol import Engine
from shardlift.errors import EngineError, NotFoundError, RefusedError, ShardliftError
from shardlift.messages.formatting import format_names
from shardlift.messages.remedy import advise
from shardlift.model import Cluster, ClusterStatus, Image, Rebuild, ReindexPlan, Wait, WaitKind
from shardlift.model.job import Job, JobKind
from shardlift.operations import Operation, build_job, convert_job_to_operation
from shardlift.planning.reindex.confirmation import list_unconfirmed
from shardlift.planning.reindex.copy_evidence import CopyObstacle
from shardlift.planning.reindex.marker import RebuildOwner, get_rebuild_marker
from shardlift.planning.reindex.plan import exclude_blocked_rebuilds
from shardlift.planning.rules.fresh_snapshot import snapshot_possible
from shardlift.planning.rules.rule_input import blocks
from shardlift.reindex.job_rebuilds import get_rebuild_owner
from shardlift.reindex.old_indices import find_indices_without_backup, find_old_indices
from shardlift.reindex.system_indices.checks import find_unfinished_rebuilds
from shardlift.snapshots.service import SnapshotService
from shardlift.store.cluster_status import require_not_busy
from shardlift.store.jobs import JobStore, make_job_conflict_error

_RETRY_INITIAL_S = 30.0
_RETRY_MAX_S = 300.0

_log = structlog.get_logger(__name__)


@deny_by_default
class ReindexService:
    """The service that creates index rebuild jobs, which clients track as operations."""

    def __init__(self, admission: Admission, snapshots: SnapshotService) -> None:
        self._snapshots = snapshots
        self._admission = admission
        self._store = admission.store
        self._jobs = JobStore(admission.store.database)
        self._backend = admission.backend
        self._clock = admission.clock

    @needs_permission(Permission.SEE)  # The web UI shows which indices block an upgrade path.
    async def plan(
        self,
        cluster: Cluster,
        image: Image,
        *,
        system_indices: bool = False,
        snapshot: bool = True,
        repository: str = "",
    ) -> ReindexPlan:
        """Plan the rebuild of the indices that the image cannot open, without changing anything.

        Raises the same errors as `find_old_indices`.
        """
        plan = await self._plan_rebuilds(cluster, image, system_indices=system_indices, snapshot_first=snapshot)
        if snapshot and plan.rebuilds and not await self._jobs.list_active(JobKind.REINDEX, cluster.id):
            plan = await self._add_repository(cluster, plan, repository)
        copied = [rebuild.index for rebuild in plan.rebuilds if rebuild.is_renaming and not plan.repository]
        return replace(plan, not_in_snapshot=await find_indices_without_backup(self._backend, cluster, copied))

    async def _add_repository(self, cluster: Cluster, plan: ReindexPlan, requested: str) -> ReindexPlan:
        try:
            return replace(plan, repository=await self._snapshots.choose_repository(cluster, requested))
        except RefusedError as error:
            blocker = blocks(
                cluster.name,
                reason="the snapshot before the rebuild cannot be taken",
                evidence=error.message,
                remedy=advise("{}; or add --no-snapshot to rebuild without one", error.remedy),
                rule=snapshot_possible.id,
            )
            return replace(plan, snapshot_blocker=blocker)

    @needs_permission(Permission.REBUILD_INDICES)  # A rebuild deletes the old indices.
    async def start(
        self,
        cluster: Cluster,
        image: Image,
        *,
        system_indices: bool = False,
        snapshot: bool = True,
        repository: str = "",
        confirmed_indices: Collection[str] | None = None,
    ) -> Operation:
        """Take a snapshot, and rebuild all eligible indices, in the background.

        If a job is already rebuilding them, return that job's operation. Raises RefusedError if there are none, if one
        is missing from `confirmed_indices` or if no snapshot is possible, and BusyError if the cluster is claimed.
        """
        subject = image.reference if snapshot else f"{image.reference} {WITHOUT_SNAPSHOT}"
        set_audit_action("cluster.reindex", project_id=cluster.project_id, cluster_id=cluster.id, subject=subject)
        require_not_busy(cluster)
        await self._admission.create_claim(cluster).require_unclaimed()
        plan = await self._plan_rebuilds(cluster, image, system_indices=system_indices, snapshot_first=snapshot)
        if not plan.rebuilds:
            raise RefusedError(
                f"cluster {cluster.name} has no index to rebuild for {image.reference}",
                plan.findings,
                remedy="; ".join(dict.fromkeys(finding.remedy for finding in plan.findings)) or "start the upgrade",
            )
        for job in await self._jobs.list_active(JobKind.REINDEX, cluster.id):
            if not {rebuild.index for rebuild in plan.rebuilds} <= {rebuild.index for rebuild in job.rebuilds}:
                raise make_job_conflict_error(JobKind.REINDEX, cluster.id, cluster.name)
            return convert_job_to_operation(job, cluster.name)
        if unconfirmed := list_unconfirmed(plan.rebuilds, confirmed_indices):
            raise RefusedError(
                f"no index was rebuilt, because the confirmed list lacks {format_names(unconfirmed)}",
                remedy="review the current list of old indices, and confirm it",
            )
        if snapshot and (blocker := (await self._add_repository(cluster, plan, repository)).snapshot_blocker):
            raise RefusedError(f"cluster {cluster.name} cannot rebuild indices now", (blocker,), remedy=blocker.remedy)
        await self._snapshots.store_repository_choice(cluster, repository)
        job = await self._add_job(cluster, image.id, plan.rebuilds, snapshot=snapshot)
        return convert_job_to_operation(job, cluster.name)

    async def _plan_rebuilds(
        self, cluster: Cluster, image: Image, *, system_indices: bool, snapshot_first: bool
    ) -> ReindexPlan:
        """Plan the index rebuilds. If none is left, those of an interrupted job are repeated, so that it cleans up.

        A rebuild that no job tracks is also completed, even if its original is gone.
        """
        plan = await self._plan_old_indices(
            cluster, image, system_indices=system_indices, snapshot_first=snapshot_first
        )
        running = await self._jobs.list_running(cluster.id)
        for job in running:
            if job.kind is JobKind.REINDEX:
                return plan if plan.rebuilds else replace(plan, rebuilds=job.rebuilds)
        unfinished: tuple[Rebuild, ...] = ()
        owner = get_rebuild_owner(self._admission.create_claim(cluster))
        async with self._backend.open_engine(cluster) as engine:
            try:
                unfinished = await _find_unfinished_copies(engine, owner)
            except EngineError as error:
                if error.is_retryable:  # a plan needs no permission to read mappings
                    raise
        known = {rebuild.index for job in running for rebuild in job.rebuilds}
        known |= {*(rebuild.index for rebuild in plan.rebuilds), *(finding.subject for finding in plan.findings)}
        untracked = (rebuild for rebuild in unfinished if rebuild.index not in known)
        return replace(plan, rebuilds=(*untracked, *plan.rebuilds))

    async def _plan_old_indices(
        self, cluster: Cluster, image: Image, *, system_indices: bool, snapshot_first: bool
    ) -> ReindexPlan:
        """Plan the rebuilds that the cluster needs.

        Unfinished rebuilds of system indices come first, and are included even if a finding would otherwise block them.
        """
        async with self._backend.open_engine(cluster) as engine:
            unfinished = await find_unfinished_rebuilds(self._store.database, cluster, engine)
        if not system_indices:
            if unfinished:
                raise RefusedError(
                    f"the rebuild of the system index {unfinished[0].index} is unfinished",
                    remedy=advise(
                        "run `shardlift reindex {} --for {} --system-indices`", cluster.name, image.reference
                    ),
                )
            return await find_old_indices(self._backend, cluster, image)
        require_permission(Permission.REBUILD_INDICES)  # the plan reads files on the hosts
        try:
            plan = await find_old_indices(
                self._backend, cluster, image, system_indices=True, snapshot_first=snapshot_first
            )
        finally:
            await self._admission.clean_up_hosts(cluster)
        names = {rebuild.index for rebuild in unfinished}
        rebuilds = {
            rebuild.index: rebuild
            for rebuild in (*unfinished, *plan.rebuilds)
            if rebuild.in_place or rebuild.index not in names
        }
        findings = tuple(finding for finding in plan.findings if finding.subject not in names)
        plan = replace(plan, rebuilds=tuple(rebuilds.values()), findings=findings)
        for job in await self._jobs.list_active(JobKind.REINDEX, cluster.id) if unfinished else ():
            # An index that has become eligible since then must not prevent the interrupted job from resuming.
            obstacle = CopyObstacle("an earlier rebuild must finish first", f"job {job.id}", "try again afterwards")
            others = sorted(rebuilds.keys() - {rebuild.index for rebuild in job.rebuilds})
            plan = exclude_blocked_rebuilds(plan, dict.fromkeys(others, obstacle))
        return plan

    async def _add_job(self, cluster: Cluster, image_id: str, rebuilds: tuple[Rebuild, ...], *, snapshot: bool) -> Job:
        job = build_job(cluster, JobKind.REINDEX, image_id, self._clock.now())
        wait = Wait(WaitKind.SNAPSHOT, "its snapshot") if snapshot else None
        job = replace(job, rebuilds=rebuilds, request=replace(job.request, snapshot=snapshot), waits=wait)
        await self._jobs.add(job)
        return job

    @needs_permission(Permission.INTERNAL)
    async def resume_orphaned_rebuilds(self, site: str | None = None) -> None:
        """Create jobs for partly rebuilt indices that no job tracks.

        A restored backup or an earlier release can leave such indices. Those of other installations are left alone.
        Retries until every cluster has responded. With `site`, only that site's clusters are scanned.
        """
        _, clusters = await self._store.list_clusters(None)
        known = [cluster for cluster in clusters if cluster.status is ClusterStatus.AVAILABLE]
        pending = [cluster.id for cluster in known if site is None or cluster.site == site]
        pause_s = _RETRY_INITIAL_S
        while pending := [cluster_id for cluster_id in pending if not await self._scan_cluster(cluster_id)]:
            await self._clock.sleep(pause_s)
            pause_s = min(2 * pause_s, _RETRY_MAX_S)

    async def _scan_cluster(self, cluster_id: str) -> bool:
        """Create a job to finish any partly rebuilt indices that no job tracks.

        Returns False if the cluster must be scanned again later.
        """
        try:
            cluster = await self._store.load_cluster(cluster_id)
            claim = self._admission.create_claim(cluster)
            async with self._backend.open_engine(cluster) as engine:
                incomplete = await _find_unfinished_copies(engine, get_rebuild_owner(claim))
            known = (
                {rebuild.index for job in await self._jobs.list_running(cluster_id) for rebuild in job.rebuilds}
                if incomplete
                else ()
            )
            if unknown := tuple(rebuild for rebuild in incomplete if rebuild.index not in known):
                if await self._store.is_leased(cluster.id, self._clock.now()):
                    return False  # The holder of the lease may be changing these indices.
                await claim.require_unclaimed()
                await self._add_job(cluster, "", unknown, snapshot=False)  # their round has started
                _log.warning("continuing to rebuild indices", cluster=cluster.name, indices=len(unknown))
        except NotFoundError:
            return True
        except ShardliftError as error:
            # An account that cannot read mappings cannot have started a rebuild.
            return isinstance(error, EngineError) and error.status == HTTPStatus.FORBIDDEN
        except Exception:  # noqa: BLE001  (one cluster must not block the others)
            _log.exception("could not check for rebuilt indices", cluster=cluster_id)
        return True


async def _find_unfinished_copies(engine: Engine, owner: RebuildOwner) -> tuple[Rebuild, ...]:
    """Return the unfinished rebuilds of this owner, or of none.

    Earlier releases left the marker in a finished index, so theirs count only while the old index exists.
    """
    rebuilds = []
    for new in await engine.indices.list_rebuilt_indices():
        marker = get_rebuild_marker(new)
        old = str(marker.rebuilds)
        if marker.is_foreign(owner) or old == new.name:
            continue
        if not marker.is_from_earlier_release or await engine.indices.fetch_index(old) is not None:
            rebuilds.append(Rebuild(old, new.name, blocks_writes=False))
    return tuple(rebuilds)
