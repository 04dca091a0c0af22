"""Requests to rebuild the indices that a target image cannot open. Each becomes a REINDEX job."""

from __future__ import annotations

from dataclasses import replace
from http import HTTPStatus

import structlog

from shardlift.access.audit import note
from shardlift.access.rights import Right, guarded, needs
from shardlift.engine.protocol import Engine
from shardlift.errors import EngineError, NotFoundError, RefusedError, ShardliftError
from shardlift.execution.backend import Backend
from shardlift.model import Cluster, ClusterStatus, Image, Rebuild, ReindexPlan
from shardlift.model.job import Job, JobKind
from shardlift.planning.paths.reindexing import mark_of
from shardlift.service.operations import Operation, build_job, operation_of
from shardlift.store.jobs import JobStore, occupied
from shardlift.store.store import Store, require_free
from shardlift.system.clock import Clock
from shardlift.work.old_indices import find_not_in_snapshot, find_old_indices

_AGAIN_FIRST_S, _AGAIN_LAST_S = 30.0, 300.0

_log = structlog.get_logger(__name__)


@guarded
class IndexRebuilder:
    """The service that creates index rebuild jobs, which clients track as operations."""

    def __init__(self, store: Store, backend: Backend, clock: Clock) -> None:
        self._store = store
        self._jobs = JobStore(store.database)
        self._backend = backend
        self._clock = clock

    @needs(Right.SEE)  # The web UI shows which indices block an upgrade path.
    async def plan(self, cluster: Cluster, image: Image) -> ReindexPlan:
        """Plan the rebuild of the indices that the image cannot open, without changing anything.

        Raises the same errors as `find_old_indices`.
        """
        plan = await find_old_indices(self._backend, cluster, image)
        copied = [one.index for one in plan.rebuilds if one.new is not None]
        return replace(plan, not_in_snapshot=await find_not_in_snapshot(self._backend, cluster, copied))

    @needs(Right.REBUILD_INDICES)  # A rebuild deletes the old indices.
    async def begin(self, cluster: Cluster, image: Image) -> Operation:
        """Rebuild all eligible indices in the background. Raises RefusedError if there are none.

        If a job is already rebuilding them, return that job's operation.
        """
        note("cluster.reindex", project_id=cluster.project_id, cluster_id=cluster.id, subject=image.reference)
        require_free(cluster)
        plan = await find_old_indices(self._backend, cluster, image)
        if not plan.rebuilds:
            raise RefusedError(
                f"cluster {cluster.name} has no index to rebuild for {image.reference}",
                plan.findings,
                remedy="; ".join(dict.fromkeys(one.remedy for one in plan.findings)) or "start the upgrade",
            )
        for job in await self._jobs.active(JobKind.REINDEX, cluster.id):
            if not {one.index for one in plan.rebuilds} <= {one.index for one in job.rebuilds}:
                raise occupied(JobKind.REINDEX, cluster.id, cluster.name)
            return operation_of(job, cluster.name)
        return operation_of(await self._add(cluster, image.id, plan.rebuilds), cluster.name)

    async def _add(self, cluster: Cluster, image_id: str, rebuilds: tuple[Rebuild, ...]) -> Job:
        job = replace(build_job(cluster, JobKind.REINDEX, image_id, self._clock.now()), rebuilds=rebuilds)
        await self._jobs.add(job)
        return job

    @needs(Right.INTERNAL)
    async def scan(self, site: str | None = None) -> None:
        """Create jobs for partly rebuilt indices that no job tracks.

        A restored backup or an earlier release can leave such indices. Retries until every cluster has responded. With
        `site`, only that site's clusters are scanned.
        """
        _, clusters = await self._store.clusters(None)
        known = [one for one in clusters if one.status is ClusterStatus.AVAILABLE]
        left, pause_s = [one.id for one in known if site is None or one.site == site], _AGAIN_FIRST_S
        while left := [cluster_id for cluster_id in left if not await self._scanned(cluster_id)]:
            await self._clock.sleep(pause_s)
            pause_s = min(2 * pause_s, _AGAIN_LAST_S)

    async def _scanned(self, cluster_id: str) -> bool:
        """Create a job for the cluster's orphaned rebuilds, if any. Return False if the scan must be repeated."""
        try:
            cluster = await self._store.cluster(cluster_id)
            async with self._backend.engine(cluster) as engine:
                found = await _half_built(engine)
            known = {one.index for job in await self._jobs.running(cluster_id) for one in job.rebuilds} if found else ()
            if unknown := tuple(one for one in found if one.index not in known):
                if await self._store.is_leased(cluster.id, self._clock.now()):
                    return False  # An older process is still working on it, or has just died.
                await self._add(cluster, "", unknown)
                _log.warning("continuing to rebuild indices", cluster=cluster.name, indices=len(unknown))
        except NotFoundError:
            return True
        except ShardliftError as error:
            # An account that cannot read mappings cannot have started a rebuild.
            return isinstance(error, EngineError) and error.status == HTTPStatus.FORBIDDEN
        except Exception:  # noqa: BLE001  (one cluster must not block the others)
            _log.exception("could not check for rebuilt indices", cluster=cluster_id)
        return True


async def _half_built(engine: Engine) -> tuple[Rebuild, ...]:
    """Return the rebuilds whose new index exists but has not yet replaced the old one."""
    found = []
    for new in await engine.indices.marked():
        old = str(mark_of(new).get("rebuilds"))
        if await engine.indices.read(old) is not None:
            found.append(Rebuild(old, new.name))
    return tuple(found)
