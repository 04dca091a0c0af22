"""Tests that route permissions match docs/security.md and that a key cannot affect other users' sessions."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from uuid import uuid4

import pytest
import pytest_asyncio
from fastapi.routing import iter_route_contexts

from shardlift.access.sessions import Person, Role
from shardlift.emulator.fault_requests import FaultRequest, Faults
from shardlift.emulator.faults import create_app_with_faults
from shardlift.model import FaultKind, Wait, WaitKind
from shardlift.model.comparison import Comparison, Outcome
from shardlift.model.job import Job, JobKind, JobStatus
from shardlift.model.requests import UpgradeRequest
from shardlift.store.copying import rows_now
from shardlift.store.jobs import JobJournal, JobStore
from shardlift.system.clock import SystemClock
from tests.support.api.api_client import ApiClient, assert_error, open_api
from tests.support.api.api_world import NEW, OLD, World, add_cluster, make_world
from tests.support.api.callers import LEVELS, STATED, add_cluster_over_ssh, caller_of, is_refusal
from tests.support.api.page_client import page_link, with_token
from tests.support.api.rights import CALLS
from tests.support.manual_tables import rows

pytestmark = pytest.mark.asyncio(loop_scope="session")

OLD_ES, NEW_ES = "elasticsearch:7.17.28", "elasticsearch:9.2.8"


@pytest_asyncio.fixture(loop_scope="session")
async def own(fast_home: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[World]:
    """Yield the `shardlift serve` app with a separate state directory and no release repositories."""
    monkeypatch.setattr("shardlift.images.releases.maven_urls", lambda _: ())
    async with open_api(fast_home, clock=SystemClock()) as api:
        yield await make_world(ApiClient(api.service, create_app_with_faults(api.service), api.clock))
        await api.service.operations.close()


async def names_in(world: World) -> dict[str, str]:
    """Create the resources that URL paths refer to and return the path parameters.

    A task is left running on the cluster, so that authorized requests cannot destroy anything.
    """
    job = await (await with_token(world.api, world.mine.token)).press(
        "/groups/checks", **{f"cluster:{world.cluster.id}": "yes", "image": NEW}
    )
    cluster, order = world.cluster.id, Comparison(OLD, NEW, "node", outcome=Outcome())
    made = (str(uuid4()), cluster, world.mine.project_id, JobKind.COMPARE, UpgradeRequest(cluster, NEW))
    compared = Job(*made, now := world.service.clock.now(), JobStatus.SUCCESS, comparison=order, ended_at=now)
    await JobStore(world.service.store.database).add(compared)
    task = (await world.upgrade()).id
    names = {"project_id": world.mine.project_id, "cluster_id": cluster, "cluster": cluster, "name": cluster}
    names |= {"task_id": task, "action_id": task, "operation_id": job.headers["location"].rpartition("/")[2]}
    names |= {"comparison": compared.id}
    return names | {"inst_type": "all", "upgrade_type": "same", "kind": "restart", "action": "resume", "number": "1"}


async def stored(world: World) -> object:
    """Return the database contents, excluding the audit log, sessions and the last-used time of keys."""
    rows = {table.name: found for table, found in (await rows_now(world.service.store.database)).items()}
    return rows | {"session": None, "access_key": [{**row, "last_used_at": None} for row in rows["access_key"]]}


async def test_each_route_has_a_right_and_each_right_a_level(api: ApiClient) -> None:
    routes = iter_route_contexts(create_app_with_faults(api.service).routes)
    served = {(method, route.path) for route in routes for method in route.methods}
    assert sorted(served - {(call.method, call.path) for call in CALLS}) == [], (
        "say in tests/support/api/rights.py what it does"
    )
    patterns = [(method, re.sub(r"{(action|kind)}", r"[^/]+", path)) for method, path in served]
    assert [
        str(one) for one in CALLS if not any(one.method == m and re.fullmatch(p, one.path) for m, p in patterns)
    ] == []
    assert {call.right for call in CALLS} == STATED.keys()


@pytest.mark.parametrize("level", LEVELS)
async def test_each_route_lets_in_whom_the_manual_names(own: World, level: str) -> None:
    names, caller = await names_in(own), await caller_of(own, level)
    doors = {"guest": {"page"}, "owner": {"page", "native"}}.get(level, {"page", "native", "css"})
    allowed = [one for one in CALLS if LEVELS.index(STATED[one.right]) <= LEVELS.index(level) and one.door in doors]
    before = await stored(own)
    let_in = [str(one) for one in CALLS if one not in allowed and not is_refusal(await caller.send(one, names))]
    assert (let_in, await stored(own)) == ([], before)
    answers = {str(one): await caller.send(one, names) for one in allowed}
    assert [call for call, answer in answers.items() if is_refusal(answer) or answer.status_code == 500] == []
    if level in {"anybody", "guest", "viewer"}:
        assert await stored(own) == before, "what they may do changes nothing"


async def test_the_page_has_nothing_of_another_project(own: World) -> None:
    names, caller = await names_in(own), await caller_of(own, "stranger")
    before = await stored(own)
    for call in (one for one in CALLS if one.door == "page"):
        answer = await caller.send(call, names)
        assert own.cluster.name not in re.findall(r"\w+", answer.text), str(call)
        if re.search("/clusters/|{task_id}|{operation_id}", call.path):
            assert answer.status_code == 404 or is_refusal(answer), str(call)
    assert await stored(own) == before


@pytest.mark.parametrize("level", ["viewer", "project", "administrator"])
async def test_whatever_a_key_does_the_sign_ins_of_others_stay(own: World, level: str) -> None:
    """Sessions of other users are unaffected even if all users have the same name.

    An administrator can also rotate or revoke a key, but these requests do not specify one.
    """
    api, sessions = own.api, own.service.sessions
    colleague = Person("root", Role.OPERATOR, None, account="of the provider")
    links = [await sessions.link(colleague), await sessions.link(colleague.guest, shared=True, wall=True)]
    for token in (api.app.state.owner_token, own.mine.token):
        links += [(await page_link(api, token, shared=shared)).rpartition("/")[2] for shared in (False, True)]
    others = [(await sessions.open(link)).token for link in links]
    before = await sessions.find_all(others), [await sessions.behind(link) for link in links]
    shared = await sessions.shared(Person("root", Role.OWNER, None))
    assert (len(before[0]), len(shared)) == (6, 3)

    names, caller = await names_in(own), await caller_of(own, level)
    for call in (one for one in CALLS if one.method != "GET"):
        for link in shared if "{link_id}" in call.path else shared[:1]:
            await caller.send(call, names | {"link_id": link.id, "link": link.id})
    assert (await sessions.find_all(others), [await sessions.behind(link) for link in links]) == before
    actors = {row.actor for row in (await own.service.audit.list(limit=1000)).items}
    assert {f"person:root (key {caller.key.ak[:8]})", caller.key.ak} <= actors
    assert "person:root" not in actors


async def test_only_an_administrator_lets_a_path_rebuild_indices(world: World) -> None:
    cluster = await add_cluster(world.api, world.mine, "mail", "az-a", image=OLD_ES)
    administrator = await world.service.keys.create(world.mine.project_id, administrator=True)
    operator, ours = [await with_token(world.api, key.token) for key in (world.mine, administrator)]
    here, paths = f"/clusters/{cluster.id}", world.service.upgrade_paths
    plans = [(await one.get(f"{here}/upgrade?image={NEW_ES}")).text for one in (operator, ours)]
    assert ['name="reindex"' in plan for plan in plans] == [False, True]
    for snapshot in ("", "yes"):
        answer = await operator.press(f"{here}/upgrade", image=NEW_ES, reindex="yes", snapshot=snapshot)
        assert (answer.status_code, "Only an administrator can rebuild" in answer.text) == (403, True)
    assert await paths.of_cluster(cluster) == ()

    await world.service.upgrades.queue([UpgradeRequest(cluster.id, NEW_ES)])
    finding = {"rule": "index_compatible", "subject": "index-1", "reason": "old", "remedy": "rebuild it"}
    blocked = Wait(WaitKind.HOP_BLOCKED, "old", {"findings": [finding]})
    async with world.service.leases.held(cluster.id) as lease:
        await JobJournal(world.service.store.database, lease).job_waits((await paths.newest(cluster)).id, blocked)
    for browser, may in ((operator, False), (ours, True)):
        assert ("Rebuild and continue" in (await browser.get(here)).text) is may
        await browser.press(f"{here}/path/rebuild")
        assert (await paths.newest(cluster)).reindex is may
    records = (await world.service.audit.list(world.mine.project_id)).items
    assert [(one.action, one.code) for one in records[:2]] == [("route.reindex", ""), ("route.reindex", "CSS.0010")]


async def test_a_viewer_starts_no_check_that_works_on_hosts(own: World) -> None:
    await add_cluster_over_ssh(own)
    viewer = replace(own, mine=await own.service.keys.create(own.mine.project_id, viewer=True))
    for check in ("checks", "plan", "route/checks"):
        refused = await viewer.call("POST", f"/api/v1/clusters/far/{check}", body={"batch_size": 0})
        assert "the check accesses its hosts" in assert_error(refused, 403, "CSS.0010")["message"]
        assert_error(await own.call("POST", f"/api/v1/clusters/far/{check}", body={"batch_size": 0}), 400, "CSS.0001")
        assert (await viewer.call("POST", f"/api/v1/clusters/books/{check}", body={"image": NEW})).status_code == 200


async def test_a_viewer_uses_up_no_fault_with_a_call_that_it_may_not_send(own: World) -> None:
    faults, path = Faults(own.service), f"/v1.0/{own.mine.project_id}/clusters/{own.cluster.id}/index_snapshot"
    fault = await faults.add(own.cluster.id, FaultRequest(kind=FaultKind.CALL, call="create_snapshot"))
    viewer = replace(own, mine=await own.service.keys.create(own.mine.project_id, viewer=True))
    assert_error(await viewer.call("POST", path, body={}), 403, "CSS.0010")
    assert await faults.listed(own.cluster.id) == (fault,)
    assert_error(await own.call("POST", path, body={}), 500, "CSS.0005")


async def test_the_list_of_calls_has_the_level_that_each_call_needs() -> None:
    names = {"project": "project key", "administrator": "administrator", "owner": "owner"}
    listed = {row[0].strip("`"): row[2] for row in rows("docs/api-calls.md", "`[A-Z]+ /.*")}
    native = [one for one in CALLS if one.door == "native" and not one.body]
    needed = {f"{one.method} {one.path.removeprefix('/api/v1')}": STATED[one.right] for one in native}
    compared = needed.keys() & listed.keys()
    assert len(compared) > len(listed) * 0.9
    assert {call: listed[call] for call in compared} == {call: names.get(needed[call], "any key") for call in compared}
