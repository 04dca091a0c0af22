"""Runs `shardlift serve` as a separate process during the demo."""

import asyncio
import contextlib
import json
import os
import signal
import sys
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from shardlift.errors import DriverError

_START_TIMEOUT_S = 60.0
_STOP_TIMEOUT_S = 30.0
_LOG_LINES = 30


@asynccontextmanager
async def run_demo_server(state_dir: Path) -> AsyncIterator[str]:
    """Run the server on a free port of 127.0.0.1, yield its URL, and stop it at the end.

    The server has its own session, so that Ctrl-C reaches only the demo, which then stops the server.
    Raises DriverError with the end of the log if the server does not start.
    """
    log = state_dir / "serve.log"
    environment = {**os.environ, "SHARDLIFT_HOME": str(state_dir)}
    with log.open("ab") as sink:
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "shardlift", "serve", "--host", "127.0.0.1", "--port", "0"),
            env=environment,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=sink,
            stderr=sink,
            start_new_session=True,
        )
    try:
        yield await _wait_for_url(process, state_dir)
    finally:
        await _stop_server(process)


def read_log_tail(state_dir: Path) -> str:
    """Return the last lines of the server's log."""
    try:
        return "\n".join((state_dir / "serve.log").read_text("utf-8", "replace").splitlines()[-_LOG_LINES:])
    except OSError:
        return ""


async def _wait_for_url(process: asyncio.subprocess.Process, state_dir: Path) -> str:
    """Wait until the server has written its URL to `serve.json`."""
    end = time.monotonic() + _START_TIMEOUT_S
    pause_s = 0.02
    while time.monotonic() < end and process.returncode is None:
        with contextlib.suppress(OSError, ValueError, KeyError):
            info = json.loads((state_dir / "serve.json").read_text("utf-8"))
            if info["pid"] == process.pid:
                return str(info["url"])
        await asyncio.sleep(pause_s)
        pause_s = min(pause_s * 1.5, 0.5)
    problem = (
        f"is not ready after {_START_TIMEOUT_S:.0f} s"
        if process.returncode is None
        else f"exited with code {process.returncode}"
    )
    raise DriverError(f"`shardlift serve` {problem}; the end of its log:\n{read_log_tail(state_dir)}")


async def _stop_server(process: asyncio.subprocess.Process) -> None:
    with contextlib.suppress(ProcessLookupError):
        process.send_signal(signal.SIGTERM)
    try:
        await asyncio.wait_for(process.wait(), _STOP_TIMEOUT_S)
    except TimeoutError:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        await process.wait()
