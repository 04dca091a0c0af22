"""Simple repairs that an operator can request in the web UI while no task is running."""

from collections.abc import Callable, Sequence

from shardlift.access.audit import set_audit_action
from shardlift.access.permissions import Permission, deny_by_default, needs_permission
from shardlift.errors import NotFoundError, RefusedError
from shardlift.execution.backend import ClusterBackend
from shardlift.execution.changes import ChangeSender
from shardlift.execution.claims import ClusterClaim
from shardlift.hosts.concurrency import map_concurrently
from shardlift.hosts.protocol import Driver, require_capability
from shardlift.messages.formatting import format_names
from shardlift.model import ALLOCATION_ENABLE, Cluster, Task, TaskStatus
from shardlift.store.cluster_status import require_not_busy
from shardlift.store.journal import Journal
from shardlift.store.leases import LeaseAcquirer, retry_on_late_renewal
from shardlift.store.store import Store


def get_interrupted_nodes(task: Task | None) -> tuple[str, ...]:
    """Return the nodes that a task was working on when it failed or was aborted.

    Their installation may be incomplete, so they must not simply be started.
    """
    return task.current if task is not None and task.status not in {TaskStatus.RUNNING, TaskStatus.SUCCESS} else ()


@deny_by_default
class Repairs:
    """The service that repairs idle clusters.

    `hold_lease` is a function that acquires the cluster lease, which prevents concurrent changes during a repair.
    """

    def __init__(
        self,
        store: Store,
        backend: ClusterBackend,
        hold_lease: LeaseAcquirer,
        create_claim: Callable[[Cluster], ClusterClaim],
    ) -> None:
        self._create_claim = create_claim
        self._store = store
        self._backend = backend
        self._hold_lease = hold_lease

    @needs_permission(Permission.REPAIR)
    async def start_nodes(self, cluster: Cluster, names: Sequence[str]) -> None:
        """Start the given nodes if they are not running. Does not wait for them to join the cluster."""
        set_audit_action(
            "node.start", project_id=cluster.project_id, cluster_id=cluster.id, subject=format_names(names)[:128]
        )
        if unknown := sorted({*names} - {node.name for node in cluster.nodes}):
            raise NotFoundError(f"cluster {cluster.name} has no node {unknown[0]!r}", remedy="choose one of its nodes")
        require_not_busy(cluster)
        await self._create_claim(cluster).require_unclaimed()
        await retry_on_late_renewal(lambda: self._start_nodes(cluster, names))

    async def _start_nodes(self, cluster: Cluster, names: Sequence[str]) -> None:
        async with self._hold_lease(cluster.id):
            require_not_busy(await self._store.load_cluster(cluster.id))
            newest = (await self._store.load_latest_tasks([cluster.id])).get(cluster.id)
            if interrupted := [name for name in get_interrupted_nodes(newest) if name in names]:
                raise RefusedError(
                    f"a task ended partway through its work on {format_names(interrupted)}",
                    remedy="retry that task, or start a new one, which repairs this node first",
                )
            driver = require_capability(self._backend.get_cluster_driver(cluster), Driver, "start nodes")
            await map_concurrently([cluster.get_node(name) for name in names], driver.start)

    @needs_permission(Permission.REPAIR)
    async def enable_allocation(self, cluster: Cluster) -> None:
        """Enable shard allocation, as the `allocation_enabled` rule recommends."""
        set_audit_action("cluster.allocation", project_id=cluster.project_id, cluster_id=cluster.id)
        require_not_busy(cluster)
        await self._create_claim(cluster).require_unclaimed()
        await retry_on_late_renewal(lambda: self._enable_allocation(cluster))

    async def _enable_allocation(self, cluster: Cluster) -> None:
        async with self._hold_lease(cluster.id) as lease, self._backend.open_engine(cluster) as engine:
            require_not_busy(await self._store.load_cluster(cluster.id))
            changes = ChangeSender.from_journal(Journal(self._store.database, lease), engine)
            await changes.settle(ALLOCATION_ENABLE)
            settings = await engine.fetch_settings(defaults=True)
            if (settings.get_effective_value(ALLOCATION_ENABLE) or "all").lower() == "all":
                return
            layer = "transient" if ALLOCATION_ENABLE in settings.transient else "persistent"
            await changes.put_setting(
                layer, ALLOCATION_ENABLE, None if ALLOCATION_ENABLE in settings.get_layer(layer) else "all"
            )
