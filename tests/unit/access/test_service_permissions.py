"""Tests for permission checks in the service layer.

A method or route that declares no permission is restricted to the owner.
"""

import inspect
from collections.abc import Callable
from pathlib import Path

import pytest
from fastapi import APIRouter
from fastapi.routing import iter_route_contexts
from starlette.responses import HTMLResponse

from shardlift.access.permissions import (
    AccessLevel,
    Permission,
    deny_by_default,
    get_required_permission,
    use_access_level,
)
from shardlift.emulator import control, identity
from shardlift.emulator.fault_requests import FaultService
from shardlift.emulator.faults import create_app_with_faults
from shardlift.errors import NotPermittedError
from shardlift.model import Policy
from shardlift.model.requests import MigrateRequest, ReplaceRequest, RestartRequest, UpgradeRequest
from shardlift.server.app import create_app
from shardlift.server.auth.callers import CssCluster
from shardlift.server.native.access import CallerDep
from shardlift.server.web.routes import merge_routers
from shardlift.server.web.visitors import VisitorDep
from shardlift.service.clusters.url_check import check_cluster_by_url
from shardlift.service.service import Service
from shardlift.timing.clock import SystemClock
from tests.support.api.api_client import ApiClient, open_api
from tests.support.api.api_project import NEW, ApiProject, make_api_project
from tests.support.api.callers import DOCUMENTED_LEVELS, LEVELS, add_ssh_cluster, is_access_denied, make_caller
from tests.support.api.route_permissions import RouteCall

pytestmark = pytest.mark.asyncio(loop_scope="session")

# The service's dependencies, and the components that read clusters on behalf of all authorized users. All other
# attributes of the service handle requests.
INTERNAL_ATTRIBUTES = {"settings", "store", "backend", "clock", "sites", "leases", "host_commands", "program_outputs"}
INTERNAL_ATTRIBUTES |= {"activities", "task_changes", "monitor", "memberships", "runner_detector"}


def collect_service_methods(service: Service) -> dict[str, Callable[..., object]]:
    service.build_subsystems()
    parts = [
        part for name, part in vars(service).items() if not name.startswith("_") and name not in INTERNAL_ATTRIBUTES
    ]
    return {"check_cluster_by_url": check_cluster_by_url} | {
        f"{type(part).__name__}.{name}": method
        for part in (service, FaultService(service), *parts)
        for name, method in inspect.getmembers(part, inspect.isroutine)
        if not name.startswith("_")
    }


async def test_manual_documents_every_permission_level() -> None:
    assert [level.name.lower() for level in AccessLevel] == LEVELS
    listed = {*Permission} - {Permission.INTERNAL, Permission.UNNAMED}
    assert {right.allows: right.level.name.lower() for right in listed} == DOCUMENTED_LEVELS


async def test_every_service_method_declares_permission(api: ApiClient) -> None:
    requests = collect_service_methods(api.service)
    assert {"Service.upgrade", "KeyService.create", "SnapshotService.delete"} <= requests.keys()
    assert [name for name, method in requests.items() if get_required_permission(method) is Permission.UNNAMED] == [], (
        "add `@needs_permission`"
    )


async def test_every_service_method_rejects_insufficient_access_level(api: ApiClient) -> None:
    for request in collect_service_methods(api.service).values():
        if (needed := get_required_permission(request).level) > AccessLevel.ANYBODY:
            with use_access_level(AccessLevel(needed - 1)), pytest.raises(NotPermittedError):
                request()  # the permission is checked before the arguments


async def test_every_route_declares_service_method_or_permission(api: ApiClient) -> None:
    routes = iter_route_contexts(
        [*create_app_with_faults(api.service).routes, *control.router.routes, *identity.router.routes]
    )
    assert [
        route.path
        for route in routes
        if get_required_permission(route.endpoint) in {Permission.UNNAMED, Permission.INTERNAL}
    ] == [], "add `@authorize_as`"


async def test_service_restricts_scripts_and_target_hosts_to_owner(world: ApiProject, wording) -> None:
    service, cluster, program = world.service, world.cluster, Policy(host_command=("/none",))
    upgrade, upgrades = UpgradeRequest(cluster.id, NEW, policy=program), service.upgrades
    moves = (
        MigrateRequest(cluster.id, "az-a", "az-b", policy=program),
        RestartRequest(cluster.id, policy=Policy(script="/none")),
        ReplaceRequest(cluster.id, cluster.nodes[0].name, host="host.invalid"),
    )
    calls = [(request, upgrade) for request in (service.check, upgrades.build_runbook, service.upgrade)]
    calls += [(upgrades.check, upgrade), (upgrades.start, upgrade), (upgrades.start_group, [upgrade])]
    calls += [(upgrades.enqueue, [upgrade])]
    calls += [(request, move) for request in (service.check_move, service.start_move) for move in moves]
    messages = set()
    for request, *arguments in calls:
        with use_access_level(AccessLevel.ADMINISTRATOR), pytest.raises(NotPermittedError) as raised:
            await request(*arguments)
        messages.add(raised.value.message)
    assert sorted(messages) == wording


async def test_service_denies_host_checks_to_viewer(world: ApiProject, wording) -> None:
    cluster = await add_ssh_cluster(world)
    upgrade = UpgradeRequest(cluster.id, NEW)
    for request, *arguments in ((world.service.check, upgrade), (world.service.upgrades.check, upgrade)):
        with use_access_level(AccessLevel.VIEWER), pytest.raises(NotPermittedError) as raised:
            await request(*arguments)
        assert raised.value.message == wording


async def test_method_without_permission_is_limited_to_owner_and_runner(wording) -> None:
    @deny_by_default
    class Component:
        def run_without_permission(self) -> str:
            return "done"

    for level in sorted({*AccessLevel} - {AccessLevel.OWNER}):
        with use_access_level(level), pytest.raises(NotPermittedError) as raised:
            Component().run_without_permission()
        assert raised.value.message == wording
    with use_access_level(AccessLevel.OWNER):
        assert Component().run_without_permission() == "done"
    assert Component().run_without_permission() == "done"


@pytest.mark.slow
async def test_route_without_permission_is_limited_to_owner(fast_home: Path) -> None:
    async def handle_native_request(_: CallerDep) -> dict:
        return {}

    async def handle_css_request(_: CssCluster) -> dict:
        return {}

    async def render_page(_: VisitorDep) -> HTMLResponse:
        return HTMLResponse()

    async def render_page_without_auth() -> HTMLResponse:
        return HTMLResponse()

    apis, pages, methods = APIRouter(), APIRouter(), ["GET", "POST"]
    apis.add_api_route("/api/v1/new", handle_native_request, methods=methods)
    apis.add_api_route("/v1.0/{project_id}/clusters/{cluster_id}/new", handle_css_request, methods=methods)
    pages.add_api_route("/new", render_page, methods=methods)
    pages.add_api_route("/newer", render_page_without_auth, methods=methods)
    calls = [RouteCall("", method, route.path, {}) for route in (*apis.routes, *pages.routes) for method in methods]
    async with open_api(fast_home, clock=SystemClock()) as api:
        app = create_app(api.service)
        app.include_router(apis)
        app.include_router(merge_routers(pages))
        world = await make_api_project(ApiClient(api.service, app, api.clock))
        names = {"project_id": world.credentials.project_id, "cluster_id": world.cluster.id}
        for level in LEVELS:
            caller = await make_caller(world, level)
            accepted = {call.path for call in calls if not is_access_denied(await caller.send(call, names))}
            assert accepted == ({"/api/v1/new", "/new"} if level == "owner" else set()), level
