"""Tests for snapshot restores through both APIs and the web UI: target clusters, errors and audit records."""

from __future__ import annotations

import pytest

from shardlift.access.sessions import Role
from tests.support.api.api_client import assert_error
from tests.support.api.api_world import NEW, World, add_cluster, make_world
from tests.support.api.css_snapshots import LIST, TAKE, taken
from tests.support.api.web_sessions import csrf_of, signed_in

pytestmark = pytest.mark.asyncio(loop_scope="session")

COPY = {"renamePattern": "index-(.+)", "renameReplacement": "copy-$1"}


async def test_a_snapshot_returns_into_another_cluster_of_the_project(world: World) -> None:
    spare = await add_cluster(world.api, world.mine, "spare", "az-a", image=NEW)
    path = world.path(f"{TAKE}/{(await taken(world, 'saved'))['id']}/restore")
    answer = await world.call("POST", path, body={"targetCluster": spare.id, **COPY})
    assert (answer.status_code, answer.content) == (201, b"")
    while (found := (await world.call("GET", "/api/v1/clusters/spare/restores")).json())["restores"][0]["indices"][0][
        "left"
    ]:
        assert found["restores"][0]["status"] == "RUNNING"
    assert (found["indices"], found["restores"][0]["status"]) == (["copy-1", "index-1"], "SUCCESS")
    assert (await world.call("GET", "/api/v1/clusters/books/restores")).json()["restores"] == []
    assert (await world.call("GET", world.path(LIST))).json()["backups"][0]["restoreStatus"] == ""
    records = (await world.call("GET", "/api/v1/audit")).json()["records"]
    (record,) = (one for one in records if one["action"] == "snapshot.restore")
    assert (record["cluster_id"], record["subject"]) == (spare.id, "books/saved")

    await world.call("POST", "/api/v1/clusters/spare/snapshots", body={"name": "newer"})
    back = "/api/v1/clusters/spare/snapshots/newer/restore"
    while (answer := await world.call("POST", back, body={"into": "books", "rename": "new-*"})).status_code == 409:
        assert "is still running" in answer.text
    assert (answer.status_code, "books runs OpenSearch 2.19.4, which cannot read it" in answer.text) == (412, True)


async def test_each_wrong_restore_has_its_error(world: World) -> None:
    path, good = (
        world.path(f"{TAKE}/{(await taken(world, 'saved'))['id']}/restore"),
        {"target_cluster": world.cluster.id},
    )
    theirs = (await make_world(world.api)).cluster.id
    for body, status, code in (
        (None, 400, "CSS.0006"),
        (COPY, 400, "CSS.0001"),
        (good, 400, "CSS.5140"),
        (good | COPY | {"replace_exist_indices": True}, 400, "CSS.5140"),
        (good | COPY | {"indices": "missing"}, 400, "CSS.0001"),
        (good | COPY | {"renamePattern": "(a+)+"}, 400, "CSS.0001"),
        (COPY | {"target_cluster": theirs}, 403, "CSS.0015"),
    ):
        assert_error(await world.call("POST", path, body=body), status, code)
    assert_error(await world.call("POST", world.path(f"{TAKE}/none/restore"), body=good), 404, "CSS.0016")
    native = "/api/v1/clusters/books/snapshots/saved/restore"
    assert (await world.call("POST", native, body={"into": theirs, "rename": "new-*"})).status_code == 404
    assert (await world.call("POST", native, body={"rename": "New *"})).json()["field"] == "rename"
    assert (await world.call("GET", "/api/v1/clusters/books/restores")).json()["indices"] == ["index-1"]


async def test_the_page_keeps_a_refused_form_and_shows_the_restore_on_its_target(world: World) -> None:
    spare = await add_cluster(world.api, world.mine, "spare", "az-a")
    await taken(world, "saved")
    async with signed_in(world, Role.OPERATOR, world.mine.project_id) as client:
        form = {"csrf": csrf_of(await client.get("/clusters/books/snapshots")), "snapshot": "saved", "into": spare.id}
        refused = await client.post("/clusters/books/restore", data=form)
        assert (refused.status_code, "index-1 is an index" in refused.text) == (412, True)
        assert f'value="{spare.id}" selected' in refused.text
        wrong = await client.post("/clusters/books/restore", data=form | {"chosen": "index_1", "rename": "old-*"})
        assert 'id="error-chosen"' in wrong.text
        begun = await client.post("/clusters/books/restore", data=form | {"rename": "old-*"})
        assert begun.headers["location"] == f"/clusters/{spare.id}/snapshots"
        page = await client.get(begun.headers["location"])
        assert f"1 index from the snapshot saved into {spare.name}. old-index-1." in page.text


async def test_an_administrator_replaces_an_index_through_css(world: World) -> None:
    path = world.path(f"{TAKE}/{(await taken(world, 'saved'))['id']}/restore")
    world.mine = await world.service.keys.create(world.mine.project_id, administrator=True)
    answer = await world.call("POST", path, body={"target_cluster": world.cluster.id, "replace_exist_indices": "true"})
    assert (answer.status_code, answer.content) == (201, b"")
    backups = (await world.call("GET", world.path(LIST))).json()["backups"]
    assert [(one["name"].partition("-")[0], bool(one["restoreStatus"])) for one in backups] == [
        ("before", False),
        ("saved", True),
    ]


async def test_an_error_offers_the_same_command_in_the_api_and_the_web_ui(world: World) -> None:
    error = (await world.call("GET", "/api/v1/clusters/books/comparisons/last")).json()
    assert error["commands"] == ["shardlift compare books --to VERSION"]
    async with signed_in(world, Role.OPERATOR, world.mine.project_id) as client:
        page = await client.get("/clusters/books/comparisons/last/report", headers={"Accept": "text/html"})
    assert (page.status_code, page.text.count("data-copy")) == (404, 1)
