"""Tests for the web UI: sign-in, access control, allowed hosts, forms and error pages."""

from __future__ import annotations

import re
from collections import defaultdict
from contextlib import AsyncExitStack
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import httpx
import pytest

from shardlift.access.sessions import SHARE_S, Person, Role
from shardlift.errors import BusyError
from shardlift.model import ALLOCATION_ENABLE, ClusterStatus
from shardlift.model.requests import UpgradeRequest
from shardlift.server.web import routes
from shardlift.store.sessions import SessionRow, SessionStore
from tests.support.api.api_client import HandClock, open_api
from tests.support.api.api_world import World, add_cluster
from tests.support.api.web_sessions import BASE, csrf_of, signed_in, visitor
from tests.support.clusters.observations import NEW
from tests.support.clusters.samples import make_cluster

pytestmark = pytest.mark.asyncio(loop_scope="session")


async def test_a_link_works_once_and_its_cookie_is_only_for_this_server(world: World) -> None:
    link = await world.service.sessions.link(Person("ann", Role.OPERATOR, world.mine.project_id))
    async with visitor(world) as client, visitor(world) as other:
        answer = await client.get(f"/enter/{link}")
        assert {"HttpOnly", "SameSite=lax", "Path=/"} <= set(answer.headers["set-cookie"].split("; "))
        assert (await client.get("/")).status_code == 200
        again = await other.get(f"/enter/{link}")
        assert (again.status_code, "is no longer valid" in again.text) == (404, True)
        away = await other.get("/clusters/books")
        assert (away.status_code, away.headers["location"]) == (303, "/sign-in?next=/clusters/books")
        assert (await other.get("/?filter=you")).headers["location"] == "/sign-in?next=/%3Ffilter%3Dyou"
        page = await client.get("/")
        await client.post("/sign-out", data={"csrf": csrf_of(page)})
        assert (await client.get("/")).status_code == 303
        assert "event: signed-out" in (await client.get("/live/overview")).text


async def test_a_token_signs_in_until_its_key_is_revoked(world: World) -> None:
    key = await world.service.keys.create(world.mine.project_id, "page")
    async with visitor(world) as client:
        wrong = await client.post("/sign-in", data={"token": "no"})
        assert (wrong.status_code, "Unknown token" in wrong.text) == (401, True)
        for there, expected in (("//evil.example", "/"), ("/clusters/books", "/clusters/books")):
            answer = await client.post("/sign-in", data={"token": key.token, "next": there})
            assert answer.headers["location"] == expected
        assert f"<b>page (key {key.ak[:8]})</b>" in (await client.get("/")).text
        await world.service.keys.revoke(key.ak)
        assert (await client.get("/")).status_code == 303


async def test_other_host_names_and_forms_of_other_pages_are_refused(world: World) -> None:
    async with visitor(world, base="http://evil.example") as stranger:
        answer = await stranger.get("/sign-in")
        assert (answer.status_code, "is not allowed on this server" in answer.text) == (403, True)
    async with visitor(world, base="http://192.0.2.1:8450") as direct:
        assert (await direct.get("/sign-in")).status_code == 200
    task = await world.upgrade()
    async with signed_in(world, Role.OPERATOR, world.mine.project_id) as client:
        for form in ({}, {"csrf": ""}, {"csrf": "0" * 64}):
            answer = await client.post(f"/tasks/{task.id}/do/pause", data=form)
            assert (answer.status_code, "this form has expired" in answer.text.lower()) == (403, True)
        assert not (await world.service.task(task.id)).paused
        form = {"csrf": csrf_of(await client.get(f"/tasks/{task.id}"))}
        assert (await client.post(f"/tasks/{task.id}/do/pause", data=form)).status_code == 303
        assert (await world.service.task(task.id)).paused
    records = (await world.service.audit.list(world.mine.project_id)).items
    assert ("person:ann", "page", "pause", "accepted") in {(r.actor, r.door, r.action, r.outcome) for r in records}


async def test_the_runbook_offers_no_sentence_as_a_command(world: World) -> None:
    async with signed_in(world, Role.OPERATOR, world.mine.project_id) as client:
        page = await client.get(f"/clusters/{world.cluster.name}/upgrade/commands?image=3.4.0")
    assert ("<span>Download opensearch:3.4.0" in page.text, "Run on" in page.text) == (True, False)


async def test_people_see_only_their_project_and_guests_change_nothing(world: World) -> None:
    task = await world.upgrade()
    async with signed_in(world, Role.OPERATOR, "another") as client:
        for path in (f"/tasks/{task.id}", f"/clusters/{world.cluster.name}"):
            assert (await client.get(path)).status_code == 404
        assert "event: signed-out" in (await client.get(f"/live/tasks/{task.id}")).text
        assert "No clusters yet" in (await client.get("/")).text
    async with signed_in(world, Role.VIEWER, world.mine.project_id) as client:
        page = await client.get(f"/tasks/{task.id}")
        names = {"task_id": task.id, "name": world.cluster.name, "action": "pause", "kind": "restart"}
        paths = {route.path for part in routes.PARTS for route in part.routes if "POST" in route.methods}
        for path in paths - {"/sign-in", "/sign-out", "/enter/{link}", "/clusters/{name}/upgrade/plan"}:
            answer = await client.post(path.format_map(defaultdict(lambda: "x", names)), data={"csrf": csrf_of(page)})
            assert (answer.status_code, "have read-only access" in answer.text) == (403, True), path
        assert len(paths) > 20


async def test_only_the_owner_lets_the_server_connect_somewhere_or_read_a_file(world: World) -> None:
    async with signed_in(world, Role.ADMINISTRATOR, None) as client:
        form = {"csrf": csrf_of(await client.get("/help")), "url": "http://127.0.0.1:9", "name": "x", "file": "/x"}
        form |= {"node": world.cluster.nodes[0].name, "host": "elsewhere"}
        for path in ("/add", "/add/checks", "/releases", f"/clusters/{world.cluster.id}/nodes/replace/checks"):
            answer = await client.post(path, data=form)
            assert "only the owner of the state directory" in answer.text.lower(), path
    async with signed_in(world, Role.OWNER, None) as client:
        answer = await client.post("/releases", data={"csrf": csrf_of(await client.get("/help")), "file": "a.deb"})
        assert (answer.status_code, 'id="error-file" role="alert">The path is not absolute' in answer.text) == (
            400,
            True,
        )


async def test_the_plan_says_why_there_is_none(world: World) -> None:
    newest = await add_cluster(world.api, world.mine, "newest", "a", image="opensearch:3.8.0")
    half = replace(
        make_cluster(world.mine.project_id, world.target, "half"), status=ClusterStatus.CREATING, driver="sim"
    )
    half = replace(half, nodes=tuple(replace(node, rest_url=node.url) for node in half.nodes))
    await world.service.store.add_cluster(half)
    task = await world.upgrade()
    async with signed_in(world, Role.OPERATOR, world.mine.project_id) as client:
        assert "/upgrade" not in (await client.get("/clusters/newest")).text
        for cluster, words in (
            (newest, "newest is up to date with OpenSearch 3.8.0"),
            (half, "half is still being created or deleted"),
            (world.cluster, f'<a href="/tasks/{task.id}">Open the task</a>'),
        ):
            text = (await client.get(f"/clusters/{cluster.id}/upgrade")).text
            assert (words in text, "Start the upgrade" in text) == (True, False), cluster.name
    with pytest.raises(BusyError, match="still being created"):
        await world.service.check(UpgradeRequest(half.id, "opensearch:3.8.0"))


async def test_choices_that_no_address_can_hold_get_their_answer(world: World) -> None:
    async with signed_in(world, Role.OWNER, None) as client:
        form, url = {"csrf": csrf_of(await client.get("/help"))}, f"/clusters/{world.cluster.id}/upgrade/plan"
        answer = await client.post(url, data=form | {"window": "a" * 3000})
        assert (answer.status_code, "the limit is 256" in answer.text) == (400, True)
        answer = await client.post(url, data=form | {"window": "; ".join(["mon,tue 01:00-05:00 Europe/Berlin"] * 50)})
        assert answer.status_code == 200


async def test_a_downtime_begins_only_after_its_plan_was_shown(world: World) -> None:
    url = f"/clusters/{world.cluster.id}/upgrade"
    async with signed_in(world, Role.OPERATOR, world.mine.project_id) as client:
        page = await client.get(f"{url}?image=opensearch:3.4.0")
        form = {"csrf": csrf_of(page), "image": "opensearch:3.4.0", "chosen": "yes", "canary": "yes", "downtime": "yes"}
        answer = await client.post(url, data=form)
        assert (answer.status_code, "plan was made without a full-cluster restart" in answer.text) == (400, True)
        assert "Available until you finalize" in answer.text
        assert not (await world.service.tasks(world.cluster.id)).total
        await client.post(url, data=form | {"planned_downtime": "yes"}, follow_redirects=True)
    (task,) = (await world.service.tasks(world.cluster.id)).items
    assert (task.plan.downtime, task.policy.downtime, task.policy.canary) == (True, True, False)


async def test_a_button_switches_the_allocation_on(world: World) -> None:
    async with world.service.backend.engine(world.cluster) as engine:
        await engine.put_setting("persistent", ALLOCATION_ENABLE, "none")
    async with signed_in(world, Role.OPERATOR, world.mine.project_id) as client:
        blocked = await client.get("/clusters/books/upgrade")
        (url,) = re.findall(r'action="([^"]+/allocation[^"]*)"', blocked.text)
        answer = await client.post(url, data={"csrf": csrf_of(blocked)}, follow_redirects=True)
        assert "books can be upgraded to OpenSearch 3.8.0 now" in answer.text


async def test_a_wall_stays_signed_in_while_it_is_in_use(fast_home: Path) -> None:
    clock = HandClock()
    async with open_api(fast_home, clock=clock) as api:
        sessions, guest = api.service.sessions, Person("ann", Role.OPERATOR, None).guest
        wall, other = [
            (await sessions.open(await sessions.link(guest, shared=True, wall=one))).token for one in (True, False)
        ]
        for _ in range(10):
            clock.forward(SHARE_S / 2)
            assert (await sessions.find(wall), await sessions.find(other)) == (guest, None)
        clock.forward(SHARE_S)
        assert await sessions.find(wall) is None


@pytest.mark.parametrize(
    ("settings", "begins", "only_here"),
    [
        ({}, "http://localhost/", True),
        ({"host": "192.0.2.7"}, "http://192.0.2.7", False),
        ({"page_url": "https://up.example.com/"}, "https://up.example.com/enter/", False),
    ],
)
async def test_a_shared_link_has_an_address_for_colleagues(fast_home: Path, settings, begins, only_here) -> None:
    async with open_api(fast_home, **settings) as api:
        headers = {"X-Auth-Token": api.app.state.owner_token}
        async with httpx.AsyncClient(transport=httpx.ASGITransport(api.app), base_url=BASE) as client:
            link = (
                await client.post("/api/v1/page-links", json={"person": "ann", "shared": True}, headers=headers)
            ).json()
            assert (link["url"].startswith(begins), link["only_here"]) == (True, only_here), link
            assert "<b>guest of ann</b>, viewer" in (await client.get(link["url"], follow_redirects=True)).text


async def test_a_shared_link_ends_after_a_week(fast_home: Path) -> None:
    clock = HandClock()
    async with open_api(fast_home, clock=clock) as api:
        guest = Person("guest", Role.VIEWER, None)
        link = await api.service.sessions.link(guest, shared=True)
        for _ in range(2):
            assert await api.service.sessions.find((await api.service.sessions.open(link)).token) == guest
        clock.forward(SHARE_S)
        with pytest.raises(Exception, match="is no longer valid"):
            await api.service.sessions.open(link)


async def test_a_wrong_choice_is_one_sentence_and_not_a_traceback(world: World) -> None:
    async with signed_in(world, Role.OPERATOR, world.mine.project_id) as client:
        path = f"/clusters/{world.cluster.name}/upgrade"
        for query, words in (
            ({"image": "opensearch:9.9.9"}, "the catalog has no image"),
            ({"image": NEW.reference, "strategy": "fast"}, "unknown strategy &#39;fast&#39;"),
            ({"image": NEW.reference, "search_latency_ms": "x"}, "&#39;x&#39; is not a duration"),
            ({"image": NEW.reference, "window": "sometimes"}, "Invalid maintenance window"),
        ):
            answer = await client.get(path, params=query)
            assert (answer.status_code in {400, 404}, words.lower() in answer.text.lower()) == (True, True), answer.text
        typed = {"image": "OpenSearch 3.4.0", "strategy": "In-Place", "search_latency_ms": "50,5", "window": "fri 22-4"}
        assert ">Plan</h2>" in (await client.get(path, params=typed)).text


async def test_an_error_page_leads_back_to_this_server(world: World) -> None:
    """Browsers strip tab characters from URLs and treat a leading `//` as the start of a host name."""
    async with visitor(world) as client:
        for path in ("//example.invalid/fix?x=1", "/%09/example.invalid/fix?x=1"):
            answer = await client.get(f"{BASE}{path}")
            assert (answer.status_code, 'href="/">Back</a>' in answer.text) == (404, True), answer.text


async def test_the_list_finds_clusters_by_name_and_state(world: World) -> None:
    await world.service.pause((await world.keep(at_rest=True)).id)
    async with signed_in(world, Role.VIEWER, world.mine.project_id) as client:
        for query, found in (("", True), ("?search=BOO", True), ("?filter=you", True), ("?filter=failed", False)):
            page = await client.get(f"/{query}")
            assert (f'id="cluster-{world.cluster.id}"' in page.text) is found, query
        page = await client.get("/?search=nothing")
        assert "No matching clusters." in page.text


async def test_a_guest_has_a_limited_number_of_open_pages_and_sessions(world: World) -> None:
    pages = world.api.app.state.pages
    async with signed_in(world, Role.VIEWER, world.mine.project_id) as client, AsyncExitStack() as others:
        for _ in range(500):
            others.enter_context(pages.slot(Person("ann", Role.VIEWER, world.mine.project_id).counted))
        answer = await client.get("/live/overview")
        assert (answer.status_code, "pages for this user are open" in answer.text) == (429, True)

    store, now = SessionStore(world.service.store.database), world.service.clock.now()
    owner, guest = f"owner of {world.mine.ak}", f"guest of {world.mine.ak}"
    for number, person in enumerate((owner, *[guest] * 4)):
        row = SessionRow(f"{world.mine.ak} {number}", "session", None, 1, person, "", now + timedelta(hours=number + 1))
        await store.add(row, now, most_of_one=3, most_of_link=3)
    left = [await store.find(f"{world.mine.ak} {number}", now) is not None for number in range(5)]
    assert left == [True, False, True, True, True], "the oldest session of the guest is gone, and no other"
