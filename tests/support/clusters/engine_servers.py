"""Minimal HTTP servers that act as nodes and can respond, reset the connection or hang."""

import asyncio
import json
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from ssl import SSLContext
from urllib.parse import parse_qsl, urlsplit


@dataclass(frozen=True)
class ReceivedRequest:
    method: str
    path: str
    params: dict[str, str]
    body: object


@dataclass(frozen=True)
class FakeResponse:
    """An HTTP response with a status code and a JSON body.

    `reset`: close the connection instead of responding.
    `hang`: never respond.
    """

    status: int = 200
    body: object = field(default_factory=dict)
    reset: bool = False
    hang: bool = False
    raw: bytes | None = None
    kind: str = "application/json"
    location: str | None = None
    warning: str | None = None


RESET = FakeResponse(reset=True)
HANG = FakeResponse(hang=True)
NO_MASTER = FakeResponse(503, {"error": {"type": "master_not_discovered_exception", "reason": None}, "status": 503})


@dataclass
class FakeNode:
    """A fake node that records its HTTP requests and returns scripted responses.

    `answer` returns the response to each request, and `requests` records the requests. If `cluster_uuid` is set, the
    node handles requests for the UUID itself and counts them in `named`.
    """

    answer: Callable[[ReceivedRequest], FakeResponse]
    cluster_uuid: str = "ours"
    named: int = 0
    requests: list[ReceivedRequest] = field(default_factory=list)
    url: str = ""

    async def handle_connection(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while (request := await _read_request(reader)) is not None:
                if request.params.get("filter_path") == "cluster_uuid" and self.cluster_uuid:
                    self.named += 1
                    reply = FakeResponse(200, {"cluster_uuid": self.cluster_uuid})
                else:
                    self.requests.append(request)
                    reply = self.answer(request)
                if reply.reset:
                    writer.transport.abort()
                    return
                if reply.hang:
                    await reader.read()  # until the client disconnects
                    return
                body = reply.raw if reply.raw is not None else json.dumps(reply.body).encode()
                head = f"HTTP/1.1 {reply.status} X\r\ncontent-type: {reply.kind}\r\ncontent-length: {len(body)}"
                head += "" if reply.location is None else f"\r\nlocation: {reply.location}"
                head += "" if reply.warning is None else f"\r\nwarning: {reply.warning}"
                writer.write(head.encode() + b"\r\n\r\n" + body)
                await writer.drain()
        except ConnectionError, asyncio.IncompleteReadError:
            pass
        finally:
            writer.close()


async def _read_request(reader: asyncio.StreamReader) -> ReceivedRequest | None:
    line = await reader.readline()
    if not line:
        return None
    method, target, _ = line.decode().split(" ", 2)
    length = 0
    while (header := (await reader.readline()).decode().strip()) != "":
        name, _, value = header.partition(":")
        if name.lower() == "content-length":
            length = int(value)
    body = await reader.readexactly(length)
    parts = urlsplit(target)
    return ReceivedRequest(method, parts.path, dict(parse_qsl(parts.query)), json.loads(body) if body else None)


def respond_with(reply: FakeResponse) -> Callable[[ReceivedRequest], FakeResponse]:
    return lambda _received: reply


def respond_in_sequence(*replies: FakeResponse) -> Callable[[ReceivedRequest], FakeResponse]:
    """Return a handler that returns the responses in order and then repeats the last one."""
    remaining = list(replies)
    return lambda _received: remaining.pop(0) if len(remaining) > 1 else remaining[0]


@asynccontextmanager
async def serve_nodes(*nodes: FakeNode, tls: SSLContext | None = None) -> AsyncIterator[dict[str, str]]:
    """Start a server for each node and yield their URLs, keyed by node name (`n1`, `n2`, ...)."""
    servers = []
    for node in nodes:
        server = await asyncio.start_server(node.handle_connection, "127.0.0.1", 0, ssl=tls)
        node.url = f"{'https' if tls else 'http'}://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        servers.append(server)
    try:
        yield {f"n{at}": node.url for at, node in enumerate(nodes, 1)}
    finally:
        for server in servers:
            server.close()


async def find_unused_url() -> str:
    """Return a local URL on which no server is listening."""
    server = await asyncio.start_server(lambda _reader, writer: writer.close(), "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    server.close()
    await server.wait_closed()
    return f"http://127.0.0.1:{port}"
