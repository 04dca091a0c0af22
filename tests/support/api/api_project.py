"""A test project with a simulated cluster behind the real API. Many tests share one service."""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any
from uuid import uuid4

import httpx

from shardlift.model import Cluster, Image, InstanceType, Simulation, Task
from shardlift.model.requests import CreateClusterRequest, Credentials, NodeGroup, UpgradeRequest
from shardlift.service.service import Service
from tests.support.api.api_client import ApiClient
from tests.support.clusters.samples import make_task

OLD, NEW = "opensearch:2.19.4", "opensearch:3.4.0"


@dataclass
class ApiProject:
    """A project with one cluster. Requests are sent with the project's credentials, `credentials`.

    There is no task runner, so new tasks stay RUNNING.
    """

    api: ApiClient
    credentials: Credentials
    cluster: Cluster

    @property
    def service(self) -> Service:
        return self.api.service

    @property
    def target(self) -> Image:
        return self.service.backend.get_image(NEW)

    def get_cluster_path(self, suffix: str = "") -> str:
        """Return the cluster's CSS API path, followed by an optional suffix."""
        return f"/v1.0/{self.credentials.project_id}/clusters/{self.cluster.id}{suffix}"

    async def call(
        self,
        method: str,
        path: str,
        query: Mapping[str, object] | None = None,
        *,
        body: object = None,
        raw: bytes = b"",
        token: bool = False,
    ) -> httpx.Response:
        """Send an authenticated request with a JSON `body` or `raw` bytes."""
        path += f"?{httpx.QueryParams(query)}" if query else ""  # type: ignore[arg-type]
        raw = raw if body is None else json.dumps(body).encode()
        return await self.api.call(self.credentials, method, path, token=token, body=raw)

    async def start_upgrade(self, **options: Any) -> Task:
        return await self.service.upgrade(UpgradeRequest(self.cluster.id, NEW, **options))

    async def store_task(self, **changes: Any) -> Task:
        """Store a task in any state. Its sub-steps are WAITING."""
        task = make_task(self.cluster, self.target, **changes)
        await self.service.store.add_task(task)
        return await self.service.load_task(task.id)


async def add_cluster(api: ApiClient, owner: Credentials, name: str, *zones: str, image: str = OLD) -> Cluster:
    """Create a green cluster of three nodes and one index without a snapshot."""
    nodes = (NodeGroup(InstanceType.ESS, 3),)
    data = Simulation(data_bytes=2**20, indices=1, speed=10_000)
    request = CreateClusterRequest(owner.project_id, name, image, nodes, zones, driver="sim", simulation=data)
    return await api.service.create_cluster(request)


async def make_api_project(api: ApiClient, zone: str = "az-a") -> ApiProject:
    credentials = await api.service.create_project(str(uuid4()))
    return ApiProject(api, credentials, await add_cluster(api, credentials, "books", zone))
