"""The load balancer interface."""

from abc import ABC, abstractmethod
from typing import Protocol

from shardlift.model import Node, TrafficAction


class LoadBalancer(Protocol):
    """A cluster's load balancer. Every call has a timeout, is idempotent and raises HookError on failure."""

    async def list_pools(self, node: Node) -> tuple[str, ...] | None:
        """Return the pools that currently route traffic to the node, or None if this is not supported."""

    async def remove_node(self, node: Node, pools: tuple[str, ...] | None, *, downtime: bool = False) -> str:
        """Remove the node from the given pools, and wait until it receives no new requests.

        If `pools` is None, the node is removed from all pools. If `downtime` is true, even the last node of a pool may
        be removed. Returns a description of the action.
        """

    async def restore_node(self, node: Node, pools: tuple[str, ...] | None) -> str:
        """Add the node back to these pools, wait until it gets requests, and return a description of the action."""

    async def count_sessions(self, node: Node) -> int | None:
        """Return the number of active and queued requests for the node, or None if this is not supported."""


class WriteOnlyLoadBalancer(ABC):
    """A load balancer that can remove and restore nodes, but cannot report its pools or sessions."""

    @abstractmethod
    async def perform_action(self, node: Node, action: TrafficAction) -> str:
        """Remove or restore the node, and return a description of the result."""

    async def list_pools(self, node: Node) -> tuple[str, ...] | None:
        del node
        return None

    async def remove_node(self, node: Node, pools: tuple[str, ...] | None, *, downtime: bool = False) -> str:
        del pools, downtime
        return await self.perform_action(node, TrafficAction.REMOVE)

    async def restore_node(self, node: Node, pools: tuple[str, ...] | None) -> str:
        del pools
        return await self.perform_action(node, TrafficAction.RETURN)

    async def count_sessions(self, node: Node) -> int | None:
        del node
        return None
