"""Where engines, drivers, images and load balancers come from: real ones or simulated ones."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Protocol

from shardlift.clock import Clock
from shardlift.engine.protocol import Engine
from shardlift.hosts.protocol import Hosts, Owner
from shardlift.load_balancers.opening import open_load_balancer
from shardlift.load_balancers.protocol import LoadBalancer
from shardlift.model import Cluster, Image, Simulation, TrafficHook
from shardlift.model.values.releases import release
from shardlift.settings import Settings


class Backend(Protocol):
    """The outside world, as runner and service need it. The methods with a body fit real clusters."""

    def engine(self, cluster: Cluster) -> Engine:
        """Return a client for the REST API of the cluster. The caller closes it."""

    def driver(self, name: str) -> Owner:
        """Return the driver with this name. Raises UsageError if there is none."""

    def hosts(self, cluster: Cluster) -> Hosts:
        """Return the driver for the nodes of this cluster."""
        return self.driver(cluster.driver)

    def images(self) -> tuple[Image, ...]:
        """Return all images, best first."""

    def image(self, ref: str) -> Image:
        """Return an image by its id, display name or `engine:version`. Raises NotFoundError."""

    def target(self, cluster: Cluster, ref: str) -> Image:
        """Return the image as `image` does. A version alone, such as `3.4.0`, is one of the cluster's engine."""
        return self.image(release(ref, cluster.engine))

    def register_cluster(self, cluster: Cluster, simulation: Simulation | None) -> None:
        """Prepare for a new cluster, before its first node exists. Raises UsageError if that is impossible.

        If the creation was interrupted, the next attempt calls this again.
        """
        del cluster, simulation

    def clock(self, cluster: Cluster, real: Clock) -> Clock:
        """Return the clock for work on the cluster. Cluster leases always use the real one."""
        del cluster
        return real

    def load_balancer(self, cluster: Cluster, hook: TrafficHook, settings: Settings) -> LoadBalancer:
        """Return a client for the load balancer that this hook describes."""
        del cluster
        return open_load_balancer(hook, settings)

    def relocated(self, cluster: Cluster, name: str, address: str, host: str) -> Cluster:
        """Return the cluster after this node has moved to another address. `host`: the name of that host."""
        del host
        nodes = (replace(node, address=address) if node.name == name else node for node in cluster.nodes)
        return replace(cluster, nodes=tuple(nodes))

    def spare_hosts(self, cluster: Cluster) -> Mapping[str, str]:
        """Return the zone of each host to which nodes of this cluster may move."""
        del cluster
        return {}

    def with_spare_hosts(self, cluster: Cluster, hosts: Mapping[str, str]) -> str:
        """Return the login of an adopted cluster, as the database keeps it, with these spare hosts."""
        del hosts
        return cluster.access or ""

    async def close(self) -> None:
        """Close all connections to hosts. Work afterwards opens them again."""
        return

    def on_step_event(self, cluster: Cluster, what: str, node: str, order: int) -> None:
        """React to an `executor.Event`. An error raised at `begun` fails that sub-step."""
        del cluster, what, node, order
