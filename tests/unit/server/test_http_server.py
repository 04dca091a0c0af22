"""Tests for the HTTP server's header size limits."""

import socket
from collections.abc import Iterator
from urllib.parse import urlsplit

import pytest
from fastapi import FastAPI, Request

from shardlift.server.http_server import HEAD_MAX_BYTES
from tests.support.api.uvicorn_server import serve_in_thread

_TIMEOUT_S = 30
CHUNK = b"400\r\n" + b"x" * 1024 + b"\r\n"
POST = b"POST / HTTP/1.1\r\nhost: x\r\n"


@pytest.fixture(scope="module")
def url() -> Iterator[str]:
    app = FastAPI()

    @app.api_route("/", methods=["GET", "POST"])
    async def size(request: Request) -> int:
        return len(await request.body())

    with serve_in_thread(app) as url:
        yield url


def send_raw_request(url: str, sent: bytes) -> bytes:
    """Send raw bytes to the server and return everything it sends until the connection closes."""
    parts = urlsplit(url)
    with socket.create_connection((parts.hostname, parts.port), timeout=_TIMEOUT_S) as connection:
        try:
            connection.sendall(sent)
            return b"".join(iter(lambda: connection.recv(65536), b""))
        except ConnectionResetError, BrokenPipeError:
            return b"HTTP/1.1 400 reset"  # the server closed the connection early


@pytest.mark.parametrize(
    "endless",
    [
        b"GET /" + b"a" * 2 * HEAD_MAX_BYTES,
        b"GET / HTTP/1.1\r\nhost: x\r\na: " + b"a" * 2 * HEAD_MAX_BYTES,
        b"GET / HTTP/1.1\r\nhost: x\r\n" + b"a: b\r\n" * HEAD_MAX_BYTES,
        POST + b"transfer-encoding: chunked\r\n\r\n" + CHUNK + b"0\r\n" + b"a: b\r\n" * HEAD_MAX_BYTES,
        POST + b"transfer-encoding: chunked\r\n\r\n1;" + b"a" * 2 * HEAD_MAX_BYTES,
    ],
    ids=["path", "header", "headers", "trailers", "chunk extension"],
)
def test_oversized_headers_are_rejected(url: str, endless: bytes) -> None:
    assert send_raw_request(url, endless).startswith(b"HTTP/1.1 400 ")


@pytest.mark.parametrize(
    ("path", "headers", "limit"),
    [
        (b"a" * 3000, b"", b"URL is longer than 2048 bytes"),
        (b"", b"a: b\r\n" * 101, b"more than 100 headers"),
        (b"", b"a: " + b"b" * 72_000 + b"\r\n", b"larger than 65536 bytes"),
    ],
    ids=["path", "headers", "head"],
)
def test_error_response_states_exceeded_limit(url: str, path: bytes, headers: bytes, limit: bytes) -> None:
    refused = send_raw_request(
        url, b"GET /" + path + b" HTTP/1.1\r\nhost: x\r\nconnection: close\r\n" + headers + b"\r\n"
    )
    assert (refused[:13], limit in refused) == (b"HTTP/1.1 400 ", True), refused


def test_header_limit_ignores_bodies_and_resets_per_request(url: str) -> None:
    body = b"content-length: 300000\r\n\r\n" + b"x" * 300_000
    chunked = b"transfer-encoding: chunked\r\n\r\n" + CHUNK * 200 + b"0\r\n\r\n"
    many = send_raw_request(url, POST + body + POST + chunked + POST + b"connection: close\r\n" + chunked)
    assert many.count(b"HTTP/1.1 200 OK") == 3
    assert (many.count(b"\r\n\r\n300000"), many.count(b"\r\n\r\n204800")) == (1, 2)
