"""A test client for the API of a real service, with a manually advanced clock."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import httpx
from fastapi import FastAPI

from shardlift.backends.composite import open_backend
from shardlift.config.settings import Settings
from shardlift.model.requests import Credentials
from shardlift.server.app import create_app
from shardlift.server.auth.signing import sign_request
from shardlift.service.service import Service
from shardlift.store import postgresql
from shardlift.store.database import Database
from shardlift.store.sqlite import connect
from shardlift.store.sync_connection import NullConnectionHooks, SynchronousConnection
from tests.support.databases.empty_database import copy_database
from tests.support.databases.postgresql import get_test_database_url

BASE = "http://shardlift.test"


class ManualClock:
    """A clock that advances only when the test tells it to."""

    def __init__(self) -> None:
        self.at = datetime(2026, 11, 24, 12, 0, tzinfo=UTC)

    def now(self) -> datetime:
        return self.at

    def elapsed_s(self) -> float:
        return self.at.timestamp()

    async def sleep(self, seconds: float) -> None:
        self.advance(seconds)

    def advance(self, seconds: float) -> None:
        self.at += timedelta(seconds=seconds)


@dataclass
class ApiClient:
    """An in-process API client. `call` signs each request with the given key, or sends the key's token."""

    service: Service
    app: FastAPI
    clock: ManualClock

    async def call(
        self,
        who: Credentials,
        method: str,
        path: str,
        *,
        token: bool = False,
        body: bytes = b"",
        client: str = "192.0.2.7",
    ) -> httpx.Response:
        url = BASE + path
        headers = {"X-Auth-Token": who.token} if token else {}
        if not token:
            headers = sign_request(method, url, ak=who.ak, sk=who.sk, now=self.clock.now(), body=body)
        return await self.send(method, url, headers, body, client)

    async def send(
        self, method: str, url: str, headers: dict[str, str], body: bytes = b"", client: str = "192.0.2.7"
    ) -> httpx.Response:
        transport = httpx.ASGITransport(self.app, client=(client, 4711))
        async with httpx.AsyncClient(transport=transport) as http:
            return await http.request(method, url, headers=headers, content=body)


@asynccontextmanager
async def open_api(home: Path, backend: Any = None, clock: Any = None, **settings: Any) -> AsyncIterator[ApiClient]:
    """Yield a client for an in-process API. If `backend` is None, use the default backend without clusters."""
    clock = clock or ManualClock()
    config = Settings(home=home, database_url=get_test_database_url(home), **settings)
    await asyncio.to_thread(copy_database, config.database_path)
    database: Database
    if config.database_url:
        database = postgresql.connect(config.database_url)
        database.listen()
    else:
        # Statements run twice as fast in the event loop's thread as in a worker thread.
        database = connect(
            config.database_path, lambda: SynchronousConnection(config.database_path, NullConnectionHooks())
        )
    service = Service(database, backend or open_backend(config), config, clock, "test:1")
    try:
        yield ApiClient(service, create_app(service, clock=clock), clock)
        await service.keys.flush()
    finally:
        await database.close()


def get_clusters_path(key: Credentials) -> str:
    return f"/v1.0/{key.project_id}/clusters"


def assert_error(response: httpx.Response, status: int, code: str) -> dict[str, Any]:
    """Assert that an error response has the given status and code, all four keys, a request ID and no traceback."""
    assert (response.status_code, response.json()["error_code"]) == (status, code), response.text
    body: dict[str, Any] = response.json()
    assert body["errCode"] == code
    assert body["externalMessage"] == f"{code} : {body['error_msg']}"
    assert response.headers["x-request-id"]
    assert "Traceback" not in response.text
    return body
