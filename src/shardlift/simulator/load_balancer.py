"""The load balancer of a simulated cluster."""

from shardlift.errors import HookError
from shardlift.model import Node
from shardlift.simulator.interceptors import Interceptor
from shardlift.simulator.world import SimWorld

_POOL = "nodes"


class SimulatedLoadBalancer:
    """A load balancer that routes to all nodes except those in `SimWorld.without_clients`."""

    def __init__(self, world: SimWorld, interceptor: Interceptor) -> None:
        self._world = world
        self._interceptor = interceptor

    async def list_pools(self, node: Node) -> tuple[str, ...] | None:
        return () if node.name in self._world.without_clients else (_POOL,)

    async def remove_node(self, node: Node, pools: tuple[str, ...] | None, *, downtime: bool = False) -> str:
        del pools
        if node.name not in self._world.without_clients:
            await self._interceptor.before_call("balancer.remove", node.name, effect=True)
            if not downtime and not set(self._world.nodes) - self._world.without_clients - {node.name}:
                raise HookError(f"{node.name} is the last node in the load balancer")
            self._world.without_clients.add(node.name)
            await self._interceptor.after_call("balancer.remove", node.name, effect=True)
        return "the simulated load balancer sends no clients to it"

    async def restore_node(self, node: Node, pools: tuple[str, ...] | None) -> str:
        del pools
        if node.name in self._world.without_clients:
            await self._interceptor.before_call("balancer.put_back", node.name, effect=True)
            self._world.without_clients.discard(node.name)
            await self._interceptor.after_call("balancer.put_back", node.name, effect=True)
        return "the simulated load balancer sends clients to it"

    async def count_sessions(self, node: Node) -> int | None:
        return int(node.name not in self._world.without_clients)
