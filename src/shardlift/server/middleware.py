"""Middleware that gives each request an ID, an audit record and an anonymous caller.

An unhandled exception becomes a 500 response.
"""

import secrets
from contextlib import nullcontext

import structlog
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from shardlift.access.audit import AuditEntry, use_audit_entry
from shardlift.access.permissions import use_access_level
from shardlift.engine.logins import act_as_operator
from shardlift.server.audit import write_audit_record
from shardlift.server.errors import SERVER_ERROR, ApiError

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
            await send(message)

        may_be_poll = scope["method"] in {"GET", "HEAD"}
        with use_audit_entry(entry), use_access_level(), nullcontext() if may_be_poll else act_as_operator():
            try:
                await self._app(scope, receive, audit_and_send)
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
