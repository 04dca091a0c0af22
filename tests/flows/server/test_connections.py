"""Tests that idle, incomplete and slow client connections cannot block the server."""

from __future__ import annotations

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
from shardlift.server.connections import connections_max, listen, raise_descriptor_limit
from shardlift.server.http_server import LimitedHttp
from tests.support.api.served import served
from tests.support.api.server_process import serving
from tests.support.clusters.simulated_service import NEW, created, opened
from tests.support.fake_hosts.certificates import Authority, trusting

PATIENCE_S = 30
QUICK_S = 0.4
GET = b"GET / HTTP/1.1\r\nhost: x\r\n\r\n"
HALF = GET[:-2]


def connect(url: str, sent: bytes = b"", source: str = "127.0.0.1") -> socket.socket:
    """Open a connection from the `source` address, send the given bytes, and leave it open."""
    parts = urlsplit(url)
    assert parts.port is not None
    connection = socket.create_connection((str(parts.hostname), parts.port), PATIENCE_S, source_address=(source, 0))
    connection.sendall(sent)
    return connection


def is_closed(connection: socket.socket) -> bool:
    """Wait for the server, and return whether it closed the connection without responding."""
    try:
        return connection.recv(1 << 16) == b""
    except ConnectionError:
        return True


class Pages:
    """An app with three routes: one responds immediately, one waits for `released`, and one streams forever."""

    def __init__(self) -> None:
        self.app = FastAPI()
        self.arrived = threading.Semaphore(0)
        self.released = threading.Event()
        self.endless_ended = threading.Event()
        self.app.get("/")(self.at_once)
        self.app.get("/slow")(self.slow)
        self.app.get("/endless")(self.endless)

    async def at_once(self) -> str:
        return "here"

    async def slow(self) -> str:
        self.arrived.release()
        await asyncio.to_thread(self.released.wait, PATIENCE_S)
        return "late"

    async def endless(self) -> StreamingResponse:
        async def parts() -> AsyncIterator[bytes]:
            try:
                while True:
                    yield b"x" * (1 << 20)
                    await asyncio.sleep(0)  # once the client is gone, nothing else yields to the event loop
            finally:
                self.endless_ended.set()

        return StreamingResponse(parts())


@pytest.fixture
def pages() -> Iterator[Pages]:
    made = Pages()
    yield made
    made.released.set()


async def test_idle_connections_stop_neither_the_api_nor_an_upgrade(fast_home: Path) -> None:
    """Open 200 connections to a server that is limited to 64 open files. Half of them send incomplete headers."""
    async with opened(fast_home) as service:
        known = await service.create_project("books")
        cluster = await created(service, simulation=Simulation(data_bytes=2**30, speed=200))
        with serving(fast_home, files=64) as (_, running), ExitStack() as held:
            for number in range(200):
                held.enter_context(closing(connect(running["url"], HALF * (number % 2))))
            task = await service.upgrade(UpgradeRequest(cluster.id, NEW))
            async with httpx.AsyncClient(headers={"X-Auth-Token": known.token}, timeout=PATIENCE_S) as client:
                while task.status is TaskStatus.RUNNING:
                    answer = await client.get(f"{running['url']}/v1.0/{known.project_id}/clusters")
                    assert answer.status_code == 200
                    held.enter_context(closing(connect(running["url"], HALF)))
                    task = await service.wait_task(task.id, task.revision, PATIENCE_S)
            assert task.status is TaskStatus.SUCCESS, task.fail_message


@pytest.mark.parametrize("before", [b"", GET], ids=["first", "next"])
@pytest.mark.parametrize("sent", [b"", HALF], ids=["nothing", "half a head"])
def test_the_wait_for_a_request_has_a_limit(pages: Pages, before: bytes, sent: bytes) -> None:
    with served(pages.app, request_timeout_s=QUICK_S) as url, closing(connect(url, before)) as connection:
        answer = b""
        while before and not answer.endswith(b'"here"'):  # the response may arrive in two parts
            part = connection.recv(1 << 16)
            assert part, answer
            answer += part
        connection.sendall(sent)
        assert is_closed(connection)


def test_single_bytes_do_not_extend_the_limit(pages: Pages) -> None:
    with served(pages.app, request_timeout_s=QUICK_S) as url, closing(connect(url, HALF + b"a: ")) as connection:
        connection.settimeout(QUICK_S / 10)
        for _ in range(1000):
            try:
                connection.sendall(b"a")
                if connection.recv(1 << 16) == b"":
                    return
            except TimeoutError:
                continue
            except ConnectionError:
                return
        pytest.fail("the server still waits after a thousand bytes")


@pytest.mark.parametrize("sent", [b"", b"\x16\x03\x01"], ids=["nothing", "half a record"])
def test_the_wait_for_a_tls_handshake_has_a_limit(pages: Pages, tmp_path: Path, sent: bytes) -> None:
    files = Authority(tmp_path).issue()
    tls = {"tls_cert_file": str(files.cert), "tls_key_file": str(files.key)}
    with served(pages.app, request_timeout_s=QUICK_S, **tls) as url, closing(connect(url, sent)) as connection:
        assert is_closed(connection)


@pytest.mark.parametrize("secure", [False, True], ids=["plain", "tls"])
def test_a_flood_of_connections_leaves_nothing_behind(pages: Pages, tmp_path: Path, secure: bool) -> None:
    """Each new connection evicts an older one. `served` fails if the server cannot shut down."""
    authority = Authority(tmp_path)
    files = authority.issue()
    tls = {"tls_cert_file": str(files.cert), "tls_key_file": str(files.key)} if secure else {}
    with served(pages.app, connections_max=32, **tls) as url, ExitStack() as held:
        for number in range(300):
            held.enter_context(closing(connect(url, (b"", HALF, GET)[number % 3])))
        ours = trusting(authority.file)
        assert httpx.get(url.replace("http:", "https:") if secure else url, verify=ours).status_code == 200


def test_the_server_disconnects_a_client_that_does_not_read(pages: Pages) -> None:
    with (
        served(pages.app, request_timeout_s=QUICK_S) as url,
        closing(connect(url, GET.replace(b"/ ", b"/endless ", 1))),
    ):
        assert pages.endless_ended.wait(PATIENCE_S)


@pytest.mark.parametrize(
    ("fits", "does_not"),
    [
        (GET.replace(b"/ ", b"/?%b " % (b"a" * 2000), 1), GET.replace(b"/ ", b"/?%b " % (b"a" * 3000), 1)),
        (HALF + b"a: b\r\n" * 90 + b"\r\n", HALF + b"a: b\r\n" * 110 + b"\r\n"),
    ],
    ids=["URL", "headers"],
)
def test_the_server_refuses_a_long_head(pages: Pages, fits: bytes, does_not: bytes) -> None:
    """Verifying the signature of an oversized request would block the server."""
    with served(pages.app) as url:
        for head, status in ((fits, 200), (does_not, 400)):
            with closing(connect(url, head)) as connection:
                assert int(connection.recv(1 << 16).split()[1]) == status


def test_few_requests_can_wait_behind_another_on_one_connection(pages: Pages) -> None:
    """Pipelined requests need no credentials, so without a limit one connection could exhaust the server's memory."""
    slow = GET.replace(b"/ ", b"/slow ", 1)
    with served(pages.app) as url, closing(connect(url, slow + GET * 1000)) as connection:
        assert connection.recv(1 << 16).startswith(b"HTTP/1.1 400")
        pages.released.set()


def test_a_connection_sends_each_part_of_an_answer_at_once() -> None:
    with listen(Settings(host="127.0.0.1", port=0)) as listener, socket.create_connection(listener.getsockname()):
        accepted, _ = listener.accept()
        with accepted:
            assert accepted.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)


def test_a_client_may_pause_between_two_requests_on_one_connection(pages: Pages) -> None:
    """By default, uvicorn closes idle connections after 5 seconds, which breaks clients that poll at that interval."""
    with served(pages.app) as url, closing(connect(url, GET)) as connection:
        response = HTTPResponse(connection)
        response.begin()
        assert (response.status, response.read()) == (200, b'"here"')  # the body can arrive in its own packet
        time.sleep(5.5)
        connection.sendall(GET)
        assert connection.recv(1 << 16).startswith(b"HTTP/1.1 200")


def test_a_connection_that_its_client_resets_leaves_nothing_in_memory(pages: Pages) -> None:
    with served(pages.app) as url:
        for _ in range(20):
            with closing(connect(url, GET)) as connection:
                assert connection.recv(1 << 16).startswith(b"HTTP/1.1 200")
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        end = time.monotonic() + PATIENCE_S
        ours = ("127.0.0.1", urlsplit(url).port)
        while any(isinstance(one, LimitedHttp) and one.server == ours for one in gc.get_objects()):
            gc.collect()
            assert time.monotonic() < end, "the server still has data of the connections"


def test_garbage_does_not_fill_the_log(pages: Pages, caplog: pytest.LogCaptureFixture) -> None:
    with served(pages.app) as url, closing(connect(url, b"garbage\r\n\r\n")) as connection:
        assert connection.recv(1 << 16).startswith(b"HTTP/1.1 400")
    assert caplog.messages == []


def test_the_oldest_idle_connection_makes_room(pages: Pages) -> None:
    with served(pages.app, connections_max=8) as url, ExitStack() as held:

        def client(sent: bytes = b"", source: str = "127.0.0.1") -> socket.socket:
            return held.enter_context(closing(connect(url, sent, source)))

        slow = [client(GET.replace(b"/ ", b"/slow ", 1)) for _ in range(3)]
        for _ in slow:
            assert pages.arrived.acquire(timeout=PATIENCE_S)
        idle = [client() for _ in range(5)]
        assert client(GET).recv(1 << 16).startswith(b"HTTP/1.1 200"), "half of eight are open, and one of them idle"
        assert all(is_closed(one) for one in idle)
        # There is room for four connections from other addresses.
        others = [client(source="127.0.0.2") for _ in range(4)]
        assert client(GET, "127.0.0.3").recv(1 << 16).startswith(b"HTTP/1.1 200")
        assert is_closed(others[0])
        pages.released.set()
        assert all(one.recv(1 << 16).startswith(b"HTTP/1.1 200") for one in slow)


def test_an_address_with_only_running_requests_gets_no_connection(pages: Pages) -> None:
    with served(pages.app, connections_max=4) as url, ExitStack() as held:
        slow = GET.replace(b"/ ", b"/slow ", 1)
        working = [held.enter_context(closing(connect(url, slow))) for _ in range(2)]
        for _ in working:
            assert pages.arrived.acquire(timeout=PATIENCE_S)
        with closing(connect(url)) as refused:
            assert is_closed(refused)
        with closing(connect(url, GET, "127.0.0.2")) as other:
            assert other.recv(1 << 16).startswith(b"HTTP/1.1 200")
        pages.released.set()
        assert all(one.recv(1 << 16).startswith(b"HTTP/1.1 200") for one in working)


def test_a_trusted_proxy_may_use_all_connections(pages: Pages) -> None:
    with served(pages.app, connections_max=4, trusted_proxies="127.0.0.0/8") as url, ExitStack() as held:
        slow = GET.replace(b"/ ", b"/slow ", 1)
        for _ in range(4):
            held.enter_context(closing(connect(url, slow)))
            assert pages.arrived.acquire(timeout=PATIENCE_S)
        pages.released.set()


def test_a_server_without_free_descriptors_accepts_again_when_it_has_some(pages: Pages) -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with served(pages.app) as url, capture_logs() as lines, closing(socket.socket()) as client:
        parts = urlsplit(url)
        client.settimeout(PATIENCE_S)
        with ExitStack() as files:
            files.callback(resource.setrlimit, resource.RLIMIT_NOFILE, (soft, hard))
            resource.setrlimit(resource.RLIMIT_NOFILE, (256, hard))
            with suppress(OSError):
                while True:
                    files.enter_context(Path(os.devnull).open())
            client.connect((parts.hostname, parts.port))
            client.sendall(GET)
            end = time.monotonic() + PATIENCE_S
            while not any("Too many open files" in line.get("reason", "") for line in lines):
                assert time.monotonic() < end, "the server does not say that it cannot accept"
                time.sleep(0.01)
        assert client.recv(1 << 16).startswith(b"HTTP/1.1 200")


def test_the_server_keeps_descriptors_for_other_files() -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    try:
        fitting = {}
        for files in (64, 256, 1024):
            resource.setrlimit(resource.RLIMIT_NOFILE, (files, hard))
            fitting[files] = connections_max(Settings())
        raise_descriptor_limit()
        assert fitting == {64: 8, 256: 128, 1024: 512}
        assert resource.getrlimit(resource.RLIMIT_NOFILE) == (min(hard, 65536), hard)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
