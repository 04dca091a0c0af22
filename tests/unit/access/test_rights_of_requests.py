"""Tests for permission checks in the service layer.

A method or route that declares no permission is restricted to the owner.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from pathlib import Path

import pytest
from fastapi import APIRouter
from fastapi.routing import iter_route_contexts
from starlette.responses import HTMLResponse

from shardlift.access.rights import Level, Right, calling, guarded, right_of
from shardlift.emulator import control, identity
from shardlift.emulator.fault_requests import Faults
from shardlift.emulator.faults import create_app_with_faults
from shardlift.errors import NotPermittedError
from shardlift.model import Policy
from shardlift.model.requests import MigrateRequest, ReplaceRequest, RestartRequest, UpgradeRequest
from shardlift.server.app import create_app
from shardlift.server.auth.callers import CssCluster
from shardlift.server.native.access import SignedIn
from shardlift.server.web.routes import joined
from shardlift.server.web.visitors import Visit
from shardlift.service.clusters.existing import check_existing
from shardlift.service.service import Service
from shardlift.system.clock import SystemClock
from tests.support.api.api_client import ApiClient, open_api
from tests.support.api.api_world import NEW, World, make_world
from tests.support.api.callers import LEVELS, STATED, add_cluster_over_ssh, caller_of, is_refusal
from tests.support.api.rights import Call

pytestmark = pytest.mark.asyncio(loop_scope="session")

# The service's dependencies, and the components that read clusters on behalf of all authorized users. All other
# attributes of the service handle requests.
NO_REQUESTS = {"settings", "store", "backend", "clock", "sites", "leases"}
NO_REQUESTS |= {"activities", "follower", "monitor", "presences", "attendance"}


def requests_of(service: Service) -> dict[str, Callable[..., object]]:
    parts = [part for name, part in vars(service).items() if not name.startswith("_") and name not in NO_REQUESTS]
    return {"check_existing": check_existing} | {
        f"{type(part).__name__}.{name}": method
        for part in (service, Faults(service), *parts)
        for name, method in inspect.getmembers(part, inspect.isroutine)
        if not name.startswith("_")
    }


async def test_the_manual_has_each_right_with_its_level() -> None:
    assert [level.name.lower() for level in Level] == LEVELS
    listed = {*Right} - {Right.INTERNAL, Right.UNNAMED}
    assert {right.allows: right.level.name.lower() for right in listed} == STATED


async def test_each_request_of_the_service_names_a_right(api: ApiClient) -> None:
    requests = requests_of(api.service)
    assert {"Service.upgrade", "Keys.create", "Snapshots.delete"} <= requests.keys()
    assert [name for name, one in requests.items() if right_of(one) is Right.UNNAMED] == [], "add `@needs`"


async def test_each_request_refuses_the_level_below_its_right(api: ApiClient) -> None:
    for request in requests_of(api.service).values():
        if (needed := right_of(request).level) > Level.ANYBODY:
            with calling(Level(needed - 1)), pytest.raises(NotPermittedError):
                request()  # the permission is checked before the arguments


async def test_each_route_names_a_request_or_a_right(api: ApiClient) -> None:
    routes = iter_route_contexts(
        [*create_app_with_faults(api.service).routes, *control.router.routes, *identity.router.routes]
    )
    assert [one.path for one in routes if right_of(one.endpoint) in {Right.UNNAMED, Right.INTERNAL}] == [], (
        "add `@serves`"
    )


async def test_the_service_refuses_programs_and_hosts_without_the_help_of_a_route(world: World) -> None:
    service, cluster, program = world.service, world.cluster, Policy(host_command=("/none",))
    upgrade, upgrades = UpgradeRequest(cluster.id, NEW, policy=program), service.upgrades
    moves = (
        MigrateRequest(cluster.id, "az-a", "az-b", policy=program),
        RestartRequest(cluster.id, policy=Policy(script="/none")),
        ReplaceRequest(cluster.id, cluster.nodes[0].name, host="host.invalid"),
    )
    calls = [(request, upgrade) for request in (service.check, upgrades.runbook, service.upgrade)]
    calls += [(upgrades.check, upgrade), (upgrades.start, upgrade), (upgrades.start_group, [upgrade])]
    calls += [(upgrades.queue, [upgrade])]
    calls += [(request, move) for request in (service.check_move, service.move) for move in moves]
    for request, *arguments in calls:
        with (
            calling(Level.ADMINISTRATOR),
            pytest.raises(NotPermittedError, match="only the owner of the state directory"),
        ):
            await request(*arguments)


async def test_the_service_refuses_a_viewer_the_checks_that_work_on_hosts(world: World) -> None:
    cluster = await add_cluster_over_ssh(world)
    upgrade = UpgradeRequest(cluster.id, NEW)
    for request, *arguments in ((world.service.check, upgrade), (world.service.upgrades.check, upgrade)):
        with calling(Level.VIEWER), pytest.raises(NotPermittedError, match="the check accesses its hosts"):
            await request(*arguments)


async def test_a_request_that_forgets_its_right_is_only_for_the_owner_and_the_runner() -> None:
    @guarded
    class Part:
        def forgetful(self) -> str:
            return "done"

    for level in {*Level} - {Level.OWNER}:
        with calling(level), pytest.raises(NotPermittedError, match="declares no permission"):
            Part().forgetful()
    with calling(Level.OWNER):
        assert Part().forgetful() == "done"
    assert Part().forgetful() == "done"


async def test_a_route_that_forgets_its_request_is_only_for_the_owner(fast_home: Path) -> None:
    async def native(_: SignedIn) -> dict:
        return {}

    async def css(_: CssCluster) -> dict:
        return {}

    async def page(_: Visit) -> HTMLResponse:
        return HTMLResponse()

    async def without_visitor() -> HTMLResponse:
        return HTMLResponse()

    apis, pages, methods = APIRouter(), APIRouter(), ["GET", "POST"]
    apis.add_api_route("/api/v1/new", native, methods=methods)
    apis.add_api_route("/v1.0/{project_id}/clusters/{cluster_id}/new", css, methods=methods)
    pages.add_api_route("/new", page, methods=methods)
    pages.add_api_route("/newer", without_visitor, methods=methods)
    calls = [Call("", method, one.path, {}) for one in (*apis.routes, *pages.routes) for method in methods]
    async with open_api(fast_home, clock=SystemClock()) as api:
        app = create_app(api.service)
        app.include_router(apis)
        app.include_router(joined(pages))
        world = await make_world(ApiClient(api.service, app, api.clock))
        names = {"project_id": world.mine.project_id, "cluster_id": world.cluster.id}
        for level in LEVELS:
            caller = await caller_of(world, level)
            let_in = {one.path for one in calls if not is_refusal(await caller.send(one, names))}
            assert let_in == ({"/api/v1/new", "/new"} if level == "owner" else set()), level
