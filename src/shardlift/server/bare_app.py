"""The base FastAPI application: shared state, audit logging and error handlers, but no routes."""

from __future__ import annotations

import re
import secrets
from dataclasses import replace
from typing import TYPE_CHECKING

import structlog
from fastapi import FastAPI, Request
from fastapi.exceptions import RequestValidationError
from fastapi.responses import Response
from fastapi.routing import APIRoute
from starlette.exceptions import HTTPException

from shardlift.errors import ShardliftError, UsageError
from shardlift.server.audit import CODE
from shardlift.server.auth.limits import make_limits
from shardlift.server.bodies import css_problem, first_problem
from shardlift.server.errors import (
    BAD_PARAMETER,
    NO_SUCH_CALL,
    NOT_FOUND,
    SERVER_ERROR,
    WRONG_METHOD,
    ApiError,
    Row,
    css_error,
    native_error,
    shown,
)
from shardlift.server.middleware import RequestGuard
from shardlift.server.waiting import Waiting
from shardlift.system.clock import Clock, SystemClock

if TYPE_CHECKING:
    from shardlift.service.service import Service

_DESCRIPTION = """Upgrades Elasticsearch and OpenSearch clusters node by node.

**CSS** is the upgrade family of the CSS API, for its SDKs, Terraform and otcextensions, signed with AK and SK or with a
token. **native** is Shardlift's own API, with node states, checks, plans, evidence and events.
To try calls here, press *Authorize* and paste the token that `shardlift credentials` shows.
"""
_CSS_PATH = re.compile(r"/v\d(\.\d)?/")
_TAGS = [
    {"name": "CSS", "description": "The upgrade operations of the CSS API"},
    {"name": "native", "description": "Shardlift's own API, for everything that CSS does not cover"},
]

_log = structlog.get_logger(__name__)


def bare_app(service: Service, clock: Clock | None = None) -> FastAPI:
    """Create the application without any routes.

    The server adds all routes (`app.create_app`), while a CLI command adds only those that it calls.
    """
    app = FastAPI(
        title="Shardlift",
        description=_DESCRIPTION,
        openapi_tags=_TAGS,
        docs_url=None,  # FastAPI's own pages load scripts from other sites
        redoc_url=None,
        openapi_url=None,
        generate_unique_id_function=operation_id,
        redirect_slashes=False,  # a redirect would lose the signature
        # By default, FastAPI does a slow environment lookup for this on each request. We have logs and /events.
        telemetry={"tracing": False, "metrics": False, "logs": False},
    )
    app.state.service = service
    app.state.clock = clock or SystemClock()
    app.state.owner_token = secrets.token_urlsafe(32)  # for readers of the state directory and in-process callers
    app.state.emulation = None  # set only by the emulator
    app.state.strict = False  # see `css.strict`
    app.state.logs_errors = True  # False in a command, which reports errors itself
    app.state.waiting = Waiting(service.settings.project_streams_max, "event streams and long polls of this project")
    app.state.is_page = lambda _request: False  # the web UI overrides this and sets `error_page`
    app.state.limits = make_limits(service.settings, app.state.clock.elapsed_s)
    app.add_exception_handler(ApiError, api_error)
    app.add_exception_handler(ShardliftError, shardlift_error)
    app.add_exception_handler(RequestValidationError, _invalid)
    app.add_exception_handler(HTTPException, _http_error)
    app.add_middleware(RequestGuard)
    return app


def operation_id(route: APIRoute) -> str:
    return f"{str(route.tags[0]).lower()}_{route.name}" if route.tags else route.name


def _is_native(request: Request) -> bool:
    return request.url.path.startswith("/api/")


def _answer(request: Request, error: ApiError, cause: Exception | None = None) -> Response:
    request.scope[CODE] = error.row.code
    if request.app.state.is_page(request):
        page: Response = request.app.state.error_page(request, cause or error, error.row.status)
        return page
    return error.response()


async def api_error(request: Request, error: Exception) -> Response:
    assert isinstance(error, ApiError)
    return _answer(request, error)


async def shardlift_error(request: Request, error: Exception) -> Response:
    assert isinstance(error, ShardliftError)
    answer = native_error(error) if _is_native(request) or request.app.state.is_page(request) else css_error(error)
    if answer.row.status >= SERVER_ERROR.status and request.app.state.logs_errors:
        _log.error("request_failed", code=error.code, error=error.message)
    return _answer(request, answer, error)


async def _invalid(request: Request, error: Exception) -> Response:
    assert isinstance(error, RequestValidationError)
    if not _is_native(request):
        return _answer(request, css_problem(error.errors()))
    field, problem = first_problem(error.errors())
    return _answer(request, native_error(UsageError(problem, field=field)))


async def _http_error(request: Request, error: Exception) -> Response:
    """Handle errors raised by FastAPI itself, such as an unknown path or an unsupported method."""
    assert isinstance(error, HTTPException)
    known = {404: NOT_FOUND, 405: WRONG_METHOD}
    row = known.get(error.status_code, Row(error.status_code, BAD_PARAMETER.code, BAD_PARAMETER.text))
    detail = "" if row is NOT_FOUND else str(error.detail)
    if error.status_code in known and _CSS_PATH.match(path := request.scope["path"]):
        row = NO_SUCH_CALL if row is NOT_FOUND else replace(NO_SUCH_CALL, status=row.status)
        detail = f"You sent {shown(f'{request.method} {path}')}. See /docs for the supported calls."
    response = _answer(request, ApiError(row, detail))
    response.headers.update(error.headers or {})
    return response
