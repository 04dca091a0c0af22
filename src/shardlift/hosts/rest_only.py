"""Hosts that Shardlift cannot access. The cluster's REST API shows only whether each node is running.

An operator or a host command does the work on these hosts (see `execution.host_work`).
"""

# ruff: noqa: ARG002  # the protocol names the arguments

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from shardlift.engine.protocol import Engine
from shardlift.hosts.at_once import on_each
from shardlift.hosts.protocol import Hosts, ProcessSeen
from shardlift.model import Image, NewHost, Node, NodeSeen


class RestOnlyHosts(Hosts):
    """A `Hosts` implementation that queries the REST API. It closes each client that `open_engine` returns."""

    def __init__(self, open_engine: Callable[[], Engine]) -> None:
        self._open_engine = open_engine

    async def process(self, node: Node) -> ProcessSeen | None:
        """Return a process if the node is a cluster member or responds. Raises EngineError if the cluster is down."""
        async with self._open_engine() as engine:
            return await _process(engine, node, {member.name: member for member in await engine.nodes()})

    async def processes(self, nodes: Sequence[Node], members: Mapping[str, NodeSeen]) -> Sequence[ProcessSeen | None]:
        """Return each node's process, querying only non-members. Raises EngineError if the cluster is down."""
        async with self._open_engine() as engine:
            members = members or {member.name: member for member in await engine.nodes()}
            return await on_each(nodes, lambda node: _process(engine, node, members))

    async def prepare(self, image: Image) -> None:
        """Do nothing. The operator or the host command obtains the release."""

    async def image_ready(self, image: Image, node: Node | None = None) -> bool:
        return False

    async def survey(self, node: Node, host: str) -> NewHost:
        """Accept the operator's host without checks. The cluster reports the new address when the node rejoins."""
        return NewHost(host, node.address)

    async def log_tail(self, node: Node, lines: int = 40) -> tuple[str, ...]:
        return ()


async def _process(engine: Engine, node: Node, members: Mapping[str, NodeSeen]) -> ProcessSeen | None:
    if node.name in members:
        return ProcessSeen(0, (members[node.name].started_at_ms or 0) / 1000)
    return ProcessSeen(0, 0) if await engine.answers(node.name) else None
