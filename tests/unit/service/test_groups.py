"""Tests for group upgrades in the web UI and the native API. No task runner is active unless a test starts one."""

from __future__ import annotations

import re
from dataclasses import replace

import pytest

from shardlift.errors import UsageError
from shardlift.model import PlannedHop, Severity
from shardlift.model.requests import UpgradeRequest
from shardlift.server.native.groups import GroupBody
from shardlift.server.web.views.overview import overview
from shardlift.service.tasks.groups import Checked
from shardlift.summary import standings
from shardlift.summary.of_group import checked_line
from shardlift.work.checking.reports import HopReport
from tests.support.api.api_world import NEW, World, add_cluster, make_world
from tests.support.api.page_client import with_token

pytestmark = pytest.mark.asyncio(loop_scope="session")


def words(html: str) -> str:
    return " ".join(re.sub("<[^>]*>", " ", html.partition("<main")[2]).split())


async def test_the_page_takes_an_order_hides_no_missing_snapshot_and_then_shows_the_progress(world: World) -> None:
    books, staging = world.cluster, await add_cluster(world.api, world.mine, "staging", "a")
    mail = await add_cluster(world.api, world.mine, "mail", "a", image="opensearch:3.8.0")
    browser, ticks = (
        await with_token(world.api, world.mine.token),
        {f"cluster:{one.id}": "yes" for one in (books, staging)},
    )
    job = await browser.press("/groups/checks", image=NEW, **ticks, **{f"cluster:{mail.id}": "yes"})
    group_id = job.headers["location"].rpartition("/")[2]
    await world.service.operations.show_own(group_id, 60)
    here = f"/groups/{group_id}"
    checked = words((await browser.get(here)).text)
    assert "2 of 3 clusters can be upgraded to OpenSearch 3.4.0 now" in checked
    assert (checked.count("No index is in a snapshot."), "mail Fix first:" in checked) == (2, True)

    for typed, said in (("1", "Both books and staging have position 1"), ("last", "is not a valid position")):
        answer = await browser.press(here, **ticks, **{f"place:{books.id}": typed, f"place:{staging.id}": "1"})
        assert (answer.status_code, said in answer.text) == (400, True)
    order = {f"place:{books.id}": "10", f"place:{staging.id}": "9"}
    assert (await browser.press(here, **ticks, **order)).headers["location"] == here
    begun = words((await browser.get(here)).text)
    assert "staging is about to be upgraded to OpenSearch 3.4.0" in begun
    assert ("books Starts after staging" in begun, "Start in this order" in begun) == (True, False)
    assert (await browser.press(here, **ticks, **order)).status_code == 400

    await world.service.upgrade_paths.abort(books)
    found = (await world.call("GET", f"/api/v1{here}", token=True)).json()
    assert (found["status"], found["clusters"][1]["text"]) == ("RUNNING", "Unchanged")
    assert [one["route"]["group_id"] for one in found["clusters"]] == [group_id] * 2
    await world.service.upgrade_paths.abort(staging)
    assert (await world.call("GET", f"/api/v1{here}", token=True)).json()["status"] == "ABORTED"


async def test_the_line_of_a_cluster_names_the_index_that_blocks_it(world: World) -> None:
    await add_cluster(world.api, world.mine, "mail", "a", image="elasticsearch:7.17.28")
    body = {"clusters": ["mail"], "image": "elasticsearch:9.2.8"}
    (path,) = (await world.call("POST", "/api/v1/groups/checks", body=body, token=True)).json()["clusters"]
    assert (path["ok"], "1 index must be rebuilt" in path["text"]) == (True, True)
    report = await world.service.check(UpgradeRequest(path["cluster_id"], body["image"]))
    (old,) = (one for one in report.findings if one.rule == "index_compatible")
    cluster = await world.service.cluster(path["cluster_id"])
    hop = HopReport(PlannedHop(cluster.engine, cluster.version, world.target), replace(report, findings=(old,)), 0)
    assert checked_line(Checked(cluster, (hop,))).text.startswith("Fix first: index-1: ")
    down = replace(old, rule="nodes_present", severity=Severity.WARN, subject="n1")
    hop = replace(hop, check=replace(report, findings=(down,)))
    assert checked_line(Checked(cluster, (hop,))).text.startswith("Host issue: n1: "), (
        "a node that is down is never nothing"
    )


async def test_a_group_checks_its_names_first_and_parses_its_policy_once(world: World) -> None:
    policy = {"windows": ["mon-fri 01:00-05:00 Europe/Berlin"]}
    body = GroupBody.model_validate({"clusters": ["books"], "image": NEW, "policy": policy})
    assert body.policy.limits.windows is body.policy.limits.windows
    twice = {"clusters": ["books", world.cluster.id] * 500, "image": NEW, "policy": {"windows": ["never"]}}
    response = await world.call("POST", "/api/v1/groups/checks", body=twice, token=True)
    assert (response.status_code, response.json()["field"]) == (400, "clusters")


async def test_a_group_stays_within_one_project(world: World) -> None:
    other = await make_world(world.api)
    clusters = [world.cluster, other.cluster]
    found = overview(await standings.of_clusters(world.service, clusters), {"group": "version"}, may_act=True)
    assert [len(group.members) for group in found.groups] == [1, 1]
    with pytest.raises(UsageError, match="different projects"):
        await world.service.upgrades.queue([UpgradeRequest(one.id, NEW) for one in clusters])

    body = {"clusters": ["books", other.cluster.id], "image": NEW}
    assert (await world.call("POST", "/api/v1/groups", body=body, token=True)).status_code == 404
    theirs = await other.call("POST", "/api/v1/groups", body=body | {"clusters": ["books"]}, token=True)
    assert (await world.call("GET", f"/api/v1/groups/{theirs.json()['group_id']}", token=True)).status_code == 404
    await world.service.upgrade_paths.abort(other.cluster)


async def test_a_snapshot_that_cannot_begin_blocks_at_once(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shardlift.work.snapshots._SNAPSHOTS_MAX", 0)
    here, body = "/api/v1/clusters/books", {"image": NEW, "snapshot": True, "clusters": ["books"]}
    for path, status in ((f"{here}/checks", 200), (f"{here}/route", 412), ("/api/v1/groups", 412)):
        answer = await world.call("POST", path, body=body, token=True)
        blocks = [one["rule"] for one in answer.json()["findings"] if one["severity"] == "block"]
        assert (answer.status_code, blocks) == (status, ["snapshot_possible"]), path
    assert (await world.call("POST", f"{here}/route/checks", body=body, token=True)).json()["ok"] is False
    assert (await world.call("POST", f"{here}/upgrade", body=body, token=True)).status_code == 400
    assert (
        await world.service.upgrade_paths.of_cluster(world.cluster),
        await world.service.newest_tasks([world.cluster.id]),
    ) == ((), {})
