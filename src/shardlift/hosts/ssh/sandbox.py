"""The comparison sandbox on a node's host. `agent/shell/sandbox.sh` creates it and relays HTTP requests."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field

from shardlift.errors import DriverError
from shardlift.hosts.agent.archives import build_tar_archive
from shardlift.hosts.agent.last_start import explain_sandbox_failure
from shardlift.hosts.agent.node import AgentResponse
from shardlift.hosts.agent.programs import MissingProgramsError
from shardlift.hosts.agent.systemd import HostAgent
from shardlift.hosts.protocol import Sandbox
from shardlift.hosts.sandbox_protocol import select_query_settings, send_sandbox_requests
from shardlift.model import Image
from shardlift.model.comparison import Reply, Request, SandboxCapacity
from shardlift.model.host_programs import Purpose

_START_TIMEOUT_S = 900.0  # the agent unpacks a package, and gives up after 600 s

# Stages a release on the host and returns the configuration files for it. Also receives the node's installation type
# and the names of its modified configuration files.
StageRelease = Callable[[Image, str, Collection[str]], Awaitable[Mapping[str, bytes]]]


@dataclass
class UnitSandbox(Sandbox):
    """A comparison sandbox on the host of a systemd unit. `_job_id` is the comparison ID."""

    _agent: HostAgent
    _unit: str
    _job_id: str
    _stage_release: StageRelease
    _files: dict[str, Mapping[str, bytes]] = field(default_factory=dict)
    _host_info: AgentResponse | None = None

    async def fetch_capacity(self) -> SandboxCapacity:
        report = self._host_info = await self._agent.run_verb("sandbox-room", self._unit)
        total, free = (int(kib or 0) * 1024 for kib in report.get_row("disk_kib", 2))
        memory = int(report.get_value("memory_kib") or 0) * 1024
        beside = bool(report.get_value("beside_data"))
        cause = report.get_value("cause")
        try:
            await self._agent.require_programs(Purpose.REHEARSAL, report.get_value("kind"))
        except MissingProgramsError as error:
            cause = error.explanation.removeprefix(f"{self._agent.host.name}: ")
        return SandboxCapacity(
            cause, report.get_value("installed"), memory, free, total, beside, report.get_values("repository")
        )

    async def stage_release(self, image: Image) -> None:
        report = self._host_info or await self._agent.run_verb("sandbox-room", self._unit)
        if report.get_value("installed") != image.reference:
            self._files[image.reference] = await self._stage_release(
                image, report.get_value("kind"), report.get_values("edited")
            )

    async def start(
        self, release: str, *, heap_mib: int, deadline_s: int, free_mib: int, keeps_data: bool
    ) -> str | None:
        package, _, version = release.partition(":")
        files = dict(self._files.get(release, {}))
        name = f"{package}.yml"
        content = files.get(name) or await self._agent.retrying_agent.read_config_file(self._unit, name) or b""
        files[name] = await asyncio.to_thread(select_query_settings, content, name)
        options = (str(heap_mib), str(deadline_s), "yes" if keeps_data else "no", str(free_mib))
        args = (self._job_id, self._unit, package, version, *options)
        response = AgentResponse(
            await self._agent.run_sandbox_verb(
                "sandbox-start", *args, stdin=build_tar_archive(files), timeout_s=_START_TIMEOUT_S
            )
        )
        if response.get_value("starts") not in {"yes", "no"}:
            raise DriverError(
                f"{self._agent.host.name}: the sandbox failed to start with {release}: "
                f"{explain_sandbox_failure(response)}",
                remedy="try again when the host is less busy, or choose a different one with --on",
            )
        return None if response.get_value("starts") == "yes" else explain_sandbox_failure(response)

    async def send_requests(self, requests: Sequence[Request], *, each_s: int) -> list[Reply]:
        async def send_batch(sent: bytes, timeout_s: float) -> bytes:
            return await self._agent.run_sandbox_verb("ask", self._job_id, str(each_s), stdin=sent, timeout_s=timeout_s)

        return await send_sandbox_requests(self._agent.host.name, requests, each_s, send_batch)

    async def remove(self, *, cleanup: bool) -> None:
        await (
            self._agent.retrying_agent.clean_up(self._job_id)
            if cleanup
            else self._agent.retrying_agent.run_verb("sandbox-end")
        )
