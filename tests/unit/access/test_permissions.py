"""Tests that route permissions match docs/security.md and that a key cannot affect other users' sessions."""

import re
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from uuid import uuid4

import pytest
import pytest_asyncio
from fastapi.routing import iter_route_contexts

from shardlift.access.sessions import Role, SessionUser
from shardlift.emulator.fault_requests import FaultRequest, FaultService
from shardlift.emulator.faults import create_app_with_faults
from shardlift.model import FaultKind, Wait, WaitKind
from shardlift.model.comparison import Comparison, Outcome
from shardlift.model.job import Job, JobKind, JobStatus
from shardlift.model.requests import UpgradeRequest
from shardlift.store.copying import dump_rows
from shardlift.store.jobs import JobJournal, JobStore
from shardlift.timing.clock import SystemClock
from tests.support.api.api_client import ApiClient, assert_error, open_api
from tests.support.api.api_project import NEW, OLD, ApiProject, add_cluster, make_api_project
from tests.support.api.callers import DOCUMENTED_LEVELS, LEVELS, add_ssh_cluster, is_access_denied, make_caller
from tests.support.api.route_permissions import CALLS
from tests.support.api.web_ui_client import create_sign_in_link, sign_in_with_token
from tests.support.manual_tables import read_table_rows

pytestmark = pytest.mark.asyncio(loop_scope="session")

OLD_ES, NEW_ES = "elasticsearch:7.17.28", "elasticsearch:9.2.8"


@pytest_asyncio.fixture(loop_scope="session")
async def own(fast_home: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[ApiProject]:
    """Yield the `shardlift serve` app with a separate state directory and no release repositories."""
    monkeypatch.setattr("shardlift.images.releases.iter_maven_urls", lambda _: ())
    async with open_api(fast_home, clock=SystemClock()) as api:
        yield await make_api_project(ApiClient(api.service, create_app_with_faults(api.service), api.clock))
        await api.service.operations.close()


async def create_path_parameters(world: ApiProject) -> dict[str, str]:
    """Create the resources that URL paths refer to and return the path parameters.

    A task is left running on the cluster, so that authorized requests cannot destroy anything.
    """
    job = await (await sign_in_with_token(world.api, world.credentials.token)).submit_form(
        "/groups/checks", **{f"cluster:{world.cluster.id}": "yes", "image": NEW}
    )
    cluster, order = world.cluster.id, Comparison(OLD, NEW, "node", outcome=Outcome())
    job_args = (str(uuid4()), cluster, world.credentials.project_id, JobKind.COMPARE, UpgradeRequest(cluster, NEW))
    compared = Job(*job_args, now := world.service.clock.now(), JobStatus.SUCCESS, comparison=order, ended_at=now)
    rebuilt = replace(compared, id=str(uuid4()), kind=JobKind.REINDEX, comparison=None)
    await JobStore(world.service.store.database).add(compared, rebuilt)
    task = (await world.start_upgrade()).id
    names = {"project_id": world.credentials.project_id, "cluster_id": cluster, "cluster": cluster, "name": cluster}
    names |= {"task_id": task, "action_id": task, "operation_id": job.headers["location"].rpartition("/")[2]}
    names |= {"comparison": compared.id, "rebuild_id": rebuilt.id}
    return names | {"inst_type": "all", "upgrade_type": "same", "kind": "restart", "action": "resume", "number": "1"}


async def dump_database(world: ApiProject) -> object:
    """Return the database contents, excluding the audit log, sessions and the last-used time of keys."""
    rows = {table.name: table_rows for table, table_rows in (await dump_rows(world.service.store.database)).items()}
    return rows | {"session": None, "access_key": [{**row, "last_used_at": None} for row in rows["access_key"]]}


async def test_every_route_has_documented_permission_level(api: ApiClient) -> None:
    routes = iter_route_contexts(create_app_with_faults(api.service).routes)
    served = {(method, route.path) for route in routes for method in route.methods}
    assert sorted(served - {(call.method, call.path) for call in CALLS}) == [], (
        "add the route to tests/support/api/route_permissions.py"
    )
    patterns = [(method, re.sub(r"{(action|kind)}", r"[^/]+", path)) for method, path in served]
    assert [
        str(call) for call in CALLS if not any(call.method == m and re.fullmatch(p, call.path) for m, p in patterns)
    ] == []
    assert {call.right for call in CALLS} == DOCUMENTED_LEVELS.keys()


@pytest.mark.slow
@pytest.mark.parametrize("level", LEVELS)
async def test_routes_enforce_documented_permissions(own: ApiProject, level: str) -> None:
    names, caller = await create_path_parameters(own), await make_caller(own, level)
    interfaces = {"guest": {"page"}, "owner": {"page", "native"}}.get(level, {"page", "native", "css"})
    allowed = [
        call
        for call in CALLS
        if LEVELS.index(DOCUMENTED_LEVELS[call.right]) <= LEVELS.index(level) and call.interface in interfaces
    ]
    before = await dump_database(own)
    accepted = [
        str(call) for call in CALLS if call not in allowed and not is_access_denied(await caller.send(call, names))
    ]
    assert (accepted, await dump_database(own)) == ([], before)
    responses = {str(call): await caller.send(call, names) for call in allowed}
    assert [
        call for call, response in responses.items() if is_access_denied(response) or response.status_code == 500
    ] == []
    if level in {"anybody", "guest", "viewer"}:
        assert await dump_database(own) == before, "the permitted requests must be read-only"


@pytest.mark.slow
async def test_web_ui_hides_other_projects(own: ApiProject) -> None:
    names, caller = await create_path_parameters(own), await make_caller(own, "stranger")
    before = await dump_database(own)
    for call in (candidate for candidate in CALLS if candidate.interface == "page"):
        response = await caller.send(call, names)
        assert own.cluster.name not in re.findall(r"\w+", response.text), str(call)
        if re.search("/clusters/|{task_id}|{operation_id}", call.path):
            assert response.status_code == 404 or is_access_denied(response), str(call)
    assert await dump_database(own) == before


@pytest.mark.slow
@pytest.mark.parametrize("level", ["viewer", "project", "administrator"])
async def test_key_cannot_affect_sessions_of_other_users(own: ApiProject, level: str) -> None:
    """Sessions of other users are unaffected even if all users have the same name.

    An administrator can also rotate or revoke a key, but these requests do not specify one.
    """
    api, sessions = own.api, own.service.sessions
    colleague = SessionUser("root", Role.OPERATOR, None, account="of the provider")
    links = [await sessions.create_link(colleague), await sessions.create_link(colleague.guest, shared=True, wall=True)]
    for token in (api.app.state.owner_token, own.credentials.token):
        links += [(await create_sign_in_link(api, token, shared=shared)).rpartition("/")[2] for shared in (False, True)]
    others = [(await sessions.redeem_link(link)).token for link in links]
    before = await sessions.find_users(others), [await sessions.find_user_by_sign_in_link(link) for link in links]
    shared = await sessions.list_shared_links(SessionUser("root", Role.OWNER, None))
    assert (len(before[0]), len(shared)) == (6, 3)

    names, caller = await create_path_parameters(own), await make_caller(own, level)
    for call in (candidate for candidate in CALLS if candidate.method != "GET"):
        for link in shared if "{link_id}" in call.path else shared[:1]:
            await caller.send(call, names | {"link_id": link.id, "link": link.id})
    assert (
        await sessions.find_users(others),
        [await sessions.find_user_by_sign_in_link(link) for link in links],
    ) == before
    actors = {row.actor for row in (await own.service.audit.list(limit=1000)).items}
    assert {f"person:root (key {caller.key.ak[:8]})", caller.key.ak} <= actors
    assert "person:root" not in actors


@pytest.mark.slow
async def test_reindexing_in_upgrade_path_requires_administrator(world: ApiProject, wording) -> None:
    cluster = await add_cluster(world.api, world.credentials, "mail", "az-a", image=OLD_ES)
    administrator = await world.service.keys.create(world.credentials.project_id, administrator=True)
    operator, admin_browser = [
        await sign_in_with_token(world.api, key.token) for key in (world.credentials, administrator)
    ]
    cluster_url, paths = f"/clusters/{cluster.id}", world.service.upgrade_paths
    plans = [(await client.get(f"{cluster_url}/upgrade?image={NEW_ES}")).text for client in (operator, admin_browser)]
    assert ['name="reindex"' in plan for plan in plans] == [False, True]
    for snapshot in ("", "yes"):
        response = await operator.submit_form(f"{cluster_url}/upgrade", image=NEW_ES, reindex="yes", snapshot=snapshot)
        assert response.status_code == 403
        assert re.findall(r'class="error" role="alert">(.*?)</p>', response.text) == wording
    assert await paths.list_for_cluster(cluster) == ()

    await world.service.upgrades.enqueue([UpgradeRequest(cluster.id, NEW_ES)])
    finding = {"rule": "index_compatible", "subject": "index-1", "reason": "old", "remedy": "rebuild it"}
    blocked = Wait(WaitKind.HOP_BLOCKED, "old", {"findings": [finding]}, until=world.service.clock.now())
    async with world.service.leases.hold(cluster.id) as lease:
        await JobJournal(world.service.store.database, lease).record_job_wait(
            (await paths.load_latest(cluster)).id, blocked
        )
    for browser, is_allowed in ((operator, False), (admin_browser, True)):
        assert (f'action="{cluster_url}/path/rebuild"' in (await browser.get(cluster_url)).text) is is_allowed
        await browser.submit_form(f"{cluster_url}/path/rebuild")
        assert (await paths.load_latest(cluster)).reindex is is_allowed
    records = (await world.service.audit.list(world.credentials.project_id)).items
    assert [(record.action, record.code) for record in records[:2]] == [
        ("route.reindex", ""),
        ("route.reindex", "CSS.0010"),
    ]


@pytest.mark.slow
async def test_viewer_cannot_run_checks_that_access_hosts(own: ApiProject, wording) -> None:
    await add_ssh_cluster(own)
    viewer = replace(own, credentials=await own.service.keys.create(own.credentials.project_id, viewer=True))
    for check in ("checks", "plan", "route/checks"):
        refused = await viewer.call("POST", f"/api/v1/clusters/far/{check}", body={"batch_size": 0})
        assert assert_error(refused, 403, "CSS.0010")["message"] == wording
        assert_error(await own.call("POST", f"/api/v1/clusters/far/{check}", body={"batch_size": 0}), 400, "CSS.0001")
        assert (await viewer.call("POST", f"/api/v1/clusters/books/{check}", body={"image": NEW})).status_code == 200


async def test_forbidden_request_does_not_consume_injected_fault(own: ApiProject) -> None:
    faults, path = (
        FaultService(own.service),
        f"/v1.0/{own.credentials.project_id}/clusters/{own.cluster.id}/index_snapshot",
    )
    fault = await faults.add(own.cluster.id, FaultRequest(kind=FaultKind.CALL, call="create_snapshot"))
    viewer = replace(own, credentials=await own.service.keys.create(own.credentials.project_id, viewer=True))
    assert_error(await viewer.call("POST", path, body={}), 403, "CSS.0010")
    assert await faults.list_active(own.cluster.id) == (fault,)
    assert_error(await own.call("POST", path, body={}), 500, "CSS.0005")


async def test_api_reference_lists_required_permission_levels() -> None:
    names = {"project": "project key", "administrator": "administrator", "owner": "owner"}
    listed = {row[0].strip("`"): row[2] for row in read_table_rows("docs/api.md", "`[A-Z]+ /.*")}
    native = [call for call in CALLS if call.interface == "native" and not call.body]
    needed = {f"{call.method} {call.path.removeprefix('/api/v1')}": DOCUMENTED_LEVELS[call.right] for call in native}
    compared = needed.keys() & listed.keys()
    assert len(compared) > len(listed) * 0.9
    assert {call: listed[call] for call in compared} == {call: names.get(needed[call], "any key") for call in compared}
