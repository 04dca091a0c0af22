"""Tests for relaying requests to the sandbox, whose responses can exceed the output limit of one command."""

import asyncio
import json
import subprocess
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace

import pytest

from shardlift.comparison.sandbox.client import SandboxClient
from shardlift.hosts.agent import systemd
from shardlift.hosts.ssh.sandbox import UnitSandbox
from shardlift.model.comparison import Request
from shardlift.timing.clock import SystemClock

pytestmark = pytest.mark.slow

MIB = 1 << 20
_SCRIPT = Path(systemd.__file__).parent / "shell" / "ask.sh"


@dataclass
class LocalRelayAgent:
    """A fake agent that runs the real relay script on the local machine."""

    port: int
    host = SimpleNamespace(name="h1")

    async def run_sandbox_verb(self, *_words: str, stdin: bytes, timeout_s: float) -> bytes:
        line = f'. {_SCRIPT} && bash -c "$ASK" bash 60 $ANSWERS_BYTES {self.port}'
        result = await asyncio.to_thread(subprocess.run, ["sh", "-c", line], input=stdin, capture_output=True)
        assert (result.returncode, result.stderr, len(result.stdout) <= 4 * MIB) == (0, b"", True)
        return result.stdout


async def handle_request(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Respond with a JSON string whose length is given by the request path."""
    length = (await reader.readuntil(b"\r\n\r\n")).split()[1][1:]
    body = json.dumps("x" * int(length) if length.isdigit() else "alive").encode()
    writer.write(b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n%s" % (len(body), body))
    writer.close()


@pytest.fixture
async def bench() -> AsyncIterator[SandboxClient]:
    async with await asyncio.start_server(handle_request, "127.0.0.1", 0) as server:
        yield SandboxClient(
            UnitSandbox(LocalRelayAgent(server.sockets[0].getsockname()[1]), "unit", "key", None), SystemClock()
        )


async def test_relay_keeps_response_order_and_drops_only_oversized_bodies(bench: SandboxClient) -> None:
    sizes = [1, 3 * MIB, 2 * MIB, 2, 9 * MIB, 3, 3 * MIB, 5 * MIB]
    replies = await bench.send_all([Request("GET", f"/{size}") for size in sizes])
    assert [None if reply.too_large else len(reply.body) for reply in replies] == [
        size if size < 4 * MIB else None for size in sizes
    ]
