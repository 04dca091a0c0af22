"""Removal of nodes from a cluster's load balancer, and their restoration.

Each removal is first written to the undo log. The node is added back when it is up again, or when the task ends. After
a crash, the next process that leases the cluster does this. A node that is down is never added back.
"""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

from shardlift.engine.protocol import Engine
from shardlift.errors import HookError
from shardlift.execution.program_output import StepOutput
from shardlift.load_balancers.protocol import LoadBalancer
from shardlift.messages.cleanup import describe_cleanup_retry
from shardlift.messages.remedy import advise
from shardlift.model import Cluster, Node, SubStep, TrafficHook
from shardlift.store.hooks import TRAFFIC
from shardlift.store.journal import Journal, SettingChange
from shardlift.store.program_outputs import ProgramOutputStore
from shardlift.timing.clock import Clock

_TRIES = 3
_PAUSE_S = 0.5


@dataclass(slots=True)
class ClusterLoadBalancer:
    """A cluster's load balancer, for use while holding the cluster lease.

    `hook`: None if the cluster has no traffic hook.
    `task_id`: the task that new undo log entries belong to.
    `hook_error`: why the configured hook cannot be used.
    """

    cluster: Cluster
    hook: TrafficHook | None
    client: LoadBalancer | None
    journal: Journal
    engine: Engine
    clock: Clock
    task_id: str
    outputs: ProgramOutputStore
    hook_error: str | None = None
    _lock: asyncio.Lock = field(default_factory=asyncio.Lock)

    async def remove_node(self, node: Node, *, downtime: bool = False) -> tuple[str, tuple[str, ...] | None]:
        """Remove the node from the load balancer.

        Returns the traffic hook's response and the pools that contained the node (empty if none did). Nodes are removed
        one at a time, because some must remain in the load balancer unless `downtime` is true. May run twice.
        """
        client = self._require_client()
        async with self._lock:
            removed = await self._find_traffic_removal_change(node.name)
            if removed is not None:
                pools = _parse_pools(removed)
            else:
                pools = await self._retry(lambda: client.list_pools(node))
                if pools == ():
                    return "it was not sending traffic to the node", pools
                before = None if pools is None else ",".join(pools)
                await self.journal.add_change(self.task_id, TRAFFIC, layer="", key="", before=before, ours=node.name)
            return await self._retry(lambda: client.remove_node(node, pools, downtime=downtime)), pools

    async def restore_node(self, node: Node) -> str | None:
        """Add the node back if Shardlift removed it, and return the hook's response. Raises HookError."""
        removed = await self._find_traffic_removal_change(node.name)
        if removed is None:
            return None
        client = self._require_client()
        response = await self._retry(lambda: client.restore_node(node, _parse_pools(removed)))
        for change in await self._load_unreverted_changes():
            if change.ours == node.name:
                await self.journal.mark_change_restored(change.id, response)
        return response

    async def restore_all_nodes(self) -> tuple[str, ...]:
        """Add all removed nodes that are up back to the load balancer.

        Returns a note for each node that could not be added. Such nodes stay in the undo log for the next attempt. A
        held canary is not added back. Raises EngineError if the cluster does not report which nodes are up.
        """
        changes = await self.journal.omit_held_changes(await self._load_unreverted_changes())
        if not changes:
            return ()
        if self.hook_error is not None:
            return (f"nodes are out of the load balancer, and the traffic hook cannot be used: {self.hook_error}",)
        if self.client is None:  # the hook was deleted in the meantime, and the user was told which nodes were out
            for change in changes:
                self.journal.lease.check()
                await self.journal.mark_change_restored(change.id, "the cluster no longer has a traffic hook")
            return ()
        notes = []
        members = {member.name: member for member in await self.engine.fetch_nodes()}
        for name, task_id in {change.ours: change.task_id for change in changes}.items():
            node = next((candidate for candidate in self.cluster.nodes if candidate.name == name), None)
            if node is None or name not in members or not await self.engine.is_reachable(name):
                notes.append(f"{name} is down or not responding, and stays out of the load balancer until it is up")
                continue
            if await self.engine.is_security_starting(members[name]):
                notes.append(f"{name} stays out of the load balancer until its security plugin has initialized")
                continue
            try:
                await self.restore_node(node)
            except HookError as error:
                output = StepOutput(self.outputs, task_id, name, SubStep.CLUSTER_REJOIN)
                await output.add(error.output)
                retry = output.extend_remedy(describe_cleanup_retry(self.cluster.name))
                notes.append(f"{name} is not back in the load balancer yet ({error.message}); {retry}")
        return tuple(notes)

    async def count_sessions(self, node: Node) -> int | None:
        return await self._require_client().count_sessions(node)

    async def _retry[T](self, action: Callable[[], Awaitable[T]]) -> T:
        """Retry a hook call a few times, because a load balancer can be unavailable for a second while it reloads."""
        for _ in range(_TRIES - 1):
            self.journal.lease.check()
            try:
                return await action()
            except HookError:
                await self.clock.sleep(_PAUSE_S)
        self.journal.lease.check()
        return await action()

    def _require_client(self) -> LoadBalancer:
        if self.client is None:
            raise HookError("the cluster has no traffic hook", remedy=advise("set one with `shardlift cluster hook`"))
        return self.client

    async def _find_traffic_removal_change(self, name: str) -> SettingChange | None:
        return next((change for change in await self._load_unreverted_changes() if change.ours == name), None)

    async def _load_unreverted_changes(self) -> tuple[SettingChange, ...]:
        return tuple(change for change in await self.journal.list_unrestored_changes() if change.kind == TRAFFIC)


def _parse_pools(change: SettingChange) -> tuple[str, ...] | None:
    return None if change.before is None else tuple(change.before.split(","))
