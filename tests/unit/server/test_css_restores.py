"""Tests for snapshot restores through both APIs and the web UI: target clusters, errors and audit records."""

import re

import pytest

from shardlift.access.sessions import Role
from tests.support.api.api_client import assert_error
from tests.support.api.api_project import NEW, ApiProject, add_cluster, make_api_project
from tests.support.api.css_snapshots import LIST, TAKE, take_css_snapshot
from tests.support.api.web_sessions import extract_csrf_token, open_web_session

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="session")]

COPY = {"renamePattern": "index-(.+)", "renameReplacement": "copy-$1"}


async def test_snapshot_is_restored_into_another_cluster_in_project(world: ApiProject, wording) -> None:
    spare = await add_cluster(world.api, world.credentials, "spare", "az-a", image=NEW)
    path = world.get_cluster_path(f"{TAKE}/{(await take_css_snapshot(world, 'saved'))['id']}/restore")
    response = await world.call("POST", path, body={"targetCluster": spare.id, **COPY})
    assert (response.status_code, response.content) == (201, b"")
    while (listing := (await world.call("GET", "/api/v1/clusters/spare/restores")).json())["restores"][0]["indices"][0][
        "left"
    ]:
        assert listing["restores"][0]["status"] == "RUNNING"
    assert (listing["indices"], listing["restores"][0]["status"]) == (["copy-1", "index-1"], "SUCCESS")
    assert (await world.call("GET", "/api/v1/clusters/books/restores")).json()["restores"] == []
    assert (await world.call("GET", world.get_cluster_path(LIST))).json()["backups"][0]["restoreStatus"] == ""
    records = (await world.call("GET", "/api/v1/audit")).json()["records"]
    (record,) = (entry for entry in records if entry["action"] == "snapshot.restore")
    assert (record["cluster_id"], record["subject"]) == (spare.id, "books/saved")

    await world.call("POST", "/api/v1/clusters/spare/snapshots", body={"name": "newer"})
    restore_path = "/api/v1/clusters/spare/snapshots/newer/restore"
    while (
        response := await world.call("POST", restore_path, body={"into": "books", "rename": "new-*"})
    ).status_code == 409:
        assert (response.json()["error"], "newer" in response.json()["message"]) == ("busy", True)
    assert (response.status_code, "OpenSearch 2.19.4" in response.text) == (412, True)
    assert response.json()["message"] == wording


async def test_invalid_restore_returns_documented_error(world: ApiProject) -> None:
    path, valid = (
        world.get_cluster_path(f"{TAKE}/{(await take_css_snapshot(world, 'saved'))['id']}/restore"),
        {"target_cluster": world.cluster.id},
    )
    other_cluster_id = (await make_api_project(world.api)).cluster.id
    for body, status, code in (
        (None, 400, "CSS.0006"),
        (COPY, 400, "CSS.0001"),
        (valid, 400, "CSS.5140"),
        (valid | COPY | {"replace_exist_indices": True}, 400, "CSS.5140"),
        (valid | COPY | {"indices": "missing"}, 400, "CSS.0001"),
        (valid | COPY | {"renamePattern": "(a+)+"}, 400, "CSS.0001"),
        (COPY | {"target_cluster": other_cluster_id}, 403, "CSS.0015"),
    ):
        assert_error(await world.call("POST", path, body=body), status, code)
    assert_error(await world.call("POST", world.get_cluster_path(f"{TAKE}/none/restore"), body=valid), 404, "CSS.0016")
    native = "/api/v1/clusters/books/snapshots/saved/restore"
    assert (await world.call("POST", native, body={"into": other_cluster_id, "rename": "new-*"})).status_code == 404
    assert (await world.call("POST", native, body={"rename": "New *"})).json()["field"] == "rename"
    assert (await world.call("GET", "/api/v1/clusters/books/restores")).json()["indices"] == ["index-1"]


async def test_restore_form_keeps_input_on_error_and_redirects_to_target(world: ApiProject, wording) -> None:
    spare = await add_cluster(world.api, world.credentials, "spare", "az-a")
    await take_css_snapshot(world, "saved")
    async with open_web_session(world, Role.OPERATOR, world.credentials.project_id) as client:
        form = {
            "csrf": extract_csrf_token(await client.get("/clusters/books/snapshots")),
            "snapshot": "saved",
            "into": spare.id,
        }
        refused = await client.post("/clusters/books/restore", data=form)
        (alert,) = re.findall(r'class="error" role="alert">(.*?)</p>', refused.text)
        assert (refused.status_code, "index-1" in alert) == (412, True)
        assert alert == wording
        assert f'value="{spare.id}" selected' in refused.text
        invalid = await client.post("/clusters/books/restore", data=form | {"chosen": "index_1", "rename": "old-*"})
        assert 'id="error-chosen"' in invalid.text
        started = await client.post("/clusters/books/restore", data=form | {"rename": "old-*"})
        assert started.headers["location"] == f"/clusters/{spare.id}/snapshots"
        page = await client.get(started.headers["location"])
        restore = re.search(r'id="restores".*?<span>(.*?)</span>', page.text, re.DOTALL)[1]
        assert {"1", "saved", spare.name, "old-index-1"} <= set(re.findall(r"[\w-]+", restore))


async def test_administrator_can_replace_index_through_css_api(world: ApiProject) -> None:
    path = world.get_cluster_path(f"{TAKE}/{(await take_css_snapshot(world, 'saved'))['id']}/restore")
    world.credentials = await world.service.keys.create(world.credentials.project_id, administrator=True)
    response = await world.call(
        "POST", path, body={"target_cluster": world.cluster.id, "replace_exist_indices": "true"}
    )
    assert (response.status_code, response.content) == (201, b"")
    backups = (await world.call("GET", world.get_cluster_path(LIST))).json()["backups"]
    assert [(backup["name"].partition("-")[0], bool(backup["restoreStatus"])) for backup in backups] == [
        ("before", False),
        ("saved", True),
    ]


async def test_error_suggests_same_command_in_api_and_web_ui(world: ApiProject) -> None:
    error = (await world.call("GET", "/api/v1/clusters/books/comparisons/last")).json()
    assert error["commands"] == ["shardlift compare books --to VERSION"]
    async with open_web_session(world, Role.OPERATOR, world.credentials.project_id) as client:
        page = await client.get("/clusters/books/comparisons/last/report", headers={"Accept": "text/html"})
    assert (page.status_code, page.text.count("data-copy")) == (404, 1)
