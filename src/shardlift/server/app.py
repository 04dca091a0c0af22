"""The application factory, which combines the CSS API, the native API, the documentation and the web UI."""

import re
from functools import cache
from importlib import import_module
from typing import TYPE_CHECKING

from fastapi import APIRouter, FastAPI, Request
from fastapi.responses import Response
from starlette.middleware import Middleware
from starlette.routing import BaseRoute
from starlette.types import ASGIApp, Receive, Scope, Send

from shardlift import __version__
from shardlift.cache import Cache
from shardlift.errors import NotPermittedError, ShardliftError
from shardlift.server import metrics, native
from shardlift.server.audit import ERROR_CODE_KEY
from shardlift.server.auth.callers import authenticate, authorize_css_caller
from shardlift.server.bare_app import create_bare_app, generate_operation_id, handle_api_error, handle_shardlift_error
from shardlift.server.css import clusters as css_clusters
from shardlift.server.css import moves as css_moves
from shardlift.server.css import snapshots as css_snapshots
from shardlift.server.css import upgrades as css_upgrades
from shardlift.server.css.deadline import PREPARATION_TIMEOUT_S
from shardlift.server.css.pages import UpgradeDetailCache
from shardlift.server.docs import CSS_ERRORS, NATIVE_ERRORS, install_docs
from shardlift.server.errors import NOT_PERMITTED, ApiError
from shardlift.server.long_requests import ConcurrencyLimiter
from shardlift.server.web import errors as page_errors
from shardlift.server.web import routes as page_routes
from shardlift.server.web.live import RenderCache
from shardlift.server.web.visitors import PageError
from shardlift.timing.clock import Clock

if TYPE_CHECKING:
    from shardlift.service.service import Service

CSS_ROUTERS = (css_clusters.router, css_upgrades.router, css_moves.router, css_snapshots.router)
# More open pages than any user needs, but far below the server's connection limit.
_OPEN_PAGES_MAX = 500
_CACHE_SIZE = 200
_POLL_PATH_PATTERN = re.compile(r"/v1\.0/(?P<project_id>[^/]+)/clusters/(?P<cluster_id>[^/]+)/upgrade/detail")


def create_app(service: Service, *, clock: Clock | None = None) -> FastAPI:
    """Create the application for a service. The caller is responsible for opening and closing the service.

    `clock` is used to check signature dates, and defaults to the system clock.
    """
    app = create_bare_app(service, clock)
    app.version = __version__  # not in `create_bare_app`: this runs git in a checkout, and commands do not need it
    app.router.routes.extend(_build_routes())
    install_docs(app)
    app.state.pages = ConcurrencyLimiter(_OPEN_PAGES_MAX, "pages for this user")
    app.state.is_page, app.state.error_page = page_errors.is_web_request, page_errors.render_error_page
    app.add_exception_handler(PageError, _handle_page_error)
    app.state.preparation_timeout_s = PREPARATION_TIMEOUT_S
    app.state.detail_pages = UpgradeDetailCache(service)
    app.state.renderings = RenderCache(service.sessions)
    app.state.results = Cache(_CACHE_SIZE)
    app.state.operation_pages, app.state.drafts = Cache(_CACHE_SIZE), Cache(_CACHE_SIZE)  # for `web.routes`
    app.user_middleware.append(Middleware(PollFastPathMiddleware))  # innermost middleware
    return app


@cache
def _build_routes() -> tuple[BaseRoute, ...]:
    """Build the routes of all APIs once per process.

    A route initializes itself on its first request, so sharing the routes saves that work in later applications.
    """
    router = APIRouter(generate_unique_id_function=generate_operation_id)
    for part in CSS_ROUTERS:
        router.include_router(part, responses=CSS_ERRORS)
    for name in native.ROUTE_MODULES:
        router.include_router(import_module(name).router, responses=NATIVE_ERRORS)
    router.include_router(metrics.router)
    router.include_router(page_routes.router)
    return tuple(router.routes)


class PollFastPathMiddleware:
    """Middleware that serves upgrade detail polls by calling the route function directly, bypassing FastAPI.

    Clients send this request constantly, and most of its time would go to FastAPI's argument resolution. Requests with
    a query string use the normal route.
    """

    def __init__(self, app: ASGIApp) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        is_poll = scope["type"] == "http" and scope["method"] == "GET" and not scope["query_string"]
        match = _POLL_PATH_PATTERN.fullmatch(scope["path"]) if is_poll else None
        if match is None:
            await self._app(scope, receive, send)
            return
        scope["path_params"] = match.groupdict()  # also read by the audit log
        scope["endpoint"] = css_upgrades.upgrade_detail
        request = Request(scope, receive)
        signature, token = (request.headers.get(name) or None for name in ("Authorization", "X-Auth-Token"))
        try:
            caller = await authorize_css_caller(
                request, match["project_id"], await authenticate(request, signature, token)
            )
            response = await css_upgrades.upgrade_detail(request, match["cluster_id"], caller)
        except ApiError as error:
            response = await handle_api_error(request, error)
        except ShardliftError as error:
            response = await handle_shardlift_error(request, error)
        await response(scope, receive, send)


async def _handle_page_error(request: Request, error: Exception) -> Response:
    assert isinstance(error, PageError)
    if isinstance(error, NotPermittedError):
        request.scope[ERROR_CODE_KEY] = NOT_PERMITTED.code
    return page_errors.render_error_page(request, error, error.status)
