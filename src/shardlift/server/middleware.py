"""Middleware that gives each request an ID, an audit record and an anonymous caller.

An unhandled exception becomes a 500 response. A CLI with a different API revision is refused.
"""

import secrets
from contextlib import nullcontext

import structlog
from starlette.datastructures import Headers
from starlette.responses import Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from shardlift.access.audit import AuditEntry, use_audit_entry
from shardlift.access.permissions import use_access_level
from shardlift.api_revision import API_REVISION, REVISION_HEADER, describe_revision_mismatch
from shardlift.engine.logins import act_as_operator
from shardlift.errors import ShardliftError
from shardlift.server.audit import write_audit_record
from shardlift.server.errors import BAD_PARAMETER, SERVER_ERROR, ApiError

# Pages can load scripts, styles and images only from this server, and cannot be embedded in a frame.
_CONTENT_SECURITY_POLICY = (
    b"default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; "
    b"base-uri 'none'; form-action 'self'; frame-ancestors 'none'"
)
# Also stop browsers from sniffing content types and from sending our URLs to other sites.
_SECURITY_HEADERS = (
    (b"content-security-policy", _CONTENT_SECURITY_POLICY),
    (b"x-content-type-options", b"nosniff"),
    (b"referrer-policy", b"no-referrer"),
)
_REVISION = (REVISION_HEADER.lower().encode(), str(API_REVISION).encode())

_log = structlog.get_logger(__name__)


class RequestContextMiddleware:
    """The outermost ASGI middleware, which sees the responses and exceptions of all the others."""

    def __init__(self, app: ASGIApp) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return
        request_id = secrets.token_hex(16)
        started = False
        structlog.contextvars.clear_contextvars()
        structlog.contextvars.bind_contextvars(request_id=request_id)
        client = scope.get("client")
        interface = "native" if scope["path"].startswith("/api/") else "css"
        entry = AuditEntry(interface, address=client[0] if client else "", request_id=request_id)

        async def audit_and_send(message: Message) -> None:
            nonlocal started
            if message["type"] == "http.response.start":
                started = True
                await write_audit_record(scope, entry, message["status"])  # before the client can see the response
                message["headers"] = [*message["headers"], *_SECURITY_HEADERS, (b"x-request-id", request_id.encode())]
                if interface == "native":
                    message["headers"].append(_REVISION)
            await send(message)

        refusal = _build_revision_refusal(Headers(scope=scope)) if interface == "native" else None
        may_be_poll = scope["method"] in {"GET", "HEAD"}
        with use_audit_entry(entry), use_access_level(), nullcontext() if may_be_poll else act_as_operator():
            try:
                await (refusal or self._app)(scope, receive, audit_and_send)
            except Exception:
                late = started
                logs_errors = scope["app"].state.logs_errors
                if logs_errors:  # omit the query, headers and body, which may contain secrets
                    _log.exception("request_crashed", method=scope["method"], path=scope["path"])
                if not late:
                    detail = f"Search the log for request ID {request_id}."
                    await ApiError(SERVER_ERROR, detail).to_response()(scope, receive, audit_and_send)
                if late or not logs_errors:
                    raise  # once the response has started, only closing the connection signals the error


def _build_revision_refusal(headers: Headers) -> Response | None:
    """Return the response that refuses a CLI with a different API revision, or None for any other client.

    Scripts and SDKs send no revision. A CLI without one is recognized by the user name that it sends to a local server.
    """
    revision = headers.get(REVISION_HEADER)
    if revision == str(API_REVISION) or (revision is None and "x-shardlift-user" not in headers):
        return None
    message, remedy = describe_revision_mismatch("the server", server=str(API_REVISION), command=revision)
    error = ShardliftError(message, remedy=remedy)
    return ApiError(BAD_PARAMETER, error.explanation, error.as_dict()).to_response()
