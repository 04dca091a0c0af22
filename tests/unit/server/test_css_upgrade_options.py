"""Tests for the agency, the upgrade type and the batch size of a CSS request."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
import structlog

from shardlift.model import InstanceType, Simulation, Strategy
from shardlift.model.requests import CreateClusterRequest, NodeGroup
from tests.support.api.api_client import assert_error
from tests.support.api.api_project import OLD, ApiProject


@contextmanager
def enable_emulator_mode(world: ApiProject) -> Iterator[None]:
    """Temporarily make the API validate requests as strictly as the emulator."""
    world.api.app.state.emulation = object()
    try:
        yield
    finally:
        world.api.app.state.emulation = None


@pytest.mark.asyncio(loop_scope="session")
@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("/inst-type/all/image/upgrade", {"upgrade_type": "cross"}),
        ("/inst-type/ess/azmigrate", {"source_az": "az-a", "target_az": "az-c", "migrate_type": "az_migrate"}),
    ],
    ids=["upgrade", "migrate"],
)
async def test_agency_is_optional_except_in_emulator(
    world: ApiProject, path: str, body: dict[str, Any], wording
) -> None:
    body |= {"target_image_id": world.target.id, "indices_backup_check": False, "agency": None}
    with enable_emulator_mode(world):
        response = assert_error(await world.call("POST", world.get_cluster_path(path), body=body), 400, "CSS.5130")
        assert response["error_msg"] == wording
    with structlog.testing.capture_logs() as logs:
        assert (await world.call("POST", world.get_cluster_path(path), body=body)).status_code == 200
    assert [line["event"] for line in logs if line["log_level"] == "warning"] == ["old_request"]


@pytest.mark.asyncio(loop_scope="session")
@pytest.mark.parametrize(
    ("nodes", "chosen", "used", "together"),
    [
        (3, Strategy.AUTO, Strategy.DRAIN, 1),
        (3, Strategy.IN_PLACE, Strategy.IN_PLACE, 1),
        (6, Strategy.DRAIN, Strategy.DRAIN, 1),
        (6, Strategy.AUTO, Strategy.AUTO, 2),
    ],
)
async def test_batch_size_is_upper_bound_and_keeps_explicit_strategy(
    world: ApiProject, nodes: int, chosen: Strategy, used: Strategy, together: int
) -> None:
    groups, data = (NodeGroup(InstanceType.ESS, nodes),), Simulation(data_bytes=2**20, indices=1, speed=10_000)
    request = CreateClusterRequest(
        world.credentials.project_id, "many", OLD, groups, ("a", "b", "c"), "sim", chosen, simulation=data
    )
    world.cluster = await world.service.create_cluster(request)
    body = {"target_image_id": world.target.id, "upgrade_type": "cross", "agency": "a", "batch_size": 2}
    with structlog.testing.capture_logs() as logs:
        response = await world.call(
            "POST", world.get_cluster_path("/inst-type/all/image/upgrade"), body=body | {"indices_backup_check": False}
        )
    assert response.status_code == 200, response.text
    (task,) = (await world.service.list_tasks(world.cluster.id)).items
    assert (task.strategy, max(map(len, task.plan.batches))) == (used, together)
    warned = [line["reason"] for line in logs if line["log_level"] == "warning"]
    assert ["batch_size" in reason for reason in warned] == ([True] if together == 1 else [])


@pytest.mark.asyncio(loop_scope="session")
async def test_upgrade_type_same_refuses_a_patch_release(world: ApiProject) -> None:
    image = world.service.backend.get_image("opensearch:2.19.5")
    body = {"target_image_id": image.id, "upgrade_type": "same", "agency": "a", "indices_backup_check": False}
    response = await world.call("POST", world.get_cluster_path("/inst-type/all/image/upgrade"), body=body)
    assert "cross" in assert_error(response, 400, "CSS.0001")["error_msg"]
