"""Rebuilds the indices of a cluster that a target image cannot open."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from http import HTTPStatus

import structlog

from shardlift.access.audit import note, require_administrator
from shardlift.engine.protocol import Engine
from shardlift.errors import EngineError, NotFoundError, RefusedError, ShardliftError
from shardlift.execution.backend import Backend
from shardlift.model import Cluster, ClusterStatus, Image, Rebuild, ReindexPlan
from shardlift.planning.paths.reindexing import mark_of, plan_rebuilds, too_old, useless
from shardlift.service.operations import Operation, Operations, Progress
from shardlift.store.leases import Held, despite_late_renewals
from shardlift.store.store import Store, require_free
from shardlift.system.clock import Clock
from shardlift.text.printed import command
from shardlift.work.rebuild_index import Reindexing

_AGAIN_S, _LOOK_S = 30.0, 300.0

_log = structlog.get_logger(__name__)


def require_right_to_rebuild() -> None:
    """Raise NotPermittedError unless the caller may rebuild indices, or let an upgrade path do that."""
    require_administrator("rebuild indices, because that deletes the old ones")


class IndexRebuilder:
    """Rebuilds indices as operations. `held` takes a cluster's lease: nobody else acts on the cluster meanwhile."""

    def __init__(self, store: Store, backend: Backend, clock: Clock, operations: Operations, held: Held) -> None:
        self._store = store
        self._backend = backend
        self._clock = clock
        self._operations = operations
        self._held = held

    async def plan(self, cluster: Cluster, image: Image) -> ReindexPlan:
        """Return the indices that the image cannot open. Changes nothing.

        Raises RefusedError if new indices on the present version would not help, and EngineError.
        """
        async with self._backend.engine(cluster) as engine:
            seen = await engine.observe()
            old = too_old(seen, image)
            problem = useless(seen, image) if old else None
            if problem is not None:
                raise RefusedError(
                    f"{image.reference} could not open the new indices of cluster {cluster.name} either: {problem}",
                    remedy="upgrade to a version in between first: "
                    f"`{command('shardlift check {} --to {}', cluster.name, image.reference)}` shows an upgrade path",
                )
            bodies = {}
            for index in old:
                body = None if index.closed else await engine.indices.read(index.name)
                if body is not None:
                    bodies[index.name] = body
        return plan_rebuilds(seen, image, bodies)

    async def begin(self, cluster: Cluster, image: Image) -> Operation:
        """Rebuild all indices that can be rebuilt, in the background. Raises RefusedError if there are none."""
        note("cluster.reindex", project_id=cluster.project_id, cluster_id=cluster.id, subject=image.reference)
        require_right_to_rebuild()
        require_free(cluster)
        plan = await self.plan(cluster, image)
        if not plan.rebuilds:
            raise RefusedError(
                f"cluster {cluster.name} has no index to rebuild for {image.reference}",
                plan.findings,
                remedy="; ".join(dict.fromkeys(one.remedy for one in plan.findings)) or "begin the upgrade",
            )
        return self._begin(cluster, plan.rebuilds)

    async def show(self, operation: Operation) -> Operation:
        """Return how far the operation is now."""
        return await self._operations.show(operation.id)

    async def abort(self, operation: Operation) -> None:
        """End the operation. Finished indices stay."""
        await self._operations.abort(operation.id)

    def _begin(self, cluster: Cluster, rebuilds: Iterable[Rebuild]) -> Operation:
        wanted = tuple(rebuilds)
        return self._operations.begin(
            "cluster.reindex",
            cluster.name,
            lambda progress: despite_late_renewals(lambda: self._run(cluster, wanted, progress)),
        )

    async def _run(self, cluster: Cluster, rebuilds: tuple[Rebuild, ...], progress: Progress) -> None:
        """Rebuild one index after the other. If one fails, the others still follow."""
        failures: list[ShardliftError] = []
        progress.stage(f"waiting until nothing else works on {cluster.name}")
        async with self._held(cluster.id) as lease, self._backend.engine(cluster) as engine:
            require_free(await self._store.cluster(cluster.id))  # a task may have begun while we waited for the lease
            work = Reindexing(engine, self._backend.clock(cluster, self._clock), lease.check, progress.copied)
            for number, one in enumerate(rebuilds, 1):
                progress.stage(f"rebuilding {one.index}, {number} of {len(rebuilds)}")
                try:
                    await work.rebuild(one)
                except ShardliftError as error:
                    lease.check()
                    _log.warning("index not rebuilt", cluster=cluster.name, index=one.index, error=error.message)
                    failures.append(error)
                    if isinstance(error, EngineError) and error.status is None:
                        break  # no node answers
        if failures:
            more = f"; {len(failures) - 1} more failed" if len(failures) > 1 else ""
            raise ShardliftError(
                f"{failures[0].message}{more}", remedy=failures[0].remedy or "see the log, then try again"
            )

    async def run(self, site: str | None = None) -> None:
        """Resume what lost processes have left, again and again, until cancelled."""
        while True:
            await self.resume(site)
            await asyncio.sleep(_LOOK_S)

    async def resume(self, site: str | None = None) -> None:
        """Finish the indices on which a process worked when it was lost: they may refuse writes.

        Ends once each cluster has answered, or when the next look is due. `site`: only clusters of this site.
        """
        _, clusters = await self._store.clusters(None)
        known = [one for one in clusters if one.status is ClusterStatus.AVAILABLE]
        left = [one.id for one in known if site is None or one.site == site]
        end_s = self._clock.elapsed_s() + _LOOK_S
        while left and self._clock.elapsed_s() < end_s:
            left = [cluster_id for cluster_id in left if not await self._resumed(cluster_id)]
            await self._clock.sleep(_AGAIN_S if left else 0)

    async def _resumed(self, cluster_id: str) -> bool:
        """Return whether nothing is left to do for the cluster, or an operation has begun to do it."""
        try:
            cluster = await self._store.cluster(cluster_id)
            async with self._backend.engine(cluster) as engine:
                interrupted = await _interrupted(engine)
            if interrupted:
                require_free(cluster)
                if await self._store.is_leased(cluster.id, self._clock.now()):
                    return False  # somebody works on it, or has just been lost
                _log.warning("continuing to rebuild indices", cluster=cluster.name, indices=len(interrupted))
                self._begin(cluster, interrupted)
        except NotFoundError:
            return True
        except ShardliftError as error:
            # A login that may not read mappings cannot have begun to rebuild an index.
            return isinstance(error, EngineError) and error.status == HTTPStatus.FORBIDDEN
        except Exception:  # noqa: BLE001  (one cluster must not hold up the others; the next look tries again)
            _log.exception("rebuilt indices not looked for", cluster=cluster_id)
        return True


async def _interrupted(engine: Engine) -> tuple[Rebuild, ...]:
    """Return the indices whose new ones exist, but have not replaced them."""
    found = []
    for new in await engine.indices.marked():
        old = str(mark_of(new).get("rebuilds"))
        if await engine.indices.read(old) is not None:
            found.append(Rebuild(old, new.name))
    return tuple(found)
