"""An HTTP relay in front of real nodes, which stalls one node when a changing request arrives.

The master answers a change only after every node has applied it, and its reads show the old state until then. SIGSTOP
on any other node therefore delays the change, as a long garbage collection would.
"""

import os
import re
import signal
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import httpx

from tests.support.engine.cluster import log_progress
from tests.support.engine.secured import SecuredNode

RELAY_PORT, NODE_PORT = 9200, 9201
_TIMEOUT_S = 300
_READS = re.compile(r"/(_search|_msearch|_count|_mget|_field_caps|_pit|_?explain|_simulate\w*)(/|$)")
_CONNECTION_HEADERS = frozenset({"connection", "content-encoding", "content-length", "host", "transfer-encoding"})
_CATCH_UP = "/_cluster/health?wait_for_events=languid&timeout=2s&master_timeout=2s"


@dataclass(frozen=True)
class RelayedRequest:
    """A request without its query string. Requests that are equal count as repeats, as do all bulk pages."""

    method: str
    path: str
    body: str

    def __str__(self) -> str:
        return f"{self.method} {self.path} {self.body[:200]}"


@dataclass(frozen=True)
class StallPlan:
    """Which requests stall the node, and what else happens then.

    `choose_stall_s`: returns the duration of the stall for a changing request, or None for no stall.
    `proxy_timeout_s`: during a stall, a changing request gets a 504 after this time, but the node continues with it.
    `during_stall`: runs while the node is stalled. The duration counts from its return.
    """

    choose_stall_s: Callable[[RelayedRequest], float | None] = lambda _request: None
    proxy_timeout_s: float | None = None
    during_stall: Callable[[], None] = lambda: None


@dataclass
class Stall:
    """One stall. `has_delayed` tells whether the request was still unanswered when the node continued."""

    request: RelayedRequest
    response: Future[httpx.Response]
    has_delayed: bool = False


class StallingRelay:
    """A relay for all nodes, of which the last is the one to stall.

    Each chosen request gets its own stall, with these exceptions, which let a client's retries come to an end:

    - It repeats the request of the previous stall, or one that got a 504.
    - The request of the current stall is still unanswered. The new one then waits for the same stall.

    A stall that does not delay its own request, such as a refresh, ends when the next one begins.
    """

    def __init__(self, nodes: Sequence[SecuredNode], client: httpx.Client, pool: ThreadPoolExecutor) -> None:
        self.stalls: list[Stall] = []
        self.timed_out: set[RelayedRequest] = set()
        self._nodes, self._client, self._pool = nodes, client, pool
        self._plan = StallPlan()
        self._lock, self._resume = threading.Lock(), threading.Event()
        self._holds: list[Future[None]] = []
        self._changes: list[Future[httpx.Response]] = []

    @contextmanager
    def apply(self, plan: StallPlan) -> Iterator[None]:
        """Follow the plan. On exit, wait until the last stall has ended and every change has been answered."""
        self.stalls, self.timed_out, self._holds, self._plan = [], set(), [], plan
        try:
            yield
        except BaseException:
            self._resume.set()
            raise
        finally:
            with self._lock:
                self._plan = StallPlan()
            assert not wait([*self._holds, *self._changes], _TIMEOUT_S).not_done
        for hold in self._holds:
            hold.result()

    def forward(self, node: SecuredNode, sent: httpx.Request) -> httpx.Response:
        """Return the node's response, or the relay's own 504."""
        if sent.method in {"GET", "HEAD"} or _READS.search(sent.url.path) or sent.url.params.get("dry_run") == "true":
            return self._send(node, sent)
        body = "" if sent.url.path.endswith("/_bulk") else sent.content.decode()
        request = RelayedRequest(sent.method, sent.url.path, body)
        with self._lock:
            response = self._start_change(node, sent, request)
            self._changes.append(response)
            timeout_s = self._plan.proxy_timeout_s if self._is_stalling() else None
        try:
            return response.result(timeout_s)
        except TimeoutError:
            log_progress(f"relay: 504 for {request}")
            self.timed_out.add(request)
            return httpx.Response(504, html="<h1>504 Gateway Time-out</h1>")

    def _start_change(self, node: SecuredNode, sent: httpx.Request, request: RelayedRequest) -> Future[httpx.Response]:
        stall_s, last = self._plan.choose_stall_s(request), self.stalls[-1] if self.stalls else None
        is_exempt = last is not None and (
            request in {last.request, *self.timed_out} or (self._is_stalling() and not last.response.done())
        )
        if stall_s is None or is_exempt or node.process is None:
            log_progress(f"relay: {node.name} gets {request}")
            return self._pool.submit(self._send, node, sent)
        self._resume.set()
        wait(self._holds, _TIMEOUT_S)
        self._resume.clear()
        stalled = self._nodes[-1]
        self._client.get(get_direct_url(stalled) + _CATCH_UP)  # without a break, the master would remove the node
        if node is stalled:  # the request must reach the master during the stall
            node = next(other for other in self._nodes if self._is_listening(other))
        assert stalled.process is not None
        group = stalled.process.pid  # Elasticsearch runs as a child of its launcher
        log_progress(f"relay: stall of {stall_s:g} s at {request}")
        os.killpg(group, signal.SIGSTOP)
        self.stalls.append(stall := Stall(request, self._pool.submit(self._send, node, sent)))
        self._holds.append(self._pool.submit(self._hold, group, stall, stall_s, self._plan.during_stall))
        return stall.response

    def _hold(self, group: int, stall: Stall, stall_s: float, during_stall: Callable[[], None]) -> None:
        try:
            during_stall()
            self._resume.wait(stall_s)
            stall.has_delayed = not stall.response.done()
        finally:
            os.killpg(group, signal.SIGCONT)

    def _is_stalling(self) -> bool:
        return bool(self._holds) and not self._holds[-1].done()

    def _is_listening(self, node: SecuredNode) -> bool:
        with suppress(httpx.TransportError):
            return self._client.get(get_direct_url(node) + "/_nodes/_local/os").is_success
        return False

    def _send(self, node: SecuredNode, sent: httpx.Request) -> httpx.Response:
        headers = {key: value for key, value in sent.headers.items() if key not in _CONNECTION_HEADERS}
        url = get_direct_url(node) + sent.url.raw_path.decode()
        return self._client.request(sent.method, url, headers=headers, content=sent.content)


class _Handler(BaseHTTPRequestHandler):
    def __init__(self, forward: Callable[[httpx.Request], httpx.Response], *arguments: Any) -> None:
        self._forward = forward
        super().__init__(*arguments)

    def relay(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        # If the node is down or the client has given up, the connection closes without a response.
        with suppress(httpx.TransportError, ConnectionError):
            response = self._forward(httpx.Request(self.command, self.path, headers=self.headers.items(), content=body))
            self.send_response_only(response.status_code)
            for key, value in response.headers.multi_items():
                if key not in _CONNECTION_HEADERS:
                    self.send_header(key, value)
            self.send_header("Content-Length", str(len(response.content)))
            self.end_headers()
            self.wfile.write(response.content)

    do_GET = do_HEAD = do_POST = do_PUT = do_DELETE = relay  # noqa: N815  (the base class looks up these names)


class _Server(ThreadingHTTPServer):
    request_queue_size = 128


def get_direct_url(node: SecuredNode) -> str:
    return f"http://{node.address}:{NODE_PORT}"


@contextmanager
def run_relay(nodes: Sequence[SecuredNode]) -> Iterator[StallingRelay]:
    """Listen on `RELAY_PORT` at each node's address. The nodes must publish that port, and listen on `NODE_PORT`."""
    with ExitStack() as stack:
        limits = httpx.Limits(max_keepalive_connections=0)
        client = stack.enter_context(httpx.Client(timeout=_TIMEOUT_S, limits=limits, trust_env=False))
        relay = StallingRelay(nodes, client, stack.enter_context(ThreadPoolExecutor(64)))
        for node in nodes:
            server = _Server((node.address, RELAY_PORT), partial(_Handler, partial(relay.forward, node)))
            stack.enter_context(server)
            threading.Thread(target=server.serve_forever, daemon=True).start()
            stack.callback(server.shutdown)
        yield relay
