"""The request journal, which records CSS API requests for tests to assert on."""

import json
from collections import deque
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

from fastapi import Request
from pydantic import BaseModel, Field
from pydantic_core import to_json
from starlette.requests import ClientDisconnect
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from shardlift.emulator.bodies import ReplayableBody
from shardlift.emulator.calls import find_operation_name
from shardlift.emulator.fault_middleware import CONNECTION_DROPPED
from shardlift.emulator.identity import TOKEN_OPERATION, TOKENS_PATH
from shardlift.server.auth.callers import read_body
from shardlift.server.errors import ApiError
from shardlift.server.native.schemas.base import format_iso_time

_REQUESTS_MAX = 10_000
_BODY_MAX_BYTES = 16 * 1024
_SECRET_HEADERS = frozenset({"authorization", "x-auth-token", "x-security-token", "cookie"})


class RequestDocument(BaseModel):
    """A recorded request and its response status."""

    at: str = Field(description="When it arrived")
    call: str | None = Field(description="The operation, such as `upgrade_core`; null if Shardlift has no such call")
    method: str = Field(description="GET, POST, PUT or DELETE")
    path: str = Field(description="Request path, without the query string")
    query: dict[str, str] = Field(description="Query parameters")
    headers: dict[str, str] = Field(description="Request headers, in lowercase and without credentials")
    body: Any = Field(
        description="Request body as JSON if possible, otherwise as text, up to 16 KiB; null if it is empty or "
        "contains a password"
    )
    status: int | None = Field(description="Response status; null if there was no response")


class RequestJournal:
    """A bounded log of recent requests, oldest first. `dropped` counts the evicted requests."""

    def __init__(self) -> None:
        self.requests: deque[RequestDocument] = deque(maxlen=_REQUESTS_MAX)
        self.dropped = 0

    def add(self, request: RequestDocument) -> None:
        self.dropped += len(self.requests) == _REQUESTS_MAX
        self.requests.append(request)

    def clear(self) -> None:
        self.requests.clear()
        self.dropped = 0


class JournalMiddleware:
    """Middleware that records each request in the journal before the response is sent.

    Requests to the native API and the web UI are ignored.
    """

    def __init__(self, app: ASGIApp, *, journal: RequestJournal) -> None:
        self._app = app
        self._journal = journal

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http" or not scope["path"].startswith(("/v1", "/v2", "/v3")):
            await self._app(scope, receive, send)
            return
        body = ReplayableBody(receive)
        content = b""
        is_sign_in = scope["path"] == TOKENS_PATH
        request = Request(scope, body)
        with suppress(ApiError, ClientDisconnect):  # the route will hit the same error
            content = await read_body(request)
        entry = RequestDocument(
            at=format_iso_time(datetime.now(UTC)),
            call=TOKEN_OPERATION if is_sign_in else find_operation_name(scope),
            method=request.method,
            path=scope["path"],
            query=dict(request.query_params),
            headers={name: value for name, value in request.headers.items() if name not in _SECRET_HEADERS},
            body=None if is_sign_in else _parse_body(content[:_BODY_MAX_BYTES].decode(errors="replace")),
            status=None,
        )
        self._journal.add(entry)

        async def send_and_record_status(message: Message) -> None:
            if message["type"] == "http.response.start" and CONNECTION_DROPPED not in scope:
                entry.status = message["status"]
            await send(message)

        await self._app(scope, body.replay, send_and_record_status)


def _parse_body(text: str) -> object:
    try:
        parsed = json.loads(text)
        to_json(parsed)  # deep nesting or invalid Unicode fails here instead of breaking the whole list
    except ValueError, RecursionError:
        return text or None
    return parsed
