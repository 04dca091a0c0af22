"""Gives each request an ID, an audit record, and a caller without rights. If it crashes, the client gets a 500."""

from __future__ import annotations

import secrets

import structlog
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from shardlift.access.audit import Act, acting
from shardlift.access.rights import calling
from shardlift.server.audit import write_record
from shardlift.server.errors import SERVER_ERROR, ApiError

# Pages load scripts, styles and images only as files of this server. No page shows ours in a frame.
_PAGE_POLICY = (
    b"default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; "
    b"base-uri 'none'; form-action 'self'; frame-ancestors 'none'"
)
# Browsers must not guess the type of an answer either, or send the address of our page to other sites.
_HEADERS = (
    (b"content-security-policy", _PAGE_POLICY),
    (b"x-content-type-options", b"nosniff"),
    (b"referrer-policy", b"no-referrer"),
)

_log = structlog.get_logger(__name__)


class RequestGuard:
    """ASGI middleware around all others, so it also sees what they answer or raise."""

    def __init__(self, app: ASGIApp) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return
        request_id, begun = secrets.token_hex(16), False
        structlog.contextvars.clear_contextvars()
        structlog.contextvars.bind_contextvars(request_id=request_id)
        client = scope.get("client")
        door = "native" if scope["path"].startswith("/api/") else "css"
        act = Act(door, address=client[0] if client else "", request_id=request_id)

        async def answer(message: Message) -> None:
            nonlocal begun
            if message["type"] == "http.response.start":
                begun = True
                await write_record(scope, act, message["status"])  # first, so a client with an answer finds its record
                message["headers"] = [*message["headers"], *_HEADERS, (b"x-request-id", request_id.encode())]
            await send(message)

        with acting(act), calling():
            try:
                await self._app(scope, receive, answer)
            except Exception:
                late, logs_errors = begun, scope["app"].state.logs_errors
                if logs_errors:  # without query, headers and body, which may contain secrets
                    _log.exception("request_crashed", method=scope["method"], path=scope["path"])
                if not late:
                    detail = f"Search the log for request ID {request_id}."
                    await ApiError(SERVER_ERROR, detail).response()(scope, receive, answer)
                if late or not logs_errors:
                    raise  # after a part of the answer has left, only a closed connection can show the error
