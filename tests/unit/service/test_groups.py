"""Tests for group upgrades in the web UI and the native API. No task runner is active unless a test starts one."""

import re
from dataclasses import replace

import pytest

from shardlift.admission.checks.reports import HopReport
from shardlift.errors import UsageError
from shardlift.hosts.kinds import ADOPTED
from shardlift.model import Finding, PlannedHop, Severity
from shardlift.model.finding import FindingTag
from shardlift.model.requests import Control, UpgradeRequest
from shardlift.server.native.groups import GroupBody
from shardlift.server.web.views.overview import build_overview
from shardlift.service.tasks.groups import GroupMemberCheck
from shardlift.summary import state_loader
from shardlift.summary.data import SummaryState
from shardlift.summary.group_summary import build_group_verdict, describe_member_check
from tests.support.api.api_project import NEW, ApiProject, add_cluster, make_api_project
from tests.support.api.web_ui_client import sign_in_with_token
from trials.path_controls import control_path

pytestmark = pytest.mark.asyncio(loop_scope="session")


def extract_texts(html: str, tag: str) -> list[str]:
    """Return the text of each element with this tag in the main part of a page."""
    elements = re.findall(rf"<{tag}\b.*?</{tag}>", html.partition("<main")[2], re.DOTALL)
    return [" ".join(re.sub("<[^>]*>", " ", element).split()) for element in elements]


@pytest.mark.slow
async def test_group_upgrade_can_be_checked_reordered_and_started_in_web_ui(world: ApiProject, wording) -> None:
    books, staging = world.cluster, await add_cluster(world.api, world.credentials, "staging", "a")
    mail = await add_cluster(world.api, world.credentials, "mail", "a", image="opensearch:3.8.0")
    browser, selected = (
        await sign_in_with_token(world.api, world.credentials.token),
        {f"cluster:{cluster.id}": "yes" for cluster in (books, staging)},
    )
    job = await browser.submit_form("/groups/checks", image=NEW, **selected, **{f"cluster:{mail.id}": "yes"})
    group_id = job.headers["location"].rpartition("/")[2]
    await world.service.operations.show_own_operation(group_id, 60)
    url = f"/groups/{group_id}"
    checked = (await browser.get(url)).text
    assert extract_texts(checked, "h1") == wording
    assert sorted(extract_texts(checked, "tr")[1:]) == wording
    assert f'action="{url}"' in checked

    for typed in ("1", "last"):
        response = await browser.submit_form(
            url, **selected, **{f"place:{books.id}": typed, f"place:{staging.id}": "1"}
        )
        assert response.status_code == 400
        assert re.findall('role="alert">(.+)</p>', response.text) == wording
    order = {f"place:{books.id}": "10", f"place:{staging.id}": "9"}
    assert (await browser.submit_form(url, **selected, **order)).headers["location"] == url
    started = (await browser.get(url)).text
    assert extract_texts(started, "h1") == wording
    assert extract_texts(started, "tr")[-1:] == wording
    assert f'action="{url}"' not in started
    assert (await browser.submit_form(url, **selected, **order)).status_code == 400

    await control_path(world.service, Control.ABORT, books)
    group = (await world.call("GET", f"/api/v1{url}", token=True)).json()
    assert (group["status"], group["clusters"][1]["text"]) == ("RUNNING", wording)
    assert [cluster["route"]["group_id"] for cluster in group["clusters"]] == [group_id] * 2
    await control_path(world.service, Control.ABORT, staging)
    assert (await world.call("GET", f"/api/v1{url}", token=True)).json()["status"] == "ABORTED"


async def test_cluster_status_line_identifies_blocking_index(world: ApiProject, wording) -> None:
    await add_cluster(world.api, world.credentials, "mail", "a", image="elasticsearch:7.17.28")
    body = {"clusters": ["mail"], "image": "elasticsearch:9.2.8"}
    (path,) = (await world.call("POST", "/api/v1/groups/checks", body=body, token=True)).json()["clusters"]
    assert (path["ok"], " 1 index " in path["text"]) == (True, True)
    report = await world.service.check(UpgradeRequest(path["cluster_id"], body["image"]))
    (old,) = (finding for finding in report.findings if finding.rule == "index_compatible")
    cluster = await world.service.load_cluster(path["cluster_id"])
    hop = HopReport(PlannedHop(cluster.engine, cluster.version, world.target), replace(report, findings=(old,)), 0)
    blocked = describe_member_check(GroupMemberCheck(cluster, (hop,))).text
    assert "index-1" in blocked
    assert blocked == wording
    down = replace(old, rule="nodes_present", severity=Severity.WARN, subject="n1")
    hop = replace(hop, check=replace(report, findings=(down,)))
    warned = describe_member_check(GroupMemberCheck(cluster, (hop,))).text
    assert "n1" in warned, "a node that is down must always be reported"
    assert warned == wording


async def test_verdict_does_not_count_a_cluster_with_a_host_issue(world: ApiProject) -> None:
    report = await world.service.check(UpgradeRequest(world.cluster.id, world.target.id))
    issue = Finding("jvm_options", Severity.WARN, "n1", "it fails", "", "", tag=FindingTag.NODE_WOULD_NOT_START)
    planned = PlannedHop(world.cluster.engine, world.cluster.version, world.target)
    hops = [HopReport(planned, replace(report, findings=findings), 0) for findings in ((), (issue,))]
    verdict = build_group_verdict([GroupMemberCheck(replace(world.cluster, driver=ADOPTED), (hop,)) for hop in hops])
    assert verdict.state is SummaryState.NEEDS_OPERATOR
    assert verdict.sentence == "1 of 2 clusters can be upgraded to OpenSearch 3.4.0 now"


async def test_group_validates_names_first_and_parses_policy_once(world: ApiProject) -> None:
    policy = {"windows": ["mon-fri 01:00-05:00 Europe/Berlin"]}
    body = GroupBody.model_validate({"clusters": ["books"], "image": NEW, "policy": policy})
    assert body.policy.limits.windows is body.policy.limits.windows
    twice = {"clusters": ["books", world.cluster.id] * 500, "image": NEW, "policy": {"windows": ["never"]}}
    response = await world.call("POST", "/api/v1/groups/checks", body=twice, token=True)
    assert (response.status_code, response.json()["field"]) == (400, "clusters")


async def test_group_cannot_span_projects(world: ApiProject, wording) -> None:
    other = await make_api_project(world.api)
    clusters = [world.cluster, other.cluster]
    overview = build_overview(
        await state_loader.load_cluster_states(world.service, clusters), {"group": "version"}, may_act=True
    )
    assert [len(group.members) for group in overview.groups] == [1, 1]
    with pytest.raises(UsageError) as raised:
        await world.service.upgrades.enqueue([UpgradeRequest(cluster.id, NEW) for cluster in clusters])
    assert (raised.value.field, raised.value.message) == ("clusters", wording)

    body = {"clusters": ["books", other.cluster.id], "image": NEW}
    assert (await world.call("POST", "/api/v1/groups", body=body, token=True)).status_code == 404
    other_response = await other.call("POST", "/api/v1/groups", body=body | {"clusters": ["books"]}, token=True)
    assert (
        await world.call("GET", f"/api/v1/groups/{other_response.json()['group_id']}", token=True)
    ).status_code == 404
    await control_path(world.service, Control.ABORT, other.cluster)


async def test_upgrade_is_blocked_immediately_if_snapshot_cannot_start(world: ApiProject) -> None:
    url, body = "/api/v1/clusters/books", {"image": NEW, "repository": "missing"}
    group = body | {"clusters": ["books"]}
    requests = (
        (f"{url}/checks", body, 200),
        (f"{url}/upgrade", body, 412),
        (f"{url}/route", body, 412),
        ("/api/v1/groups", group, 412),
    )
    for path, sent, status in requests:
        response = await world.call("POST", path, body=sent, token=True)
        blocks = [finding["rule"] for finding in response.json()["findings"] if finding["severity"] == "block"]
        assert (response.status_code, blocks) == (status, ["snapshot_possible"]), path
    assert (await world.call("POST", f"{url}/route/checks", body=body, token=True)).json()["ok"] is False
    assert (
        await world.service.upgrade_paths.list_for_cluster(world.cluster),
        await world.service.load_latest_tasks([world.cluster.id]),
    ) == ((), {})
