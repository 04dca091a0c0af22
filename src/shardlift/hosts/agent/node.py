"""Typed wrappers for the host agent verbs that apply to both systemd units and local nodes."""

import asyncio
import copy
import hashlib
import re
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from functools import cache
from importlib import resources
from itertools import takewhile
from typing import Self

from shardlift.engine_logs.entries import split_entries
from shardlift.engine_logs.failure_cause import find_cause
from shardlift.engine_logs.passwords import mask_passwords
from shardlift.errors import DriverError
from shardlift.hosts.agent.full_disk import name_full_disk
from shardlift.hosts.guards import run_retry_check
from shardlift.hosts.protocol import Backup, CompletedCommand, EngineProcess, Host, HostUnreachableError
from shardlift.messages.destructive_advice import add_warnings
from shardlift.model import ObservedPlugin
from shardlift.releases.data_entries import DATA_ENTRIES
from shardlift.timing.deadlines import Stopwatch

CAUSE_PREFIX = "shardlift-host: "
_REMEDY_PREFIX = "remedy: "
_NO_FILE = 3
_TOOL_LINES = 4
_TOOL_LINE_MAX = 200
_CALL_TIMEOUT_S = 60.0
_RETRY_TIMEOUT_S = 60.0  # a virtual machine reboots in half a minute
_RETRY_DELAY_S = 2.0


class UnitState(StrEnum):
    """The state of an engine's unit. A unit with a pending start counts as starting."""

    RUNNING = "running"
    STARTING = "starting"
    STOPPING = "stopping"
    STOPPED = "stopped"
    FAILED = "failed"


@dataclass(frozen=True, slots=True)
class UnitProcess:
    """The engine process of a unit.

    `pid` is 0 if there is no process. `started_at_s` is a Unix timestamp, or None if the unit has never run. `result`
    is systemd's result for the last run, such as "success", "exit-code", "signal" or "oom-kill".
    """

    state: UnitState
    pid: int
    started_at_s: float | None
    result: str

    @property
    def running_process(self) -> EngineProcess | None:
        return EngineProcess(self.pid, self.started_at_s or 0) if self.pid else None


@cache
def assemble_script(*parts: str) -> bytes:
    """Concatenate the named files from `shell/` into one script."""
    text = b"\n".join((resources.files(__package__) / "shell" / f"{part}.sh").read_bytes() for part in parts)
    return text.replace(b"@DATA_ENTRIES@", " ".join(DATA_ENTRIES).encode())


class NodeAgent(ABC):
    """A client for the agent on one host. All calls are idempotent.

    Calls raise DriverError with a cause and remedy, or HostUnreachableError if the outcome is unknown.
    """

    retry_timeout_s = 0.0

    def __init__(self, host: Host) -> None:
        self.host = host

    @property
    def retrying_agent(self) -> Self:
        """A copy of this agent that retries calls for up to a minute while the host is unreachable."""
        other = copy.copy(self)
        other.retry_timeout_s = _RETRY_TIMEOUT_S
        return other

    @property
    def single_attempt_agent(self) -> Self:
        """A copy of this agent that never retries a call."""
        other = copy.copy(self)
        other.retry_timeout_s = 0.0
        return other

    async def fetch_process(self, unit: str) -> UnitProcess:
        return AgentResponse(await self._call("process", unit)).parse_process()

    async def back_up_config(self, task_id: str, unit: str, running: str = "") -> Backup:
        """Back up the configuration directory.

        The backup is no longer updated once a package has been installed or a file has been written with the same
        `task_id`. Pass the node's running version as `running` if it differs from the installed version.
        """
        response = AgentResponse(
            await self._call(*make_running_version_args(running), "backup", task_id, unit, timeout_s=300)
        )
        return Backup(
            response.get_value("digest"),
            response.get_values("file"),
            response.parse_plugins(),
            response.get_values("link"),
        )

    async def list_plugins(self, unit: str) -> tuple[ObservedPlugin, ...]:
        return AgentResponse(await self._call("plugins", unit)).parse_plugins()

    async def stop(self, unit: str, *, limit_s: float = _CALL_TIMEOUT_S) -> None:
        """Request an engine shutdown without waiting. Poll the process state to detect completion.

        The request is abandoned after `limit_s` seconds, so that a connection that recovers later cannot deliver it.
        """
        try:
            async with asyncio.timeout(limit_s):
                await self._call("stop", unit)
        except TimeoutError:
            raise HostUnreachableError(
                f"{self.host.name} did not confirm the stop within {limit_s:.0f} s",
                remedy=f"check that {self.host.name} is up, then try again",
            ) from None

    async def kill(self, unit: str) -> None:
        """Send SIGKILL to all processes of the unit."""
        await self._call("kill", unit)

    async def read_config_file(self, unit: str, name: str) -> bytes | None:
        """Return a file from the configuration directory, or None if it does not exist."""
        return await self._read_file("read", unit, name)

    async def read_backup_file(self, task_id: str, unit: str, name: str) -> bytes | None:
        """Return a file from the backup, or None if it does not exist."""
        return await self._read_file("saved", task_id, unit, name)

    async def write_config_file(self, task_id: str, unit: str, name: str, content: bytes) -> None:
        """Atomically replace a configuration file, preserving its owner and mode. Requires a backup."""
        await self._call("write", task_id, unit, name, hashlib.sha256(content).hexdigest(), stdin=content)

    async def read_log_tail(self, unit: str, lines: int) -> tuple[str, ...]:
        """Return the tail of the engine log followed by the tail of the journal, with passwords masked."""
        output = await self._call("log", unit, str(lines))
        return tuple(add_warnings(mask_passwords(line)) for line in output.decode(errors="replace").splitlines())

    async def read_deprecation_log(self, unit: str) -> bytes:
        """Return the end of the deprecation log, in the format of shell/deprecation_log.sh."""
        return await self._call("deprecation-log", unit)

    async def run_verb(self, *arguments: str, timeout_s: float = _CALL_TIMEOUT_S) -> AgentResponse:
        """Run an agent subcommand that has no dedicated method, and parse its output."""
        return AgentResponse(await self._call(*arguments, timeout_s=timeout_s))

    async def run_as_user(self, argv: Sequence[str], stdin: bytes = b"") -> CompletedCommand:
        """Run a command directly on the host as the login user."""
        return await self._retry_while_unreachable(lambda: self.host.run(argv, stdin=stdin, timeout_s=_CALL_TIMEOUT_S))

    @abstractmethod
    async def _run(self, words: Sequence[str], stdin: bytes, timeout_s: float) -> CompletedCommand:
        """Run an agent subcommand once, without retries."""

    async def _read_file(self, *args: str) -> bytes | None:
        result = await self._retry_while_unreachable(lambda: self._run(args, b"", _CALL_TIMEOUT_S))
        return None if result.code == _NO_FILE else self._require_success(result)

    async def _call(self, *args: str, stdin: bytes = b"", timeout_s: float = _CALL_TIMEOUT_S) -> bytes:
        return self._require_success(await self._retry_while_unreachable(lambda: self._run(args, stdin, timeout_s)))

    async def _retry_while_unreachable(self, operation: Callable[[], Awaitable[CompletedCommand]]) -> CompletedCommand:
        with Stopwatch() as stopwatch:
            while True:
                try:
                    return await operation()
                except HostUnreachableError:
                    if stopwatch.elapsed_s() >= self.retry_timeout_s:
                        raise
                await asyncio.sleep(_RETRY_DELAY_S)
                await run_retry_check()

    def _require_success(self, result: CompletedCommand) -> bytes:
        return require_success(self.host.name, result)


def make_running_version_args(version: str) -> tuple[str, ...]:
    """Return the arguments that make the agent save `version`, if given, instead of the installed version."""
    return ("running", version) if version else ()


def require_success(host: str, result: CompletedCommand) -> bytes:
    """Return the output of an agent call, or raise DriverError with the cause and remedy that it reported."""
    if result.code == 0:
        return result.stdout
    lines = result.stderr.splitlines()
    cause = next((line.removeprefix(CAUSE_PREFIX) for line in lines if line.startswith(CAUSE_PREFIX)), "")
    remedy = next((line.removeprefix(_REMEDY_PREFIX) for line in lines if line.startswith(_REMEDY_PREFIX)), None)
    if not cause:
        cause = f"the host agent exited with code {result.code}: {result.stderr.strip()[-300:] or 'no output'}"
        remedy = "try again; if it happens again, report this message"
    else:
        cause = append_tool_error(cause, lines)
    cause, remedy = name_full_disk(cause, remedy or "", lines)
    raise DriverError(cause, host=host, remedy=remedy or None)


def append_tool_error(cause: str, output: Sequence[str]) -> str:
    """Append the failed tool's exception, or else its last output lines, to the agent's error message."""
    before = [line.strip() for line in takewhile(lambda line: not line.startswith(CAUSE_PREFIX), output)]
    if any(entry.has_trace for entry in split_entries(before)) and (exception := find_cause(before)):
        return f"{cause} ({exception})"
    lines = [line[:_TOOL_LINE_MAX] for line in before if line and line not in cause and not line.startswith("sudo:")]
    return f"{cause} ({'; '.join(lines[-_TOOL_LINES:])})" if lines else cause


class AgentResponse:
    """The parsed output of an agent call. Each line contains a name and its values, separated by tabs."""

    def __init__(self, stdout: bytes) -> None:
        self._lines = [line.split("\t") for line in stdout.decode(errors="replace").split("\n") if line]

    def get_rows(self, name: str) -> list[list[str]]:
        return [values for row_name, *values in self._lines if row_name == name]

    def get_row(self, name: str, length: int) -> list[str]:
        """Return the values of the first row with this name, padded with empty strings to `length`."""
        return [*next(iter(self.get_rows(name)), ()), *[""] * length][:length]

    def get_value(self, name: str) -> str:
        return self.get_row(name, 1)[0]

    def get_values(self, name: str) -> tuple[str, ...]:
        return tuple(values[0] for values in self.get_rows(name))

    def parse_plugins(self, origin: str | None = None) -> tuple[ObservedPlugin, ...]:
        """Return the plugins under the names in their descriptors, which can differ from their directories."""
        declared = {directory: name for directory, name in self.get_rows("descriptor")}  # noqa: C416 - rows are lists
        return tuple(
            ObservedPlugin(declared.get(name, name), version)
            for name, version, source in self.get_rows("plugin")
            if origin in (None, source)
        )

    def parse_process(self) -> UnitProcess:
        state, pid, started, result = map(self.get_value, ("state", "pid", "started_at_s", "result"))
        return UnitProcess(UnitState(state), int(pid or 0), parse_decimal(started), result)


def parse_decimal(text: str) -> float | None:
    return float(text) if re.fullmatch(r"\d+(\.\d+)?", text) else None


def get_loop_time() -> float:
    return asyncio.get_running_loop().time()
