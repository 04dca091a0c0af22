"""Simple repairs that an operator can request in the web UI while no task is running."""

from __future__ import annotations

from collections.abc import Sequence

from shardlift.access.audit import note
from shardlift.access.rights import Right, guarded, needs
from shardlift.errors import NotFoundError, RefusedError
from shardlift.execution.backend import Backend
from shardlift.hosts.at_once import on_each
from shardlift.hosts.protocol import Driver, able
from shardlift.model import ALLOCATION_ENABLE, Cluster, Task, TaskStatus
from shardlift.store.leases import Held, despite_late_renewals
from shardlift.store.store import Store, require_free
from shardlift.text.readable import some


def left_half_done(task: Task | None) -> tuple[str, ...]:
    """Return the nodes that a task was working on when it failed.

    Their installation may be incomplete, so they must not simply be started.
    """
    return task.current if task is not None and task.status not in {TaskStatus.RUNNING, TaskStatus.SUCCESS} else ()


@guarded
class Repairs:
    """The service that repairs idle clusters. `held` acquires the cluster lease to exclude concurrent changes."""

    def __init__(self, store: Store, backend: Backend, held: Held) -> None:
        self._store = store
        self._backend = backend
        self._held = held

    @needs(Right.REPAIR)
    async def start_nodes(self, cluster: Cluster, names: Sequence[str]) -> None:
        """Start the given nodes if they are not running. Does not wait for them to join the cluster."""
        note("node.start", project_id=cluster.project_id, cluster_id=cluster.id, subject=some(names)[:128])
        if unknown := sorted({*names} - {node.name for node in cluster.nodes}):
            raise NotFoundError(f"cluster {cluster.name} has no node {unknown[0]!r}", remedy="choose one of its nodes")
        require_free(cluster)
        await despite_late_renewals(lambda: self._start_nodes(cluster, names))

    async def _start_nodes(self, cluster: Cluster, names: Sequence[str]) -> None:
        async with self._held(cluster.id):
            require_free(await self._store.cluster(cluster.id))
            newest = (await self._store.newest_tasks([cluster.id])).get(cluster.id)
            if half := [name for name in left_half_done(newest) if name in names]:
                raise RefusedError(
                    f"a task ended partway through its work on {some(half)}",
                    remedy="retry that task, or start a new one, which repairs this node first",
                )
            driver = able(self._backend.hosts(cluster), Driver, "start nodes")
            await on_each([cluster.node(name) for name in names], driver.start)

    @needs(Right.REPAIR)
    async def allow_allocation(self, cluster: Cluster) -> None:
        """Enable shard allocation, as the `allocation_enabled` rule recommends."""
        note("cluster.allocation", project_id=cluster.project_id, cluster_id=cluster.id)
        require_free(cluster)
        await despite_late_renewals(lambda: self._allow_allocation(cluster))

    async def _allow_allocation(self, cluster: Cluster) -> None:
        async with self._held(cluster.id), self._backend.engine(cluster) as engine:
            require_free(await self._store.cluster(cluster.id))
            settings = await engine.settings(defaults=True)
            if (settings.effective(ALLOCATION_ENABLE) or "all").lower() == "all":
                return
            layer = "transient" if ALLOCATION_ENABLE in settings.transient else "persistent"
            await engine.put_setting(
                layer, ALLOCATION_ENABLE, None if ALLOCATION_ENABLE in settings.layer(layer) else "all"
            )
