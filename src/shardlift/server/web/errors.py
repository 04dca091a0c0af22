"""Error pages, for errors that cannot be displayed in a form."""

import re
from urllib.parse import quote

from fastapi import Request
from starlette.responses import RedirectResponse, Response

from shardlift.errors import RefusedError, ShardliftError
from shardlift.server.auth.limits import ThrottledError
from shardlift.server.errors import ApiError
from shardlift.server.web.live import LIVE_PREFIX, SIGNED_OUT_EVENT
from shardlift.server.web.rendering import PageContent, render_content, render_full_page
from shardlift.server.web.visitors import SignInNeededError


def is_web_request(request: Request) -> bool:
    """Return whether the request is for a web page or its event stream, rather than for an API."""
    path, accept = request.scope["path"], request.headers.get("accept", "")  # `url` fails for a malformed host
    return path.startswith(f"{LIVE_PREFIX}/") or (
        "text/html" in accept and not path.startswith(("/api/", "/v1", "/v2", "/docs"))
    )


def render_error_page(request: Request, error: Exception, status: int) -> Response:
    """Render an error and its remedy as a web page, or redirect to the sign-in page."""
    if isinstance(error, ThrottledError):  # a browser does not reconnect a stream after a 429
        return error.to_response()
    if request.scope["path"].startswith(f"{LIVE_PREFIX}/"):  # this event makes the page's script reload it
        return Response(SIGNED_OUT_EVENT, media_type="text/event-stream")
    if isinstance(error, SignInNeededError):
        query = request.scope["query_string"].decode("latin-1")
        here = request.scope["path"] + (f"?{query}" if query else "")
        return RedirectResponse(
            f"/sign-in?next={quote(here if request.method == 'GET' else _get_back_url(request))}", 303
        )
    return render_full_page(None, render_error_content(request, error), status=status)


def render_error_content(request: Request, error: Exception) -> PageContent:
    """Render the main content of an error page."""
    message = "page not found"
    remedy = ""
    if isinstance(error, ShardliftError):
        message, remedy = error.message, error.remedy or ""
    elif isinstance(error, ApiError) and error.detail:
        message = error.detail
    findings = error.findings if isinstance(error, RefusedError) else ()
    return render_content(
        "error.html",
        message=message,
        remedy="" if findings else remedy,
        findings=findings,
        back_url=_get_back_url(request),
    )


def _get_back_url(request: Request) -> str:
    """Return the URL of the task or cluster that the request refers to, or else of the cluster list."""
    match = re.match(r"(/(?:tasks|clusters)/[\w.-]+)/.", request.scope["path"], re.ASCII)
    return match[1] if match else "/"
