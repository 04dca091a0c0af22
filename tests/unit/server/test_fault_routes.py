"""Tests for fault injection on a server that is not an emulator."""

from pathlib import Path

import pytest

from shardlift.emulator.faults import create_app_with_faults
from tests.support.api.api_client import open_api
from tests.support.api.api_project import make_api_project


@pytest.mark.slow
async def test_server_accepts_fault_injection_for_simulated_clusters(fast_home: Path) -> None:
    async with open_api(fast_home, key_rate_per_s=0) as api:
        world = await make_api_project(api)
        api.app = create_app_with_faults(world.service)
        body = {"cluster": world.cluster.id, "kind": "call", "call": "upgrade_detail", "status": 503}
        assert (await world.call("POST", "/api/v1/faults", body=body, token=True)).status_code == 201
        responses = [await world.call("GET", world.get_cluster_path("/upgrade/detail"), token=True) for _ in range(2)]
        assert [response.status_code for response in responses] == [503, 200]
