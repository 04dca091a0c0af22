"""Tests for guidance in the web UI: suggested next steps, attribution of actions, and progress indicators."""

from __future__ import annotations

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


async def fetch_page_text(browser: Browser, path: str) -> str:
    page = (await browser.get(path)).raise_for_status().text.partition("<main")[2]
    return " ".join(html.unescape(re.sub(r"<[^>]+>", "", page)).split())


def kill_first_node(world: ApiProject, cluster: Cluster) -> str:
    node = cluster.nodes[0].name
    fault = Fault("dies", FaultKind.DIES, world.service.clock.now(), node=node)
    faults.add_fault(world.service.backend.simulated.get(cluster.id), fault)
    return node


@shared
async def test_suggested_next_cluster_is_healthy(world: ApiProject) -> None:
    kill_first_node(world, await add_cluster(world.api, world.mine, "dev-1", "az-a"))
    await add_cluster(world.api, world.mine, "dev-2", "az-a")
    task = await world.store_task(status=TaskStatus.SUCCESS, ended_at=START, done=39)
    text = await fetch_page_text(await sign_in_with_token(world.api, world.mine.token), f"/tasks/{task.id}")
    assert re.findall(r"Next: ([\w-]+)", text) == ["dev-2"]


@shared
async def test_wall_display_prioritizes_down_node_over_paused_task(world: ApiProject) -> None:
    task = await world.store_task(at_rest=True, paused=True)
    node = kill_first_node(world, await add_cluster(world.api, world.mine, "shop", "az-a"))
    browser = await sign_in_with_token(world.api, world.mine.token)
    assert f"1of 2 clusters with problems shop: {node} is down" in await fetch_page_text(browser, "/wall")
    assert "shop has a problem" in await fetch_page_text(browser, f"/tasks/{task.id}/wall")


@shared
async def test_error_shows_who_aborted_task_and_activity_lists_refusals(world: ApiProject) -> None:
    task, key = await world.store_task(at_rest=True), await world.service.keys.create(world.mine.project_id, "deploy")
    browser, who = await sign_in_with_token(world.api, key.token), f"deploy (key {key.ak[:8]})"
    await browser.submit_form(f"/tasks/{task.id}/do/abort", confirm="books")
    assert f"This upgrade was aborted by {who} at" in (await browser.submit_form(f"/tasks/{task.id}/do/resume")).text
    await browser.submit_form("/clusters/books/path/abort", confirm="wrong")
    response = await world.api.call(key, "POST", f"/api/v1/tasks/{task.id}/pause", token=True)
    assert f"; {who} aborted it" in response.text
    refused = await fetch_page_text(browser, f"/activity?refused=yes&cluster={world.cluster.id}")
    assert f"{who} Pause the task: books Refused: not possible in that state" in refused
    assert f"{who} Change an upgrade path: books Refused: invalid value" in refused
    assert ("3 records" in refused, "Abort the task" in refused) == (True, False)
    assert "1 record." in await fetch_page_text(browser, f"/activity?who={key.ak}")


def test_every_form_action_has_audit_log_label() -> None:
    changes = [route for part in routes.ROUTERS for route in part.routes if "POST" in route.methods]
    names = {route.name for route in changes if not route.path.endswith(("/checks", "/plan"))}
    assert {name for name in names if describe_audit_action(name) == name.replace("_", " ")} <= {
        "sign_in", "sign_out", "start_nodes"
    }  # fmt: skip


async def test_project_names_are_shown_only_to_multi_project_users(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        one, other = await make_api_project(api), await make_api_project(api)
        owner = await sign_in_with_link(
            api, f"/enter/{await api.service.sessions.create_link(SessionUser('ann', Role.OWNER, None))}"
        )
        found = await fetch_page_text(owner, f"/?search={one.mine.project}")
        assert (f"books in project {one.mine.project}" in found, other.mine.project in found) == (True, False)
        assert f"Project {other.mine.project} / books" in await fetch_page_text(owner, f"/clusters/{other.cluster.id}")
        assert f"1 cluster in project {one.mine.project} can be upgraded" in await fetch_page_text(
            owner, "/?group=version"
        )
        assert "in project" not in await fetch_page_text(await sign_in_with_token(api, one.mine.token), "/")


@shared
async def test_plan_url_works_only_in_session_that_submitted_form(world: ApiProject) -> None:
    mine, other = [await sign_in_with_token(world.api, world.mine.token) for _ in range(2)]
    url = (await mine.submit_form("/clusters/books/nodes/restart/checks")).headers["location"]
    assert ["Update the plan" in await fetch_page_text(one, url) for one in (mine, other)] == [True, False]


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
    assert (b"Checking books" in first, b"The result" in rest) == (True, True)
    assert [(first + rest).count(tag) for tag in (b"<main", b"</main>", b"</html>")] == [1, 1, 1]
