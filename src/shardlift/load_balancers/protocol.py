"""What a load balancer must be able to do for Shardlift."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Protocol

from shardlift.model import Node, TrafficAction


class LoadBalancer(Protocol):
    """A cluster's load balancer. Each call has a time limit, is safe to repeat, and raises HookError if it fails."""

    async def pools(self, node: Node) -> tuple[str, ...] | None:
        """Return the pools that send clients to the node now. None if the load balancer cannot say."""

    async def remove(self, node: Node, pools: tuple[str, ...] | None, *, downtime: bool = False) -> str:
        """Take the node out of these pools (None: of all). Returns what it did, once the node gets no new requests.

        `downtime`: the last node of a pool may go, too.
        """

    async def put_back(self, node: Node, pools: tuple[str, ...] | None) -> str:
        """Put the node back into these pools. Returns what it did, once the node gets requests again."""

    async def sessions(self, node: Node) -> int | None:
        """Count the open and queued requests for the node. None if the load balancer cannot say."""


class WithoutStatus(ABC):
    """A load balancer that can remove and return nodes, but cannot report its pools and sessions."""

    @abstractmethod
    async def order(self, node: Node, action: TrafficAction) -> str:
        """Send the order, and return what it did."""

    async def pools(self, node: Node) -> tuple[str, ...] | None:
        del node
        return None

    async def remove(self, node: Node, pools: tuple[str, ...] | None, *, downtime: bool = False) -> str:
        del pools, downtime
        return await self.order(node, TrafficAction.REMOVE)

    async def put_back(self, node: Node, pools: tuple[str, ...] | None) -> str:
        del pools
        return await self.order(node, TrafficAction.RETURN)

    async def sessions(self, node: Node) -> int | None:
        del node
        return None
