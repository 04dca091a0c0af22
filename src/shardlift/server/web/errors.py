"""Errors as pages, for those that no form can show."""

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
    """Return whether a browser asks for a page or its events, and not a program for an API."""
    path, accept = request.scope["path"], request.headers.get("accept", "")  # `url` fails for a malformed host
    return path.startswith(f"{LIVE}/") or (
        "text/html" in accept and not path.startswith(("/api/", "/v1", "/v2", "/docs"))
    )


def error_page(request: Request, error: Exception, status: int) -> Response:
    """Return an error as a page with its remedy, or the page to sign in."""
    if isinstance(error, ThrottledError):  # a browser does not ask again for a stream with this answer
        return error.response()
    if request.scope["path"].startswith(f"{LIVE}/"):  # the script of the page then loads it again
        return Response(SIGNED_OUT, media_type="text/event-stream")
    if isinstance(error, SignInNeededError):
        query = request.scope["query_string"].decode("latin-1")
        here = request.scope["path"] + (f"?{query}" if query else "")
        return RedirectResponse(f"/sign-in?next={quote(here if request.method == 'GET' else _back(request))}", 303)
    return page(None, explained(request, error), status=status)


def explained(request: Request, error: Exception) -> Shown:
    """Return the main part of the page of an error."""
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
    """Return the page of the task or the cluster that the request is about, and else the list."""
    below = re.match(r"(/(?:tasks|clusters)/[\w.-]+)/.", request.scope["path"], re.ASCII)
    return below[1] if below else "/"
