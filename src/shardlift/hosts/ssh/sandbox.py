"""The comparison sandbox on a node's host. `agent/shell/sandbox.sh` creates it and relays HTTP requests."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field

from shardlift.errors import DriverError
from shardlift.hosts.agent.last_start import explain_copy
from shardlift.hosts.agent.node import Answer
from shardlift.hosts.agent.programs import MissingProgramsError
from shardlift.hosts.agent.systemd import HostAgent, archive_of
from shardlift.hosts.protocol import Sandbox
from shardlift.hosts.sandbox_protocol import exchange_requests, select_query_settings
from shardlift.model import Image
from shardlift.model.comparison import Reply, Request, Room
from shardlift.model.host_programs import Purpose

_STARTED_S = 900.0  # the agent unpacks a package, and gives up after 600 s

# Stages a release on the host and returns the configuration files for it. Also receives the node's installation type
# and the names of its modified configuration files.
Bring = Callable[[Image, str, Collection[str]], Awaitable[Mapping[str, bytes]]]


@dataclass
class UnitSandbox(Sandbox):
    """A comparison sandbox on the host of a systemd unit. `_key` is the comparison ID."""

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
        cause = seen.text("cause")
        try:
            await self._agent.require_programs(Purpose.REHEARSAL, seen.text("kind"))
        except MissingProgramsError as error:
            cause = error.explanation.removeprefix(f"{self._agent.host.name}: ")
        return Room(cause, seen.text("installed"), memory, free, whole, beside, seen.texts("repository"))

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
        files[name] = await asyncio.to_thread(select_query_settings, own, name)
        how = (str(heap_mib), str(deadline_s), "yes" if keeps_data else "no", str(free_mib))
        words = (self._key, self._unit, package, version, *how)
        ended = Answer(await self._agent.relay("sandbox-start", *words, stdin=archive_of(files), timeout_s=_STARTED_S))
        if ended.text("starts") not in {"yes", "no"}:
            raise DriverError(
                f"{self._agent.host.name}: the sandbox failed to start with {release}: {explain_copy(ended)}",
                remedy="try again when the host is less busy, or choose a different one with --on",
            )
        return None if ended.text("starts") == "yes" else explain_copy(ended)

    async def ask(self, requests: Sequence[Request], *, each_s: int) -> list[Reply]:
        async def relay(sent: bytes, timeout_s: float) -> bytes:
            return await self._agent.relay("ask", self._key, str(each_s), stdin=sent, timeout_s=timeout_s)

        return await exchange_requests(self._agent.host.name, requests, each_s, relay)

    async def remove(self, *, tidy: bool) -> None:
        await (self._agent.patient.tidy(self._key) if tidy else self._agent.patient.ask("sandbox-end"))
