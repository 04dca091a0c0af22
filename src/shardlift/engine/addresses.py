"""Which node answers at an address."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

from shardlift.engine import calls
from shardlift.engine.access import tls_context
from shardlift.engine.transport import Transport
from shardlift.errors import EngineError
from shardlift.model import Access

_TIMEOUT_S = 15.0  # a busy host may need seconds for the first TLS connection


async def nodes_behind(access: Access, urls: Iterable[str]) -> dict[str, str]:
    """Return the name of the node that answers at each URL with this login. Omits a URL without an answer."""
    endpoints, tls = {url: url for url in urls}, await asyncio.to_thread(tls_context, access)
    transport = Transport(endpoints, request_timeout_s=_TIMEOUT_S, authorization=access.authorization, tls=tls)

    async def name_at(url: str) -> str | None:
        try:
            (node,) = (await transport.ask_node(url, calls.OWN_NAME, timeout_s=_TIMEOUT_S))["nodes"].values()
            return str(node["name"])
        except (EngineError, LookupError, TypeError, ValueError, AttributeError):
            return None

    try:
        found = await asyncio.gather(*map(name_at, endpoints))
    finally:
        await transport.close()
    return {url: name for url, name in zip(endpoints, found, strict=True) if name is not None}
