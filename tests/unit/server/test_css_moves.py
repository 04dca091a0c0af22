"""Tests for zone migrations, replacements and restarts in the CSS API, including errors and repeated requests."""

import json
from typing import Any

import pytest

from shardlift.model import Task, TaskKind
from tests.support.api.api_client import assert_error
from tests.support.api.api_project import ApiProject, add_cluster, make_api_project

pytestmark = pytest.mark.asyncio(loop_scope="session")

MIGRATE = "/inst-type/ess/azmigrate"


def make_migration_body(**changes: Any) -> dict[str, Any]:
    """Return the body of a zone migration request. Pass `...` as a value to omit that field."""
    body = {"source_az": "az-a", "target_az": "az-c", "migrate_type": "az_migrate", "agency": "css_agency"}
    return {key: value for key, value in (body | {"indices_backup_check": False} | changes).items() if value is not ...}


async def load_single_task(world: ApiProject) -> Task:
    (task,) = (await world.service.list_tasks(world.cluster.id)).items
    return task


async def test_task_is_running_when_migration_request_returns(world: ApiProject) -> None:
    response = await world.call("POST", world.get_cluster_path(MIGRATE), body=make_migration_body())
    assert (response.status_code, response.content) == (200, b"")
    details = (
        await world.call("GET", world.get_cluster_path("/upgrade/detail"), {"action_mode": "AZ_MIGRATION"})
    ).json()
    (detail,) = details["detailList"]
    assert (detail["status"], detail["agencyName"], "imageInfo" in detail) == ("RUNNING", "css_agency", False)
    assert detail["migrateParam"] == (
        '{"instType":"ess","migrateType":"az_migrate","sourceAz":"az-a","targetAz":"az-c"}'
    )
    (zone, names), *others = json.loads(detail["finalAzInfoMap"]).items()
    assert (zone, sorted(names.split(",")), others) == ("az-c", [node.name for node in world.cluster.nodes], [])
    assert (await world.call("GET", world.get_cluster_path("/upgrade/detail"))).json() == {
        "totalSize": 0,
        "detailList": [],
    }
    shown = (await world.call("GET", world.get_cluster_path())).json()
    assert (shown["actions"], shown["actionProgress"]) == (["AZ_MIGRATION"], {"AZ_MIGRATION": "0%"})


@pytest.mark.slow
async def test_invalid_migration_is_reported_even_if_cluster_is_busy(world: ApiProject) -> None:
    for tasks in (0, 1):
        for inst_type, body, status, code in (
            ("ess", None, 400, "CSS.0006"),
            ("ess-warm", make_migration_body(), 400, "CSS.0076"),
            ("ess-cold", make_migration_body(), 400, "CSS.5140"),
            ("ess", make_migration_body(source_az="az-x"), 400, "CSS.5011"),
            ("ess", make_migration_body(target_az="az-a"), 400, "CSS.5011"),
            ("ess", make_migration_body(target_az="no zone!"), 400, "CSS.5011"),
            ("ess", make_migration_body(target_az="az-z"), 404, "CSS.5012"),
            ("ess", make_migration_body(target_az=...), 400, "CSS.0001"),
            ("ess", make_migration_body(migrate_type="walk"), 400, "CSS.0001"),
            ("ess", make_migration_body(agency="no agency!"), 400, "CSS.5130"),
            ("ess", make_migration_body(indices_backup_check="maybe"), 400, "CSS.0001"),
        ):
            response = await world.call("POST", world.get_cluster_path(f"/inst-type/{inst_type}/azmigrate"), body=body)
            assert_error(response, status, code)
        assert (await world.service.list_tasks(world.cluster.id)).total == tasks
        if not tasks:
            assert (await world.call("POST", world.get_cluster_path("/restart"))).status_code == 200


async def test_target_zone_must_be_configured_or_used_in_project(world: ApiProject, wording) -> None:
    await make_api_project(world.api, "az-d")
    response = await world.call("POST", world.get_cluster_path(MIGRATE), body=make_migration_body(target_az="az-d"))
    message = assert_error(response, 404, "CSS.5012")["error_msg"]
    assert "az-c" in message
    assert message == wording
    await add_cluster(world.api, world.credentials, "films", "az-d")
    assert (
        await world.call("POST", world.get_cluster_path(MIGRATE), body=make_migration_body(target_az="az-d"))
    ).status_code == 200


async def test_node_replacement_is_idempotent(world: ApiProject) -> None:
    _, second, third = world.cluster.nodes
    for _ in range(2):
        query = {"migrateData": "false", "agency": "css_agency"}
        response = await world.call("PUT", world.get_cluster_path(f"/instance/{second.id}/replace"), query)
        assert (response.status_code, response.content) == (200, b"")
    task = await load_single_task(world)
    assert (task.kind, task.total, task.agency) == (TaskKind.REPLACING, (second.name,), "css_agency")
    assert not task.plan.nodes[0].drained
    assert_error(await world.call("PUT", world.get_cluster_path(f"/instance/{third.id}/replace")), 409, "CSS.0011")


async def test_invalid_replacement_returns_documented_error(world: ApiProject) -> None:
    first = world.cluster.nodes[0].id
    for node, query, status, code in (
        ("0c3a4b1e-0000-4000-8000-000000000000", {}, 404, "CSS.0022"),
        ("x", {}, 404, "CSS.0022"),
        (first, {"migrateData": "perhaps"}, 400, "CSS.0001"),
        (first, {"agency": "no agency!"}, 400, "CSS.5130"),
    ):
        assert_error(await world.call("PUT", world.get_cluster_path(f"/instance/{node}/replace"), query), status, code)


@pytest.mark.parametrize("version", ["v1.0", "v2.0"])
@pytest.mark.parametrize("word", ["restart", "rolling_restart", "rolling-restart"])
async def test_all_restart_path_variants_are_accepted(world: ApiProject, version: str, word: str) -> None:
    path = world.get_cluster_path(f"/{word}").replace("/v1.0/", f"/{version}/")
    node = world.cluster.nodes[2]
    response = await world.call("POST", path, body={"type": "node", "value": node.id})
    assert (response.status_code, response.content) == (200, b"")
    assert (await load_single_task(world)).total == (node.name,)
    assert (await world.call("GET", world.get_cluster_path())).json()["actions"] == ["REBOOTING"]
    assert_error(await world.call("POST", path), 409, "CSS.0011")


async def test_restart_without_body_restarts_all_nodes(world: ApiProject) -> None:
    for body in ({"type": "rack"}, {"value": "warm"}, {"type": "node", "value": "x"}, {"value": ""}):
        assert_error(await world.call("POST", world.get_cluster_path("/restart"), body=body), 400, "CSS.0001")
    assert (await world.call("POST", world.get_cluster_path("/restart"))).status_code == 200
    assert len((await load_single_task(world)).total) == 3
