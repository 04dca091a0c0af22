"""The interface that provides real or simulated engines, drivers, images and load balancers."""

# ruff: noqa: ARG002  # the unused arguments are for subclasses

from abc import ABC, abstractmethod
from dataclasses import replace
from typing import Protocol

from shardlift.config.settings import Settings
from shardlift.engine.protocol import Engine
from shardlift.hosts.kinds import CREATED_KINDS
from shardlift.hosts.protocol import Hosts, Provisioner
from shardlift.load_balancers.factory import open_load_balancer
from shardlift.load_balancers.protocol import LoadBalancer
from shardlift.model import Cluster, Image, NewHost, Simulation, TrafficHook
from shardlift.releases.references import add_known_releases
from shardlift.timing.clock import Clock


class ImageLookup(Protocol):
    """The interface of an image catalog.

    Simulated nodes can run any image, even if its release archive is not available.
    """

    def list_images(self) -> tuple[Image, ...]: ...

    def normalize_reference(self, ref: str, engine: str = "") -> str: ...

    def find(self, ref: str) -> Image: ...


class ClusterBackend(ABC):
    """Access to external systems for the runner and the service. The default methods suit real clusters."""

    catalog: ImageLookup

    @abstractmethod
    def open_engine(self, cluster: Cluster) -> Engine:
        """Return a client for the REST API of the cluster. The caller closes it."""

    @abstractmethod
    def get_driver(self, name: str) -> Provisioner:
        """Return the driver with this name. Raises UsageError if there is none."""

    def get_cluster_driver(self, cluster: Cluster) -> Hosts:
        """Return the driver for the nodes of this cluster."""
        return self.get_driver(cluster.driver)

    def list_images(self) -> tuple[Image, ...]:
        """Return all images in order of preference."""
        return self.catalog.list_images()

    def list_releases(self, cluster: Cluster) -> tuple[Image, ...]:
        """Return the candidates for a cluster's targets and hops. Only a created cluster is limited to the catalog."""
        return self.list_images() if cluster.driver in CREATED_KINDS else add_known_releases(self.list_images())

    def get_image(self, ref: str) -> Image:
        """Return an image by its ID, display name or `engine:version`. Raises NotFoundError."""
        return self.catalog.find(ref)

    def get_target_image(self, cluster: Cluster, ref: str) -> Image:
        """Look up a target image. A bare version such as `3.4.0` refers to the cluster's current engine."""
        return self.get_image(self.catalog.normalize_reference(ref, cluster.engine))

    def register_cluster(self, cluster: Cluster, simulation: Simulation | None) -> None:
        """Prepare for a new cluster, before its first node exists. Raises UsageError if that is impossible.

        If the creation was interrupted, the next attempt calls this again.
        """
        return

    def get_clock(self, cluster: Cluster, real: Clock) -> Clock:
        """Return the clock to use for operations on the cluster. Cluster leases always use the real clock."""
        return real

    def get_load_balancer(self, cluster: Cluster, hook: TrafficHook, settings: Settings) -> LoadBalancer:
        """Return a client for the load balancer that this hook describes."""
        return open_load_balancer(hook, settings)

    def replace_node_address(self, cluster: Cluster, name: str, address: str, host: NewHost | None) -> Cluster:
        """Return a copy of the cluster in which the named node has the given address.

        `host` is the host that the plan moves the node to, if any.
        """
        nodes = (replace(node, address=address) if node.name == name else node for node in cluster.nodes)
        return replace(cluster, nodes=tuple(nodes))

    async def close(self) -> None:
        """Close all host connections. They are reopened on demand."""
        return

    def on_step_event(self, cluster: Cluster, kind: str, node: str, order: int) -> None:
        """Handle an `executor.StepEvent`. An error raised for the `begun` event fails that sub-step."""
        return
