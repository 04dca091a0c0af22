"""Web UI routes. Every response is a complete HTML page, and every button submits a plain form."""

from collections.abc import Awaitable, Callable
from functools import wraps

from fastapi import APIRouter
from fastapi.routing import APIRoute
from starlette.responses import HTMLResponse, Response

from shardlift.access.rights import require, right_of
from shardlift.errors import NotPermittedError
from shardlift.server.web.routes import (
    adding,
    clusters,
    comparisons,
    entry,
    groups,
    jobs,
    manual,
    node_work,
    overview,
    records,
    sharing,
    tasks,
    upgrades,
    way_back,
)
from shardlift.server.web.visitors import ForbiddenError

PARTS = tuple(
    one.router
    for one in (
        entry,
        sharing,
        overview,
        adding,
        groups,
        clusters,
        upgrades,
        node_work,
        tasks,
        way_back,
        jobs,
        records,
        manual,
        comparisons,
    )
)


def _permitted(route: Callable[..., Awaitable[Response]]) -> Callable[..., Awaitable[Response]]:
    """Wrap a route to enforce its declared permission, and to show any denial as an error page."""

    @wraps(route)
    async def permitted(**values: object) -> Response:
        try:
            require(right_of(route))
            return await route(**values)
        except NotPermittedError as error:
            raise ForbiddenError(error.message, remedy=error.remedy) from None

    return permitted


def joined(*parts: APIRouter) -> APIRouter:
    """Merge several routers into one, adding a permission check to each route."""
    whole = APIRouter(include_in_schema=False, default_response_class=HTMLResponse)
    for one in (route for part in parts for route in part.routes):
        assert isinstance(one, APIRoute)
        route = _permitted(one.endpoint)
        whole.add_api_route(one.path, route, methods=one.methods, name=one.name, dependencies=one.dependencies)
    return whole


router = joined(*PARTS)
