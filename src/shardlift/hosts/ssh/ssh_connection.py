"""SSH connections based on the user's own SSH configuration. Failures are reported with a cause and remedy.

asyncssh takes about half a second to import, so only `commands.py` imports this module, and lazily.
"""

import asyncio
import itertools
import os
import socket
from collections import Counter
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import asyncssh

from shardlift.errors import DriverError
from shardlift.hosts.protocol import CompletedCommand, HostUnreachableError
from shardlift.hosts.ssh.ssh_config import convert_for_asyncssh
from shardlift.hosts.ssh.ssh_login import ConnectionConfig, Destination, filter_existing_files
from shardlift.lease_gate import create_unpausable_context
from shardlift.timing.deadlines import active_timeout

_STDOUT_MAX = 4 * 2**20
_STDERR_KEPT = _GREETING_MAX = 64 * 2**10
# A login shell may print lines of its own first. The command's output begins after this line.
_OUTPUT_MARKER = "shardlift-output:"
_CONNECT_TIMEOUT_S = 15.0
_STREAMS_PER_CONNECTION = 8  # sshd allows 10 sessions by default


class Connections:
    """A pool with one SSH connection per destination, opened on first use and reopened if it is lost.

    Hosts behind the same jump host share the connection to it. If the user is None, the SSH configuration provides it.
    `config` is the path of that configuration; if empty, `~/.ssh/config` and then `system` are read.
    """

    def __init__(self, user: str | None, config: str, system: str) -> None:
        self._user = user
        self._config = config
        self._system = system
        self._opened: dict[Destination, asyncio.Task[asyncssh.SSHClientConnection]] = {}
        self._closed = False
        self._streams = Counter[Destination]()
        self._copying: set[asyncio.Task[None]] = set()

    async def fetch_username(self, host: str) -> str:
        """Return the name of the SSH login user on the host."""
        return str((await self._ensure_connection(Destination(host, self._user))).get_extra_info("username"))

    async def execute(
        self, host: str, command: str, stdin: bytes, prompt_reply: tuple[str, str] | None = None
    ) -> CompletedCommand:
        """Run a command to completion. Raises HostUnreachableError if the connection is lost.

        `prompt_reply`: a prompt and its reply. When the prompt appears on stderr, the reply is sent as one line,
        followed by `stdin`. If it never appears, nothing is sent.
        """
        dest = Destination(host, self._user)
        connection = await self._ensure_connection(dest)
        exchange = _CommandSession(stdin, prompt_reply)
        command = f"echo {_OUTPUT_MARKER}; {command}"
        try:
            channel, _ = await connection.create_session(
                lambda: exchange, command, encoding=None, request_pty=False, env=None, send_env=None
            )
            await channel.wait_closed()
        except asyncssh.ChannelOpenError as error:
            if connection.is_closed():
                raise _build_connection_lost_error(dest, error.reason) from None
            raise HostUnreachableError(
                f"{dest.host} refused to start another command: {error.reason}",
                remedy=f"check for hanging commands on {dest.host}, and for MaxSessions below 10 in its sshd_config",
            ) from None
        except (asyncssh.Error, OSError) as error:
            raise _build_connection_lost_error(dest, str(error)) from None
        finally:
            exchange.abort()
        code = channel.get_returncode()
        # Some servers send no EOF. In that case, the output is complete only if the connection is still open.
        if code is None or (connection.is_closed() and not exchange.at_end):
            raise _build_connection_lost_error(dest, str(exchange.loss or "it did not report an exit status"))
        return exchange.build_result(dest, code)

    async def attach(self, host: str, command: str, channel: socket.socket) -> None:
        """Start the command with this socket as its standard input and output, and take ownership of the socket."""
        lanes = (Destination(host, self._user, connection_number=lane) for lane in itertools.count(1))
        dest = next(candidate for candidate in lanes if self._streams[candidate] < _STREAMS_PER_CONNECTION)
        reader, writer = await asyncio.open_connection(sock=channel)

        def release_stream(task: asyncio.Task[None] | None = None) -> None:
            self._copying -= {task}
            self._streams[dest] -= 1
            writer.close()

        self._streams[dest] += 1
        try:
            connection = await self._ensure_connection(dest)
        except BaseException:
            release_stream()
            raise
        copying = asyncio.create_task(_copy_streams(connection, command, reader, writer))
        self._copying.add(copying)
        copying.add_done_callback(release_stream)

    async def close(self) -> None:
        """Close all connections. Running commands fail with HostUnreachableError."""
        self._closed = True
        for copying in self._copying:
            copying.cancel()
        await asyncio.gather(*self._copying, return_exceptions=True)
        for task in self._opened.values():
            task.cancel()
        for opened in await asyncio.gather(*self._opened.values(), return_exceptions=True):
            if isinstance(opened, asyncssh.SSHClientConnection):
                opened.close()
                await opened.wait_closed()

    async def _ensure_connection(self, dest: Destination) -> asyncssh.SSHClientConnection:
        """Return an open connection. Concurrent callers share one attempt, which continues if one is canceled."""
        task = self._opened.get(dest)
        if not self._closed and (task is None or (task.done() and not _has_open_connection(task))):
            # The connection is shared, and must send its keepalives while this caller is paused.
            task = self._opened[dest] = asyncio.create_task(self._open(dest), context=create_unpausable_context())
        if task is not None:
            await asyncio.wait((task,))
        if task is None or task.cancelled():
            raise _build_unreachable_error(dest, "Shardlift has closed its connections")
        return task.result()

    async def _open(self, dest: Destination) -> asyncssh.SSHClientConnection:
        with TemporaryDirectory(prefix="shardlift-ssh-") as temp_dir:
            return await self._connect(dest, temp_dir)

    async def _connect(self, dest: Destination, temp_dir: str) -> asyncssh.SSHClientConnection:
        """Open the connection, using a temporary directory for converted configuration files."""
        at = ""
        try:
            setup = await self._load_config(dest, Path(temp_dir))
            at = setup.location_suffix
            tunnel = await self._ensure_connection(setup.jump_host) if setup.jump_host else None
            async with active_timeout(_CONNECT_TIMEOUT_S):
                return await setup.connect(tunnel)
        except asyncssh.Error as error:
            raise _build_unreachable_error(dest, error.reason, at) from None
        except TimeoutError:
            raise _build_unreachable_error(dest, f"it did not respond within {_CONNECT_TIMEOUT_S:g} s", at) from None
        except (OSError, ValueError) as error:
            if isinstance(error, OSError) and error.filename is None:
                raise _build_unreachable_error(dest, _describe_os_error(error), at) from None
            raise DriverError(
                f"Shardlift cannot use the SSH configuration for {dest.host}: {str(error).replace(temp_dir, '')}",
                remedy="correct the file in SHARDLIFT_SSH_CONFIG (by default, ~/.ssh/config), then try again",
            ) from None

    async def _load_config(self, dest: Destination, temp_dir: Path) -> ConnectionConfig:
        if self._config:
            return await ConnectionConfig.read(dest, self._config, (convert_for_asyncssh(self._config, temp_dir),))
        user_configs = tuple(convert_for_asyncssh(file, temp_dir) for file in filter_existing_files(("~/.ssh/config",)))
        with suppress(ValueError):  # asyncssh may not understand a file that OpenSSH's packages have written
            system = tuple(convert_for_asyncssh(file, temp_dir) for file in filter_existing_files((self._system,)))
            return await ConnectionConfig.read(dest, "", (*user_configs, *system))
        return await ConnectionConfig.read(dest, "", user_configs)


async def _copy_streams(
    connection: asyncssh.SSHClientConnection, command: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Run a command with its input and output connected to these streams.

    SSH and I/O errors are suppressed, so the consumer sees only the end of the output.
    """
    with suppress(asyncssh.Error, OSError):
        async with connection.create_process(
            command, stdin=reader, stdout=writer, stderr=asyncssh.DEVNULL, encoding=None, request_pty=False, env=None,
            send_env=None,
        ) as process:  # fmt: skip
            await process.wait_closed()


class _CommandSession(asyncssh.SSHClientSession[bytes]):
    """The input and output of one command. All output is read, but only a limited amount is retained."""

    def __init__(self, stdin: bytes, prompt_reply: tuple[str, str] | None) -> None:
        self._stdin = stdin
        self._prompt, self._reply = (part.encode() for part in prompt_reply or ("", ""))
        self._awaiting_prompt = prompt_reply is not None
        self._channel: asyncssh.SSHClientChannel[bytes] | None = None
        self._stdout, self._stderr = bytearray(), bytearray()
        self._stdout_bytes = 0
        self.at_end = False
        self.loss: Exception | None = None

    def connection_made(self, chan: asyncssh.SSHClientChannel[bytes]) -> None:
        self._channel = chan

    def session_started(self) -> None:
        if not self._awaiting_prompt:
            self._send(self._stdin)

    def data_received(self, data: bytes, datatype: int | None) -> None:
        if datatype is None:
            self._stdout_bytes += len(data)
            self._stdout += data[: _GREETING_MAX + _STDOUT_MAX - len(self._stdout)]
            return
        self._stderr += data
        if self._awaiting_prompt and self._prompt in self._stderr:
            self._awaiting_prompt = False
            self._stderr.clear()
            self._send(self._reply + b"\n" + self._stdin)
        del self._stderr[:-_STDERR_KEPT]

    def eof_received(self) -> bool:
        self.at_end = True
        return True

    def connection_lost(self, exc: Exception | None) -> None:
        self.loss = exc

    def abort(self) -> None:
        """Abort the channel. The command may keep running on the host."""
        if self._channel is not None:
            self._channel.abort()

    def build_result(self, dest: Destination, code: int) -> CompletedCommand:
        greeting, marker, output = bytes(self._stdout).partition(f"{_OUTPUT_MARKER}\n".encode())
        if not marker:  # the login shell ran a different command, or none
            greeting, output = b"", greeting
        printed = self._stdout_bytes - len(greeting) - len(marker)
        if printed > _STDOUT_MAX or self._stdout_bytes > len(self._stdout):
            raise DriverError(
                f"a command on {dest.host} printed {printed} bytes, and the limit is {_STDOUT_MAX}",
                remedy="find out why the output is so large, then try again",
            )
        stderr = self._stderr.replace(self._prompt, b"") if self._prompt else self._stderr
        return CompletedCommand(code if code >= 0 else 128 - code, output, stderr.decode(errors="replace"))

    def _send(self, data: bytes) -> None:
        assert self._channel is not None, "the session has started"
        with suppress(BrokenPipeError):  # the command has ended without reading this
            self._channel.write(data)
            self._channel.write_eof()


def _has_open_connection(task: asyncio.Task[asyncssh.SSHClientConnection]) -> bool:
    return not task.cancelled() and task.exception() is None and not task.result().is_closed()


def _describe_os_error(error: OSError) -> str:
    """Return the operating system's message for an error.

    The message is looked up by errno, because asyncio replaces `strerror` with its own text. Name resolution errors
    keep their text, because their negative codes are not errno values.
    """
    return os.strerror(error.errno) if error.errno and error.errno > 0 else error.strerror or str(error)


def _build_connection_lost_error(dest: Destination, reason: str) -> HostUnreachableError:
    return HostUnreachableError(
        f"Shardlift lost the connection to {dest.host} during a command: {reason}",
        remedy=f"check that {dest.host} is up, then try again",
    )


def _build_unreachable_error(dest: Destination, reason: str, at: str = "") -> HostUnreachableError:
    return HostUnreachableError(
        f"Shardlift cannot reach {dest.host} over SSH{at}: {reason}",
        remedy=f"check that {dest.host} is up and that no firewall blocks SSH, then try again",
    )
