"""Tests that idle, incomplete and slow client connections cannot block the server."""

import asyncio
import gc
import os
import resource
import socket
import struct
import threading
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, closing, suppress
from http.client import HTTPResponse
from pathlib import Path
from urllib.parse import urlsplit

import httpx
import pytest
from fastapi import FastAPI
from fastapi.responses import StreamingResponse
from structlog.testing import capture_logs

from shardlift.config.settings import Settings
from shardlift.model import Simulation, TaskStatus
from shardlift.model.requests import UpgradeRequest
from shardlift.server.connections import create_listener, get_connection_limit, raise_descriptor_limit
from shardlift.server.http_server import LimitedHttpProtocol
from tests.support.api.server_process import run_server_process
from tests.support.api.uvicorn_server import serve_in_thread
from tests.support.clusters.simulated_service import NEW, create_simulated_cluster, open_simulated_service
from tests.support.fake_hosts.certificates import CertificateAuthority, make_client_ssl_context

pytestmark = pytest.mark.slow

TIMEOUT_S = 30
SHORT_TIMEOUT_S = 0.4
GET = b"GET / HTTP/1.1\r\nhost: x\r\n\r\n"
PARTIAL_GET = GET[:-2]


def connect(url: str, sent: bytes = b"", source: str = "127.0.0.1") -> socket.socket:
    """Open a connection from the `source` address, send the given bytes, and leave it open."""
    parts = urlsplit(url)
    assert parts.port is not None
    connection = socket.create_connection((str(parts.hostname), parts.port), TIMEOUT_S, source_address=(source, 0))
    connection.sendall(sent)
    return connection


def is_closed(connection: socket.socket) -> bool:
    """Wait for the server, and return whether it closed the connection without responding."""
    try:
        return connection.recv(1 << 16) == b""
    except ConnectionError:
        return True


class StubApp:
    """An app with three routes: one responds immediately, one waits for `released`, and one streams forever."""

    def __init__(self) -> None:
        self.app = FastAPI()
        self.arrived = threading.Semaphore(0)
        self.released = threading.Event()
        self.endless_ended = threading.Event()
        self.app.get("/")(self.respond_immediately)
        self.app.get("/slow")(self.respond_when_released)
        self.app.get("/endless")(self.stream_forever)

    async def respond_immediately(self) -> str:
        return "here"

    async def respond_when_released(self) -> str:
        self.arrived.release()
        await asyncio.to_thread(self.released.wait, TIMEOUT_S)
        return "late"

    async def stream_forever(self) -> StreamingResponse:
        async def generate_chunks() -> AsyncIterator[bytes]:
            try:
                while True:
                    yield b"x" * (1 << 20)
                    await asyncio.sleep(0)  # once the client is gone, nothing else yields to the event loop
            finally:
                self.endless_ended.set()

        return StreamingResponse(generate_chunks())


@pytest.fixture
def pages() -> Iterator[StubApp]:
    stub = StubApp()
    yield stub
    stub.released.set()


@pytest.mark.long
async def test_idle_connections_do_not_block_api_or_upgrade(fast_home: Path) -> None:
    """Open 200 connections to a server that is limited to 64 open files. Half of them send incomplete headers."""
    async with open_simulated_service(fast_home) as service:
        project = await service.create_project("books")
        cluster = await create_simulated_cluster(service, simulation=Simulation(data_bytes=2**30, speed=200))
        with run_server_process(fast_home, files=64) as (_, running), ExitStack() as stack:
            for number in range(200):
                stack.enter_context(closing(connect(running["url"], PARTIAL_GET * (number % 2))))
            task = await service.upgrade(UpgradeRequest(cluster.id, NEW))
            async with httpx.AsyncClient(headers={"X-Auth-Token": project.token}, timeout=TIMEOUT_S) as client:
                while task.status is TaskStatus.RUNNING:
                    response = await client.get(f"{running['url']}/v1.0/{project.project_id}/clusters")
                    assert response.status_code == 200
                    stack.enter_context(closing(connect(running["url"], PARTIAL_GET)))
                    task = await service.wait_for_task_change(task.id, task.revision, TIMEOUT_S)
            assert task.status is TaskStatus.SUCCESS, task.fail_message


@pytest.mark.parametrize("before", [b"", GET], ids=["first", "next"])
@pytest.mark.parametrize("sent", [b"", PARTIAL_GET], ids=["nothing", "half a head"])
def test_idle_or_incomplete_request_times_out(pages: StubApp, before: bytes, sent: bytes) -> None:
    with (
        serve_in_thread(pages.app, request_timeout_s=SHORT_TIMEOUT_S) as url,
        closing(connect(url, before)) as connection,
    ):
        response = b""
        while before and not response.endswith(b'"here"'):  # the response may arrive in two parts
            part = connection.recv(1 << 16)
            assert part, response
            response += part
        connection.sendall(sent)
        assert is_closed(connection)


def test_trickling_bytes_does_not_extend_request_timeout(pages: StubApp) -> None:
    with (
        serve_in_thread(pages.app, request_timeout_s=SHORT_TIMEOUT_S) as url,
        closing(connect(url, PARTIAL_GET + b"a: ")) as connection,
    ):
        connection.settimeout(SHORT_TIMEOUT_S / 10)
        for _ in range(1000):
            try:
                connection.sendall(b"a")
                if connection.recv(1 << 16) == b"":
                    return
            except TimeoutError:
                continue
            except ConnectionError:
                return
        pytest.fail("the server is still waiting after a thousand bytes")


@pytest.mark.parametrize("sent", [b"", b"\x16\x03\x01"], ids=["nothing", "half a record"])
def test_incomplete_tls_handshake_times_out(pages: StubApp, tmp_path: Path, sent: bytes) -> None:
    files = CertificateAuthority(tmp_path).issue_certificate()
    tls = {"tls_cert_file": str(files.cert), "tls_key_file": str(files.key)}
    with (
        serve_in_thread(pages.app, request_timeout_s=SHORT_TIMEOUT_S, **tls) as url,
        closing(connect(url, sent)) as connection,
    ):
        assert is_closed(connection)


@pytest.mark.parametrize("secure", [False, True], ids=["plain", "tls"])
def test_server_survives_connection_flood_and_shuts_down_cleanly(pages: StubApp, tmp_path: Path, secure: bool) -> None:
    """Each new connection evicts an older one. `serve_in_thread` fails if the server cannot shut down."""
    ca = CertificateAuthority(tmp_path)
    files = ca.issue_certificate()
    tls = {"tls_cert_file": str(files.cert), "tls_key_file": str(files.key)} if secure else {}
    with serve_in_thread(pages.app, connections_max=32, **tls) as url, ExitStack() as stack:
        for number in range(300):
            stack.enter_context(closing(connect(url, (b"", PARTIAL_GET, GET)[number % 3])))
        context = make_client_ssl_context(ca.file)
        assert httpx.get(url.replace("http:", "https:") if secure else url, verify=context).status_code == 200


def test_server_disconnects_client_that_does_not_read(pages: StubApp) -> None:
    with (
        serve_in_thread(pages.app, request_timeout_s=SHORT_TIMEOUT_S) as url,
        closing(connect(url, GET.replace(b"/ ", b"/endless ", 1))),
    ):
        assert pages.endless_ended.wait(TIMEOUT_S)


@pytest.mark.parametrize(
    ("fits", "does_not"),
    [
        (GET.replace(b"/ ", b"/?%b " % (b"a" * 2000), 1), GET.replace(b"/ ", b"/?%b " % (b"a" * 3000), 1)),
        (PARTIAL_GET + b"a: b\r\n" * 90 + b"\r\n", PARTIAL_GET + b"a: b\r\n" * 110 + b"\r\n"),
    ],
    ids=["URL", "headers"],
)
def test_long_url_or_too_many_headers_is_rejected(pages: StubApp, fits: bytes, does_not: bytes) -> None:
    """Verifying the signature of an oversized request would block the server."""
    with serve_in_thread(pages.app) as url:
        for head, status in ((fits, 200), (does_not, 400)):
            with closing(connect(url, head)) as connection:
                assert int(connection.recv(1 << 16).split()[1]) == status


def test_pipelined_requests_per_connection_are_limited(pages: StubApp) -> None:
    """Pipelined requests need no credentials, so without a limit one connection could exhaust the server's memory."""
    slow = GET.replace(b"/ ", b"/slow ", 1)
    with serve_in_thread(pages.app) as url, closing(connect(url, slow + GET * 1000)) as connection:
        assert connection.recv(1 << 16).startswith(b"HTTP/1.1 400")
        pages.released.set()


def test_accepted_connection_has_tcp_nodelay() -> None:
    with (
        create_listener(Settings(host="127.0.0.1", port=0)) as listener,
        socket.create_connection(listener.getsockname()),
    ):
        accepted, _ = listener.accept()
        with accepted:
            assert accepted.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)


def test_keep_alive_lasts_longer_than_five_seconds(pages: StubApp) -> None:
    """By default, uvicorn closes idle connections after 5 seconds, which breaks clients that poll at that interval."""
    with serve_in_thread(pages.app) as url, closing(connect(url, GET)) as connection:
        response = HTTPResponse(connection)
        response.begin()
        assert (response.status, response.read()) == (200, b'"here"')  # the body can arrive in its own packet
        time.sleep(5.5)
        connection.sendall(GET)
        assert connection.recv(1 << 16).startswith(b"HTTP/1.1 200")


def test_connection_reset_does_not_leak_memory(pages: StubApp) -> None:
    with serve_in_thread(pages.app) as url:
        for _ in range(20):
            with closing(connect(url, GET)) as connection:
                assert connection.recv(1 << 16).startswith(b"HTTP/1.1 200")
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        end = time.monotonic() + TIMEOUT_S
        address = ("127.0.0.1", urlsplit(url).port)
        while any(isinstance(obj, LimitedHttpProtocol) and obj.server == address for obj in gc.get_objects()):
            gc.collect()
            assert time.monotonic() < end, "the server has not released the closed connections"


def test_malformed_request_is_not_logged(pages: StubApp, caplog: pytest.LogCaptureFixture) -> None:
    with serve_in_thread(pages.app) as url, closing(connect(url, b"garbage\r\n\r\n")) as connection:
        assert connection.recv(1 << 16).startswith(b"HTTP/1.1 400")
    assert caplog.messages == []


def test_oldest_idle_connection_is_evicted(pages: StubApp) -> None:
    with serve_in_thread(pages.app, connections_max=8) as url, ExitStack() as stack:

        def open_connection(sent: bytes = b"", source: str = "127.0.0.1") -> socket.socket:
            return stack.enter_context(closing(connect(url, sent, source)))

        slow = [open_connection(GET.replace(b"/ ", b"/slow ", 1)) for _ in range(3)]
        for _ in slow:
            assert pages.arrived.acquire(timeout=TIMEOUT_S)
        idle = [open_connection() for _ in range(5)]
        assert open_connection(GET).recv(1 << 16).startswith(b"HTTP/1.1 200"), (
            "four of eight connections are open, and one is idle"
        )
        assert all(is_closed(connection) for connection in idle)
        # There is room for four connections from other addresses.
        others = [open_connection(source="127.0.0.2") for _ in range(4)]
        assert open_connection(GET, "127.0.0.3").recv(1 << 16).startswith(b"HTTP/1.1 200")
        assert is_closed(others[0])
        pages.released.set()
        assert all(connection.recv(1 << 16).startswith(b"HTTP/1.1 200") for connection in slow)


def test_client_at_connection_limit_is_refused_if_no_connection_is_idle(pages: StubApp) -> None:
    with serve_in_thread(pages.app, connections_max=4) as url, ExitStack() as stack:
        slow = GET.replace(b"/ ", b"/slow ", 1)
        working = [stack.enter_context(closing(connect(url, slow))) for _ in range(2)]
        for _ in working:
            assert pages.arrived.acquire(timeout=TIMEOUT_S)
        with closing(connect(url)) as refused:
            assert is_closed(refused)
        with closing(connect(url, GET, "127.0.0.2")) as other:
            assert other.recv(1 << 16).startswith(b"HTTP/1.1 200")
        pages.released.set()
        assert all(connection.recv(1 << 16).startswith(b"HTTP/1.1 200") for connection in working)


def test_trusted_proxy_can_use_all_connections(pages: StubApp) -> None:
    with serve_in_thread(pages.app, connections_max=4, trusted_proxies="127.0.0.0/8") as url, ExitStack() as stack:
        slow = GET.replace(b"/ ", b"/slow ", 1)
        for _ in range(4):
            stack.enter_context(closing(connect(url, slow)))
            assert pages.arrived.acquire(timeout=TIMEOUT_S)
        pages.released.set()


def test_server_recovers_from_file_descriptor_exhaustion(pages: StubApp) -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with serve_in_thread(pages.app) as url, capture_logs() as lines, closing(socket.socket()) as client:
        parts = urlsplit(url)
        client.settimeout(TIMEOUT_S)
        with ExitStack() as files:
            files.callback(resource.setrlimit, resource.RLIMIT_NOFILE, (soft, hard))
            resource.setrlimit(resource.RLIMIT_NOFILE, (256, hard))
            with suppress(OSError):
                while True:
                    files.enter_context(Path(os.devnull).open())
            client.connect((parts.hostname, parts.port))
            client.sendall(GET)
            end = time.monotonic() + TIMEOUT_S
            while not any("Too many open files" in line.get("reason", "") for line in lines):
                assert time.monotonic() < end, "the server did not report that it cannot accept connections"
                time.sleep(0.01)
        assert client.recv(1 << 16).startswith(b"HTTP/1.1 200")


def test_connection_limit_reserves_file_descriptors() -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    try:
        fitting = {}
        for files in (64, 256, 1024):
            resource.setrlimit(resource.RLIMIT_NOFILE, (files, hard))
            fitting[files] = get_connection_limit(Settings())
        raise_descriptor_limit()
        assert fitting == {64: 8, 256: 128, 1024: 512}
        assert resource.getrlimit(resource.RLIMIT_NOFILE) == (min(hard, 65536), hard)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
