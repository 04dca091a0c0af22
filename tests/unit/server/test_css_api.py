"""Tests for the CSS upgrade endpoints, using the real service and simulated clusters."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from typing import Any
from uuid import uuid4

import pytest
import structlog

from shardlift.model import Task, TaskKind, TaskStatus
from shardlift.model.requests import UpgradeRequest
from shardlift.server.css.schemas import UpgradeCoreBody
from tests.support.api.api_client import BASE, assert_error
from tests.support.api.api_world import NEW, World, add_cluster, make_world
from tests.support.clusters.samples import START

pytestmark = pytest.mark.asyncio(loop_scope="session")

UPGRADE = "/inst-type/all/image/upgrade"


def asked(world: World, **changes: Any) -> dict[str, Any]:
    """Return the body of an upgrade request. Pass `...` as a value to omit that field."""
    body = {
        "target_image_id": world.target.id,
        "upgrade_type": "cross",
        "indices_backup_check": False,
        "agency": "css_test_agency",
    }
    return {key: value for key, value in (body | changes).items() if value is not ...}


async def ended(world: World, status: TaskStatus = TaskStatus.FAILED, **more: Any) -> Task:
    return await world.keep(status=status, ended_at=START + timedelta(hours=1), **more)


async def details(world: World, **query: object) -> list[dict[str, Any]]:
    return (await world.call("GET", world.path("/upgrade/detail"), query)).json()["detailList"]


# Clusters


async def test_an_idle_cluster_is_the_same_alone_and_in_the_list(world: World) -> None:
    body = (await world.call("GET", world.path())).json()
    assert (body["status"], body["actions"], body["actionProgress"]) == ("200", [], {})
    assert [node["status"] for node in body["instances"]] == ["200"] * 3
    assert body["datastore"]["subVersion"] == world.service.backend.image(world.cluster.image_id).display_name
    assert body["instances"][0]["volume"]["size"] > 0
    clusters = f"/v1.0/{world.mine.project_id}/clusters"
    assert (await world.call("GET", clusters)).json() == {"totalSize": 1, "clusters": [body]}
    assert (await world.call("GET", clusters, {"start": 2})).json() == {"totalSize": 1, "clusters": []}


async def test_a_name_in_place_of_an_id_is_not_found(world: World) -> None:
    """After a 404, clients fall back to searching the cluster list for the name."""
    path = f"/v1.0/{world.mine.project_id}/clusters/{world.cluster.name}"
    assert_error(await world.call("GET", path, token=True), 404, "CSS.0016")


async def test_a_key_cannot_use_clusters_of_other_projects(world: World) -> None:
    theirs = (await make_world(world.api)).cluster.id
    for method, rest in (("GET", ""), ("GET", "/target/same/images"), ("POST", UPGRADE), ("PUT", "/upgrade/x/retry")):
        path = f"/v1.0/{world.mine.project_id}/clusters/{theirs}{rest}"
        assert_error(await world.call(method, path, body=asked(world)), 403, "CSS.0015")


# Upgrade details


async def test_details_are_paged_by_item_newest_first(world: World) -> None:
    ids = [(await ended(world)).id for _ in range(12)][::-1]

    async def page(**query: object) -> list[str]:
        return [one["id"] for one in await details(world, **query)]

    assert await page() == ids[:10]
    assert await page(start=11) == await page(offset=11) == ids[10:]
    assert await page(start=3, limit=2) == await page(offset=3, limit=2) == ids[2:4]
    assert await page(start=13) == await page(offset=1001) == []
    assert await page(limit=1000, unknown="ignored") == ids


@pytest.mark.parametrize("name", ["start", "offset", "limit"])
async def test_the_error_of_a_bad_page_names_the_parameter(world: World, name: str) -> None:
    for value in ("0", "-1", "1001" if name == "limit" else "99999999999", "x", "1.0", "", " 1", "1_0", "9" * 30):
        body = assert_error(await world.call("GET", world.path("/upgrade/detail"), {name: value}), 400, "CSS.0001")
        assert name in body["error_msg"]
        assert ("whole number" in body["error_msg"]) != value.lstrip("-").isdecimal()


async def test_action_mode_selects_the_kind(world: World) -> None:
    upgrade, move = await ended(world), await ended(world, kind=TaskKind.AZ_MIGRATION)
    assert [one["id"] for one in await details(world)] == [upgrade.id]
    assert await details(world) == await details(world, action_mode="UPGRADING")
    moved = await details(world, action_mode="AZ_MIGRATION")
    assert [one["id"] for one in moved] == [move.id]
    assert "imageInfo" not in moved[0]
    assert_error(await world.call("GET", world.path("/upgrade/detail"), {"action_mode": "OTHER"}), 400, "CSS.0001")


# Images


async def test_css_lists_images_by_upgrade_type(world: World) -> None:
    path = world.path("/target/cross/images")
    every = (await world.call("GET", path)).json()
    shown = [one["id"] for one in every["imageInfoList"]]
    assert shown == [image.id for image in await world.service.targets(world.cluster.id, "cross")]
    assert (every["needUploadUpgradePlugin"], every["totalSize"], len(shown) > 2) == (False, len(shown), True)
    page = (await world.call("GET", path, {"offset": 1, "limit": 1})).json()
    assert (page["imageInfoList"], page["totalSize"]) == (every["imageInfoList"][1:2], len(shown))
    assert (await world.call("GET", path, {"offset": 0})).json() == every
    assert_error(await world.call("GET", path, {"offset": -1}), 400, "CSS.0001")
    assert (await world.call("GET", world.path("/target/crossEngine/images"))).json()["totalSize"] == 0
    assert_error(await world.call("GET", world.path("/target/sideways/images")), 400, "CSS.0001")


# Upgrade


async def test_the_task_runs_before_the_upgrade_call_answers(world: World) -> None:
    answer = await world.call("POST", world.path(UPGRADE), body=asked(world, agency="a" * 64, unknown=[1]))
    assert (answer.status_code, answer.content) == (200, b"")
    (shown,) = await details(world)
    assert (shown["status"], shown["agencyName"], shown["executeTimes"]) == ("RUNNING", "a" * 64, "1")
    assert None not in shown.values()
    assert not {"migrateParam", "finalAzInfoMap", "failMessage"} & set(shown)
    body = (await world.call("GET", world.path())).json()
    assert (body["actions"], body["actionProgress"]) == (["UPGRADING"], {"UPGRADING": "0%"})
    assert_error(await world.call("POST", world.path(UPGRADE), body=asked(world)), 409, "CSS.0011")


async def test_only_an_explicit_no_skips_the_backup_check(world: World) -> None:
    for wish in ("true", True, None, ...):
        answer = await world.call("POST", world.path(UPGRADE), body=asked(world, indices_backup_check=wish))
        assert "indices_backed_up: index-1: " in assert_error(answer, 400, "CSS.0083")["error_msg"], wish
    answer = await world.call("POST", world.path(UPGRADE), body=asked(world, indices_backup_check="false"))
    assert answer.status_code == 200


async def test_the_load_check_has_two_names(world: World) -> None:
    for changes, expected in (({"check_load": True}, True), ({"cluster_load_check": "true"}, True), ({}, False)):
        assert UpgradeCoreBody.model_validate(asked(world, **changes)).cluster_load_check is expected


async def test_the_error_names_a_bad_field_even_if_the_cluster_is_busy(world: World) -> None:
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
                answer = await world.call("POST", world.path(UPGRADE), body=asked(world, **{field: value}))
                body = assert_error(answer, 400, "CSS.5130" if field == "agency" else "CSS.0001")
                assert field in body["error_msg"], value
        assert (await world.service.tasks(world.cluster.id)).total == tasks
        if not tasks:
            await world.upgrade()


async def test_a_missing_body_and_a_broken_one_have_different_errors(world: World) -> None:
    for raw in (b"", b"null", b" \n"):
        assert_error(await world.call("POST", world.path(UPGRADE), raw=raw), 400, "CSS.0006")
    for raw in (b"{}", b"[]", b"{", b"\xff\xfe", b"[" * 100_000, b"1" * 5000):
        assert_error(await world.call("POST", world.path(UPGRADE), raw=raw), 400, "CSS.0001")


async def test_an_image_of_another_upgrade_type_is_refused(world: World) -> None:
    assert_error(await world.call("POST", world.path(UPGRADE), body=asked(world, upgrade_type="same")), 400, "CSS.0001")


async def test_only_all_nodes_can_be_upgraded(world: World) -> None:
    path = world.path("/inst-type/ess-master/image/upgrade")
    assert_error(await world.call("POST", path, body=asked(world)), 400, "CSS.0076")


async def test_each_task_has_the_fields_that_the_document_requires(world: World) -> None:
    await world.upgrade()
    document = (await world.api.send("GET", f"{BASE}/openapi.json", {})).json()
    required = set(document["components"]["schemas"]["UpgradeDetailInfo"]["required"])
    (shown,) = await details(world)
    assert required <= shown.keys()
    assert shown.keys() - required == {"imageInfo"}, "a change of zones has none"


# Retry and abort


async def retry(world: World, task_id: str, query: dict[str, str] | None = None, **more: Any) -> Any:
    return await world.call("PUT", world.path(f"/upgrade/{task_id}/retry"), query, **more)


@pytest.mark.parametrize("raw", [b"", b"{}", b"null", b'{"retry_mode": null}'])
async def test_a_retry_sent_twice_runs_once(world: World, raw: bytes) -> None:
    task = await ended(world)
    answers = [*await asyncio.gather(*(retry(world, task.id, raw=raw) for _ in range(2))), await retry(world, task.id)]
    assert [(answer.status_code, answer.content) for answer in answers] == [(200, b"")] * 3
    (shown,) = await details(world)
    assert (shown["status"], shown["executeTimes"]) == ("RUNNING", "2")


async def test_a_task_that_did_not_fail_can_be_neither_retried_nor_aborted(world: World) -> None:
    task = await ended(world, TaskStatus.SUCCESS)
    assert_error(await retry(world, task.id), 400, "CSS.5090")
    assert_error(await retry(world, task.id, {"retry_mode": "abort"}), 400, "CSS.5090")
    assert_error(await retry(world, (await world.upgrade()).id), 400, "CSS.5090")


@pytest.mark.parametrize("how", [{"query": {"retry_mode": "abort"}}, {"body": {"retry_mode": "abort"}}])
@pytest.mark.parametrize("status", [TaskStatus.RUNNING, TaskStatus.FAILED])
async def test_an_abort_may_be_sent_twice(world: World, how: dict[str, Any], status: TaskStatus) -> None:
    task = await world.keep(status=status)
    for _ in range(2):
        answer = await retry(world, task.id, **how)
        assert (answer.status_code, answer.content) == (200, b"")
    assert (await world.service.task(task.id)).aborting
    assert_error(await retry(world, task.id), 400, "CSS.5090")


async def test_another_retry_mode_is_refused(world: World) -> None:
    task = await ended(world)
    assert_error(await retry(world, task.id, {"retry_mode": "stop"}), 400, "CSS.0001")
    for raw in (b'{"retry_mode": "stop"}', b"[]"):
        assert_error(await retry(world, task.id, raw=raw), 400, "CSS.0001")
    assert await world.service.task(task.id) == task


async def test_a_retry_needs_a_task_of_this_cluster(world: World) -> None:
    theirs = await (await make_world(world.api)).upgrade()
    for task_id in (str(uuid4()), theirs.id, "no%00name", "%ff"):
        assert_error(await retry(world, task_id, {"retry_mode": "abort"}), 400, "CSS.0082")


# All responses


async def test_every_answer_has_its_own_request_id(world: World) -> None:
    ids = {(await world.call("GET", path)).headers["x-request-id"] for path in (world.path(), "/nowhere", "/docs")}
    assert len(ids) == 3


async def test_a_call_that_shardlift_lacks_does_not_look_like_a_missing_cluster(world: World) -> None:
    for path in (world.path("/ymls/template"), "/v2.0/p/clusters/c/rest", "/v3/auth/tokens"):
        assert path in assert_error(await world.call("GET", path), 400, "APIGW.0101")["error_msg"]
    answer = await world.call("DELETE", world.path())
    assert "does not support this call" in assert_error(answer, 405, "APIGW.0101")["error_msg"]
    assert answer.headers["allow"] == "GET"
    for path in ("/nowhere", "/%00", "/docs/assets/no"):
        assert_error(await world.api.send("GET", BASE + path, {}), 404, "CSS.0016")


async def test_a_retry_of_a_running_task_advises_to_wait(world: World) -> None:
    answer = await world.call("PUT", world.path(f"/upgrade/{(await world.upgrade()).id}/retry"))
    assert assert_error(answer, 400, "CSS.5090")["error_msg"].endswith("Wait for it to finish.")


async def test_only_the_log_has_the_traceback_of_a_bug(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    def crash(*_: object) -> None:
        raise ZeroDivisionError("the inside of things")

    monkeypatch.setattr(world.service, "upgrade", crash)  # no known request crashes the real method
    with structlog.testing.capture_logs() as lines:
        answer = await world.call("POST", world.path(UPGRADE), body=asked(world))
    assert_error(answer, 500, "CSS.0005")
    assert "inside" not in answer.text
    assert answer.headers["x-request-id"] in answer.json()["error_msg"]
    crashed = next(line for line in lines if line["event"] == "request_crashed")
    assert crashed["log_level"] == "error"
    assert crashed["exc_info"]


async def test_a_task_says_that_it_waits_for_its_turn_until_it_does_not(world: World) -> None:
    others = [
        await add_cluster(world.api, world.mine, f"other-{at}", "az-a")
        for at in range(world.service.settings.project_clusters_max)
    ]
    ahead = [await world.service.upgrade(UpgradeRequest(one.id, NEW)) for one in others]
    await world.upgrade()
    assert "Waiting for its turn" in (await details(world))[0]["currentNodeDetail"][0]["desc"]
    await world.service.pause(ahead[0].id)
    assert "Waiting for its turn" not in (await details(world))[0]["currentNodeDetail"][0]["desc"]
