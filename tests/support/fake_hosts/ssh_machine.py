"""In-process SSH servers that each run commands in their own directory."""

import asyncio
import os
import signal
from contextlib import suppress
from pathlib import Path
from typing import Any

import asyncssh

PASSWORD = "correct horse"  # accepted by the fake sudo
# The file named sudoers holds the mode. In the mode `changed`, passwordless sudo has just been allowed.
_SUDO = f"""#!/bin/sh
while [ $# -gt 0 ]; do
    case $1 in
        -n) quiet=1 ;;
        -p) shift; prompt=$1 ;;
        -v) verify=1 ;;
        --) shift; break ;;
    esac
    shift
done
read -r sudoers <"$MACHINE/sudoers"
case $sudoers in
    forbidden) echo "Sorry, user ops is not allowed to execute '$*' as root on h1." >&2; exit 1 ;;
    requiretty) echo "sudo: sorry, you must have a tty to run sudo" >&2; exit 1 ;;
    password | changed) [ -z "$quiet" ] || {{ echo "sudo: a password is required" >&2; exit 1; }} ;;
esac
while [ "$sudoers" = password ] && [ "$given" != "{PASSWORD}" ]; do
    [ -z "$given" ] || echo "Sorry, try again." >&2
    printf %s "$prompt" >&2
    IFS= read -r given || {{ echo "sudo: 1 incorrect password attempt" >&2; exit 1; }}
    echo "$given" >>"$MACHINE/attempts"
done
[ -n "$verify" ] || exec "$@"
"""


class FakeSshServer(asyncssh.SSHServer):
    """An SSH server that accepts the authorized key for any user."""

    def __init__(self, directory: Path, address: str) -> None:
        self.directory = directory
        self.address = address
        self.port = 0
        self.connections: list[asyncssh.SSHServerConnection] = []
        self.rejected_keys = 0
        self.running = self.running_max = 0
        self.greeting = b""  # what the login shell prints before each command
        directory.mkdir()
        (directory / "sudo").write_text(_SUDO)
        (directory / "sudo").chmod(0o755)
        self.set_sudo_mode("free")

    def set_sudo_mode(self, mode: str) -> None:
        (self.directory / "sudoers").write_text(f"{mode}\n")

    def list_password_attempts(self) -> list[str]:
        """Return all passwords that sudo has read."""
        file = self.directory / "attempts"
        return file.read_text().splitlines() if file.exists() else []

    async def start(self, authorized: Path, key: asyncssh.SSHKey) -> None:
        """Start listening on the previous port, or on a free port the first time."""
        self._listener = await asyncssh.listen(
            self.address, self.port, server_factory=lambda: self, server_host_keys=[key], encoding=None,
            authorized_client_keys=str(authorized), process_factory=self._run_command,
        )  # fmt: skip
        self.port = self._listener.get_port()

    async def stop(self) -> None:
        """Stop abruptly as in a power failure, except that clients notice immediately."""
        self._listener.close()
        for connection in self.connections:
            connection.abort()
        await self._listener.wait_closed()

    def connection_made(self, conn: asyncssh.SSHServerConnection) -> None:
        self.connections.append(conn)

    def validate_public_key(self, username: str, key: asyncssh.SSHKey) -> bool:
        """Count and reject an unauthorized key. A real server allows six attempts."""
        self.rejected_keys += 1
        return False

    def connection_requested(self, *_: object) -> bool:
        return True  # act as a jump host

    async def _run_command(self, process: asyncssh.SSHServerProcess[bytes]) -> None:
        environment = os.environ | {"PATH": f"{self.directory}:{os.environ['PATH']}", "MACHINE": str(self.directory)}
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), asyncio.subprocess.PIPE)
        shell = await asyncio.create_subprocess_exec(
            "sh", "-c", process.command or "", **pipes, cwd=self.directory, env=environment, start_new_session=True
        )
        process.stdout.write(self.greeting)
        self.running += 1
        self.running_max = max(self.running, self.running_max)
        feeding = asyncio.create_task(_copy_stream(process.stdin, shell.stdin))
        printing = asyncio.gather(
            _copy_stream(shell.stdout, process.stdout), _copy_stream(shell.stderr, process.stderr)
        )
        closed = asyncio.create_task(process.channel.wait_closed())
        await asyncio.wait((printing, closed), return_when=asyncio.FIRST_COMPLETED)
        if closed.done():
            with suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)
        code = await shell.wait()
        feeding.cancel()
        closed.cancel()
        await asyncio.gather(feeding, printing, closed, return_exceptions=True)
        self.running -= 1
        if code < 0:
            process.exit_with_signal(signal.Signals(-code).name.removeprefix("SIG"))
        else:
            process.exit(code)


async def _copy_stream(source: Any, sink: Any) -> None:
    """Copy until the source ends or the sink is closed."""
    with suppress(OSError, asyncssh.Error):
        while data := await source.read(65_536):
            sink.write(data)
            await sink.drain()
        if isinstance(sink, asyncio.StreamWriter):
            sink.close()
