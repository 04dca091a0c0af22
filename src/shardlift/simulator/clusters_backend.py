"""The backend and driver for multiple simulated clusters. Each call is routed to one cluster's simulation."""

from shardlift.engine.protocol import Engine
from shardlift.errors import DriverError
from shardlift.execution.backend import ClusterBackend, ImageLookup
from shardlift.hosts.protocol import EngineProcess, Provisioner
from shardlift.model import Cluster, Image, Node, Simulation
from shardlift.simulator import faults
from shardlift.simulator.clusters import SimulatedCluster, SimulatedClusters
from shardlift.simulator.driver import SimDriver
from shardlift.simulator.engine import SimEngine
from shardlift.simulator.entities import make_data_transfer_key
from shardlift.simulator.interceptors import NullInterceptor
from shardlift.simulator.restore_calls import SimRestores
from shardlift.simulator.world import SimWorld
from shardlift.timing.clock import Clock

_HTTP_PORT = 9200
_TRANSPORT_PORT = 9300


class ClustersBackend(ClusterBackend):
    """A backend for multiple simulated clusters, each with its own clock."""

    def __init__(self, clusters: SimulatedClusters, images: ImageLookup) -> None:
        self.simulated = clusters
        self.catalog = images
        self._driver = ClustersDriver(clusters)

    def open_engine(self, cluster: Cluster) -> Engine:
        return _Client(self.simulated.get(cluster.id), self.simulated)

    def get_driver(self, name: str) -> Provisioner:
        del name
        return self._driver

    def register_cluster(self, cluster: Cluster, simulation: Simulation | None) -> None:
        if not self.simulated.has_cluster(cluster.id):  # An interrupted `cluster create` may have created it.
            self.simulated.create(cluster, simulation or Simulation())

    def get_clock(self, cluster: Cluster, real: Clock) -> Clock:
        del real
        return self.simulated.get(cluster.id).clock

    def on_step_event(self, cluster: Cluster, kind: str, node: str, order: int) -> None:
        if kind == "begun":
            faults.trigger_step_fault(self.simulated.get(cluster.id), node, order)


class _Client(SimEngine):
    """An engine client for one of several simulated clusters.

    While the client is open, the cluster's simulated time advances only during sleeps. The cluster can read the
    snapshot repositories of all clusters in its project.
    """

    def __init__(self, cluster: SimulatedCluster, clusters: SimulatedClusters) -> None:
        super().__init__(cluster.world)
        self.restores = SimRestores(
            self._calls,
            lambda: {
                other.cluster_id: other.world
                for other in clusters.list_loaded()
                if other.project_id == cluster.project_id
            },
        )
        self._clock = cluster.clock
        self._clock.start_work()
        self._open = True

    async def close(self) -> None:
        if self._open:
            self._open = False
            self._clock.finish_work()


class ClustersDriver(SimDriver):
    """A driver that looks up each node's simulation by cluster ID. Images need no preparation."""

    def __init__(self, clusters: SimulatedClusters) -> None:
        self._clusters = clusters
        self._interceptor = NullInterceptor()

    def _get_world(self, node: Node) -> SimWorld:
        return self._clusters.get(node.cluster_id).world

    async def prepare_image(self, image: Image) -> None:
        del image

    async def is_image_ready(self, image: Image, node: Node | None = None) -> bool:
        del image, node
        return True

    async def allocate_endpoints(self, count: int, taken: frozenset[str]) -> tuple[tuple[str, int, int], ...]:
        addresses = self._clusters.allocate_addresses(count, taken)
        return tuple((address, _HTTP_PORT, _TRANSPORT_PORT) for address in addresses)

    async def start(self, node: Node, *, bootstrap: tuple[str, ...] = ()) -> EngineProcess:
        if bootstrap and self._get_sim_node(node).pid is None:
            self._start_all_nodes(self._get_world(node))
        process = await super().start(node, bootstrap=bootstrap)
        faults.record_start_attempt(self._clusters.get(node.cluster_id), node.name)
        return process

    @staticmethod
    def _start_all_nodes(world: SimWorld) -> None:
        """Start all nodes of a new cluster.

        They are started in a single update, because every update rewrites the cluster's file.
        """
        world.advance()
        waiting = [other for other in world.nodes.values() if other.pid is None and not other.extra]
        with world.lock_for_update():
            for sim_node in waiting:
                world.effects.append(("start", sim_node.name))
                world.start(sim_node)

    async def discard_old_data(self, node: Node, *, task_id: str) -> None:
        """Discard the node's old data, and the simulator's bookkeeping for this task and node.

        The bookkeeping is no longer needed, because this is the last driver call that a task makes for a node.
        """
        await super().discard_old_data(node, task_id=task_id)
        world = self._get_world(node)
        with world.lock_for_update():
            simulated = world.nodes[node.name]
            simulated.backups.discard(task_id)
            simulated.restored.discard(task_id)
            simulated.taken_over.discard(task_id)
            simulated.set_aside.pop(task_id, None)
            simulated.set_aside.pop(make_data_transfer_key(task_id), None)

    async def delete_node(self, node: Node) -> None:
        """Delete a node. Delete the whole cluster if this was its last node or its file is corrupt."""
        try:
            world = self._get_world(node)
            if node.name not in world.nodes or world.nodes[node.name].extra:
                await super().delete_node(node)
            else:
                with world.lock_for_update():
                    # The whole cluster is being deleted, so cancel all scheduled events.
                    world.due.clear()
                    world.elected = None
                    world.nodes.pop(node.name, None)
        except DriverError:
            self._clusters.delete(node.cluster_id)
            return
        if all(other.extra for other in world.nodes.values()):
            self._clusters.delete(node.cluster_id)
