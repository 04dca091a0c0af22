"""The units and directories that the hosts report, for the commands that an operator runs there."""

from collections.abc import Mapping, Sequence
from contextlib import suppress

from shardlift.errors import DriverError
from shardlift.hosts.concurrency import map_concurrently
from shardlift.hosts.protocol import Hosts
from shardlift.model import Node
from shardlift.model.observation import ServiceLocation


async def find_services(hosts: Hosts, nodes: Sequence[Node]) -> Mapping[str, ServiceLocation]:
    """Return the services by node name. For any other node, the printed commands check their assumptions themselves."""

    async def find(node: Node) -> ServiceLocation | None:
        with suppress(DriverError):
            return await hosts.find_service(node)
        return None

    results = zip(nodes, await map_concurrently(nodes, find), strict=True)
    return {node.name: service for node, service in results if service}
