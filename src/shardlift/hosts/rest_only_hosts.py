"""Hosts that Shardlift cannot access. The cluster's REST API shows only whether each node is running.

An operator or a host command does the work on these hosts (see `execution.host_work`).
"""

# ruff: noqa: ARG002  # the protocol names the arguments

from collections.abc import Callable, Mapping, Sequence

from shardlift.engine.protocol import Engine
from shardlift.hosts.concurrency import map_concurrently
from shardlift.hosts.protocol import EngineProcess, Hosts
from shardlift.model import Image, NewHost, Node, ObservedNode


class RestOnlyHosts(Hosts):
    """A `Hosts` implementation that queries the REST API. It closes each client that `open_engine` returns."""

    def __init__(self, open_engine: Callable[[], Engine]) -> None:
        self._open_engine = open_engine

    async def find_process(self, node: Node) -> EngineProcess | None:
        """Infer the node's process from the REST API, or return None if the node is down.

        A node is considered running if it is a cluster member or responds to a request. Raises EngineError if the
        cluster is unreachable.
        """
        async with self._open_engine() as engine:
            members = await engine.fetch_members()
            if node.name in members.unresponsive_names:
                return EngineProcess(0, 0)
            return await _infer_process(engine, node, members.details)

    async def find_processes(
        self, nodes: Sequence[Node], members: Mapping[str, ObservedNode]
    ) -> Sequence[EngineProcess | None]:
        """Infer each node's process from the REST API.

        Only nodes that are not cluster members are queried. Raises EngineError if the cluster is unreachable.
        """
        async with self._open_engine() as engine:
            members = members or {member.name: member for member in await engine.fetch_nodes()}
            return await map_concurrently(nodes, lambda node: _infer_process(engine, node, members))

    async def prepare_image(self, image: Image) -> None:
        """Do nothing. The operator or the host command obtains the release."""

    async def is_image_ready(self, image: Image, node: Node | None = None) -> bool:
        return False

    async def inspect_new_host(self, node: Node, host: str) -> NewHost:
        """Accept the operator's host without checks. The cluster reports the new address when the node rejoins."""
        return NewHost(host, node.address)

    async def read_log_tail(self, node: Node, lines: int = 40) -> tuple[str, ...]:
        return ()


async def _infer_process(engine: Engine, node: Node, members: Mapping[str, ObservedNode]) -> EngineProcess | None:
    if node.name in members:
        return EngineProcess(0, (members[node.name].started_at_ms or 0) / 1000)
    return EngineProcess(0, 0) if await engine.is_reachable(node.name) else None
