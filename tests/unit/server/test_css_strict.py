"""Tests for the CSS restrictions that the strict emulator enforces without a running task."""

from dataclasses import replace

import pytest

from shardlift.model.requests import MigrateRequest
from shardlift.server.css import strict
from shardlift.server.errors import ApiError
from tests.support.api.api_client import assert_error
from tests.support.api.api_project import ApiProject
from tests.support.clusters.samples import make_cluster, make_image

CLUSTER = make_cluster("project", make_image("2.19.4"))
ONE_ZONE = replace(CLUSTER, nodes=tuple(replace(node, zone="a") for node in CLUSTER.nodes))


@pytest.mark.parametrize(
    ("target", "inst_type", "expected"),
    [
        ("a,b,c,d", "all", "at most 3 zones"),
        ("a,b,c", "ess", "inst_type all"),
        ("a,b", "all", "two data nodes in each"),
    ],
)
def test_multi_zone_change_enforces_css_restrictions(target: str, inst_type: str, expected: str) -> None:
    request = MigrateRequest(ONE_ZONE.id, "a", "a,b,c", "all", "multi_az_change")
    strict.check_zones(ONE_ZONE, request)
    with pytest.raises(ApiError, match=expected):
        strict.check_zones(ONE_ZONE, replace(request, target=target, inst_type=inst_type))


@pytest.mark.asyncio(loop_scope="session")
async def test_only_strict_emulator_checks_load_by_default(world: ApiProject) -> None:
    for node in world.service.backend.simulated.get(world.cluster.id).world.nodes.values():
        node.load_1m = 50.0
    body = {"target_image_id": world.target.id, "upgrade_type": "cross", "indices_backup_check": False, "agency": "a"}
    path = world.get_cluster_path("/inst-type/all/image/upgrade")
    world.api.app.state.strict = True
    try:
        assert "load" in assert_error(await world.call("POST", path, body=body), 412, "CSS.0078")["error_msg"]
    finally:
        world.api.app.state.strict = False
    (await world.call("POST", path, body=body)).raise_for_status()
