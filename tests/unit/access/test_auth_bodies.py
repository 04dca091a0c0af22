"""Tests for limits on reading request bodies.

The server reads a body only if the credentials are plausible, and only a few large bodies at a time.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import httpx
import pytest

from shardlift.server.auth.signing import sign
from shardlift.system.clock import SystemClock
from tests.support.api.api_client import BASE, assert_error, open_api
from tests.support.api.api_world import World, make_world

pytestmark = pytest.mark.asyncio(loop_scope="session")

LARGE = b"x" * 100_000


class Body:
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


async def post(world: World, headers: dict[str, str], body: Body) -> httpx.Response:
    url = BASE + world.path("/inst-type/all/image/upgrade")
    async with httpx.AsyncClient(transport=httpx.ASGITransport(world.api.app)) as client:
        return await client.post(url, headers=headers, content=body)


def signed(world: World, first: bytes, **changes: object) -> dict[str, str]:
    asked = {"ak": world.mine.ak, "sk": world.mine.sk, "now": datetime.now(UTC), "body": first + b"!", **changes}
    return sign("POST", BASE + world.path("/inst-type/all/image/upgrade"), **asked)  # type: ignore[arg-type]


async def test_the_app_reads_no_body_without_plausible_credentials(world: World) -> None:
    old = signed(world, b"", now=datetime.now(UTC) - timedelta(minutes=16))
    for headers in ({}, {"X-Auth-Token": "nobody's"}, {"Authorization": "Basic dXNlcjpwYXNz"}, old):
        body = Body(b"{")
        assert_error(await post(world, headers, body), 401, "APIGW.0301")
        assert not body.read, headers


async def test_the_app_reads_the_body_of_an_unknown_key(world: World) -> None:
    """Read the body for unknown keys too, so that an attacker cannot find out which keys exist."""
    for changes in ({"sk": "wrong"}, {"ak": "UNKNOWN"}):
        body = Body(b"{")
        assert_error(await post(world, signed(world, b"{", **changes), body), 401, "APIGW.0301")
        assert body.read


async def test_the_app_reads_no_body_that_announces_too_much(world: World) -> None:
    for headers in (signed(world, b"{"), {"X-Auth-Token": world.mine.token}):
        body = Body(b"{")
        assert_error(await post(world, headers | {"Content-Length": "10000000000"}, body), 413, "CSS.0001")
        assert not body.read


async def test_the_app_stops_waiting_for_a_body(fast_home: Path) -> None:
    async with open_api(fast_home, clock=SystemClock(), request_timeout_s=0.2) as api:
        world = await make_world(api)
        for headers in (signed(world, b"{"), {"X-Auth-Token": world.mine.token}):
            refused = assert_error(await post(world, headers, Body(b"{", released=False)), 400, "CSS.0001")
            assert "0.2 seconds" in refused["error_msg"]


async def test_only_large_bodies_wait_for_each_other(world: World) -> None:
    state = world.api.app.state
    usual, state.limits = state.limits, replace(state.limits, large_bodies=asyncio.Semaphore(1))
    try:
        held, next_one = Body(LARGE, released=False), Body(LARGE)
        first = asyncio.create_task(post(world, signed(world, LARGE, ak="UNKNOWN"), held))
        await held.arrived.wait()
        second = asyncio.create_task(post(world, signed(world, LARGE), next_one))
        assert_error(await post(world, signed(world, b"{"), Body(b"{")), 400, "CSS.0001")
        assert not next_one.arrived.is_set()
        held.released.set()
        assert_error(await first, 401, "APIGW.0301")
        assert_error(await second, 400, "CSS.0001")
    finally:
        state.limits = usual
