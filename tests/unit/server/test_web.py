"""Tests for the web UI: sign-in, access control, allowed hosts, forms and error pages."""

import html
import re
from collections import defaultdict
from contextlib import AsyncExitStack
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import httpx
import pytest

from shardlift.access.sessions import OWNER, SHARED_LINK_TTL_S, Role, SessionUser
from shardlift.errors import BusyError, NotFoundError
from shardlift.model import ALLOCATION_ENABLE, ClusterStatus
from shardlift.model.requests import UpgradeRequest
from shardlift.server.web import routes
from shardlift.store.sessions import SessionRow, SessionStore
from tests.support.api.api_client import ManualClock, open_api
from tests.support.api.api_project import ApiProject, add_cluster
from tests.support.api.web_sessions import BASE, create_anonymous_client, extract_csrf_token, open_web_session
from tests.support.clusters.observations import NEW
from tests.support.clusters.samples import make_cluster

pytestmark = pytest.mark.asyncio(loop_scope="session")


def extract_heading(response: httpx.Response) -> str:
    (heading,) = re.findall(r"<h1[^>]*>(.*?)</h1>", response.text)
    return heading


def extract_form_error(response: httpx.Response) -> str:
    (error,) = re.findall(r'class="error"[^>]*role="alert">(.*?)</(?:p|span)>', response.text)
    return error


async def test_sign_in_link_is_single_use_and_sets_restricted_cookie(world: ApiProject, wording) -> None:
    link = await world.service.sessions.create_link(SessionUser("ann", Role.OPERATOR, world.credentials.project_id))
    async with create_anonymous_client(world) as client, create_anonymous_client(world) as other:
        response = await client.get(f"/enter/{link}")
        assert {"HttpOnly", "SameSite=lax", "Path=/"} <= set(response.headers["set-cookie"].split("; "))
        assert (await client.get("/")).status_code == 200
        reused = await other.get(f"/enter/{link}")
        assert reused.status_code == 404
        assert extract_heading(reused) == wording
        redirect = await other.get("/clusters/books")
        assert (redirect.status_code, redirect.headers["location"]) == (303, "/sign-in?next=/clusters/books")
        assert (await other.get("/?filter=you")).headers["location"] == "/sign-in?next=/%3Ffilter%3Dyou"
        page = await client.get("/")
        await client.post("/sign-out", data={"csrf": extract_csrf_token(page)})
        assert (await client.get("/")).status_code == 303
        assert "event: signed-out" in (await client.get("/live/overview")).text


async def test_head_request_does_not_use_up_sign_in_link(world: ApiProject) -> None:
    link = await world.service.sessions.create_link(SessionUser("ann", Role.OPERATOR, world.credentials.project_id))
    async with create_anonymous_client(world) as scanner, create_anonymous_client(world) as client:
        assert "set-cookie" not in (await scanner.head(f"/enter/{link}")).headers
        assert "set-cookie" in (await client.get(f"/enter/{link}")).headers


async def test_token_session_ends_when_key_is_revoked(world: ApiProject, wording) -> None:
    key = await world.service.keys.create(world.credentials.project_id, "page")
    async with create_anonymous_client(world) as client:
        rejected = await client.post("/sign-in", data={"token": "no"})
        assert rejected.status_code == 401
        assert extract_form_error(rejected) == wording
        for next_url, expected in (("//evil.example", "/"), ("/clusters/books", "/clusters/books")):
            response = await client.post("/sign-in", data={"token": key.token, "next": next_url})
            assert response.headers["location"] == expected
        assert f"<b>page (key {key.ak[:8]})</b>" in (await client.get("/")).text
        await world.service.keys.revoke(key.ak)
        assert (await client.get("/")).status_code == 303


@pytest.mark.slow
async def test_unknown_host_header_and_invalid_csrf_token_are_rejected(world: ApiProject, wording) -> None:
    async with create_anonymous_client(world, base="http://evil.example") as foreign_client:
        response = await foreign_client.get("/sign-in")
        assert response.status_code == 403
        assert extract_heading(response) == wording
    async with create_anonymous_client(world, base="http://192.0.2.1:8450") as direct:
        assert (await direct.get("/sign-in")).status_code == 200
    task = await world.start_upgrade()
    async with open_web_session(world, Role.OPERATOR, world.credentials.project_id) as client:
        for form in ({}, {"csrf": ""}, {"csrf": "0" * 64}):
            response = await client.post(f"/tasks/{task.id}/do/pause", data=form)
            assert response.status_code == 403
            assert extract_heading(response) == wording
        assert not (await world.service.load_task(task.id)).paused
        form = {"csrf": extract_csrf_token(await client.get(f"/tasks/{task.id}"))}
        assert (await client.post(f"/tasks/{task.id}/do/pause", data=form)).status_code == 303
        assert (await world.service.load_task(task.id)).paused
    records = (await world.service.audit.list(world.credentials.project_id)).items
    assert ("person:ann", "page", "pause", "accepted") in {(r.actor, r.door, r.action, r.outcome) for r in records}


async def test_runbook_does_not_render_instructions_as_commands(world: ApiProject) -> None:
    async with open_web_session(world, Role.OPERATOR, world.credentials.project_id) as client:
        page = await client.get(f"/clusters/{world.cluster.name}/upgrade/commands?image=3.4.0")
    assert ("<span>Download opensearch:3.4.0" in page.text, "Run on" in page.text) == (True, False)


@pytest.mark.slow
async def test_users_see_only_their_project_and_viewers_are_read_only(world: ApiProject, wording) -> None:
    task = await world.start_upgrade()
    async with open_web_session(world, Role.OPERATOR, "another") as client:
        for path in (f"/tasks/{task.id}", f"/clusters/{world.cluster.name}"):
            assert (await client.get(path)).status_code == 404
        assert "event: signed-out" in (await client.get(f"/live/tasks/{task.id}")).text
        assert extract_heading(await client.get("/")) == wording
    async with open_web_session(world, Role.VIEWER, world.credentials.project_id) as client:
        page = await client.get(f"/tasks/{task.id}")
        names = {"task_id": task.id, "name": world.cluster.name, "action": "pause", "kind": "restart"}
        paths = {route.path for part in routes.ROUTERS for route in part.routes if "POST" in route.methods}
        messages = set()
        for path in paths - {"/sign-in", "/sign-out", "/enter/{link}", "/clusters/{name}/upgrade/plan"}:
            response = await client.post(
                path.format_map(defaultdict(lambda: "x", names)), data={"csrf": extract_csrf_token(page)}
            )
            assert response.status_code == 403, path
            messages.add(extract_heading(response))
        assert sorted(messages) == wording
        assert len(paths) > 20


async def test_only_owner_can_submit_urls_hosts_or_file_paths(world: ApiProject, wording) -> None:
    async with open_web_session(world, Role.ADMINISTRATOR, None) as client:
        form = {
            "csrf": extract_csrf_token(await client.get("/help")),
            "url": "http://127.0.0.1:9",
            "name": "x",
            "file": "/x",
        }
        form |= {"node": world.cluster.nodes[0].name, "host": "elsewhere"}
        for path in ("/add", "/add/checks", "/releases"):
            response = await client.post(path, data=form)
            assert response.status_code == 403, path
            assert extract_heading(response) == wording
        response = await client.post(f"/clusters/{world.cluster.id}/nodes/replace/checks", data=form)
        assert response.status_code == 403
        assert extract_form_error(response) == wording
    async with open_web_session(world, Role.OWNER, None) as client:
        response = await client.post(
            "/releases", data={"csrf": extract_csrf_token(await client.get("/help")), "file": "a.deb"}
        )
        assert (response.status_code, 'id="error-file"' in response.text) == (400, True)
        assert extract_form_error(response) == wording


@pytest.mark.slow
async def test_upgrade_page_explains_why_no_plan_is_available(world: ApiProject, wording) -> None:
    newest = await add_cluster(world.api, world.credentials, "newest", "a", image="opensearch:3.8.0")
    half = replace(
        make_cluster(world.credentials.project_id, world.target, "half"), status=ClusterStatus.CREATING, driver="sim"
    )
    half = replace(half, nodes=tuple(replace(node, rest_url=node.url) for node in half.nodes))
    await world.service.store.add_cluster(half)
    task = await world.start_upgrade()
    async with open_web_session(world, Role.OPERATOR, world.credentials.project_id) as client:
        assert "/upgrade" not in (await client.get("/clusters/newest")).text
        for cluster in (newest, half, world.cluster):
            page = await client.get(f"/clusters/{cluster.id}/upgrade")
            assert extract_heading(page) == wording(name=cluster.name)
            assert '<button class="btn main' not in page.text, "there is no start button"
        assert f'<a href="/tasks/{task.id}">' in page.text
    with pytest.raises(BusyError, match="half") as raised:
        await world.service.check(UpgradeRequest(half.id, "opensearch:3.8.0"))
    assert raised.value.message == wording


@pytest.mark.slow
async def test_plan_form_handles_values_too_long_for_url(world: ApiProject) -> None:
    async with open_web_session(world, Role.OWNER, None) as client:
        form, url = (
            {"csrf": extract_csrf_token(await client.get("/help"))},
            f"/clusters/{world.cluster.id}/upgrade/plan",
        )
        response = await client.post(url, data=form | {"window": "a" * 3000})
        assert (response.status_code, "256" in extract_form_error(response)) == (400, True)
        response = await client.post(url, data=form | {"window": "; ".join(["mon,tue 01:00-05:00 Europe/Berlin"] * 50)})
        assert response.status_code == 200


@pytest.mark.slow
async def test_full_cluster_restart_starts_only_after_plan_is_shown(world: ApiProject, wording) -> None:
    url = f"/clusters/{world.cluster.id}/upgrade"
    async with open_web_session(world, Role.OPERATOR, world.credentials.project_id) as client:
        page = await client.get(f"{url}?image=opensearch:3.4.0")
        form = {
            "csrf": extract_csrf_token(page),
            "image": "opensearch:3.4.0",
            "chosen": "yes",
            "canary": "yes",
            "downtime": "yes",
        }
        response = await client.post(url, data=form | {"planned": "image=opensearch:3.4.0"})
        assert response.status_code == 400
        assert extract_form_error(response) == wording
        assert re.search(r"Rollback</dt>\s*<dd[^>]*>(.*?)</dd>", response.text, re.DOTALL)[1] == wording
        assert not (await world.service.list_tasks(world.cluster.id)).total
        planned = html.unescape(re.search(r'name="planned" value="([^"]*)"', response.text)[1])
        await client.post(url, data=form | {"planned": planned}, follow_redirects=True)
    (task,) = (await world.service.list_tasks(world.cluster.id)).items
    assert (task.plan.downtime, task.policy.downtime, task.policy.canary) == (True, True, False)


async def test_remedy_button_enables_shard_allocation(world: ApiProject, wording) -> None:
    async with world.service.backend.open_engine(world.cluster) as engine:
        await engine.put_setting("persistent", ALLOCATION_ENABLE, "none")
    async with open_web_session(world, Role.OPERATOR, world.credentials.project_id) as client:
        blocked = await client.get("/clusters/books/upgrade")
        (url,) = re.findall(r'action="([^"]+/allocation[^"]*)"', blocked.text)
        response = await client.post(url, data={"csrf": extract_csrf_token(blocked)}, follow_redirects=True)
        assert 'id="state" class="summary ok"' in response.text
        assert extract_heading(response) == wording


async def test_wall_display_session_is_extended_while_in_use(fast_home: Path) -> None:
    clock = ManualClock()
    async with open_api(fast_home, clock=clock) as api:
        sessions, guest = api.service.sessions, SessionUser("ann", Role.OPERATOR, None).guest
        wall, other = [
            (await sessions.redeem_link(await sessions.create_link(guest, shared=True, wall=is_wall))).token
            for is_wall in (True, False)
        ]
        for _ in range(10):
            clock.advance(SHARED_LINK_TTL_S / 2)
            assert (await sessions.find_user(wall), await sessions.find_user(other)) == (guest, None)
        clock.advance(SHARED_LINK_TTL_S)
        assert await sessions.find_user(wall) is None


@pytest.mark.parametrize(
    ("settings", "begins", "only_here"),
    [
        ({}, "http://localhost/", True),
        ({"host": "192.0.2.7"}, "http://192.0.2.7", False),
        ({"page_url": "https://up.example.com/"}, "https://up.example.com/enter/", False),
    ],
    ids=["default", "host", "page_url"],
)
async def test_shared_link_uses_configured_public_address(
    fast_home: Path, settings, begins, only_here, wording
) -> None:
    async with open_api(fast_home, **settings) as api:
        headers = {"X-Auth-Token": api.app.state.owner_token}
        async with httpx.AsyncClient(transport=httpx.ASGITransport(api.app), base_url=BASE) as client:
            link = (
                await client.post("/api/v1/page-links", json={"person": "ann", "shared": True}, headers=headers)
            ).json()
            assert (link["url"].startswith(begins), link["only_here"]) == (True, only_here), link
            page = await client.get(link["url"], follow_redirects=True)
            (viewer,) = re.findall(r"<b>([^<]*)</b>, viewer", page.text)
            assert viewer == wording


async def test_shared_link_expires_after_one_week(fast_home: Path, wording) -> None:
    clock = ManualClock()
    async with open_api(fast_home, clock=clock) as api:
        guest = SessionUser("guest", Role.VIEWER, None)
        link = await api.service.sessions.create_link(guest, shared=True)
        for _ in range(2):
            assert await api.service.sessions.find_user((await api.service.sessions.redeem_link(link)).token) == guest
        clock.advance(SHARED_LINK_TTL_S)
        with pytest.raises(NotFoundError) as raised:
            await api.service.sessions.redeem_link(link)
        assert raised.value.message == wording


@pytest.mark.slow
async def test_invalid_form_value_shows_error_message(world: ApiProject) -> None:
    async with open_web_session(world, Role.OPERATOR, world.credentials.project_id) as client:
        path = f"/clusters/{world.cluster.name}/upgrade"
        for query, expected in (
            ({"image": "opensearch:9.9.9"}, "the catalog has no image"),
            ({"image": NEW.reference, "strategy": "fast"}, "unknown strategy &#39;fast&#39;"),
            ({"image": NEW.reference, "search_latency_ms": "x"}, "&#39;x&#39; is not a duration"),
            ({"image": NEW.reference, "window": "sometimes"}, "Invalid maintenance window"),
        ):
            response = await client.get(path, params=query)
            assert (response.status_code in {400, 404}, expected.lower() in response.text.lower()) == (True, True), (
                response.text
            )
        typed = {
            "image": "OpenSearch 3.4.0",
            "strategy": "In-Place",
            "search_latency_ms": "50,5",
            "window": "fri 22:00-04:00",
        }
        assert ">Plan</h2>" in (await client.get(path, params=typed)).text


async def test_error_page_never_links_to_external_site(world: ApiProject) -> None:
    """Browsers strip tab characters from URLs and treat a leading `//` as the start of a host name."""
    async with create_anonymous_client(world) as client:
        for path in ("//example.invalid/fix?x=1", "/%09/example.invalid/fix?x=1"):
            response = await client.get(f"{BASE}{path}")
            assert (response.status_code, 'href="/">Back</a>' in response.text) == (404, True), response.text


@pytest.mark.slow
async def test_cluster_list_filters_by_name_and_state(world: ApiProject, wording) -> None:
    await world.service.pause((await world.store_task(at_rest=True)).id)
    async with open_web_session(world, Role.VIEWER, world.credentials.project_id) as client:
        for query, found in (("", True), ("?search=BOO", True), ("?filter=you", True), ("?filter=failed", False)):
            page = await client.get(f"/{query}")
            assert (f'id="cluster-{world.cluster.id}"' in page.text) is found, query
        page = await client.get("/?search=nothing")
        assert f'id="cluster-{world.cluster.id}"' not in page.text
        assert re.findall(r'<p class="pages">(.*?)</p>', page.text) == wording


async def test_open_pages_and_sessions_are_limited_per_guest(world: ApiProject, wording) -> None:
    pages = world.api.app.state.pages
    async with open_web_session(world, Role.VIEWER, world.credentials.project_id) as client, AsyncExitStack() as others:
        user = SessionUser("ann", Role.VIEWER, world.credentials.project_id, account=OWNER)
        for _ in range(500):
            others.enter_context(pages.reserve_slot(user.rate_limit_key))
        response = await client.get("/live/overview")
        assert response.status_code == 429
        assert response.json()["error_msg"] == wording

    store, now = SessionStore(world.service.store.database), world.service.clock.now()
    owner, guest = f"owner of {world.credentials.ak}", f"guest of {world.credentials.ak}"
    for number, user in enumerate((owner, *[guest] * 4)):
        row = SessionRow(
            f"{world.credentials.ak} {number}", "session", None, 1, user, "", now + timedelta(hours=number + 1), user
        )
        await store.add(row, now, max_per_owner=3, max_per_link=3)
    retained = [await store.find(f"{world.credentials.ak} {number}", now) is not None for number in range(5)]
    assert retained == [True, False, True, True, True], "only the guest's oldest session was evicted"
