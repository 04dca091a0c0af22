"""Serves a fake cluster that the real CLI can adopt and upgrade with `--host-command`. Its large reads can be slow.

Each node listens at its own loopback address while it runs. One background thread owns the state.
"""

import asyncio
import json
import shlex
import sys
import time
from collections import Counter
from collections.abc import Coroutine, Hashable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from threading import Thread
from typing import Any

from aiohttp import web

from tests.support.clusters.rolling_api import RollingApi, RollingRequest
from tests.support.clusters.rolling_state import RollingNode, RollingState, get_now_ms

_REQUEST_LINE_MAX = 4096  # the default of `http.max_initial_line_length`
_HEALTH_POLL_S = 0.05
_CALL_TIMEOUT_S = 60.0
_HOST_SCRIPT = (
    "import http.client, os, sys; "
    "fake = http.client.HTTPConnection('127.0.0.1', int(sys.argv[1]), timeout=60); "
    "fake.request('POST', '/{SHARDLIFT_NODE}/{SHARDLIFT_ACTION}/{SHARDLIFT_VERSION}'.format_map(os.environ)); "
    "sys.exit(fake.getresponse().status != 200)"
)


@dataclass(frozen=True)
class LoggedRequest:
    """A request that the fake has finished. If `is_abandoned`, the connection had closed and nothing was sent."""

    node: str
    method: str
    path: str
    params: Mapping[str, str]
    status: int
    response_bytes: int
    is_whole_read: bool
    is_abandoned: bool
    at_ms: int = field(default_factory=get_now_ms)


class RollingServer:
    """The nodes' HTTP servers. See `serve_rolling_cluster`.

    `read_delay_s`: the duration of each whole read, which covers the metadata, routing table or recoveries of all
    indices. Its response shows the state at its beginning. A client that disconnects cancels nothing. The delay can be
    changed at any time.
    `identical_reads_max`, `whole_reads_max`: the most whole reads in progress at once, of one kind and of all kinds.
    """

    def __init__(self, state: RollingState, read_delay_s: float, loop: asyncio.AbstractEventLoop) -> None:
        self.state = state
        self.read_delay_s = read_delay_s
        self.requests: list[LoggedRequest] = []
        self.identical_reads_max = self.whole_reads_max = 0
        self.host_command = ""
        self._api = RollingApi(state)
        self.repository = self._api.repository
        self._loop = loop
        self._reading = Counter[Hashable]()
        self._listeners: dict[RollingNode | None, tuple[asyncio.Server, web.Server]] = {}

    @property
    def url(self) -> str:
        return self.get_node_url(self.state.list_members()[0].name)

    def get_node_url(self, name: str) -> str:
        return f"http://{self.state.nodes[name].host}:{self.state.nodes[name].port}"

    def stop_node(self, name: str) -> None:
        """Kill the node: it closes its connections and leaves the cluster at once."""
        self.call(self._stop(self.state.nodes[name]))

    def start_node(self, name: str) -> None:
        self.call(self._start(self.state.nodes[name]))

    def wait_for_reads(self) -> None:
        """Wait until no whole read is in progress, so that `requests` includes the abandoned ones."""

        async def wait() -> None:
            while self._reading.total():  # noqa: ASYNC110
                await asyncio.sleep(_HEALTH_POLL_S)

        self.call(wait())

    def call(self, work: Coroutine[Any, Any, None]) -> None:
        """Run a coroutine in the thread that owns the state."""
        asyncio.run_coroutine_threadsafe(work, self._loop).result(_CALL_TIMEOUT_S + self.read_delay_s)

    async def open(self) -> None:
        for node in self.state.list_members():
            node.port = await self._listen(node)
        self.host_command = shlex.join([sys.executable, "-IS", "-c", _HOST_SCRIPT, str(await self._listen(None))])

    async def close(self) -> None:
        for node in list(self._listeners):
            self._disconnect(node)
        handlers = asyncio.all_tasks() - {asyncio.current_task()}
        for handler in handlers:
            handler.cancel()
        await asyncio.gather(*handlers, return_exceptions=True)

    async def _listen(self, node: RollingNode | None) -> int:
        """Listen for a node's requests, or for those of the host command if `node` is None. Returns the port."""
        handler = partial(self._handle_request, node) if node else self._handle_host_action
        server = web.Server(handler, access_log=None)
        listener = await self._loop.create_server(server, *((node.host, node.port) if node else ("127.0.0.1", 0)))
        self._listeners[node] = listener, server
        return int(listener.sockets[0].getsockname()[1])

    def _disconnect(self, node: RollingNode | None) -> None:
        listener, server = self._listeners.pop(node)
        listener.close()
        for connection in server.connections:
            connection.force_close()

    async def _stop(self, node: RollingNode) -> None:
        if node.is_running:
            self._disconnect(node)
            self.state.stop_node(node)

    async def _start(self, node: RollingNode) -> None:
        if not node.is_running:
            await self._listen(node)
            self.state.start_node(node)

    async def _handle_host_action(self, request: web.BaseRequest) -> web.Response:
        _, name, action, version = request.path.split("/")
        node = self.state.nodes[name]
        if action == "stop":
            await self._stop(node)
        elif action == "start":
            await self._start(node)
        elif action in ("install", "reject") and not node.is_running:
            node.version = version
        return web.Response()

    async def _handle_request(self, node: RollingNode, received: web.BaseRequest) -> web.Response:
        request = RollingRequest(node, received.method, received.path, dict(received.query), await received.read())
        if len(f"{received.method} {received.raw_path} HTTP/1.1") > _REQUEST_LINE_MAX:
            status, body = 400, b'{"error":{"type":"too_long_http_line_exception"},"status":400}'
        elif request.path == "/_cluster/health":
            status, body = await self._wait_for_health(request)
        else:
            status, body = self._api.respond(request)
        if is_whole_read := status == web.HTTPOk.status_code and self._api.is_whole_read(request):
            await self._delay(request)
        is_abandoned = received.transport is None
        self.requests.append(
            LoggedRequest(
                node.name, request.method, request.path, request.params, status, len(body), is_whole_read, is_abandoned
            )
        )
        return web.Response(status=status, body=body, content_type="application/json")

    async def _delay(self, request: RollingRequest) -> None:
        self._reading[request.key] += 1
        self.identical_reads_max = max(self.identical_reads_max, self._reading[request.key])
        self.whole_reads_max = max(self.whole_reads_max, self._reading.total())
        await asyncio.sleep(self.read_delay_s)
        self._reading[request.key] -= 1

    async def _wait_for_health(self, request: RollingRequest) -> tuple[int, bytes]:
        timeout = request.params.get("timeout", "30s")
        timeout_s = float(timeout.removesuffix("ms")) / 1000 if timeout.endswith("ms") else float(timeout[:-1])
        deadline_s = time.monotonic() + timeout_s
        while True:
            status, body = self._api.respond(request)
            if not json.loads(body).get("timed_out"):
                return status, body
            if time.monotonic() >= deadline_s:
                return 408, body
            await asyncio.sleep(_HEALTH_POLL_S)


@contextmanager
def serve_rolling_cluster(state: RollingState, *, read_delay_s: float = 0) -> Iterator[RollingServer]:
    """Serve the cluster. Adopt it at the server's `url`, and pass its `host_command` to `upgrade --host-command`."""
    loop = asyncio.new_event_loop()
    server = RollingServer(state, read_delay_s, loop)
    thread = Thread(target=loop.run_forever, daemon=True)
    thread.start()
    try:
        server.call(server.open())
        yield server
    finally:
        server.call(server.close())
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()
