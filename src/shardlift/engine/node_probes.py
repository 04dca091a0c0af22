"""Probes that find out which node responds at a URL."""

import asyncio
from collections.abc import Mapping

from shardlift.engine.clients import open_transport
from shardlift.engine.relay import Relay
from shardlift.engine.rest import DIRECT_TIMEOUT_S, fetch_node_name
from shardlift.engine.transport import Transport
from shardlift.model import (
    Access,
)


async def find_reachable_nodes(access: Access, urls: Mapping[str, str]) -> tuple[frozenset[str], frozenset[str]]:
    """Find the nodes that this process can reach, using the credentials in `access`.

    `urls` maps each node name to the node's own URL. Returns two sets of names: the nodes that respond at their own
    URL, and the nodes that respond at one of `access.urls`.
    """
    transport = await open_transport(access, {url: url for url in access.urls} | dict(urls), DIRECT_TIMEOUT_S)
    try:
        direct, given = await asyncio.gather(
            asyncio.gather(*(is_expected_node(transport, name) for name in urls)),
            asyncio.gather(*(fetch_node_name(transport, url) for url in access.urls)),
        )
    finally:
        await transport.close()
    return frozenset(name for name, ok in zip(urls, direct, strict=True) if ok), frozenset(urls.keys() & given)


async def identify_nodes(access: Access, urls: Mapping[str, str], relay: Relay) -> dict[str, str]:
    """Determine which cluster node responds at each URL.

    Returns a dict that maps each reported node name to the corresponding key in `urls`.
    """
    transport = await open_transport(access, urls, DIRECT_TIMEOUT_S, relay=relay, cluster_uuid=access.cluster_uuid)
    try:
        keys = [key for key in urls if not await transport.identity.is_in_other_cluster(key)]
        names = await asyncio.gather(*(fetch_node_name(transport, key) for key in keys))
    finally:
        await transport.close()
    return {name: key for name, key in zip(names, keys, strict=True) if name is not None}


async def is_expected_node(transport: Transport, name: str) -> bool:
    """Return whether the node at the named endpoint responds and reports that name."""
    return await fetch_node_name(transport, name) == name
