"""Tests for limits on reading request bodies.

The server reads a body only if the credentials are plausible, and only a few large bodies at a time.
"""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import httpx
import pytest

from shardlift.server.auth.signing import sign_request
from shardlift.timing.clock import SystemClock
from tests.support.api.api_client import BASE, assert_error, open_api
from tests.support.api.api_project import ApiProject, make_api_project

pytestmark = pytest.mark.asyncio(loop_scope="session")

LARGE = b"x" * 100_000


class ChunkedBody:
    """A request body in two chunks. The second chunk is sent once `released` is set."""

    def __init__(self, first: bytes, *, released: bool = True) -> None:
        self.first = first
        self.read = False
        self.arrived = asyncio.Event()
        self.released = asyncio.Event()
        if released:
            self.released.set()

    async def __aiter__(self) -> AsyncIterator[bytes]:
        self.read = True
        yield self.first
        self.arrived.set()
        await self.released.wait()
        yield b"!"


async def post_upgrade(world: ApiProject, headers: dict[str, str], body: ChunkedBody) -> httpx.Response:
    url = BASE + world.get_cluster_path("/inst-type/all/image/upgrade")
    async with httpx.AsyncClient(transport=httpx.ASGITransport(world.api.app)) as client:
        return await client.post(url, headers=headers, content=body)


def make_signed_headers(world: ApiProject, first: bytes, **changes: object) -> dict[str, str]:
    arguments = {
        "ak": world.credentials.ak,
        "sk": world.credentials.sk,
        "now": datetime.now(UTC),
        "body": first + b"!",
        **changes,
    }
    return sign_request("POST", BASE + world.get_cluster_path("/inst-type/all/image/upgrade"), **arguments)  # type: ignore[arg-type]


async def test_body_is_not_read_without_plausible_credentials(world: ApiProject) -> None:
    old = make_signed_headers(world, b"", now=datetime.now(UTC) - timedelta(minutes=16))
    for headers in ({}, {"X-Auth-Token": "nobody's"}, {"Authorization": "Basic dXNlcjpwYXNz"}, old):
        body = ChunkedBody(b"{")
        assert_error(await post_upgrade(world, headers, body), 401, "APIGW.0301")
        assert not body.read, headers


async def test_body_is_read_even_if_access_key_is_unknown(world: ApiProject) -> None:
    """Read the body for unknown keys too, so that an attacker cannot find out which keys exist."""
    for changes in ({"sk": "wrong"}, {"ak": "UNKNOWN"}):
        body = ChunkedBody(b"{")
        assert_error(await post_upgrade(world, make_signed_headers(world, b"{", **changes), body), 401, "APIGW.0301")
        assert body.read


async def test_body_is_not_read_if_content_length_is_too_large(world: ApiProject) -> None:
    for headers in (make_signed_headers(world, b"{"), {"X-Auth-Token": world.credentials.token}):
        body = ChunkedBody(b"{")
        assert_error(await post_upgrade(world, headers | {"Content-Length": "10000000000"}, body), 413, "CSS.0001")
        assert not body.read


@pytest.mark.slow
async def test_incomplete_body_times_out(fast_home: Path) -> None:
    async with open_api(fast_home, clock=SystemClock(), request_timeout_s=0.2) as api:
        world = await make_api_project(api)
        for headers in (make_signed_headers(world, b"{"), {"X-Auth-Token": world.credentials.token}):
            refused = assert_error(
                await post_upgrade(world, headers, ChunkedBody(b"{", released=False)), 400, "CSS.0001"
            )
            assert "0.2 seconds" in refused["error_msg"]


async def test_concurrency_limit_applies_only_to_large_bodies(world: ApiProject) -> None:
    state = world.api.app.state
    original, state.limits = state.limits, replace(state.limits, large_bodies=asyncio.Semaphore(1))
    try:
        held, next_one = ChunkedBody(LARGE, released=False), ChunkedBody(LARGE)
        first = asyncio.create_task(post_upgrade(world, make_signed_headers(world, LARGE, ak="UNKNOWN"), held))
        await held.arrived.wait()
        second = asyncio.create_task(post_upgrade(world, make_signed_headers(world, LARGE), next_one))
        assert_error(await post_upgrade(world, make_signed_headers(world, b"{"), ChunkedBody(b"{")), 400, "CSS.0001")
        assert not next_one.arrived.is_set()
        held.released.set()
        assert_error(await first, 401, "APIGW.0301")
        assert_error(await second, 400, "CSS.0001")
    finally:
        state.limits = original
