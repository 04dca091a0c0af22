"""Runs a program that the operator has named: without a shell, in a process group of its own, with a time limit.

Its output goes to a file, so that a program which works on a host goes on if Shardlift ends in the meantime. While the
program or one of its children lives, the file stays locked. The next run waits for that.
"""

from __future__ import annotations

import asyncio
import fcntl
import os
import signal
import subprocess
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO

from shardlift.text.printed import printable

_KEPT_BYTES = 2000
_SHOWN = 300
_TERM_S = 10.0
_LOOK_S = 0.2
_LAST_READ_S = 5.0
# Other programs read the files of these, for example HAProxy its map files. Only our own files are private.
USUAL_UMASK = 0o022


@dataclass(frozen=True, slots=True)
class Ended:
    """How a program ended. `code` is None if it did not end in time. `output`: its last lines, printable."""

    code: int | None
    output: str
    took_s: float

    @property
    def evidence(self) -> dict[str, object]:
        return {"exit_code": self.code, "took_s": round(self.took_s, 3), "output": self.output}


def said(output: str) -> str:
    """Continue a sentence with the end of the output."""
    return f"; its last output was: {one_line(output)[-_SHOWN:]}" if output.strip() else ""


async def run_program(
    argv: Sequence[str], output: Path, *, timeout_s: float, environment: Mapping[str, str] | None = None
) -> Ended:
    """Run the program to its end. Raises OSError if it cannot start.

    After `timeout_s`, everything that it has started is ended, too. If this call is cancelled, the program goes on.
    """
    begun_s = time.monotonic()
    with output.open("ab") as file:
        if not await _locked(file, begun_s + timeout_s):
            return Ended(None, "an earlier run of the script is still in progress", time.monotonic() - begun_s)
        file.truncate(0)
        # Not asyncio's own process: that one would be killed with the event loop.
        process = subprocess.Popen(  # noqa: ASYNC220, S603  (it starts in milliseconds, and its owner named it)
            argv, stdin=subprocess.DEVNULL, stdout=file, stderr=subprocess.STDOUT, umask=USUAL_UMASK,
            env=visible_environment() | dict(environment or {}), start_new_session=True,
        )  # fmt: skip
        code = await _code(process, begun_s + timeout_s)
        if code is None:
            await _end(process)
        fcntl.flock(file, fcntl.LOCK_UN)  # a service that the program has started may have inherited the lock
    return Ended(code, _tail(output), time.monotonic() - begun_s)


async def _locked(file: BinaryIO, until_s: float) -> bool:
    while True:  # ends by the clock
        is_last = time.monotonic() >= until_s
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            if is_last:
                return False
            await asyncio.sleep(_LOOK_S)
        else:
            return True


async def _code(process: subprocess.Popen[bytes], until_s: float) -> int | None:
    """Return the exit code, or None if the process still runs at that time."""
    while process.poll() is None and time.monotonic() < until_s:  # noqa: ASYNC110  (nothing reports the end)
        await asyncio.sleep(_LOOK_S)
    return process.poll()


def run_command(
    argv: Sequence[str | Path], *, timeout_s: float, stdin: bytes = b"", new_session: bool = False
) -> subprocess.CompletedProcess[bytes]:
    """Run one of Shardlift's own commands, and block until it exits. Raises OSError and TimeoutExpired.

    After a suspension of this process, `subprocess.run` times out even if the command has finished.
    """
    pipe = subprocess.PIPE
    with subprocess.Popen(argv, stdin=pipe, stdout=pipe, stderr=pipe, start_new_session=new_session) as process:  # noqa: S603
        try:
            try:
                stdout, stderr = process.communicate(stdin, timeout_s)
            except subprocess.TimeoutExpired:
                stdout, stderr = process.communicate(timeout=min(timeout_s, _LAST_READ_S))
        except BaseException:
            process.kill()
            raise
    return subprocess.CompletedProcess(argv, process.returncode, stdout, stderr)


def visible_environment() -> dict[str, str]:
    """Return the environment without our settings, because they can have secrets (the URL of the database)."""
    return {name: value for name, value in os.environ.items() if not name.startswith("SHARDLIFT_")}


async def _end(process: subprocess.Popen[bytes]) -> None:
    """End the program and everything that it has started."""
    for number in (signal.SIGTERM, signal.SIGKILL):
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(process.pid, number)
        await _code(process, time.monotonic() + _TERM_S)


def _tail(output: Path) -> str:
    with output.open("rb") as file:
        file.seek(max(0, file.seek(0, os.SEEK_END) - _KEPT_BYTES))
        text = file.read().decode("utf-8", "replace")
    return one_line(text)


def one_line(text: str) -> str:
    """Return what a program has written as one line."""
    return printable(" ".join(text.split()))
