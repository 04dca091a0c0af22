"""Names of the CSS API operations, as used by faults and the request journal."""

from collections.abc import Sequence

from fastapi.routing import APIRoute
from starlette.routing import Match
from starlette.types import Scope

from shardlift.errors import UsageError
from shardlift.server.app import CSS_ROUTERS


def _get_operation_name(route: APIRoute) -> str:
    """Return a route's operation name. All API versions of a restart operation share one name."""
    if route.name.startswith("rolling_"):
        return "rolling_restart"
    return "restart_cluster" if route.name.startswith("restart_") else route.name


_ROUTES = tuple(
    (_get_operation_name(route), route)
    for router in CSS_ROUTERS
    for route in router.routes
    if isinstance(route, APIRoute)
)
CALLS = tuple(sorted({name for name, _ in _ROUTES}))


def find_operation_name(scope: Scope) -> str | None:
    """Return the name of the CSS API operation that a request matches, or None."""
    return next((name for name, route in _ROUTES if route.matches(scope)[0] is Match.FULL), None)


def validate_operation_name(call: str | None, known: Sequence[str] = CALLS) -> None:
    """Raise UsageError if the operation name is unknown."""
    if call is not None and call not in known:
        raise UsageError(f"unknown call {call!r}", field="call", value=call, remedy=f"use one of {', '.join(known)}")
