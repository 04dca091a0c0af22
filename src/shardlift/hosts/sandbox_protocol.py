"""Code shared by all sandbox types: settings selection and the HTTP messages that `shell/ask.sh` relays."""

import asyncio
import json
import re
import uuid
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from httptools import HttpParserError, HttpResponseParser

from shardlift.errors import DriverError
from shardlift.hosts.configuration.yaml_settings import SettingsFile
from shardlift.messages.formatting import pluralize
from shardlift.model.comparison import Reply, Request, can_affect_results

_WARNING = re.compile(r'299 \S{1,200} "((?:[^"\\]|\\.)*)"')
_ESCAPE = re.compile(r"\\(.)")


async def send_sandbox_requests(
    host: str, requests: Sequence[Request], each_s: int, relay: Callable[[bytes, float], Awaitable[bytes]]
) -> list[Reply]:
    """Send a batch of HTTP requests to a sandbox and parse the responses.

    The callback runs the relay script with the given input and timeout, and returns its output.
    """
    relayed = await relay(
        b"".join(_serialize_request(request) + b"\0" for request in requests), each_s * len(requests) + 60
    )
    replies = await asyncio.to_thread(lambda: [_parse_response(response) for response in relayed.split(b"\0")[:-1]])
    if not bool(requests) <= len(replies) <= len(requests):
        raise DriverError(
            f"{host}: the sandbox responded to {len(replies)} of {pluralize(len(requests), 'request')}",
            remedy="start the comparison again",
        )
    return replies


def select_query_settings(own: bytes, name: str) -> bytes:
    """Return a settings file with only the node settings that affect query results. The agent adds the rest."""
    settings = {key: setting for key, setting in SettingsFile(own, name).settings.items() if can_affect_results(key)}
    values = {
        key: setting.scalars[0] if len(setting.scalars) == 1 else list(setting.scalars)
        for key, setting in settings.items()
        if setting.scalars
    }
    return "".join(f"{key}: {json.dumps(value)}\n" for key, value in values.items()).encode() or b"{}\n"


def _serialize_request(request: Request) -> bytes:
    """Serialize an HTTP request for the sandbox.

    Each request gets a unique X-Opaque-Id header, because the engine suppresses repeated warnings for the same ID.
    """
    body = (request.body if isinstance(request.body, str) else json.dumps(request.body)) if request.body else ""
    content = body.encode()
    head = (
        f"{request.method} {request.path} HTTP/1.1",
        "Host: sandbox",
        "Connection: close",
        "Content-Type: application/json",
        f"X-Opaque-Id: {uuid.uuid4().hex}",
        f"Content-Length: {len(content)}",
    )
    return "\r\n".join((*head, "", "")).encode() + content


class _ResponseCollector:
    """HTTP parser callbacks that collect a response's warnings and body."""

    def __init__(self) -> None:
        self.warnings: list[str] = []
        self.body = bytearray()
        self.is_complete = False

    def on_header(self, name: bytes, value: bytes) -> None:
        if name.lower() == b"warning" and (match := _WARNING.match(value.decode(errors="replace"))):
            self.warnings.append(_ESCAPE.sub(r"\1", match[1]))

    def on_body(self, body: bytes) -> None:
        self.body += body

    def on_message_complete(self) -> None:
        self.is_complete = True


def _parse_response(raw: bytes) -> Reply:
    parts: Any = _ResponseCollector()
    parser = HttpResponseParser(parts)
    try:
        parser.feed_data(raw)
        if not parts.is_complete:
            return Reply(too_large=bool(parts.body))
        body = json.loads(parts.body.decode(errors="replace") or "{}")
    except HttpParserError, ValueError, RecursionError:
        return Reply()
    return Reply(parser.get_status_code(), body, tuple(parts.warnings))
