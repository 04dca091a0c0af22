"""Cluster creation and deletion. Both modify hosts, so both hold the cluster lease."""

import asyncio
import uuid
from contextlib import suppress

import structlog

from shardlift.config.settings import Settings
from shardlift.engine.protocol import Engine
from shardlift.errors import DriverError, EngineError, NotFoundError, ShardliftError, UsageError
from shardlift.execution.backend import ClusterBackend
from shardlift.hosts.kinds import get_cluster_type
from shardlift.hosts.protocol import Provisioner, require_capability
from shardlift.messages.remedy import advise
from shardlift.model import Cluster, ClusterStatus, EngineKind, Health, Image, InstanceType, Node, Simulation
from shardlift.model.requests import CreateClusterRequest
from shardlift.service.clusters.names import validate_cluster_name
from shardlift.service.tasks.moves import ZONE
from shardlift.simulator.clusters import plan_data_layout
from shardlift.store.cluster_status import (
    mark_cluster_available,
    require_available,
    require_idle,
    start_cluster_removal,
)
from shardlift.store.codec import decode_spare_node
from shardlift.store.journal import Journal
from shardlift.store.leases import Lease, Leases, retry_on_late_renewal
from shardlift.store.scheduling import SPARE
from shardlift.store.store import Store
from shardlift.timing.clock import Clock
from shardlift.timing.deadlines import Deadline

_log = structlog.get_logger(__name__)

_DATA_NODE_TYPES = {InstanceType.ESS, InstanceType.COLD}
_JOIN_POLL_S = 5.0
_POLL_INTERVAL_S = 0.3
# The node name patterns of CSS. The pattern for client nodes is not publicly documented.
_NODE_NAMES = {
    InstanceType.ESS: "{}-ess-esn-{}-1",
    InstanceType.COLD: "{}-ess-cold-esn-{}-1",
    InstanceType.CLIENT: "{}-ess-client-esn-{}-1",
    InstanceType.MASTER: "{}-ess-master-esn-{}-1",
}


def validate_create_request(request: CreateClusterRequest) -> None:
    """Validate a request to create a cluster. Raises UsageError for the first invalid field."""
    validate_cluster_name(request.name)
    total = sum(group.count for group in request.groups)
    kind = get_cluster_type(request.driver)
    if not (nodes_max := kind.nodes_max):
        remedy = advise("create it manually, then run `shardlift cluster adopt NAME URL`")
        raise UsageError(
            "Shardlift cannot create this kind of cluster", field="driver", value=request.driver, remedy=remedy
        )
    if total < 1 or total > nodes_max or any(group.count < 1 for group in request.groups):
        raise UsageError(
            f"a cluster needs 1 to {nodes_max} nodes", field="nodes", value=total, remedy="change the number"
        )
    kinds = {group.instance_type for group in request.groups}
    if not kinds & {InstanceType.ESS, InstanceType.MASTER}:
        raise UsageError(
            "this cluster has no master-eligible node",
            field="roles",
            value=",".join(sorted(kinds)),
            remedy="add data nodes (data=3) or dedicated masters (master=3)",
        )
    if not request.zones or not all(ZONE.fullmatch(zone) for zone in request.zones):
        raise UsageError(
            "a zone name must be 1 to 64 letters, digits, - . or _",
            field="zones",
            value=",".join(request.zones),
            remedy="specify zones as a,b,c",
        )
    if len(set(request.zones)) != len(request.zones):
        raise UsageError(
            "a zone is listed twice", field="zones", value=",".join(request.zones), remedy="list each zone once"
        )
    if request.simulation is not None and kind.real:
        raise UsageError(
            "only simulated clusters accept a data size and a speed",
            field="driver",
            value=request.driver,
            remedy="use the sim driver, or omit these options",
        )
    if not kind.real:
        data_nodes = sum(group.count for group in request.groups if group.instance_type in _DATA_NODE_TYPES)
        plan_data_layout(data_nodes, request.simulation or Simulation())


class ClusterLifecycle:
    """The service that creates and deletes clusters on this machine. New clusters are assigned to `site`."""

    def __init__(
        self, store: Store, leases: Leases, backend: ClusterBackend, settings: Settings, clock: Clock, *, site: str
    ) -> None:
        self._store = store
        self._leases = leases
        self._backend = backend
        self._settings = settings
        self._clock = clock
        self._site = site

    async def create(self, request: CreateClusterRequest) -> Cluster:
        """Start all nodes, and wait until they have joined and the cluster is green.

        If creation fails, the new cluster is removed. If an earlier call for the same name was killed, this call
        resumes it. In that case a failure removes nothing, because clients may have used the nodes in the meantime.
        """
        return await retry_on_late_renewal(lambda: self._create(request))

    async def _create(self, request: CreateClusterRequest) -> Cluster:
        validate_create_request(request)
        driver = self._backend.get_driver(request.driver)
        image = self._backend.get_image(request.image)
        await driver.prepare_image(image)
        cluster = await self._find_incomplete_cluster(request, image)
        continued = cluster is not None
        if cluster is None:
            cluster = await self._build_cluster_record(request, image, driver)
            await self._store.add_cluster(cluster)
        async with self._leases.hold(cluster.id) as lease:
            try:
                status = (await self._store.load_cluster(cluster.id)).status
                if status is ClusterStatus.CREATING:
                    self._backend.register_cluster(cluster, request.simulation)
                    await self._start_nodes(cluster, image, driver)
                    await mark_cluster_available(self._store.database, cluster.id, self._clock.now())
                else:  # Another process finished first while this one waited for the lease.
                    require_available(cluster.name, status)
            except ShardliftError, asyncio.CancelledError:
                if not continued and lease.is_held():
                    await asyncio.shield(self._undo_creation(cluster, driver, lease))
                raise
        return await self._store.load_cluster(cluster.id)

    async def delete(self, cluster: Cluster) -> None:
        """Stop all nodes and delete the cluster's files and database rows. Safe to repeat after an interruption.

        Raises BusyError while a task is running. The lease is held throughout, so no task can start in the meantime.
        """
        await retry_on_late_renewal(lambda: self._delete(cluster))

    async def _delete(self, cluster: Cluster) -> None:
        await require_idle(self._store.database, cluster)  # Fail early instead of waiting for a task's lease.
        driver = require_capability(self._backend.get_cluster_driver(cluster), Provisioner, "delete nodes")
        async with self._leases.hold(cluster.id) as lease:
            await start_cluster_removal(self._store.database, cluster, self._clock.now())
            changes = await Journal(self._store.database, lease).list_unrestored_changes()
            spares = [decode_spare_node(change.ours) for change in changes if change.kind == SPARE]
            nodes = (*spares, *cluster.nodes)
            results = await asyncio.gather(*(driver.delete_node(node) for node in nodes), return_exceptions=True)
            for failure in filter(None, results):  # Raise only now, so that the lease covers all deletions.
                raise failure
            lease.is_released = True  # The lease is deleted with the cluster's row.
            await self._store.remove_cluster(cluster.id)

    async def _undo_creation(self, cluster: Cluster, driver: Provisioner, lease: Lease) -> None:
        """Remove a partly created cluster.

        If a node cannot be removed, the cluster stays in the database, so that `shardlift cluster delete` can finish
        the cleanup.
        """
        has_leftovers = False
        for node in cluster.nodes:
            try:
                await driver.delete_node(node)
            except ShardliftError as error:
                has_leftovers = True
                remedy = advise("run `shardlift cluster delete {}`", cluster.name)
                _log.warning("node_not_removed", node=node.name, error=error.message, remedy=remedy)
        if not has_leftovers:
            lease.is_released = True  # The lease is deleted with the cluster's row.
            await self._store.remove_cluster(cluster.id)

    async def _find_incomplete_cluster(self, request: CreateClusterRequest, image: Image) -> Cluster | None:
        """Return the partly created cluster with the requested name, if any.

        Raises UsageError if its options differ.
        """
        try:
            existing = await self._store.load_cluster(request.name, request.project_id)
        except NotFoundError:
            return None
        if existing.status is not ClusterStatus.CREATING:
            return None
        same = (
            [(node.instance_type, node.zone) for node in existing.nodes]
            == [planned[1:] for planned in _plan_nodes(request)]
            and (existing.image_id, existing.driver, existing.strategy) == (image.id, request.driver, request.strategy)
            and request.heap_mib in {None, existing.heap_mib}
        )
        if not same:
            raise UsageError(
                f"an earlier `cluster create` for {existing.name} did not finish, and used different options",
                field="name",
                value=existing.name,
                remedy=advise(
                    "repeat it with the same options, or first run `shardlift cluster delete {}`", existing.name
                ),
            )
        return existing

    async def _build_cluster_record(self, request: CreateClusterRequest, image: Image, driver: Provisioner) -> Cluster:
        planned = _plan_nodes(request)
        addresses = await driver.allocate_endpoints(len(planned), await self._store.load_node_addresses())
        dedicated = any(group.instance_type is InstanceType.MASTER for group in request.groups)
        cluster_id = str(uuid.uuid4())
        nodes = tuple(
            Node(
                id=str(uuid.uuid4()),
                cluster_id=cluster_id,
                name=name,
                instance_type=instance_type,
                roles=_get_node_roles(instance_type, image, dedicated=dedicated),
                zone=zone,
                address=address,
                http_port=http_port,
                transport_port=transport_port,
                image_id=image.id,
            )
            for (name, instance_type, zone), (address, http_port, transport_port) in zip(
                planned, addresses, strict=True
            )
        )
        now = self._clock.now()
        return Cluster(
            id=cluster_id,
            project_id=request.project_id,
            name=request.name,
            engine=image.engine,
            version=image.version,
            image_id=image.id,
            driver=request.driver,
            strategy=request.strategy,
            status=ClusterStatus.CREATING,
            created_at=now,
            updated_at=now,
            heap_mib=request.heap_mib or self._settings.heap_mib,
            nodes=nodes,
            site=self._site,
        )

    async def _start_nodes(self, cluster: Cluster, image: Image, driver: Provisioner) -> None:
        masters = tuple(
            node.name for node in cluster.nodes if not node.roles or {"master", "cluster_manager"} & {*node.roles}
        )
        async with self._backend.open_engine(cluster) as engine:
            for node in cluster.nodes:
                await driver.create_node(node, image, seeds=cluster.nodes, heap_mib=cluster.heap_mib)
                await asyncio.sleep(0)  # Yield to other coroutines, such as lease renewal.
            for node in cluster.nodes:
                await driver.start(node, bootstrap=masters)
                await asyncio.sleep(0)
            await self._wait_for_green_cluster(cluster, driver, engine)

    async def _wait_for_green_cluster(self, cluster: Cluster, driver: Provisioner, engine: Engine) -> None:
        expected = {node.name for node in cluster.nodes}
        clock = self._backend.get_clock(cluster, self._clock)
        timeout_s = self._settings.boot_timeout_s
        deadline = Deadline(timeout_s, clock.elapsed_s)
        while True:
            for node in cluster.nodes:
                await asyncio.sleep(0)
                if await driver.find_process(node) is None:
                    tail = "\n".join(await driver.read_log_tail(node))
                    cause = await driver.explain_exit(node)
                    raise DriverError(
                        f"{node.name} exited during startup: {cause}\n{tail}", remedy="check its log above"
                    )
            with suppress(EngineError):
                if {member.name for member in await engine.fetch_nodes()} == expected:
                    health = await engine.fetch_health(wait_status=Health.GREEN, timeout_s=_JOIN_POLL_S)
                    if health.status is Health.GREEN:
                        return
            if deadline.has_expired():
                break
            await clock.sleep(_POLL_INTERVAL_S)
        tails = "\n".join([line for node in cluster.nodes for line in await driver.read_log_tail(node, 10)])
        raise DriverError(
            f"the nodes did not form a green cluster within {timeout_s:.0f} s:\n{tails}",
            remedy="check the node logs above, or increase SHARDLIFT_BOOT_TIMEOUT_S",
        )


def _plan_nodes(request: CreateClusterRequest) -> list[tuple[str, InstanceType, str]]:
    """Return the name, type and zone of each node to create."""
    return [
        (
            _NODE_NAMES[group.instance_type].format(request.name, number),
            group.instance_type,
            request.zones[(number - 1) % len(request.zones)],
        )
        for group in request.groups
        for number in range(1, group.count + 1)
    ]


def _get_node_roles(instance_type: InstanceType, image: Image, *, dedicated: bool) -> tuple[str, ...]:
    """Return the engine roles for a node type. An empty tuple means the default: data, ingest and master-eligible."""
    opensearch_2 = image.engine is EngineKind.OPENSEARCH and image.version.major > 1
    if instance_type is InstanceType.MASTER:
        return ("cluster_manager",) if opensearch_2 else ("master",)
    if instance_type is InstanceType.CLIENT:
        return ("ingest",)
    if instance_type is InstanceType.COLD or dedicated:
        return ("data", "ingest")
    return ()
