"""The load balancer in front of a cluster: which nodes Shardlift has removed from it, and how they come back.

Before Shardlift removes a node, it writes a row to the undo log. The node comes back when it is up again, or when the
task ends. After a crash, the next process that leases the cluster puts it back. A node that is down never comes back.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import TypeVar

from shardlift.engine.protocol import Engine
from shardlift.errors import HookError
from shardlift.load_balancers.protocol import LoadBalancer
from shardlift.model import Cluster, Node, TrafficHook
from shardlift.store.hooks import TRAFFIC
from shardlift.store.journal import Journal, SettingChange
from shardlift.system.clock import Clock
from shardlift.text.remedy import advise

T = TypeVar("T")

_TRIES = 3
_PAUSE_S = 0.5


@dataclass(slots=True)
class ClusterLoadBalancer:
    """The load balancer of one cluster under one cluster lease.

    `hook` is None if the cluster has no traffic hook. `unreadable` says why Shardlift cannot use the hook that it has.
    `task_id` is the task that new rows in the undo log belong to.
    """

    cluster: Cluster
    hook: TrafficHook | None
    client: LoadBalancer | None
    journal: Journal
    engine: Engine
    clock: Clock
    task_id: str
    unreadable: str | None = None
    _turn: asyncio.Lock = field(default_factory=asyncio.Lock)

    async def remove(self, node: Node, *, downtime: bool = False) -> tuple[str, tuple[str, ...] | None]:
        """Remove the node. Return the hook's answer and the node's pools; () if it was in none of them.

        May run twice. Nodes go one at a time, because the load balancer must keep some, except for a `downtime`.
        """
        client = self._require_client()
        async with self._turn:
            removed = await self._removed(node.name)
            if removed is not None:
                pools = _pools(removed)
            else:
                pools = await self._retry(lambda: client.pools(node))
                if pools == ():
                    return "it was not sending traffic to the node", pools
                before = None if pools is None else ",".join(pools)
                await self.journal.add_change(self.task_id, TRAFFIC, layer="", key="", before=before, ours=node.name)
            return await self._retry(lambda: client.remove(node, pools, downtime=downtime)), pools

    async def put_back(self, node: Node) -> str | None:
        """Put the node back if Shardlift removed it, and return the hook's answer. Raises HookError."""
        removed = await self._removed(node.name)
        if removed is None:
            return None
        client = self._require_client()
        answer = await self._retry(lambda: client.put_back(node, _pools(removed)))
        for change in await self._open():
            if change.ours == node.name:
                await self.journal.change_restored(change.id, answer)
        return answer

    async def restore(self) -> tuple[str, ...]:
        """Put back every node that is up. Return a line for each that is not; the undo log keeps it for the next try.

        A rejected canary stays out. Raises EngineError if the cluster does not say which nodes are up.
        """
        changes = await self.journal.but_for_canary(await self._open())
        if not changes:
            return ()
        if self.unreadable is not None:
            return (f"nodes are out of the load balancer, and the traffic hook cannot be used: {self.unreadable}",)
        if self.client is None:  # someone removed the hook in the meantime, and got a list of the nodes that were out
            for change in changes:
                self.journal.lease.check()
                await self.journal.change_restored(change.id, "the cluster no longer has a traffic hook")
            return ()
        notes, members = [], {member.name for member in await self.engine.nodes()}
        for name in dict.fromkeys(change.ours for change in changes):
            node = next((one for one in self.cluster.nodes if one.name == name), None)
            if node is None or name not in members or not await self.engine.answers(name):
                notes.append(f"{name} is down, and stays out of the load balancer until it is up")
                continue
            try:
                await self.put_back(node)
            except HookError as error:
                notes.append(f"{name} is not back in the load balancer yet ({error.message}); Shardlift will retry")
        return tuple(notes)

    async def sessions(self, node: Node) -> int | None:
        return await self._require_client().sessions(node)

    async def _retry(self, act: Callable[[], Awaitable[T]]) -> T:
        """Try a few times: a load balancer that reloads its configuration is back within a second."""
        for _ in range(_TRIES - 1):
            self.journal.lease.check()
            try:
                return await act()
            except HookError:
                await self.clock.sleep(_PAUSE_S)
        self.journal.lease.check()
        return await act()

    def _require_client(self) -> LoadBalancer:
        if self.client is None:
            raise HookError("the cluster has no traffic hook", remedy=advise("set one with `shardlift cluster hook`"))
        return self.client

    async def _removed(self, name: str) -> SettingChange | None:
        return next((change for change in await self._open() if change.ours == name), None)

    async def _open(self) -> tuple[SettingChange, ...]:
        return tuple(change for change in await self.journal.open_changes() if change.kind == TRAFFIC)


def _pools(change: SettingChange) -> tuple[str, ...] | None:
    return None if change.before is None else tuple(change.before.split(","))
