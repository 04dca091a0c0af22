"""The default backend, which supports both real and simulated clusters."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager

from shardlift.config.home import home_id
from shardlift.config.settings import Settings
from shardlift.engine.protocol import Engine
from shardlift.errors import DriverError
from shardlift.execution.backend import Backend
from shardlift.hosts.kinds import kind_of
from shardlift.hosts.protocol import Hosts, Provisioner
from shardlift.images.catalogue import Catalogue
from shardlift.model import Cluster, Image, NewHost, Simulation
from shardlift.service.opening import open_service
from shardlift.service.service import Service
from shardlift.simulator.clusters import SimulatedClusters
from shardlift.simulator.clusters_backend import ClustersBackend
from shardlift.system.clock import Clock


class Backends(Backend):
    """A backend that delegates to the real or simulated backend, depending on the cluster's driver.

    Both use the image catalog in the state directory.
    """

    def __init__(self, settings: Settings, simulated: SimulatedClusters) -> None:
        self.simulated = simulated
        self._given = settings
        self.catalogue: Catalogue = Catalogue(settings.images_path)
        self._sim = ClustersBackend(simulated, self.catalogue)
        self._real: Backend | None = None

    def engine(self, cluster: Cluster) -> Engine:
        return self._of_cluster(cluster).engine(cluster)

    def driver(self, name: str) -> Provisioner:
        return self._of(name).driver(name)

    def hosts(self, cluster: Cluster) -> Hosts:
        return self._of_cluster(cluster).hosts(cluster)

    def target(self, cluster: Cluster, ref: str) -> Image:
        return self._of_cluster(cluster).target(cluster, ref)

    def register_cluster(self, cluster: Cluster, simulation: Simulation | None) -> None:
        self._of_cluster(cluster).register_cluster(cluster, simulation)

    def clock(self, cluster: Cluster, real: Clock) -> Clock:
        return self._of_cluster(cluster).clock(cluster, real)

    def on_step_event(self, cluster: Cluster, what: str, node: str, order: int) -> None:
        self._of_cluster(cluster).on_step_event(cluster, what, node, order)

    def _of_cluster(self, cluster: Cluster) -> Backend:
        """Return the backend for a cluster. Raises DriverError if it is local to a different machine."""
        if cluster.site and kind_of(cluster.driver).local and cluster.site != home_id(self._given.home):
            raise DriverError(
                f"the nodes of cluster {cluster.name} run on a different machine",
                remedy="use the Shardlift server on that machine",
            )
        return self._of(cluster.driver)

    def _of(self, driver: str) -> Backend:
        if not kind_of(driver).real:
            return self._sim
        from shardlift.server.real_backend import RealBackend  # noqa: PLC0415  (slow to import)

        self._real = self._real or RealBackend(self.catalogue, self._given)
        return self._real

    def relocated(self, cluster: Cluster, name: str, address: str, host: NewHost | None) -> Cluster:
        return self._of_cluster(cluster).relocated(cluster, name, address, host)

    async def close(self) -> None:
        if self._real is not None:
            await self._real.close()


def open_backend(settings: Settings, *, in_memory: bool = False) -> Backends:
    """Create the backend for the configured state directory.

    With `in_memory`, simulated clusters are private to this process and are lost when it exits.
    """
    return Backends(settings, SimulatedClusters(None if in_memory else settings.sim_path))


def open_home_service(settings: Settings, *, role: str = "cli") -> AbstractAsyncContextManager[Service]:
    """Open the service on the configured state directory, with both real and simulated clusters."""
    return open_service(settings, backend=open_backend(settings), role=role)
