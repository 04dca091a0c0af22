"""The hosts of an adopted cluster, as far as its REST API shows them: whether each node runs.

Shardlift cannot reach these hosts. A person or a program of the operator works there (`execution.host_work`).
"""

# ruff: noqa: ARG002  # the protocol names the arguments

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from shardlift.engine.protocol import Engine
from shardlift.hosts.at_once import on_each
from shardlift.hosts.protocol import Hosts, ProcessSeen
from shardlift.model import Image, NewHost, Node, NodeSeen


class RestOnlyHosts(Hosts):
    """Asks the cluster's REST API instead of the hosts. `open_engine` returns a client that this class closes."""

    def __init__(self, open_engine: Callable[[], Engine]) -> None:
        self._open_engine = open_engine

    async def process(self, node: Node) -> ProcessSeen | None:
        """Return a process while the node is in the cluster or answers. Raises EngineError if the cluster is silent."""
        async with self._open_engine() as engine:
            return await _process(engine, node, {member.name: member for member in await engine.nodes()})

    async def processes(self, nodes: Sequence[Node], members: Mapping[str, NodeSeen]) -> Sequence[ProcessSeen | None]:
        """Ask only the nodes that are not in the cluster. Raises EngineError if the cluster is silent."""
        async with self._open_engine() as engine:
            members = members or {member.name: member for member in await engine.nodes()}
            return await on_each(nodes, lambda node: _process(engine, node, members))

    async def prepare(self, image: Image) -> None:
        """Nothing: the person or the program that works on the hosts gets the release, too."""

    async def image_ready(self, image: Image, node: Node | None = None) -> bool:
        return False

    async def survey(self, node: Node, host: str) -> NewHost:
        """Return what the person says. The cluster shows the address when the node is back."""
        return NewHost(host, node.address)

    async def log_tail(self, node: Node, lines: int = 40) -> tuple[str, ...]:
        return ()


async def _process(engine: Engine, node: Node, members: Mapping[str, NodeSeen]) -> ProcessSeen | None:
    if node.name in members:
        return ProcessSeen(0, (members[node.name].started_at_ms or 0) / 1000)
    return ProcessSeen(0, 0) if await engine.answers(node.name) else None
