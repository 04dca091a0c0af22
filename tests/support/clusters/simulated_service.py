"""A service that creates clusters with the `sim` driver."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from shardlift.backends.composite import open_backend
from shardlift.config.settings import Settings
from shardlift.model import Cluster, InstanceType, Simulation
from shardlift.model.requests import CreateClusterRequest, NodeGroup
from shardlift.service.service import Service
from shardlift.service.startup import open_service
from tests.support.databases.empty_database import copy_database

OLD, NEW = "opensearch:2.19.4", "opensearch:3.4.0"
FAST = Simulation(speed=2000)


@asynccontextmanager
async def open_simulated_service(home: Path, *, in_memory: bool = False) -> AsyncIterator[Service]:
    settings = Settings(home=home)
    copy_database(settings.database_path)
    async with open_service(settings, backend=open_backend(settings, in_memory=in_memory)) as service:
        yield service


async def create_simulated_cluster(service: Service, name: str = "books", **more: object) -> Cluster:
    projects = await service.list_projects()
    project_id = projects[0].id if projects else (await service.create_project("p")).project_id
    groups = more.pop("groups", (NodeGroup(InstanceType.ESS, 3),))
    options = {"image": OLD, "zones": ("a", "b", "c"), "driver": "sim", "simulation": FAST, **more}
    return await service.create_cluster(CreateClusterRequest(project_id, name, groups=groups, **options))
