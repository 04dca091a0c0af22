"""Tests for the CSS upgrade endpoints, using the real service and simulated clusters."""

import asyncio
from datetime import timedelta
from typing import Any
from uuid import uuid4

import pytest
import structlog

from shardlift.model import SubStep, Task, TaskKind, TaskStatus
from shardlift.model.requests import UpgradeRequest
from shardlift.server.css.schemas import UpgradeCoreBody
from tests.support.api.api_client import BASE, assert_error
from tests.support.api.api_project import NEW, ApiProject, add_cluster, make_api_project
from tests.support.clusters.samples import START

pytestmark = pytest.mark.asyncio(loop_scope="session")

UPGRADE = "/inst-type/all/image/upgrade"


def make_upgrade_body(world: ApiProject, **changes: Any) -> dict[str, Any]:
    """Return the body of an upgrade request. Pass `...` as a value to omit that field."""
    body = {
        "target_image_id": world.target.id,
        "upgrade_type": "cross",
        "indices_backup_check": False,
        "agency": "css_test_agency",
    }
    return {key: value for key, value in (body | changes).items() if value is not ...}


async def store_finished_task(world: ApiProject, status: TaskStatus = TaskStatus.FAILED, **more: Any) -> Task:
    return await world.store_task(status=status, ended_at=START + timedelta(hours=1), **more)


async def fetch_upgrade_details(world: ApiProject, **query: object) -> list[dict[str, Any]]:
    return (await world.call("GET", world.get_cluster_path("/upgrade/detail"), query)).json()["detailList"]


# Clusters


async def test_idle_cluster_detail_matches_list_entry(world: ApiProject) -> None:
    body = (await world.call("GET", world.get_cluster_path())).json()
    assert (body["status"], body["actions"], body["actionProgress"]) == ("200", [], {})
    assert [node["status"] for node in body["instances"]] == ["200"] * 3
    assert body["datastore"]["subVersion"] == world.service.backend.get_image(world.cluster.image_id).display_name
    assert body["instances"][0]["volume"]["size"] > 0
    clusters = f"/v1.0/{world.credentials.project_id}/clusters"
    assert (await world.call("GET", clusters)).json() == {"totalSize": 1, "clusters": [body]}
    assert (await world.call("GET", clusters, {"start": 2})).json() == {"totalSize": 1, "clusters": []}


async def test_cluster_name_instead_of_id_returns_404(world: ApiProject) -> None:
    """After a 404, clients fall back to searching the cluster list for the name."""
    path = f"/v1.0/{world.credentials.project_id}/clusters/{world.cluster.name}"
    assert_error(await world.call("GET", path, token=True), 404, "CSS.0016")


async def test_key_cannot_access_clusters_of_other_projects(world: ApiProject) -> None:
    other_cluster_id = (await make_api_project(world.api)).cluster.id
    for method, rest in (("GET", ""), ("GET", "/target/same/images"), ("POST", UPGRADE), ("PUT", "/upgrade/x/retry")):
        path = f"/v1.0/{world.credentials.project_id}/clusters/{other_cluster_id}{rest}"
        assert_error(await world.call(method, path, body=make_upgrade_body(world)), 403, "CSS.0015")


# Upgrade details


async def test_upgrade_details_are_paginated_newest_first(world: ApiProject) -> None:
    ids = [(await store_finished_task(world)).id for _ in range(12)][::-1]

    async def fetch_page_ids(**query: object) -> list[str]:
        return [detail["id"] for detail in await fetch_upgrade_details(world, **query)]

    assert await fetch_page_ids() == ids[:10]
    assert await fetch_page_ids(start=11) == await fetch_page_ids(offset=11) == ids[10:]
    assert await fetch_page_ids(start=3, limit=2) == await fetch_page_ids(offset=3, limit=2) == ids[2:4]
    assert await fetch_page_ids(start=13) == await fetch_page_ids(offset=1001) == []
    assert await fetch_page_ids(limit=1000, unknown="ignored") == ids


@pytest.mark.parametrize("name", ["start", "offset", "limit"])
async def test_pagination_error_identifies_invalid_parameter(world: ApiProject, name: str) -> None:
    for value in ("0", "-1", "1001" if name == "limit" else "99999999999", "x", "1.0", "", " 1", "1_0", "9" * 30):
        body = assert_error(
            await world.call("GET", world.get_cluster_path("/upgrade/detail"), {name: value}), 400, "CSS.0001"
        )
        assert name in body["error_msg"]
        assert ("whole number" in body["error_msg"]) != value.lstrip("-").isdecimal()


async def test_action_mode_filters_by_task_type(world: ApiProject) -> None:
    upgrade, move = await store_finished_task(world), await store_finished_task(world, kind=TaskKind.AZ_MIGRATION)
    assert [detail["id"] for detail in await fetch_upgrade_details(world)] == [upgrade.id]
    assert await fetch_upgrade_details(world) == await fetch_upgrade_details(world, action_mode="UPGRADING")
    moved = await fetch_upgrade_details(world, action_mode="AZ_MIGRATION")
    assert [detail["id"] for detail in moved] == [move.id]
    assert "imageInfo" not in moved[0]
    assert_error(
        await world.call("GET", world.get_cluster_path("/upgrade/detail"), {"action_mode": "OTHER"}), 400, "CSS.0001"
    )


# Images


async def test_css_lists_images_by_upgrade_type(world: ApiProject) -> None:
    path = world.get_cluster_path("/target/cross/images")
    listing = (await world.call("GET", path)).json()
    shown = [image["id"] for image in listing["imageInfoList"]]
    assert shown == [image.id for image in await world.service.list_targets(world.cluster.id, "cross")]
    assert (listing["needUploadUpgradePlugin"], listing["totalSize"], len(shown) > 2) == (False, len(shown), True)
    page = (await world.call("GET", path, {"offset": 1, "limit": 1})).json()
    assert (page["imageInfoList"], page["totalSize"]) == (listing["imageInfoList"][1:2], len(shown))
    assert (await world.call("GET", path, {"offset": 0})).json() == listing
    assert_error(await world.call("GET", path, {"offset": -1}), 400, "CSS.0001")
    assert (await world.call("GET", world.get_cluster_path("/target/crossEngine/images"))).json()["totalSize"] == 0
    assert_error(await world.call("GET", world.get_cluster_path("/target/sideways/images")), 400, "CSS.0001")


# Upgrade


async def test_task_is_running_when_upgrade_request_returns(world: ApiProject) -> None:
    response = await world.call(
        "POST", world.get_cluster_path(UPGRADE), body=make_upgrade_body(world, agency="a" * 64, unknown=[1])
    )
    assert (response.status_code, response.content) == (200, b"")
    (shown,) = await fetch_upgrade_details(world)
    assert (shown["status"], shown["agencyName"], shown["executeTimes"]) == ("RUNNING", "a" * 64, "1")
    assert None not in shown.values()
    assert not {"migrateParam", "finalAzInfoMap", "failMessage"} & set(shown)
    body = (await world.call("GET", world.get_cluster_path())).json()
    assert (body["actions"], body["actionProgress"]) == (["UPGRADING"], {"UPGRADING": "0%"})
    assert_error(
        await world.call("POST", world.get_cluster_path(UPGRADE), body=make_upgrade_body(world)), 409, "CSS.0011"
    )


async def test_backup_check_is_skipped_only_if_explicitly_disabled(world: ApiProject) -> None:
    for value in ("true", True, None, ...):
        response = await world.call(
            "POST", world.get_cluster_path(UPGRADE), body=make_upgrade_body(world, indices_backup_check=value)
        )
        assert "indices_backed_up: index-1: " in assert_error(response, 400, "CSS.0083")["error_msg"], value
    response = await world.call(
        "POST", world.get_cluster_path(UPGRADE), body=make_upgrade_body(world, indices_backup_check="false")
    )
    assert response.status_code == 200
    (task,) = (await world.service.list_tasks(world.cluster.id)).items
    assert task.plan.snapshot is None, "it also waives the snapshot"


async def test_check_load_is_alias_for_cluster_load_check(world: ApiProject) -> None:
    for changes, expected in (({"check_load": True}, True), ({"cluster_load_check": "true"}, True), ({}, False)):
        assert UpgradeCoreBody.model_validate(make_upgrade_body(world, **changes)).cluster_load_check is expected


@pytest.mark.slow
async def test_invalid_field_is_reported_even_if_cluster_is_busy(world: ApiProject) -> None:
    bad = {
        "target_image_id": (..., str(uuid4()), "\ud800", 7),
        "upgrade_type": (..., "sideways"),
        "indices_backup_check": ("yes", 1),
        "cluster_load_check": ([],),
        "check_load": ("no",),
        "batch_size": (0, "2", True),
        "agency": ("", "a" * 65, "white space", 5),
    }
    for tasks in (0, 1):
        for field, values in bad.items():
            for value in values if tasks else values[:1]:
                response = await world.call(
                    "POST", world.get_cluster_path(UPGRADE), body=make_upgrade_body(world, **{field: value})
                )
                body = assert_error(response, 400, "CSS.5130" if field == "agency" else "CSS.0001")
                assert field in body["error_msg"], value
        assert (await world.service.list_tasks(world.cluster.id)).total == tasks
        if not tasks:
            await world.start_upgrade()


async def test_missing_and_malformed_bodies_return_different_codes(world: ApiProject) -> None:
    for raw in (b"", b"null", b" \n"):
        assert_error(await world.call("POST", world.get_cluster_path(UPGRADE), raw=raw), 400, "CSS.0006")
    for raw in (b"{}", b"[]", b"{", b"\xff\xfe", b"[" * 100_000, b"1" * 5000):
        assert_error(await world.call("POST", world.get_cluster_path(UPGRADE), raw=raw), 400, "CSS.0001")


async def test_image_must_match_upgrade_type(world: ApiProject) -> None:
    assert_error(
        await world.call("POST", world.get_cluster_path(UPGRADE), body=make_upgrade_body(world, upgrade_type="same")),
        400,
        "CSS.0001",
    )


async def test_upgrade_of_single_node_type_is_rejected(world: ApiProject) -> None:
    path = world.get_cluster_path("/inst-type/ess-master/image/upgrade")
    assert_error(await world.call("POST", path, body=make_upgrade_body(world)), 400, "CSS.0076")


async def test_upgrade_detail_has_all_required_openapi_fields(world: ApiProject) -> None:
    await world.start_upgrade()
    document = (await world.api.send("GET", f"{BASE}/openapi.json", {})).json()
    required = set(document["components"]["schemas"]["UpgradeDetailInfo"]["required"])
    (shown,) = await fetch_upgrade_details(world)
    assert required <= shown.keys()
    assert shown.keys() - required == {"imageInfo"}, "a zone migration has no image"


# Retry and abort


async def send_retry(world: ApiProject, task_id: str, query: dict[str, str] | None = None, **more: Any) -> Any:
    return await world.call("PUT", world.get_cluster_path(f"/upgrade/{task_id}/retry"), query, **more)


@pytest.mark.parametrize("raw", [b"", b"{}", b"null", b'{"retry_mode": null}'])
async def test_duplicate_retry_requests_run_task_once(world: ApiProject, raw: bytes) -> None:
    task = await store_finished_task(world)
    responses = [
        *await asyncio.gather(*(send_retry(world, task.id, raw=raw) for _ in range(2))),
        await send_retry(world, task.id),
    ]
    assert [(response.status_code, response.content) for response in responses] == [(200, b"")] * 3
    (shown,) = await fetch_upgrade_details(world)
    assert (shown["status"], shown["executeTimes"]) == ("RUNNING", "2")


async def test_retry_and_abort_are_rejected_in_invalid_task_state(world: ApiProject) -> None:
    task = await store_finished_task(world, TaskStatus.SUCCESS)
    assert_error(await send_retry(world, task.id), 400, "CSS.5090")
    assert_error(await send_retry(world, task.id, {"retry_mode": "abort"}), 400, "CSS.5090")
    assert_error(await send_retry(world, (await world.start_upgrade()).id), 400, "CSS.5090")


@pytest.mark.parametrize("how", [{"query": {"retry_mode": "abort"}}, {"body": {"retry_mode": "abort"}}])
@pytest.mark.parametrize("status", [TaskStatus.RUNNING, TaskStatus.FAILED])
async def test_abort_is_idempotent(world: ApiProject, how: dict[str, Any], status: TaskStatus) -> None:
    task = await world.store_task(status=status)
    for _ in range(2):
        response = await send_retry(world, task.id, **how)
        assert (response.status_code, response.content) == (200, b"")
    assert (await world.service.load_task(task.id)).aborting
    assert_error(await send_retry(world, task.id), 400, "CSS.5090")


async def test_unknown_retry_mode_is_rejected(world: ApiProject) -> None:
    task = await store_finished_task(world)
    assert_error(await send_retry(world, task.id, {"retry_mode": "stop"}), 400, "CSS.0001")
    for raw in (b'{"retry_mode": "stop"}', b"[]"):
        assert_error(await send_retry(world, task.id, raw=raw), 400, "CSS.0001")
    assert await world.service.load_task(task.id) == task


async def test_retry_requires_task_of_same_cluster(world: ApiProject) -> None:
    other_task = await (await make_api_project(world.api)).start_upgrade()
    for task_id in (str(uuid4()), other_task.id, "no%00name", "%ff"):
        assert_error(await send_retry(world, task_id, {"retry_mode": "abort"}), 400, "CSS.0082")


# All responses


async def test_every_response_has_unique_request_id(world: ApiProject) -> None:
    ids = {
        (await world.call("GET", path)).headers["x-request-id"]
        for path in (world.get_cluster_path(), "/nowhere", "/docs")
    }
    assert len(ids) == 3


async def test_unsupported_endpoint_is_distinct_from_missing_cluster(world: ApiProject, wording) -> None:
    for path in (world.get_cluster_path("/ymls/template"), "/v2.0/p/clusters/c/rest", "/v3/auth/tokens"):
        assert path in assert_error(await world.call("GET", path), 400, "APIGW.0101")["error_msg"]
    response = await world.call("DELETE", world.get_cluster_path())
    assert assert_error(response, 405, "APIGW.0101")["error_msg"] == wording
    assert response.headers["allow"] == "GET, HEAD"
    for path in ("/nowhere", "/%00", "/docs/assets/no"):
        assert_error(await world.api.send("GET", BASE + path, {}), 404, "CSS.0016")


async def test_retry_of_running_task_suggests_waiting(world: ApiProject, wording) -> None:
    response = await world.call("PUT", world.get_cluster_path(f"/upgrade/{(await world.start_upgrade()).id}/retry"))
    assert assert_error(response, 400, "CSS.5090")["error_msg"] == wording


async def test_traceback_is_logged_but_not_sent_to_client(world: ApiProject, monkeypatch: pytest.MonkeyPatch) -> None:
    def crash(*_: object) -> None:
        raise ZeroDivisionError("the inside of things")

    monkeypatch.setattr(world.service, "upgrade", crash)  # no known request crashes the real method
    with structlog.testing.capture_logs() as lines:
        response = await world.call("POST", world.get_cluster_path(UPGRADE), body=make_upgrade_body(world))
    assert_error(response, 500, "CSS.0005")
    assert "inside" not in response.text
    assert response.headers["x-request-id"] in response.json()["error_msg"]
    crashed = next(line for line in lines if line["event"] == "request_crashed")
    assert crashed["log_level"] == "error"
    assert crashed["exc_info"]


@pytest.mark.slow
async def test_task_shows_queued_message_only_while_queued(world: ApiProject, wording) -> None:
    others = [
        await add_cluster(world.api, world.credentials, f"other-{at}", "az-a")
        for at in range(world.service.settings.project_clusters_max)
    ]
    ahead = [await world.service.upgrade(UpgradeRequest(cluster.id, NEW)) for cluster in others]
    await world.start_upgrade()
    queued = (await fetch_upgrade_details(world))[0]["currentNodeDetail"][0]["desc"]
    assert queued != SubStep.DATA_MIGRATION.desc
    assert queued == wording
    await world.service.pause(ahead[0].id)
    assert (await fetch_upgrade_details(world))[0]["currentNodeDetail"][0]["desc"] == SubStep.DATA_MIGRATION.desc
