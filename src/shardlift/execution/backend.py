"""Where engines, drivers, images and load balancers come from: real ones or simulated ones."""

# ruff: noqa: ARG002  # the methods name their arguments for those that implement them

from __future__ import annotations

from abc import ABC, abstractmethod
from dataclasses import replace
from typing import Protocol

from shardlift.config.settings import Settings
from shardlift.engine.protocol import Engine
from shardlift.hosts.protocol import Hosts, Provisioner
from shardlift.load_balancers.opening import open_load_balancer
from shardlift.load_balancers.protocol import LoadBalancer
from shardlift.model import Cluster, Image, NewHost, Simulation, TrafficHook
from shardlift.system.clock import Clock


class Images(Protocol):
    """An image catalogue. Simulated nodes run every image without its archive."""

    def all(self) -> tuple[Image, ...]: ...

    def plain(self, ref: str, engine: str = "") -> str: ...

    def find(self, ref: str) -> Image: ...


class Backend(ABC):
    """The outside world, as runner and service need it. The methods with a body fit real clusters."""

    catalogue: Images

    @abstractmethod
    def engine(self, cluster: Cluster) -> Engine:
        """Return a client for the REST API of the cluster. The caller closes it."""

    @abstractmethod
    def driver(self, name: str) -> Provisioner:
        """Return the driver with this name. Raises UsageError if there is none."""

    def hosts(self, cluster: Cluster) -> Hosts:
        """Return the driver for the nodes of this cluster."""
        return self.driver(cluster.driver)

    def images(self) -> tuple[Image, ...]:
        """Return all images, best first."""
        return self.catalogue.all()

    def image(self, ref: str) -> Image:
        """Return an image by its id, display name or `engine:version`. Raises NotFoundError."""
        return self.catalogue.find(ref)

    def target(self, cluster: Cluster, ref: str) -> Image:
        """Return the image as `image` does. A version alone, such as `3.4.0`, is one of the cluster's engine."""
        return self.image(self.catalogue.plain(ref, cluster.engine))

    def register_cluster(self, cluster: Cluster, simulation: Simulation | None) -> None:
        """Prepare for a new cluster, before its first node exists. Raises UsageError if that is impossible.

        If the creation was interrupted, the next attempt calls this again.
        """
        return

    def clock(self, cluster: Cluster, real: Clock) -> Clock:
        """Return the clock for work on the cluster. Cluster leases always use the real one."""
        return real

    def load_balancer(self, cluster: Cluster, hook: TrafficHook, settings: Settings) -> LoadBalancer:
        """Return a client for the load balancer that this hook describes."""
        return open_load_balancer(hook, settings)

    def relocated(self, cluster: Cluster, name: str, address: str, host: NewHost | None) -> Cluster:
        """Return the cluster after this node has moved to another address. `host`: its new one in the plan."""
        nodes = (replace(node, address=address) if node.name == name else node for node in cluster.nodes)
        return replace(cluster, nodes=tuple(nodes))

    async def close(self) -> None:
        """Close all connections to hosts. Work afterwards opens them again."""
        return

    def on_step_event(self, cluster: Cluster, what: str, node: str, order: int) -> None:
        """React to an `executor.Event`. An error raised at `begun` fails that sub-step."""
        return
