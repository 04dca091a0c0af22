"""A client for the HAProxy runtime API: https://docs.haproxy.org/2.6/management.html#9.3

Each connection carries one text command, and HAProxy closes it after responding. A node is removed by setting its
server to `drain`: in-flight requests finish normally and health checks continue, so HAProxy detects when the node is
healthy again.
"""

import asyncio
import csv
import io
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass

from shardlift.errors import HookError
from shardlift.messages.remedy import advise
from shardlift.model import Node
from shardlift.processes.streams import write_if_open
from shardlift.timing.deadlines import active_timeout

_RESPONSE_MAX_BYTES = 8 << 20
_RUNNING = 2
# The maintenance and drain flags. 0x04 (originally `disabled` in the configuration) and 0x40 (host name set at runtime)
# do not stop traffic.
_OUT_OF_TRAFFIC = 0x3B
_POLL_MIN_S = 0.05
_POLL_MAX_S = 0.5


@dataclass(frozen=True, slots=True)
class HaproxyServer:
    """One row of `show servers state`.

    `has_forced_state`: the state was set administratively, for example to `drain`.
    """

    backend: str
    name: str
    address: str
    port: int
    is_running: bool
    has_forced_state: bool

    @property
    def is_serving(self) -> bool:
        return self.is_running and not self.has_forced_state

    @property
    def path(self) -> str:
        return f"{self.backend}/{self.name}"


class Haproxy:
    """An HAProxy load balancer, controlled through its runtime socket.

    `socket`: the absolute path or HOST:PORT of a socket with `level admin`. `timeout_s` applies to each method. A node
    is matched to a server by address and HTTP port, or else by name.
    """

    def __init__(self, socket: str, backends: tuple[str, ...], timeout_s: float) -> None:
        self._socket = socket
        self._backends = backends
        self._timeout_s = timeout_s

    async def list_pools(self, node: Node) -> tuple[str, ...] | None:
        async with self._enforce_timeout():
            return tuple(
                server.backend
                for server in self._find_node_servers(node, await self._fetch_servers())
                if not server.has_forced_state
            )

    async def remove_node(self, node: Node, pools: tuple[str, ...] | None, *, downtime: bool = False) -> str:
        async with self._enforce_timeout():
            known = await self._fetch_servers()
            servers = [
                server for server in self._find_node_servers(node, known) if pools is None or server.backend in pools
            ]
            for server in () if downtime else servers:
                if not any(other.is_serving for other in known if other.backend == server.backend and other != server):
                    raise HookError(
                        f"{node.name} is the last working server in the HAProxy backend {server.backend}",
                        remedy=advise("find out why the others are down (`show servers state`), then try again"),
                    )
            for server in servers:
                await self._set_server_state(server, "drain")
            await self._wait_for_state(servers, lambda server: server.has_forced_state)
            return f"HAProxy is draining {_format_server_names(servers)}"

    async def restore_node(self, node: Node, pools: tuple[str, ...] | None) -> str:
        servers: list[HaproxyServer] = []
        try:
            async with active_timeout(self._timeout_s):
                known = await self._fetch_servers()
                servers = [
                    server
                    for server in self._find_node_servers(node, known)
                    if pools is None or server.backend in pools
                ]
                for server in servers:
                    await self._set_server_state(server, "ready")
                await self._wait_for_state(servers, lambda server: server.is_serving)
        except TimeoutError:
            detail = f": {_format_server_names(servers)} is `ready`, but its health check fails" if servers else ""
            raise HookError(
                f"HAProxy is still not sending traffic to {node.name} after {self._timeout_s:g} s{detail}",
                remedy="check the server's health check in the HAProxy log, then try again",
            ) from None
        return f"HAProxy is sending traffic to {_format_server_names(servers)} again"

    async def count_sessions(self, node: Node) -> int | None:
        async with self._enforce_timeout():
            paths = {server.path for server in self._find_node_servers(node, await self._fetch_servers())}
            responses = [await self._send_command(f"show stat {backend} 4 -1") for backend in self._backends]
            return sum(_count_sessions(response, paths) for response in responses)

    def _find_node_servers(self, node: Node, known: Iterable[HaproxyServer]) -> list[HaproxyServer]:
        node_servers = []
        for backend in self._backends:
            here = [server for server in known if server.backend == backend]
            servers = [server for server in here if (server.address, server.port) == (node.address, node.http_port)]
            servers = servers or [server for server in here if server.name == node.name]
            if not servers:
                raise HookError(
                    f"the HAProxy backend {backend} has no server at {node.address}:{node.http_port}, and none named "
                    f"{node.name}",
                    remedy="add the node to the backend, or use --types to specify the node types that serve clients",
                )
            node_servers += servers
        return node_servers

    async def _fetch_servers(self) -> tuple[HaproxyServer, ...]:
        servers: list[HaproxyServer] = []
        for backend in self._backends:
            servers += _parse_server_states(await self._send_command(f"show servers state {backend}"), backend)
        return tuple(servers)

    async def _set_server_state(self, server: HaproxyServer, state: str) -> None:
        refusal = (await self._send_command(f"set server {server.path} state {state}")).strip()
        if refusal:
            raise HookError(
                f"HAProxy did not set {server.path} to {state}: {refusal[:200]}",
                remedy="set `level admin` on the socket in the HAProxy configuration, then try again",
            )

    async def _wait_for_state(self, servers: list[HaproxyServer], predicate: Callable[[HaproxyServer], bool]) -> None:
        """Poll until HAProxy reports the expected state. The caller must enforce a timeout."""
        paths = {server.path for server in servers}
        pause_s = _POLL_MIN_S
        while not all(predicate(server) for server in await self._fetch_servers() if server.path in paths):
            await asyncio.sleep(pause_s)
            pause_s = min(pause_s * 1.5, _POLL_MAX_S)

    async def _send_command(self, command: str) -> str:
        try:
            if self._socket.startswith("/"):
                reader, writer = await asyncio.open_unix_connection(self._socket)
            else:
                host, _, port = self._socket.rpartition(":")
                reader, writer = await asyncio.open_connection(host.strip("[]"), int(port))
        except OSError as error:
            raise HookError(
                f"Shardlift cannot connect to the HAProxy socket {self._socket}: "
                f"{error.strerror or type(error).__name__}",
                remedy="check `stats socket` in the HAProxy configuration, and that Shardlift's user can access it",
            ) from None
        try:
            write_if_open(writer, f"{command}\n".encode())
            await writer.drain()
            response = await _read_response(reader)
        except OSError as error:
            raise HookError(
                f"HAProxy closed the connection at {self._socket}: {error.strerror or type(error).__name__}",
                remedy="check that HAProxy is running, then try again",
            ) from None
        finally:
            writer.close()
            with suppress(OSError):
                await writer.wait_closed()
        return response.decode("utf-8", "replace")

    @asynccontextmanager
    async def _enforce_timeout(self) -> AsyncIterator[None]:
        try:
            async with active_timeout(self._timeout_s):
                yield
        except TimeoutError:
            raise HookError(
                f"HAProxy did not complete a command at {self._socket} within {self._timeout_s:g} s",
                remedy="check that HAProxy works, then try again",
            ) from None


async def _read_response(reader: asyncio.StreamReader) -> bytes:
    response = bytearray()
    while chunk := await reader.read(65_536):
        response += chunk
        if len(response) > _RESPONSE_MAX_BYTES:
            raise HookError(f"the HAProxy response is larger than {_RESPONSE_MAX_BYTES >> 20} MiB")
    return bytes(response)


def _parse_server_states(response: str, backend: str) -> list[HaproxyServer]:
    """Parse `show servers state` output: a version, a header line starting with `#`, then one line per server."""
    _, mark, table = response.partition("#")
    head, *lines = table.splitlines() or [""]
    if not mark:
        raise HookError(
            f"HAProxy did not list the servers of {backend}: {response.strip()[:200]}",
            remedy="check that HAProxy has a backend with that name",
        )
    rows = [dict(zip(head.split(), line.split(), strict=False)) for line in lines if line.strip()]
    try:
        return [
            HaproxyServer(
                backend=row["be_name"],
                name=row["srv_name"],
                address=row["srv_addr"],
                port=int(row["srv_port"]),
                is_running=int(row["srv_op_state"]) == _RUNNING,
                has_forced_state=int(row["srv_admin_state"]) & _OUT_OF_TRAFFIC != 0,
            )
            for row in rows
        ]
    except KeyError, ValueError:
        raise HookError(f"unexpected HAProxy response for {backend}", remedy="use HAProxy 2.2 or newer") from None


def _count_sessions(response: str, paths: set[str]) -> int:
    """Count running and queued sessions of these servers in the CSV of `show stat`."""
    rows = csv.DictReader(io.StringIO(response.removeprefix("# ")))
    try:
        return sum(
            int(row["scur"] or 0) + int(row["qcur"] or 0) for row in rows if f"{row['pxname']}/{row['svname']}" in paths
        )
    except KeyError, ValueError, TypeError:
        raise HookError("unexpected format of the HAProxy statistics", remedy="use HAProxy 2.2 or newer") from None


def _format_server_names(servers: list[HaproxyServer]) -> str:
    return ", ".join(server.path for server in servers) or "no server"
