"""The local machine as a host, and the agent client for local nodes."""

import asyncio
import os
import subprocess
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

from shardlift.errors import DriverError
from shardlift.hosts.agent.node import NodeAgent, assemble_script
from shardlift.hosts.protocol import CompletedCommand
from shardlift.processes.subprocesses import run_command

PARTS = (
    "files",
    "durability",
    "plugin_names",
    "data_entries",
    "restore_configuration",
    "kept",
    "deprecation_log",
    "folder",
)


async def run_in_thread[T](work: Callable[[], T], subject: str = "this machine") -> T:
    """Run a function in a thread, converting OSError to DriverError.

    A thread cannot be interrupted, so a canceled call waits for the thread to finish. Otherwise, the caller could
    release the cluster lease while the function is still running.
    """
    task = asyncio.create_task(asyncio.to_thread(work))
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        await asyncio.wait({task})
        raise
    except OSError as error:
        where = f" at {error.filename}" if error.filename else ""
        raise DriverError(
            f"{subject}: {error.strerror or error}{where}",
            remedy="check the free disk space, owner and permissions, then try again",
        ) from error


@dataclass
class LocalHost:
    """The `Host` for the local machine. Commands run to completion even if Shardlift is terminated."""

    name: str = "this machine"

    async def run(self, argv: Sequence[str], *, stdin: bytes = b"", timeout_s: float) -> CompletedCommand:
        work = partial(run_command, argv, timeout_s=timeout_s, stdin=stdin, new_session=True)
        try:
            result = await run_in_thread(work, self.name)
        except subprocess.TimeoutExpired:
            raise DriverError(
                f"a command timed out after {timeout_s:g} s",
                host=self.name,
                remedy="check this machine's load and disks, then try again",
            ) from None
        code = result.returncode if result.returncode >= 0 else 128 - result.returncode
        return CompletedCommand(code, result.stdout, result.stderr.decode("utf-8", "replace"))

    async def run_as_root(self, argv: Sequence[str], *, stdin: bytes = b"", timeout_s: float) -> CompletedCommand:
        args = argv if os.geteuid() == 0 else ("sudo", "-n", "--", *argv)
        return await self.run(args, stdin=stdin, timeout_s=timeout_s)


class LocalNodeAgent(NodeAgent):
    """An agent client that runs `shell/folder.sh`. A node's unit name is the path of its directory."""

    async def _run(self, words: Sequence[str], stdin: bytes, timeout_s: float) -> CompletedCommand:
        # Clear the environment: it may contain secrets, and the engine's user can read that of its own processes.
        agent = ("/usr/bin/env", "-i", "/bin/sh", "-c", assemble_script(*PARTS).decode(), "shardlift-host")
        return await self.host.run([*agent, *words], stdin=stdin, timeout_s=timeout_s)
