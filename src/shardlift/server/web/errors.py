"""Error pages, for errors that cannot be displayed in a form."""

from __future__ import annotations

import re
from urllib.parse import quote

from fastapi import Request
from starlette.responses import RedirectResponse, Response

from shardlift.errors import RefusedError, ShardliftError
from shardlift.server.auth.limits import ThrottledError
from shardlift.server.errors import ApiError
from shardlift.server.web.live import LIVE, SIGNED_OUT
from shardlift.server.web.render import Shown, page, shown
from shardlift.server.web.visitors import SignInNeededError


def is_page(request: Request) -> bool:
    """Return whether the request is for a web page or its event stream, rather than for an API."""
    path, accept = request.scope["path"], request.headers.get("accept", "")  # `url` fails for a malformed host
    return path.startswith(f"{LIVE}/") or (
        "text/html" in accept and not path.startswith(("/api/", "/v1", "/v2", "/docs"))
    )


def error_page(request: Request, error: Exception, status: int) -> Response:
    """Render an error and its remedy as a web page, or redirect to the sign-in page."""
    if isinstance(error, ThrottledError):  # a browser does not reconnect a stream after a 429
        return error.response()
    if request.scope["path"].startswith(f"{LIVE}/"):  # this event makes the page's script reload it
        return Response(SIGNED_OUT, media_type="text/event-stream")
    if isinstance(error, SignInNeededError):
        query = request.scope["query_string"].decode("latin-1")
        here = request.scope["path"] + (f"?{query}" if query else "")
        return RedirectResponse(f"/sign-in?next={quote(here if request.method == 'GET' else _back(request))}", 303)
    return page(None, explained(request, error), status=status)


def explained(request: Request, error: Exception) -> Shown:
    """Render the main content of an error page."""
    message, remedy = "page not found", ""
    if isinstance(error, ShardliftError):
        message, remedy = error.message, error.remedy or ""
    elif isinstance(error, ApiError) and error.detail:
        message = error.detail
    findings = error.findings if isinstance(error, RefusedError) else ()
    return shown(
        "error.html", message=message, remedy="" if findings else remedy, findings=findings, back=_back(request)
    )


def _back(request: Request) -> str:
    """Return the URL of the task or cluster that the request refers to, or else of the cluster list."""
    below = re.match(r"(/(?:tasks|clusters)/[\w.-]+)/.", request.scope["path"], re.ASCII)
    return below[1] if below else "/"
