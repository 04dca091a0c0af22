"""Typed wrappers for the host agent verbs that apply to both systemd units and local nodes."""

from __future__ import annotations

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

from shardlift.errors import DriverError
from shardlift.hosts.protocol import Backup, Completed, Host, HostUnreachableError, ProcessSeen
from shardlift.model import PluginSeen
from shardlift.releases.data_entries import DATA_ENTRIES
from shardlift.system.deadlines import Stopwatch
from shardlift.text.log_secrets import mask_passwords

CAUSE, _REMEDY = "shardlift-host: ", "remedy: "
_NO_FILE = 3
_TOOL_LINES, _TOOL_LINE_MAX = 4, 200
_CALL_S = 60.0
_SILENT_S = 60.0  # a virtual machine reboots in half a minute
_PAUSE_S = 2.0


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
    def living(self) -> ProcessSeen | None:
        return ProcessSeen(self.pid, self.started_at_s or 0) if self.pid else None


@cache
def joined(*parts: str) -> bytes:
    """Concatenate the named files from `shell/` into one script."""
    text = b"\n".join((resources.files(__package__) / "shell" / f"{part}.sh").read_bytes() for part in parts)
    return text.replace(b"@DATA_ENTRIES@", " ".join(DATA_ENTRIES).encode())


class NodeAgent(ABC):
    """A client for the agent on one host. All calls are idempotent.

    Calls raise DriverError with a cause and remedy, or HostUnreachableError if the outcome is unknown.
    """

    silent_s = 0.0

    def __init__(self, host: Host) -> None:
        self.host = host

    @property
    def patient(self) -> Self:
        """A copy of this agent that retries calls for up to a minute while the host is unreachable."""
        other = copy.copy(self)
        other.silent_s = _SILENT_S
        return other

    async def process(self, unit: str) -> UnitProcess:
        return Answer(await self._call("process", unit)).process()

    async def backup(self, key: str, unit: str, running: str = "") -> Backup:
        """Back up the configuration directory. The backup is frozen by the first installation or write with this key.

        `running`: the node's running version, if it is no longer the installed one.
        """
        answer = Answer(await self._call(*for_running(running), "backup", key, unit, timeout_s=300))
        return Backup(answer.text("digest"), answer.texts("file"), answer.plugins(), answer.texts("link"))

    async def plugins(self, unit: str) -> tuple[PluginSeen, ...]:
        return Answer(await self._call("plugins", unit)).plugins()

    async def stop(self, unit: str) -> None:
        """Request an engine shutdown without waiting. Poll the process state to detect completion."""
        await self._call("stop", unit)

    async def kill(self, unit: str) -> None:
        """Send SIGKILL to all processes of the unit."""
        await self._call("kill", unit)

    async def read(self, unit: str, name: str) -> bytes | None:
        """Return a file from the configuration directory, or None if it does not exist."""
        return await self._read("read", unit, name)

    async def saved(self, key: str, unit: str, name: str) -> bytes | None:
        """Return a file from the backup, or None if it does not exist."""
        return await self._read("saved", key, unit, name)

    async def write(self, key: str, unit: str, name: str, content: bytes) -> None:
        """Atomically replace a configuration file, preserving its owner and mode. Requires a backup."""
        await self._call("write", key, unit, name, hashlib.sha256(content).hexdigest(), stdin=content)

    async def log(self, unit: str, lines: int) -> tuple[str, ...]:
        """Return the tail of the engine log followed by the tail of the journal, with passwords masked."""
        printed = await self._call("log", unit, str(lines))
        return tuple(map(mask_passwords, printed.decode(errors="replace").splitlines()))

    async def ask(self, *words: str, timeout_s: float = _CALL_S) -> Answer:
        """Run an agent subcommand that has no dedicated method, and parse its output."""
        return Answer(await self._call(*words, timeout_s=timeout_s))

    async def as_user(self, argv: Sequence[str], stdin: bytes = b"") -> Completed:
        """Run a command directly on the host as the login user."""
        return await self._heard(lambda: self.host.run(argv, stdin=stdin, timeout_s=_CALL_S))

    @abstractmethod
    async def _run(self, words: Sequence[str], stdin: bytes, timeout_s: float) -> Completed:
        """Run an agent subcommand once, without retries."""

    async def _read(self, *words: str) -> bytes | None:
        ended = await self._heard(lambda: self._run(words, b"", _CALL_S))
        return None if ended.code == _NO_FILE else self._checked(ended)

    async def _call(self, *words: str, stdin: bytes = b"", timeout_s: float = _CALL_S) -> bytes:
        return self._checked(await self._heard(lambda: self._run(words, stdin, timeout_s)))

    async def _heard(self, work: Callable[[], Awaitable[Completed]]) -> Completed:
        with Stopwatch() as stopwatch:
            while True:
                try:
                    return await work()
                except HostUnreachableError:
                    if stopwatch.elapsed_s() >= self.silent_s:
                        raise
                await asyncio.sleep(_PAUSE_S)

    def _checked(self, ended: Completed) -> bytes:
        return require_success(self.host.name, ended)


def for_running(version: str) -> tuple[str, ...]:
    """Return the arguments that make the agent save `version`, if given, instead of the installed version."""
    return ("running", version) if version else ()


def require_success(host: str, ended: Completed) -> bytes:
    """Return the output of an agent call, or raise DriverError with the cause and remedy that it reported."""
    if ended.code == 0:
        return ended.stdout
    lines = ended.stderr.splitlines()
    cause = next((line.removeprefix(CAUSE) for line in lines if line.startswith(CAUSE)), "")
    remedy = next((line.removeprefix(_REMEDY) for line in lines if line.startswith(_REMEDY)), None)
    if not cause:
        cause = f"the host agent exited with code {ended.code}: {ended.stderr.strip()[-300:] or 'no output'}"
        remedy = "try again; if it happens again, report this message"
    else:
        cause = with_tool_error(cause, lines)
    raise DriverError(f"{host}: {cause}", remedy=remedy)


def with_tool_error(cause: str, output: Sequence[str]) -> str:
    """Append the last output lines of the failed tool to the agent's error message."""
    before = (line.strip() for line in takewhile(lambda line: not line.startswith(CAUSE), output))
    lines = [line[:_TOOL_LINE_MAX] for line in before if line and line not in cause and not line.startswith("sudo:")]
    return f"{cause} ({'; '.join(lines[-_TOOL_LINES:])})" if lines else cause


class Answer:
    """The parsed output of an agent call. Each line contains a name and its values, separated by tabs."""

    def __init__(self, stdout: bytes) -> None:
        self._lines = [line.split("\t") for line in stdout.decode(errors="replace").split("\n") if line]

    def rows(self, name: str) -> list[list[str]]:
        return [values for found, *values in self._lines if found == name]

    def row(self, name: str, length: int) -> list[str]:
        """Return the values of the first row with this name, padded with empty strings to `length`."""
        return [*next(iter(self.rows(name)), ()), *[""] * length][:length]

    def text(self, name: str) -> str:
        return self.row(name, 1)[0]

    def texts(self, name: str) -> tuple[str, ...]:
        return tuple(values[0] for values in self.rows(name))

    def plugins(self, whose: str | None = None) -> tuple[PluginSeen, ...]:
        return tuple(PluginSeen(name, version) for name, version, of in self.rows("plugin") if whose in (None, of))

    def process(self) -> UnitProcess:
        state, pid, started, result = map(self.text, ("state", "pid", "started_at_s", "result"))
        return UnitProcess(UnitState(state), int(pid or 0), number(started), result)


def number(text: str) -> float | None:
    return float(text) if re.fullmatch(r"\d+(\.\d+)?", text) else None


def now_s() -> float:
    return asyncio.get_running_loop().time()
