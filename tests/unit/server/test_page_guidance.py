"""Tests for guidance in the web UI: suggested next steps, attribution of actions, and progress indicators."""

from __future__ import annotations

import asyncio
import html
import re
from pathlib import Path

import pytest
from starlette.requests import Request

from shardlift.access.sessions import Person, Role
from shardlift.errors import EngineError
from shardlift.model import Cluster, Fault, FaultKind, TaskStatus
from shardlift.server.web import routes
from shardlift.server.web.forms import Form
from shardlift.server.web.render import Shown
from shardlift.server.web.slow import checking_page
from shardlift.server.web.visitors import Visitor
from shardlift.simulator import faults
from shardlift.summary.activity import request_of
from shardlift.summary.data import State
from tests.support.api.api_client import open_api
from tests.support.api.api_world import World, add_cluster, make_world
from tests.support.api.page_client import Browser, entered, with_token
from tests.support.clusters.samples import START

shared = pytest.mark.asyncio(loop_scope="session")


async def words(browser: Browser, path: str) -> str:
    page = (await browser.get(path)).raise_for_status().text.partition("<main")[2]
    return " ".join(html.unescape(re.sub(r"<[^>]+>", "", page)).split())


def let_die(world: World, cluster: Cluster) -> str:
    node = cluster.nodes[0].name
    fault = Fault("dies", FaultKind.DIES, world.service.clock.now(), node=node)
    faults.add(world.service.backend.simulated.get(cluster.id), fault)
    return node


@shared
async def test_the_next_cluster_is_one_that_is_well(world: World) -> None:
    let_die(world, await add_cluster(world.api, world.mine, "dev-1", "az-a"))
    await add_cluster(world.api, world.mine, "dev-2", "az-a")
    task = await world.keep(status=TaskStatus.SUCCESS, ended_at=START, done=39)
    said = await words(await with_token(world.api, world.mine.token), f"/tasks/{task.id}")
    assert re.findall(r"Next: ([\w-]+)", said) == ["dev-2"]


@shared
async def test_the_wall_names_a_dead_node_before_a_paused_task(world: World) -> None:
    task = await world.keep(at_rest=True, paused=True)
    node = let_die(world, await add_cluster(world.api, world.mine, "shop", "az-a"))
    browser = await with_token(world.api, world.mine.token)
    assert f"1of 2 clusters with problems shop: {node} is down" in await words(browser, "/wall")
    assert "shop has a problem" in await words(browser, f"/tasks/{task.id}/wall")


@shared
async def test_an_old_tab_hears_who_has_ended_the_task_and_activity_has_it_in_words(world: World) -> None:
    task, key = await world.keep(at_rest=True), await world.service.keys.create(world.mine.project_id, "deploy")
    browser, who = await with_token(world.api, key.token), f"deploy (key {key.ak[:8]})"
    await browser.press(f"/tasks/{task.id}/do/abort", confirm="books")
    assert f"This upgrade was aborted by {who} at" in (await browser.press(f"/tasks/{task.id}/do/resume")).text
    await browser.press("/clusters/books/path/abort", confirm="wrong")
    answer = await world.api.call(key, "POST", f"/api/v1/tasks/{task.id}/pause", token=True)
    assert f"; {who} aborted it" in answer.text
    refused = await words(browser, f"/activity?refused=yes&cluster={world.cluster.id}")
    assert f"{who} Pause the task: books Refused: not possible in that state" in refused
    assert f"{who} Change an upgrade path: books Refused: invalid value" in refused
    assert ("3 records" in refused, "Abort the task" in refused) == (True, False)
    assert "1 record." in await words(browser, f"/activity?who={key.ak}")


def test_each_form_of_the_page_has_words_in_the_audit_log() -> None:
    changes = [route for part in routes.PARTS for route in part.routes if "POST" in route.methods]
    names = {route.name for route in changes if not route.path.endswith(("/checks", "/plan"))}
    assert {name for name in names if request_of(name) == name.replace("_", " ")} <= {
        "sign_in", "sign_out", "start_nodes"
    }  # fmt: skip


async def test_only_who_sees_several_projects_gets_their_names(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        one, other = await make_world(api), await make_world(api)
        owner = await entered(api, f"/enter/{await api.service.sessions.link(Person('ann', Role.OWNER, None))}")
        found = await words(owner, f"/?search={one.mine.project}")
        assert (f"books in project {one.mine.project}" in found, other.mine.project in found) == (True, False)
        assert f"Project {other.mine.project} / books" in await words(owner, f"/clusters/{other.cluster.id}")
        assert f"1 cluster in project {one.mine.project} can be upgraded" in await words(owner, "/?group=version")
        assert "in project" not in await words(await with_token(api, one.mine.token), "/")


@shared
async def test_only_the_session_that_has_sent_the_form_gets_a_plan_by_its_address(world: World) -> None:
    mine, other = [await with_token(world.api, world.mine.token) for _ in range(2)]
    address = (await mine.press("/clusters/books/nodes/restart/checks")).headers["location"]
    assert ["Update the plan" in await words(one, address) for one in (mine, other)] == [True, False]


@shared
@pytest.mark.parametrize("error", [None, EngineError("the result is no answer")])
async def test_a_long_check_shows_that_it_works_before_its_result(world: World, error: EngineError | None) -> None:
    request = Request({"type": "http", "path": "/", "headers": [(b"upgrade-insecure-requests", b"1")]})
    visit, seen = Visitor(request, world.service, Person("ann", Role.OPERATOR, None), "", {}), asyncio.Event()

    async def render() -> Shown:
        await seen.wait()
        if error:
            raise error
        return Shown("title", State.OK, "The result")

    parts = (await checking_page(visit, world.cluster, "Upgrade books", Form({}), render)).body_iterator
    first = await anext(parts)
    seen.set()
    rest = await anext(parts)
    assert (b"Checking books" in first, b"The result" in rest) == (True, True)
    assert [(first + rest).count(tag) for tag in (b"<main", b"</main>", b"</html>")] == [1, 1, 1]
