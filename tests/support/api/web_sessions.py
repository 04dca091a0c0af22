"""HTTP clients for the web UI, with and without a session."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import httpx

from shardlift.access.sessions import Person, Role
from tests.support.api.api_world import World

BASE = "http://localhost"
HTML = {"accept": "text/html"}


def visitor(world: World, *, base: str = BASE) -> httpx.AsyncClient:
    return httpx.AsyncClient(transport=httpx.ASGITransport(world.api.app), base_url=base, headers=HTML)


@asynccontextmanager
async def signed_in(world: World, role: Role, project_id: str | None) -> AsyncIterator[httpx.AsyncClient]:
    async with visitor(world) as client:
        link = await world.service.sessions.link(Person("ann", role, project_id))
        answer = await client.get(f"/enter/{link}")
        assert (answer.status_code, answer.headers["location"]) == (303, "/")
        yield client


def csrf_of(page: httpx.Response) -> str:
    found = re.search(r'name="csrf" value="(\w+)"', page.text)
    assert found is not None
    return found[1]
