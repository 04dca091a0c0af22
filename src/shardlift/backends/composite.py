"""The default backend, which supports both real and simulated clusters."""

import re
from contextlib import AbstractAsyncContextManager
from functools import cached_property

from shardlift.config.settings import Settings
from shardlift.config.state_dir import load_state_dir_id
from shardlift.engine.protocol import Engine
from shardlift.errors import DriverError, NotFoundError
from shardlift.execution.backend import ClusterBackend
from shardlift.hosts.kinds import get_cluster_type
from shardlift.hosts.protocol import Hosts, Provisioner
from shardlift.images.catalog import ImageCatalog
from shardlift.model import Cluster, EngineKind, Image, NewHost, Simulation
from shardlift.service.service import Service
from shardlift.service.startup import open_service
from shardlift.timing.clock import Clock
lazy from shardlift.backends.real import RealBackend
lazy from shardlift.simulator.clusters import SimulatedClusters
lazy from shardlift.simulator.clusters_backend import ClustersBackend

_FIRST_ELASTICSEARCH_MAJOR = 5


class CompositeBackend(ClusterBackend):
    """A backend that delegates to the real or simulated backend, depending on the cluster's driver.

    Both use the image catalog in the state directory.
    """

    def __init__(self, settings: Settings, *, in_memory: bool) -> None:
        self._settings = settings
        self._in_memory = in_memory
        self.catalog: ImageCatalog = ImageCatalog(settings.images_path)
        self._real: ClusterBackend | None = None

    @cached_property
    def simulated(self) -> SimulatedClusters:
        return SimulatedClusters(None if self._in_memory else self._settings.sim_path)

    @cached_property
    def _sim(self) -> ClusterBackend:
        return ClustersBackend(self.simulated, self.catalog)

    def open_engine(self, cluster: Cluster) -> Engine:
        return self._get_cluster_backend(cluster).open_engine(cluster)

    def get_driver(self, name: str) -> Provisioner:
        return self._get_driver_backend(name).get_driver(name)

    def get_cluster_driver(self, cluster: Cluster) -> Hosts:
        return self._get_cluster_backend(cluster).get_cluster_driver(cluster)

    def get_target_image(self, cluster: Cluster, ref: str) -> Image:
        try:
            return self._get_cluster_backend(cluster).get_target_image(cluster, ref)
        except NotFoundError as error:
            if _is_downgrade(cluster, ref):
                error.message = f"{ref} would be a downgrade, because {cluster.name} runs {cluster.version}"
                error.remedy = "choose a newer version; only a rollback or a snapshot restores an older one"
            raise

    def register_cluster(self, cluster: Cluster, simulation: Simulation | None) -> None:
        self._get_cluster_backend(cluster).register_cluster(cluster, simulation)

    def get_clock(self, cluster: Cluster, real: Clock) -> Clock:
        return self._get_cluster_backend(cluster).get_clock(cluster, real)

    def on_step_event(self, cluster: Cluster, kind: str, node: str, order: int) -> None:
        self._get_cluster_backend(cluster).on_step_event(cluster, kind, node, order)

    def _get_cluster_backend(self, cluster: Cluster) -> ClusterBackend:
        """Return the backend for a cluster.

        Raises DriverError for a local cluster whose nodes run on a different machine.
        """
        if (
            cluster.site
            and get_cluster_type(cluster.driver).is_local
            and cluster.site != load_state_dir_id(self._settings.home)
        ):
            raise DriverError(
                f"the nodes of cluster {cluster.name} run on a different machine",
                remedy="use the Shardlift server on that machine",
            )
        return self._get_driver_backend(cluster.driver)

    def _get_driver_backend(self, driver: str) -> ClusterBackend:
        if not get_cluster_type(driver).real:
            return self._sim
        self._real = self._real or RealBackend(self.catalog, self._settings)
        return self._real

    def replace_node_address(self, cluster: Cluster, name: str, address: str, host: NewHost | None) -> Cluster:
        return self._get_cluster_backend(cluster).replace_node_address(cluster, name, address, host)

    async def close(self) -> None:
        if self._real is not None:
            await self._real.close()


def open_backend(settings: Settings, *, in_memory: bool = False) -> CompositeBackend:
    """Create the backend for the configured state directory.

    With `in_memory`, simulated clusters are private to this process and are lost when it exits.
    """
    return CompositeBackend(settings, in_memory=in_memory)


def open_home_service(settings: Settings, *, role: str = "cli") -> AbstractAsyncContextManager[Service]:
    """Open the service on the configured state directory, with both real and simulated clusters."""
    return open_service(settings, backend=open_backend(settings), role=role)


def _is_downgrade(cluster: Cluster, ref: str) -> bool:
    """Return whether the reference is an older version of the cluster's engine, such as 2.11 for 2.19.4."""
    if not (match := re.fullmatch(r"\d{1,4}(?:\.\d{1,4}){0,2}", ref.removeprefix(f"{cluster.engine}:"))):
        return False
    numbers = tuple(map(int, match[0].split(".")))
    running = (cluster.version.major, cluster.version.minor, cluster.version.patch)
    # Without an engine, a small number on Elasticsearch means OpenSearch.
    is_same_engine = ":" in ref or cluster.engine is EngineKind.OPENSEARCH or numbers[0] >= _FIRST_ELASTICSEARCH_MAJOR
    return is_same_engine and numbers < running[: len(numbers)]
