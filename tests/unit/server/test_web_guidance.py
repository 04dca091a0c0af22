"""Tests for guidance in the web UI: suggested next steps, attribution of actions, and progress indicators."""

import asyncio
import html
import re
from pathlib import Path

import pytest
from starlette.requests import Request

from shardlift.access.sessions import Role, SessionUser
from shardlift.errors import EngineError
from shardlift.model import Cluster, Fault, FaultKind, TaskStatus
from shardlift.server.web import routes
from shardlift.server.web.forms import Form
from shardlift.server.web.rendering import PageContent
from shardlift.server.web.slow_pages import serve_check_page
from shardlift.server.web.visitors import Visitor
from shardlift.simulator import faults
from shardlift.summary.activity import describe_audit_action
from shardlift.summary.data import SummaryState
from tests.support.api.api_client import open_api
from tests.support.api.api_project import ApiProject, add_cluster, make_api_project
from tests.support.api.web_ui_client import Browser, sign_in_with_link, sign_in_with_token
from tests.support.clusters.samples import START

shared = pytest.mark.asyncio(loop_scope="session")


def strip_tags(markup: str) -> str:
    return " ".join(html.unescape(re.sub(r"<[^>]+>", "", markup)).split())


def find_texts(pattern: str, page: str) -> list[str]:
    return [strip_tags(markup) for markup in re.findall(pattern, page, re.DOTALL)]


async def fetch_main_html(browser: Browser, path: str) -> str:
    return (await browser.get(path)).raise_for_status().text.partition("<main")[2]


async def fetch_page_text(browser: Browser, path: str) -> str:
    return strip_tags(await fetch_main_html(browser, path))


def kill_first_node(world: ApiProject, cluster: Cluster) -> str:
    node = cluster.nodes[0].name
    fault = Fault("dies", FaultKind.DIES, world.service.clock.now(), node=node)
    faults.add_fault(world.service.backend.simulated.get(cluster.id), fault)
    return node


@shared
async def test_suggested_next_cluster_is_healthy(world: ApiProject) -> None:
    kill_first_node(world, await add_cluster(world.api, world.credentials, "dev-1", "az-a"))
    await add_cluster(world.api, world.credentials, "dev-2", "az-a")
    task = await world.store_task(status=TaskStatus.SUCCESS, ended_at=START, done=39)
    text = await fetch_page_text(await sign_in_with_token(world.api, world.credentials.token), f"/tasks/{task.id}")
    assert re.findall(r"Next: ([\w-]+)", text) == ["dev-2"]


@pytest.mark.slow
@shared
async def test_wall_display_prioritizes_down_node_over_paused_task(world: ApiProject, wording) -> None:
    task = await world.store_task(at_rest=True, paused=True)
    node = kill_first_node(world, await add_cluster(world.api, world.credentials, "shop", "az-a"))
    browser = await sign_in_with_token(world.api, world.credentials.token)
    wall = await fetch_main_html(browser, "/wall")
    assert find_texts(r'<div class="count bad"><b>1</b>(.*?)</div>', wall) == wording
    (heading,) = find_texts(r"<h1>.*?</h1>", wall)
    assert heading.startswith(f"shop: {node}")
    assert heading == wording
    task_wall = await fetch_main_html(browser, f"/tasks/{task.id}/wall")
    _client_impact, notice = find_texts(r"<p>.*?</p>", task_wall.partition("<footer>")[2].partition("</footer>")[0])
    assert "shop" in notice
    assert notice == wording


@pytest.mark.slow
@shared
async def test_error_shows_who_aborted_task_and_activity_lists_refusals(world: ApiProject, wording) -> None:
    task, key = (
        await world.store_task(at_rest=True),
        await world.service.keys.create(world.credentials.project_id, "deploy"),
    )
    browser, who = await sign_in_with_token(world.api, key.token), f"deploy (key {key.ak[:8]})"
    await browser.submit_form(f"/tasks/{task.id}/do/abort", confirm="books")
    (heading,) = find_texts(r"<h1>.*?</h1>", (await browser.submit_form(f"/tasks/{task.id}/do/resume")).text)
    assert who in heading
    assert heading.partition(who)[0] == wording  # the rest has the current time
    await browser.submit_form("/clusters/books/do/abort", confirm="wrong")
    response = await world.api.call(key, "POST", f"/api/v1/tasks/{task.id}/pause", token=True)
    assert who in response.json()["message"]
    assert response.json()["message"].replace(who, "<who>") == wording
    refused = await fetch_main_html(browser, f"/activity?refused=yes&cluster={world.cluster.id}")
    assert find_texts(r'<th scope="row">.*?</th>', refused) == [who] * 3
    assert find_texts(r"</th>\s*<td>(.*?)</td>", refused) == wording
    assert find_texts(r'<p class="gap quiet">.*?</p>', refused) == wording
    by_key = await fetch_main_html(browser, f"/activity?who={key.ak}")
    assert find_texts(r'<th scope="row">.*?</th>', by_key) == [who]


@pytest.mark.slow
@shared
async def test_activity_names_deleted_cluster(world: ApiProject) -> None:
    world.credentials = await world.service.keys.create(world.credentials.project_id, administrator=True)
    task = await world.store_task(status=TaskStatus.SUCCESS, ended_at=START, done=39)
    await world.call("POST", f"/api/v1/tasks/{task.id}/approve", token=True)
    (await world.call("DELETE", f"/api/v1/clusters/{world.cluster.id}", token=True)).raise_for_status()
    while (await world.service.list_clusters(world.credentials.project_id)).total:  # noqa: ASYNC110
        await asyncio.sleep(0.01)
    browser = await sign_in_with_token(world.api, world.credentials.token)
    for path in ("/activity", "/activity?refused=yes"):  # the filter hides the deletion
        text = await fetch_page_text(browser, path)
        assert "Approve the canary: books (removed)" in text
        assert world.cluster.id not in text
    other = await make_api_project(world.api)
    assert await world.service.audit.load_cluster_names(other.credentials.project_id, [world.cluster.id]) == {}


def test_every_form_action_has_audit_log_label() -> None:
    changes = [route for part in routes.ROUTERS for route in part.routes if "POST" in route.methods]
    names = {route.name for route in changes if not route.path.endswith(("/checks", "/plan"))}
    assert {name for name in names if describe_audit_action(name) == name.replace("_", " ")} <= {
        "sign_in", "sign_out", "start_nodes"
    }  # fmt: skip


@pytest.mark.slow
async def test_project_names_are_shown_only_to_multi_project_users(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        project, other = await make_api_project(api), await make_api_project(api)
        owner = await sign_in_with_link(
            api, f"/enter/{await api.service.sessions.create_link(SessionUser('ann', Role.OWNER, None))}"
        )
        page = await fetch_main_html(owner, f"/?search={project.credentials.project}")
        (row,) = find_texts(r'<th role="rowheader".*?</th>', page)
        assert ("books" in row, project.credentials.project in row, other.credentials.project in strip_tags(page)) == (
            True,
            True,
            False,
        )
        assert f"{other.credentials.project} / books" in await fetch_page_text(owner, f"/clusters/{other.cluster.id}")
        groups = find_texts(r"<summary>.*?</summary>", await fetch_main_html(owner, "/?group=version"))
        (group,) = (text for text in groups if project.credentials.project in text)
        assert group.startswith("1 ")
        assert project.credentials.project not in await fetch_page_text(
            await sign_in_with_token(api, project.credentials.token), "/"
        )


@shared
async def test_plan_url_works_only_in_session_that_submitted_form(world: ApiProject) -> None:
    submitter, other = [await sign_in_with_token(world.api, world.credentials.token) for _ in range(2)]
    url = (await submitter.submit_form("/clusters/books/nodes/restart/checks")).headers["location"]
    assert ['<section id="state"' in await fetch_main_html(browser, url) for browser in (submitter, other)] == [
        True,
        False,
    ]


@pytest.mark.slow
@shared
@pytest.mark.parametrize("error", [None, EngineError("the result is no answer")])
async def test_slow_check_streams_progress_before_result(world: ApiProject, error: EngineError | None) -> None:
    request = Request({"type": "http", "path": "/", "headers": [(b"upgrade-insecure-requests", b"1")]})
    visit, seen = Visitor(request, world.service, SessionUser("ann", Role.OPERATOR, None), "", {}), asyncio.Event()

    async def render() -> PageContent:
        await seen.wait()
        if error:
            raise error
        return PageContent("title", SummaryState.OK, "The result")

    parts = (await serve_check_page(visit, world.cluster, "Upgrade books", Form({}), render)).body_iterator
    first = await anext(parts)
    seen.set()
    rest = await anext(parts)
    assert (b'class="summary run" role="status"' in first, b"The result" in rest) == (True, True)
    assert [(first + rest).count(tag) for tag in (b"<main", b"</main>", b"</html>")] == [1, 1, 1]
