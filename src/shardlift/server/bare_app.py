"""The base FastAPI application: shared state, audit logging and error handlers, but no routes."""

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
from shardlift.server.audit import ERROR_CODE_KEY
from shardlift.server.auth.limits import create_rate_limits
from shardlift.server.bodies import describe_first_error, make_css_validation_error
from shardlift.server.errors import (
    BAD_PARAMETER,
    NO_SUCH_CALL,
    NOT_FOUND,
    SERVER_ERROR,
    WRONG_METHOD,
    ApiError,
    ErrorSpec,
    quote_client_value,
    to_css_error,
    to_native_error,
)
from shardlift.server.long_requests import ConcurrencyLimiter
from shardlift.server.middleware import RequestContextMiddleware
from shardlift.timing.clock import Clock, SystemClock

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


def create_bare_app(service: Service, clock: Clock | None = None) -> FastAPI:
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
        generate_unique_id_function=generate_operation_id,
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
    app.state.waiting = ConcurrencyLimiter(
        service.settings.project_streams_max, "event streams and long polls of this project"
    )
    app.state.is_page = lambda _request: False  # the web UI overrides this and sets `error_page`
    app.state.limits = create_rate_limits(service.settings, app.state.clock.elapsed_s)
    app.add_exception_handler(ApiError, handle_api_error)
    app.add_exception_handler(ShardliftError, handle_shardlift_error)
    app.add_exception_handler(RequestValidationError, _handle_validation_error)
    app.add_exception_handler(HTTPException, _handle_http_error)
    app.add_middleware(RequestContextMiddleware)
    return app


def generate_operation_id(route: APIRoute) -> str:
    return f"{str(route.tags[0]).lower()}_{route.name}" if route.tags else route.name


def _is_native_request(request: Request) -> bool:
    return request.url.path.startswith("/api/")


def _build_error_response(request: Request, error: ApiError, cause: Exception | None = None) -> Response:
    request.scope[ERROR_CODE_KEY] = error.spec.code
    if request.app.state.is_page(request):
        page: Response = request.app.state.error_page(request, cause or error, error.spec.status)
        return page
    return error.to_response()


async def handle_api_error(request: Request, error: Exception) -> Response:
    assert isinstance(error, ApiError)
    return _build_error_response(request, error)


async def handle_shardlift_error(request: Request, error: Exception) -> Response:
    assert isinstance(error, ShardliftError)
    converted = (
        to_native_error(error)
        if _is_native_request(request) or request.app.state.is_page(request)
        else to_css_error(error)
    )
    if converted.spec.status >= SERVER_ERROR.status and request.app.state.logs_errors:
        _log.error("request_failed", code=error.code, error=error.message)
    return _build_error_response(request, converted, error)


async def _handle_validation_error(request: Request, error: Exception) -> Response:
    assert isinstance(error, RequestValidationError)
    if not _is_native_request(request):
        return _build_error_response(request, make_css_validation_error(error.errors()))
    field, problem = describe_first_error(error.errors())
    return _build_error_response(request, to_native_error(UsageError(problem, field=field)))


async def _handle_http_error(request: Request, error: Exception) -> Response:
    """Handle errors raised by FastAPI itself, such as an unknown path or an unsupported method."""
    assert isinstance(error, HTTPException)
    known = {404: NOT_FOUND, 405: WRONG_METHOD}
    spec = known.get(error.status_code, ErrorSpec(error.status_code, BAD_PARAMETER.code, BAD_PARAMETER.text))
    detail = "" if spec is NOT_FOUND else str(error.detail)
    if error.status_code in known and _CSS_PATH.match(path := request.scope["path"]):
        spec = NO_SUCH_CALL if spec is NOT_FOUND else replace(NO_SUCH_CALL, status=spec.status)
        detail = f"You sent {quote_client_value(f'{request.method} {path}')}. See /docs for the supported calls."
    response = _build_error_response(request, ApiError(spec, detail))
    response.headers.update(error.headers or {})
    return response
