"""Connection handling, with limits on the number of open connections and on slow clients.

A connection is waiting for its client until a request has fully arrived, and while the client is not reading the
response. At the connection limit, the longest-waiting connection is evicted to admit a new one. The server therefore
responds to every client that sends a request, no matter how many others connect and send nothing.

uvicorn's own limits are insufficient: it counts a connection only after the TLS handshake, and has no timeout for
receiving a request. If connections exhausted the file descriptors, the database and the runner would stop too.
"""

import asyncio
import ipaddress
import resource
import socket
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from ssl import SSLContext
from typing import Any

import structlog
import uvicorn

from shardlift.config.settings import Settings
from shardlift.errors import UsageError
from shardlift.messages.formatting import pluralize
from shardlift.model.values.addresses import build_url
from shardlift.server.http_server import LimitedHttpProtocol
from shardlift.server.names import normalize_client_address
from shardlift.tls.contexts import TlsFiles, create_server_tls_context

_DESCRIPTORS_MAX = 65_536  # some subprocesses close every descriptor up to the limit, one by one
_RESERVED_MIN = 56  # descriptors for files, the database and one cluster's client
_CONNECTIONS_MIN = 8
_BACKLOG = 2048
_ACCEPT_RETRY_DELAY_S = 0.1
_SWEEP_INTERVAL_S = 1.0
_LOG_INTERVAL_S = 60.0
_EVENT_STREAM = (b"accept", b"text/event-stream")
_NEVER_S = 10**6

_log = structlog.get_logger(__name__)


def create_listener(settings: Settings) -> socket.socket:
    """Return a socket that listens on the configured address. Raises UsageError."""
    family = socket.AF_INET6 if ":" in settings.host else socket.AF_INET
    try:
        listener = socket.create_server((settings.host, settings.port), family=family, backlog=_BACKLOG)
    except OSError as error:
        raise UsageError(
            f"cannot listen on {settings.host} port {settings.port}: {error.strerror}",
            field="--port",
            value=settings.port,
            remedy="specify an address of this machine and a free port, or port 0 for any free port",
        ) from None
    # Accepted connections inherit this option. uvloop sets it automatically, but with the asyncio loop each body would
    # wait 40 ms for the client to acknowledge the headers.
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return listener


def raise_descriptor_limit() -> None:
    """Raise the process's open file limit as far as the system allows, up to 65,536."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = _DESCRIPTORS_MAX if hard == resource.RLIM_INFINITY else min(hard, _DESCRIPTORS_MAX)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))


def get_connection_limit(settings: Settings) -> int:
    """Return the maximum number of connections.

    At least half of the file descriptors are reserved for the database and the runner.
    """
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY:
        return settings.connections_max
    return min(settings.connections_max, max(soft - max(soft // 2, _RESERVED_MIN), _CONNECTIONS_MIN))


class HttpServer(uvicorn.Server):
    """A uvicorn server with connection limits and no signal handlers.

    The `listening` event is set once the server accepts connections.
    """

    def __init__(
        self, app: Any, listener: socket.socket, settings: Settings, *, files: TlsFiles | None = None, grace_s: int = 2
    ) -> None:
        proxies = [str(network) for network in settings.proxy_networks]
        super().__init__(
            uvicorn.Config(
                app,
                log_config=None,
                log_level="error",  # a client could fill the log with warnings about its requests
                access_log=False,
                http=LimitedHttpProtocol,
                ws="none",
                lifespan="off",
                proxy_headers=bool(proxies),
                forwarded_allow_ips=proxies,
                # `ConnectionLimiter` closes idle connections. uvicorn would do so after 5 s, just when many clients
                # poll again.
                timeout_keep_alive=_NEVER_S,
                # Long polls can stay open for a minute, and shutdown should not wait for them.
                timeout_graceful_shutdown=grace_s,
                ssl_context_factory=(lambda _config, _default: create_server_tls_context(files)) if files else None,
            )
        )
        self.listening = asyncio.Event()
        self._listener = listener
        self._settings = settings
        self._limiter: ConnectionLimiter | None = None

    def get_local_url(self) -> str:
        """Return a URL that local clients can use to reach the server without a DNS lookup."""
        host, port = self._listener.getsockname()[:2]
        host = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(host, host)  # noqa: S104  (a lookup, not a bind)
        return build_url(host, port, tls=self.config.is_ssl)

    def is_local(self) -> bool:
        """Return whether only this machine can reach the server."""
        return ipaddress.ip_address(self._listener.getsockname()[0]).is_loopback

    @contextmanager
    def capture_signals(self) -> Iterator[None]:
        yield

    async def startup(self, sockets: list[socket.socket] | None = None) -> None:
        del sockets  # uvicorn would accept their connections itself
        await super().startup(sockets=[])
        self._limiter = ConnectionLimiter(self._listener, self._create_protocol, self._settings, self.config.ssl)
        self.listening.set()

    async def shutdown(self, sockets: list[socket.socket] | None = None) -> None:
        del sockets
        assert self._limiter is not None, "uvicorn calls shutdown only after startup"
        self._limiter.close()
        for connection in list(self.server_state.connections):
            cycle = getattr(connection, "cycle", None)
            if cycle and _EVENT_STREAM in cycle.scope["headers"]:  # it would only end by a cancellation
                connection.transport.close()
        try:
            await super().shutdown(sockets=[self._listener])
        finally:
            self._limiter.abort_all()

    def _create_protocol(self) -> LimitedHttpProtocol:
        protocol_class: Any = self.config.http_protocol_class
        protocol: LimitedHttpProtocol = protocol_class(config=self.config, server_state=self.server_state, app_state={})
        return protocol


@dataclass(eq=False, slots=True)
class _Connection:
    """An accepted client connection.

    While the server is waiting for the client, `since_s` is the time at which the wait started.
    """

    site: str
    client: socket.socket
    protocol: LimitedHttpProtocol
    since_s: float
    is_waiting: bool = True
    request: object = None
    unsent: int = 0

    def update_progress(self, now_s: float) -> None:
        """Reset the idle timer if the client has sent a request or read response data since the last call."""
        is_waiting = self.protocol.is_waiting_for_client()
        unsent = self.protocol.count_unsent_bytes()
        if is_waiting != self.is_waiting or self.protocol.cycle is not self.request or 0 < unsent < self.unsent:
            self.since_s = now_s
        self.is_waiting, self.request, self.unsent = is_waiting, self.protocol.cycle, unsent

    def abort(self) -> None:
        transport: asyncio.Transport | None = self.protocol.transport
        if transport is not None:
            transport.abort()
            return
        # The connection is not open yet, or is in its TLS handshake. The loop will see EOF and close it cleanly. If we
        # canceled the task, uvloop might not call connection_lost, and uvicorn would count it forever.
        with suppress(OSError):
            self.client.shutdown(socket.SHUT_RDWR)


@dataclass(slots=True)
class _ClientConnections:
    """The connection count for one client address, and its evictable connections, longest-waiting first."""

    count: int = 0
    waiting: deque[_Connection] = field(default_factory=deque)


class ConnectionLimiter:
    """Acceptor for a listening socket that enforces the connection limits and client timeouts."""

    def __init__(
        self,
        listener: socket.socket,
        protocol_factory: Callable[[], LimitedHttpProtocol],
        settings: Settings,
        ssl: SSLContext | None,
    ) -> None:
        self._listener = listener
        self._protocol_factory = protocol_factory
        self._tls: dict[str, Any] = {"ssl": ssl} if ssl else {}
        self._proxies = settings.proxy_networks
        self._timeout_s = settings.request_timeout_s
        self._sweep_s = min(_SWEEP_INTERVAL_S, self._timeout_s / 4)
        self._max = get_connection_limit(settings)
        # Accept in small batches, so that a new connection is not evicted before its request has been read.
        self._accept_batch_size = max(1, min(16, self._max // 16))
        self._connections: dict[_Connection, None] = {}  # used as an ordered set
        self._opening: set[asyncio.Task[Any]] = set()
        self._sites: dict[str, _ClientConnections] = {}
        self._closed = 0
        self._logged_s = float("-inf")
        self._loop = asyncio.get_running_loop()
        listener.setblocking(False)
        self._resume = self._loop.call_soon(self._resume_accepting)
        self._next_sweep = self._loop.call_soon(self._sweep_connections)

    def close(self) -> None:
        """Stop accepting connections."""
        self._resume.cancel()
        self._next_sweep.cancel()
        self._loop.remove_reader(self._listener)

    def abort_all(self) -> None:
        """Abort all connections immediately."""
        for connection in tuple(self._connections):
            connection.abort()

    def _resume_accepting(self) -> None:
        self._loop.add_reader(self._listener, self._accept_connections)

    def _accept_connections(self) -> None:
        for _ in range(self._accept_batch_size):
            try:
                client, address = self._listener.accept()
            except BlockingIOError, InterruptedError, ConnectionAbortedError:
                return
            except OSError as error:
                # Out of file descriptors despite the reserve. Pause, or the event loop would spin.
                self._log_overload(f"the system is refusing new connections: {error.strerror}")
                self._evict_connection(self._sites.values())
                self._loop.remove_reader(self._listener)
                self._resume = self._loop.call_later(_ACCEPT_RETRY_DELAY_S, self._resume_accepting)
                return
            self._admit_connection(client, address[0])

    def _admit_connection(self, client: socket.socket, address: str) -> None:
        name = normalize_client_address(address)
        site = self._sites.get(name) or _ClientConnections()
        if site.count >= self._max // 2 and not self._is_proxy(address):
            fits = self._evict_connection([site])
        else:
            fits = len(self._connections) < self._max or self._evict_connection(self._sites.values())
        if not fits:
            self._closed += 1
            client.close()
            return
        client.setblocking(False)
        connection = _Connection(name, client, self._protocol_factory(), self._loop.time())
        connection.protocol.on_connection_lost = partial(self._remove_connection, connection)
        self._connections[connection] = None
        self._sites[name] = site
        site.count += 1
        site.waiting.append(connection)
        opening = self._loop.create_task(
            self._loop.connect_accepted_socket(lambda: connection.protocol, client, **self._tls)
        )
        self._opening.add(opening)
        opening.add_done_callback(partial(self._on_connection_opened, connection))

    def _is_proxy(self, address: str) -> bool:
        return any(ipaddress.ip_address(address) in network for network in self._proxies)

    def _on_connection_opened(self, connection: _Connection, opening: asyncio.Task[Any]) -> None:
        self._opening.remove(opening)
        if opening.cancelled() or opening.exception() is not None:  # such as a failed TLS handshake
            connection.client.close()
            self._remove_connection(connection)

    def _evict_connection(self, sites: Iterable[_ClientConnections]) -> bool:
        """Close the longest-waiting connection of the address that has the most waiting connections.

        Returns False if no connection is waiting.
        """
        now_s = self._loop.time()
        for site in sorted(sites, key=lambda candidate: len(candidate.waiting), reverse=True):
            while site.waiting:
                connection = site.waiting.popleft()
                since_s = connection.since_s
                connection.update_progress(now_s)
                if connection not in self._connections or not connection.is_waiting:
                    continue
                if connection.since_s != since_s:
                    site.waiting.append(connection)  # it just made progress, so evict the others first
                    continue
                self._closed += 1
                self._remove_connection(connection)
                connection.abort()
                return True
        return False

    def _remove_connection(self, connection: _Connection) -> None:
        if connection in self._connections:
            del self._connections[connection]
            site = self._sites[connection.site]
            site.count -= 1
            if not site.count:
                del self._sites[connection.site]

    def _sweep_connections(self) -> None:
        """Close connections whose clients have timed out, and rebuild the eviction queues."""
        now_s = self._loop.time()
        for site in self._sites.values():
            site.waiting.clear()
        for connection in tuple(self._connections):
            connection.update_progress(now_s)
            # Allow extra time for the API to send its own error response when a body is late.
            if connection.is_waiting and now_s - connection.since_s > self._timeout_s + self._sweep_s:
                connection.abort()
        for connection in sorted(self._connections, key=lambda candidate: candidate.since_s):
            if connection.is_waiting:
                self._sites[connection.site].waiting.append(connection)
        if self._closed:
            self._log_overload(
                f"closed {pluralize(self._closed, 'connection')}, because at most {self._max} may be open"
            )
        self._next_sweep = self._loop.call_later(self._sweep_s, self._sweep_connections)

    def _log_overload(self, reason: str) -> None:
        """Log a warning at most once a minute, so that a connection flood does not flood the log."""
        now_s = self._loop.time()
        if now_s - self._logged_s > _LOG_INTERVAL_S:
            _log.warning("too_many_connections", reason=reason, remedy="see `shardlift docs security#limits`")
            self._closed = 0
            self._logged_s = now_s
