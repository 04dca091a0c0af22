"""Local command execution with the interface and semantics of SSH connections."""

import asyncio
import os
import socket
import subprocess
import threading
from contextlib import suppress
from pathlib import Path

from shardlift.errors import DriverError
from shardlift.hosts.protocol import CompletedCommand
from shardlift.processes.streams import write_if_open


class LocalConnections:
    """A local substitute for SSH connections.

    Each command has its own session. As over SSH, it keeps running after a timeout, a hangup or Shardlift's exit.
    """

    async def fetch_username(self, host: str) -> str:
        del host
        return "root" if os.geteuid() == 0 else str(os.geteuid())

    async def execute(
        self, host: str, command: str, stdin: bytes, prompt_reply: tuple[str, str] | None = None
    ) -> CompletedCommand:
        """Run a command to completion.

        `prompt_reply`: a prompt to expect on stderr, and the reply to send before `stdin`.
        """
        pipe = asyncio.subprocess.PIPE
        try:
            # `exit` keeps the shell from replacing itself, so that a cancellation kills only the shell.
            process = await asyncio.create_subprocess_exec(
                "/bin/sh", "-c", f"{command}\nexit", stdin=pipe, stdout=pipe, stderr=pipe, start_new_session=True,
                cwd=_find_home(),
            )  # fmt: skip
        except OSError as error:
            raise DriverError(
                f"cannot start a command on {host}: {error}", remedy="fix the cause, then try again"
            ) from None
        try:
            before = b""
            if prompt_reply is not None and process.stderr is not None:
                try:
                    await process.stderr.readuntil(prompt_reply[0].encode())
                    stdin = f"{prompt_reply[1]}\n".encode() + stdin
                except asyncio.IncompleteReadError as ended:
                    before = ended.partial
            assert process.stdin is not None, "it is a pipe"
            write_if_open(process.stdin, stdin)  # a quick command may have ended already
            stdout, stderr = await process.communicate()
        finally:
            if process.returncode is None:
                with suppress(ProcessLookupError):
                    process.kill()
        code = process.returncode or 0
        return CompletedCommand(code if code >= 0 else 128 - code, stdout, (before + stderr).decode(errors="replace"))

    async def attach(self, host: str, command: str, channel: socket.socket) -> None:
        """Start the command with this socket as its standard input and output, and take ownership of the socket."""
        del host
        with channel:
            process = subprocess.Popen(  # noqa: S603, ASYNC220  # our own command, and it does not wait
                ["/bin/sh", "-c", command], stdin=channel.fileno(), stdout=channel.fileno(),
                stderr=subprocess.DEVNULL, start_new_session=True, cwd="/",
            )  # fmt: skip
        threading.Thread(target=process.wait, daemon=True).start()

    async def close(self) -> None:
        """Do nothing. Commands exit when their input is closed."""


def _find_home() -> str:
    home = os.environ.get("HOME", "/")
    return home if Path(home).is_dir() and os.access(home, os.X_OK) else "/"
