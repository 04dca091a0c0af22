"""A client that polls the upgrade details of a test cluster with signed requests."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from uuid import uuid4

import httpx
from fastapi import FastAPI

from shardlift.model.requests import Credentials
from shardlift.server.app import create_app
from shardlift.server.auth.signing import sign_request
from shardlift.store.database import Database
from shardlift.store.sqlite import connect
from shardlift.store.sync_connection import SynchronousConnection
from tests.support.clusters.samples import make_task
from tests.support.clusters.worlds import NEW, SimulationLab, _NullGate, make_cluster, open_lab

BASE = "http://shardlift.test"


@dataclass
class PollingClient:
    """A client that polls one cluster's upgrade details with its project's credentials."""

    lab: SimulationLab
    app: FastAPI
    credentials: Credentials
    cluster_id: str

    @property
    def url(self) -> str:
        return f"{BASE}/v1.0/{self.credentials.project_id}/clusters/{self.cluster_id}/upgrade/detail"

    def sign_request(self, who: Credentials | None = None, url: str = "") -> dict[str, str]:
        """Return the signed headers for a poll request."""
        who = who or self.credentials
        return sign_request("GET", url or self.url, ak=who.ak, sk=who.sk, now=self.app.state.clock.now())

    async def poll(self, key: Credentials | None = None, url: str = "") -> httpx.Response:
        return await self.get(self.sign_request(key, url), url)

    async def get(self, headers: dict[str, str], url: str = "") -> httpx.Response:
        async with httpx.AsyncClient(transport=httpx.ASGITransport(self.app)) as client:
            return await client.get(url or self.url, headers=headers)


@asynccontextmanager
async def open_polling_client(state_dir: Path, **settings: object) -> AsyncIterator[PollingClient]:
    async with open_lab(state_dir, **settings) as lab:
        credentials = await lab.service.create_project("mine")
        cluster = replace(make_cluster(credentials.project_id, 1, ("zone-a",)), name="polled", id=str(uuid4()))
        nodes = tuple(
            replace(node, cluster_id=cluster.id, address="127.99.0.1", name="polled-1") for node in cluster.nodes
        )
        cluster = replace(cluster, nodes=nodes)
        await lab.service.store.add_cluster(cluster)
        await lab.service.store.add_task(make_task(cluster, NEW))
        yield PollingClient(lab, create_app(lab.service, clock=lab.clock), credentials, cluster.id)


@asynccontextmanager
async def open_second_connection(lab: SimulationLab, *, threads: bool = False) -> AsyncIterator[Database]:
    """Yield separate database connections that simulate another process.

    With `threads`, they run in threads and can therefore wait for a lock that this process holds.
    """
    path = lab.service.settings.database_path
    database = connect(path, None if threads else lambda: SynchronousConnection(path, _NullGate()))
    try:
        yield database
    finally:
        await database.close()
