"""Execution of user-supplied programs, without a shell, in their own process group and with a timeout.

Output goes to a file, so that a program that is working on a host keeps running if Shardlift exits. The file stays
locked while the program or any of its children is alive, and the next run waits for that lock.
"""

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

from shardlift.messages.destructive_advice import add_warnings
from shardlift.messages.quoting import to_printable
from shardlift.model.secret_arguments import mask_arguments

_TAIL_BYTES = 2000
_MAX_SHOWN_CHARS = 300
_TERM_S = 10.0
_POLL_INTERVAL_S = 0.2
_LAST_READ_S = 5.0
# Other software reads the files that these programs write, such as HAProxy map files. Only our own files are private.
DEFAULT_UMASK = 0o022
OUTPUT_QUOTE = "; its last output was: "


@dataclass(frozen=True, slots=True)
class ProgramResult:
    """The result of running a program.

    `code` is None after a timeout. `output` holds its sanitized last lines as one line, and `lines` lists them. They
    can contain secrets, so they are not part of the evidence.
    """

    code: int | None
    output: str
    took_s: float
    lines: tuple[str, ...] = ()

    @property
    def evidence(self) -> dict[str, object]:
        return {"exit_code": self.code, "took_s": round(self.took_s, 3)}


def format_output_suffix(output: str) -> str:
    """Format the end of a program's output as a suffix for an error message."""
    # A script that fails to start a node often prints the engine's log.
    tail = add_warnings(flatten_output(output)[-_MAX_SHOWN_CHARS:], full_text=output)
    return f"{OUTPUT_QUOTE}{tail}" if output.strip() else ""


async def run_program(
    argv: Sequence[str], output: Path, *, timeout_s: float, environment: Mapping[str, str] | None = None
) -> ProgramResult:
    """Run a program to completion. Raises OSError if it cannot be started.

    After `timeout_s`, the program and all its children are terminated. If this call is canceled, the program keeps
    running. Its arguments are masked in the returned output.
    """
    start_s = time.monotonic()
    with output.open("ab") as file:
        if not await _acquire_lock(file, start_s + timeout_s):
            busy = "an earlier run of the script is still in progress"
            return ProgramResult(None, busy, time.monotonic() - start_s, (busy,))
        file.truncate(0)
        # An asyncio subprocess would be killed together with the event loop.
        process = subprocess.Popen(  # noqa: ASYNC220, S603  (starts in milliseconds; chosen by the operator)
            argv, stdin=subprocess.DEVNULL, stdout=file, stderr=subprocess.STDOUT, umask=DEFAULT_UMASK,
            env=get_child_environment() | dict(environment or {}), start_new_session=True,
        )  # fmt: skip
        code = await _wait_for_exit(process, start_s + timeout_s)
        if code is None:
            await _kill_process_group(process)
        fcntl.flock(file, fcntl.LOCK_UN)  # a service that the program has started may have inherited the lock
    lines = split_output(_read_tail(output, argv))
    return ProgramResult(code, " ".join(lines), time.monotonic() - start_s, lines)


async def _acquire_lock(file: BinaryIO, deadline_s: float) -> bool:
    while True:  # bounded by the deadline
        is_last = time.monotonic() >= deadline_s
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            if is_last:
                return False
            await asyncio.sleep(_POLL_INTERVAL_S)
        else:
            return True


async def _wait_for_exit(process: subprocess.Popen[bytes], deadline_s: float) -> int | None:
    """Wait for the process and return its exit code, or None if it is still running at the deadline."""
    while process.poll() is None and time.monotonic() < deadline_s:  # noqa: ASYNC110  (no exit notification)
        await asyncio.sleep(_POLL_INTERVAL_S)
    return process.poll()


def run_command(
    argv: Sequence[str | Path], *, timeout_s: float, stdin: bytes = b"", new_session: bool = False
) -> subprocess.CompletedProcess[bytes]:
    """Run one of Shardlift's own commands, and block until it exits. Raises OSError or TimeoutExpired.

    `subprocess.run` can time out after this process was suspended, even if the command has finished. To avoid that,
    this function tries once more to read the result after a timeout.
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


def get_child_environment() -> dict[str, str]:
    """Return the environment without `SHARDLIFT_*` variables, which can contain secrets such as the database URL."""
    return {name: value for name, value in os.environ.items() if not name.startswith("SHARDLIFT_")}


async def _kill_process_group(process: subprocess.Popen[bytes]) -> None:
    """Terminate the process and all its children, with SIGTERM and then SIGKILL."""
    for number in (signal.SIGTERM, signal.SIGKILL):
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(process.pid, number)
        await _wait_for_exit(process, time.monotonic() + _TERM_S)


def _read_tail(output: Path, argv: Sequence[str]) -> str:
    with output.open("rb") as file:
        file.seek(max(0, file.seek(0, os.SEEK_END) - 2 * _TAIL_BYTES))  # more, so that the cut splits no secret
        text = file.read().decode("utf-8", "replace")
    return mask_arguments(text, argv)[-_TAIL_BYTES:]


def split_output(text: str) -> tuple[str, ...]:
    """Split a program's output into printable lines, without the empty ones."""
    return tuple(filter(None, map(flatten_output, text.splitlines())))


def flatten_output(text: str) -> str:
    """Collapse a program's output into a single printable line."""
    return to_printable(" ".join(text.split()))
