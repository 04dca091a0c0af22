"""The application factory, which combines the CSS API, the native API, the documentation and the web UI."""

from __future__ import annotations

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
from shardlift.errors import NotPermittedError, ShardliftError
from shardlift.server import metrics, native
from shardlift.server.audit import CODE
from shardlift.server.auth.callers import authenticate, css_caller
from shardlift.server.bare_app import api_error, bare_app, operation_id, shardlift_error
from shardlift.server.css import clusters as css_clusters
from shardlift.server.css import moves as css_moves
from shardlift.server.css import snapshots as css_snapshots
from shardlift.server.css import upgrades as css_upgrades
from shardlift.server.css.pages import DetailPages
from shardlift.server.css.patience import PATIENCE_S
from shardlift.server.docs import CSS_ERRORS, NATIVE_ERRORS, install_docs
from shardlift.server.errors import NOT_PERMITTED, ApiError
from shardlift.server.waiting import Waiting
from shardlift.server.web import errors as page_errors
from shardlift.server.web import routes as page_routes
from shardlift.server.web.live import Renderings
from shardlift.server.web.visitors import PageError
from shardlift.system.cache import Cache
from shardlift.system.clock import Clock

if TYPE_CHECKING:
    from shardlift.service.service import Service

CSS_ROUTERS = (css_clusters.router, css_upgrades.router, css_moves.router, css_snapshots.router)
# More open pages than any user needs, but far below the server's connection limit.
_PAGES_MAX = 500
_REMEMBERED = 200
_POLL = re.compile(r"/v1\.0/(?P<project_id>[^/]+)/clusters/(?P<cluster_id>[^/]+)/upgrade/detail")


def create_app(service: Service, *, clock: Clock | None = None) -> FastAPI:
    """Create the application for a service. The caller is responsible for opening and closing the service.

    `clock` is used to check signature dates, and defaults to the system clock.
    """
    app = bare_app(service, clock)
    app.version = __version__  # not in `bare_app`: this runs git in a checkout, and commands do not need it
    app.router.routes.extend(_routes())
    install_docs(app)
    app.state.pages = Waiting(_PAGES_MAX, "pages for this user")
    app.state.is_page, app.state.error_page = page_errors.is_page, page_errors.error_page
    app.add_exception_handler(PageError, _page_error)
    app.state.patience_s = PATIENCE_S
    app.state.detail_pages = DetailPages(service)
    app.state.renderings = Renderings(service.sessions)
    app.state.jobs, app.state.drafts = Cache(_REMEMBERED), Cache(_REMEMBERED)  # for `web.routes.jobs` and `adding`
    app.user_middleware.append(Middleware(Polls))  # innermost middleware
    return app


@cache
def _routes() -> tuple[BaseRoute, ...]:
    """Build the routes of all APIs once per process.

    A route initializes itself on its first request, so sharing the routes saves that work in later applications.
    """
    router = APIRouter(generate_unique_id_function=operation_id)
    for part in CSS_ROUTERS:
        router.include_router(part, responses=CSS_ERRORS)
    for name in native.PARTS:
        router.include_router(import_module(name).router, responses=NATIVE_ERRORS)
    router.include_router(metrics.router)
    router.include_router(page_routes.router)
    return tuple(router.routes)


class Polls:
    """Middleware that serves upgrade detail polls by calling the route function directly, bypassing FastAPI.

    Clients send this request constantly, and most of its time would go to FastAPI's argument resolution. Requests with
    a query string use the normal route.
    """

    def __init__(self, app: ASGIApp) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        is_poll = scope["type"] == "http" and scope["method"] == "GET" and not scope["query_string"]
        place = _POLL.fullmatch(scope["path"]) if is_poll else None
        if place is None:
            await self._app(scope, receive, send)
            return
        scope["path_params"] = place.groupdict()  # also read by the audit log
        scope["endpoint"] = css_upgrades.upgrade_detail
        request = Request(scope, receive)
        signature, token = (request.headers.get(name) or None for name in ("Authorization", "X-Auth-Token"))
        try:
            caller = await css_caller(request, place["project_id"], await authenticate(request, signature, token))
            response = await css_upgrades.upgrade_detail(request, place["cluster_id"], caller)
        except ApiError as error:
            response = await api_error(request, error)
        except ShardliftError as error:
            response = await shardlift_error(request, error)
        await response(scope, receive, send)


async def _page_error(request: Request, error: Exception) -> Response:
    assert isinstance(error, PageError)
    if isinstance(error, NotPermittedError):
        request.scope[CODE] = NOT_PERMITTED.code
    return page_errors.error_page(request, error, error.status)
