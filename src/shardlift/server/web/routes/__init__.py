"""Web UI routes. Every response is a complete HTML page, and every button submits a plain form."""

from collections.abc import Awaitable, Callable
from functools import wraps

from fastapi import APIRouter
from fastapi.routing import APIRoute
from starlette.responses import HTMLResponse, Response

from shardlift.access.permissions import get_required_permission, require_permission
from shardlift.errors import NotPermittedError
from shardlift.server.web.routes import (
    authentication,
    clusters,
    comparisons,
    controls,
    groups,
    manual,
    node_operations,
    onboarding,
    operations,
    overview,
    rebuilds,
    records,
    rollback,
    sharing,
    snapshots,
    tasks,
    upgrades,
)
from shardlift.server.web.visitors import ForbiddenError

ROUTERS = tuple(
    module.router
    for module in (
        authentication,
        sharing,
        overview,
        onboarding,
        groups,
        clusters,
        rebuilds,
        snapshots,
        upgrades,
        node_operations,
        tasks,
        controls,
        rollback,
        operations,
        records,
        manual,
        comparisons,
    )
)


def _add_permission_check(route: Callable[..., Awaitable[Response]]) -> Callable[..., Awaitable[Response]]:
    """Wrap a route to enforce its declared permission, and to show any denial as an error page."""

    @wraps(route)
    async def wrapper(**values: object) -> Response:
        try:
            require_permission(get_required_permission(route))
            return await route(**values)
        except NotPermittedError as error:
            raise ForbiddenError(error.message, remedy=error.remedy) from None

    return wrapper


def merge_routers(*parts: APIRouter) -> APIRouter:
    """Merge several routers into one, adding a permission check to each route."""
    merged = APIRouter(include_in_schema=False, default_response_class=HTMLResponse)
    for source in (route for part in parts for route in part.routes):
        assert isinstance(source, APIRoute)
        route = _add_permission_check(source.endpoint)
        merged.add_api_route(
            source.path, route, methods=source.methods, name=source.name, dependencies=source.dependencies
        )
    return merged


router = merge_routers(*ROUTERS)
