"""Connects to nodes through a relay instead of the network, for containers without a published port."""

import asyncio
import socket
from collections.abc import Awaitable, Callable
from ssl import SSLContext

import aiohttp
from aiohttp.client_proto import ResponseHandler

Relay = Callable[[str, int], Awaitable[socket.socket]]
"""Opens a connection to the host and port of a URL. Raises OSError, like a direct connection."""

RELAY_SETUP_S = 4.0  # added to short timeouts, because each connection starts several processes
_CONNECTIONS_PER_NODE = 4


class RelayConnector(aiohttp.BaseConnector):
    """An aiohttp connector that connects through a relay. TLS remains end to end between this process and the node."""

    def __init__(self, relay: Relay, tls: SSLContext | None) -> None:
        super().__init__(limit=0, limit_per_host=_CONNECTIONS_PER_NODE)
        self._relay = relay
        self._tls = tls

    def close(self, *, abort_ssl: bool = True) -> Awaitable[None]:
        """Close the connections without waiting for the TLS shutdown.

        This matches the behavior of `TCPConnector`. Waiting is pointless, because OpenSearch never acknowledges a TLS
        shutdown.
        """
        return super().close(abort_ssl=abort_ssl)

    async def _create_connection(
        self, req: aiohttp.ClientRequest, *_args: object, **_kwargs: object
    ) -> ResponseHandler:
        host = req.url.host or ""
        port = req.url.port or 0
        tls, name = (self._tls, host) if req.is_ssl() else (None, None)
        connection = await self._relay(host, port)
        try:
            _, handler = await asyncio.get_running_loop().create_connection(
                self._factory, sock=connection, ssl=tls, server_hostname=name
            )
        except BaseException:
            connection.close()
            raise
        return handler
