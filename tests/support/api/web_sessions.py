"""HTTP clients for the web UI, with and without a session."""

import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import httpx

from shardlift.access.sessions import OWNER, Role, SessionUser
from tests.support.api.api_project import ApiProject

BASE = "http://localhost"
HTML = {"accept": "text/html"}


def create_anonymous_client(world: ApiProject, *, base: str = BASE) -> httpx.AsyncClient:
    return httpx.AsyncClient(transport=httpx.ASGITransport(world.api.app), base_url=base, headers=HTML)


@asynccontextmanager
async def open_web_session(world: ApiProject, role: Role, project_id: str | None) -> AsyncIterator[httpx.AsyncClient]:
    async with create_anonymous_client(world) as client:
        link = await world.service.sessions.create_link(SessionUser("ann", role, project_id, account=OWNER))
        response = await client.get(f"/enter/{link}")
        assert (response.status_code, response.headers["location"]) == (303, "/")
        yield client


def extract_csrf_token(page: httpx.Response) -> str:
    match = re.search(r'name="csrf" value="(\w+)"', page.text)
    assert match is not None
    return match[1]
