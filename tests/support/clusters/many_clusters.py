"""One service with many simulated clusters."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

from shardlift.service.service import Service
from shardlift.timing.clock import SystemClock
from tests.support.api.api_client import open_api
from tests.support.api.api_project import ApiProject, add_cluster, make_api_project


@asynccontextmanager
async def open_service_with_clusters(
    home: Path, count: int, **settings: int
) -> AsyncIterator[tuple[Service, list[ApiProject]]]:
    """Yield a service and `count` clusters that belong to the same project."""
    async with open_api(home, clock=SystemClock(), cluster_lease_s=100_000, **settings) as api:
        first = await make_api_project(api)
        others = [await add_cluster(api, first.credentials, f"films-{at}", "az-a") for at in range(1, count)]
        yield api.service, [first, *(replace(first, cluster=cluster) for cluster in others)]
