"""The sandbox of a comparison, on the host of a node. `agent/shell/sandbox.sh` makes it, and relays its HTTP."""

from __future__ import annotations

import asyncio
import json
import re
import uuid
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from httptools import HttpParserError, HttpResponseParser

from shardlift.errors import DriverError
from shardlift.hosts.agent.node import Answer
from shardlift.hosts.agent.systemd import HostAgent, archive_of
from shardlift.hosts.configuration.yaml_settings import SettingsFile
from shardlift.hosts.protocol import Sandbox
from shardlift.model import Image
from shardlift.model.comparison import Reply, Request, Room, decides_answers

_STARTED_S = 900.0  # the agent unpacks a package, and gives up after 600 s
_WARNING = re.compile(r'299 \S{1,200} "((?:[^"\\]|\\.)*)"')
_ESCAPE = re.compile(r"\\(.)")

# Brings a release to the host, and returns the files that it needs. It gets the kind of the node's installation, and
# the files of its configuration that someone has edited.
Bring = Callable[[Image, str, Collection[str]], Awaitable[Mapping[str, bytes]]]


@dataclass
class UnitSandbox(Sandbox):
    """The sandbox beside a systemd unit. `key`: the id of the comparison."""

    _agent: HostAgent
    _unit: str
    _key: str
    _bring: Bring
    _files: dict[str, Mapping[str, bytes]] = field(default_factory=dict)
    _seen: Answer | None = None

    async def room(self) -> Room:
        seen = self._seen = await self._agent.ask("sandbox-room", self._unit)
        whole, free = (int(one or 0) * 1024 for one in seen.row("disk_kib", 2))
        memory = int(seen.text("memory_kib") or 0) * 1024
        beside = bool(seen.text("beside_data"))
        return Room(seen.text("cause"), seen.text("installed"), memory, free, whole, beside, seen.texts("repository"))

    async def bring(self, image: Image) -> None:
        seen = self._seen or await self._agent.ask("sandbox-room", self._unit)
        if seen.text("installed") != image.reference:
            self._files[image.reference] = await self._bring(image, seen.text("kind"), seen.texts("edited"))

    async def start(
        self, release: str, *, heap_mib: int, deadline_s: int, free_mib: int, keeps_data: bool
    ) -> str | None:
        package, _, version = release.partition(":")
        files, name = dict(self._files.get(release, {})), f"{package}.yml"
        own = files.get(name) or await self._agent.patient.read(self._unit, name) or b""
        files[name] = await asyncio.to_thread(_settings, own, name)
        how = (str(heap_mib), str(deadline_s), "yes" if keeps_data else "no", str(free_mib))
        words = (self._key, self._unit, package, version, *how)
        ended = Answer(await self._agent.relay("sandbox-start", *words, stdin=archive_of(files), timeout_s=_STARTED_S))
        if ended.text("starts") not in {"yes", "no"}:
            raise DriverError(
                f"{self._agent.host.name}: the sandbox does not start with {release}: {ended.text('cause')}",
                remedy="try again when the host is less busy, or choose another one with --on",
            )
        return None if ended.text("starts") == "yes" else ended.text("cause")

    async def ask(self, requests: Sequence[Request], *, each_s: int) -> list[Reply]:
        sent, limit_s = b"".join(_sent(one) + b"\0" for one in requests), each_s * len(requests) + 60
        relayed = await self._agent.relay("ask", self._key, str(each_s), stdin=sent, timeout_s=limit_s)
        replies = await asyncio.to_thread(lambda: [_reply(one) for one in relayed.split(b"\0")[:-1]])
        if not bool(requests) <= len(replies) <= len(requests):
            raise DriverError(
                f"{self._agent.host.name}: the sandbox has answered {len(replies)} of {len(requests)} requests",
                remedy="begin the comparison again",
            )
        return replies

    async def remove(self, *, tidy: bool) -> None:
        await (self._agent.patient.tidy(self._key) if tidy else self._agent.patient.ask("sandbox-end"))


def _settings(own: bytes, name: str) -> bytes:
    """Return only those settings of the node that decide what it answers. The agent adds all others."""
    found = {key: one for key, one in SettingsFile(own, name).settings.items() if decides_answers(key)}
    values = {key: one.words[0] if len(one.words) == 1 else list(one.words) for key, one in found.items() if one.words}
    return "".join(f"{key}: {json.dumps(value)}\n" for key, value in values.items()).encode() or b"{}\n"


def _sent(request: Request) -> bytes:
    """An engine repeats a warning only for a request with a new X-Opaque-Id."""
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


class _Parts:
    """What the parser of HTTP finds."""

    def __init__(self) -> None:
        self.warnings: list[str] = []
        self.body = bytearray()
        self.whole = False

    def on_header(self, name: bytes, value: bytes) -> None:
        if name.lower() == b"warning" and (found := _WARNING.match(value.decode(errors="replace"))):
            self.warnings.append(_ESCAPE.sub(r"\1", found[1]))

    def on_body(self, body: bytes) -> None:
        self.body += body

    def on_message_complete(self) -> None:
        self.whole = True


def _reply(raw: bytes) -> Reply:
    parts: Any = _Parts()
    parser = HttpResponseParser(parts)
    try:
        parser.feed_data(raw)
        if not parts.whole:
            return Reply(too_large=bool(parts.body))
        body = json.loads(parts.body.decode(errors="replace") or "{}")
    except (HttpParserError, ValueError, RecursionError):
        return Reply()
    return Reply(parser.get_status_code(), body, tuple(parts.warnings))
