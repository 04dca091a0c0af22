"""Command execution over SSH or locally, as the login user or as root through sudo."""

import asyncio
import re
import shlex
import socket
import time
from collections.abc import Callable, Coroutine, Sequence
from typing import TYPE_CHECKING

from shardlift.errors import DriverError, ShardliftError
from shardlift.hosts.local.connections import LocalConnections
from shardlift.hosts.protocol import CompletedCommand, HostUnreachableError
from shardlift.messages.quoting import command
from shardlift.messages.remedy import advise
from shardlift.model import SshAccess
from shardlift.processes.subprocesses import flatten_output
from shardlift.timing.deadlines import active_timeout
lazy from shardlift.hosts.ssh import ssh_connection

if TYPE_CHECKING:
    from shardlift.hosts.ssh.ssh_connection import Connections

Log = Callable[[str, tuple[str, ...], int | None, float, str], None]
"""A callback for each finished command: host, argv, exit code (None if unknown), seconds and output tail.

The output consists of stderr and `name<TAB>value` lines. It never includes file contents or the engine log, which may
contain secrets.
"""

# sshd allows 10 sessions by default, and an abandoned command counts until it exits.
_MAX_SESSIONS = 8
_LOGGED_OUTPUT_MAX = 2000
_SHOWN_COMMAND_MAX = 100
_FACTS = re.compile(rb"(?:[a-z0-9_]+\t[^\n]*\n)*")

_SUDO = ("env", "LC_ALL=C", "sudo")
_READ_PASSWORD = ("-k", "--stdin")  # `env` of older uutils would take -S for its own option
_PROMPT = "shardlift-sudo-password:"
_NEEDS_PASSWORD = re.compile(r"^sudo.*: (a password|interactive authentication) is required", re.MULTILINE)
_FORBIDDEN = re.compile(
    r"^(Sorry, user \S+ (may not run sudo|is not allowed to execute)"
    r"|\S+ is not (in the sudoers file|allowed to run sudo)"
    r"|.*I'm afraid I can't do that).*",  # the last alternative is from sudo-rs
    re.MULTILINE,
)
_NEEDS_TERMINAL = re.compile(r"^sudo: sorry, you must have a tty", re.MULTILINE)
_SUDOERS = advise("run `shardlift host sudoers`, and install the printed line on every host")


class SshHosts:
    """The hosts that one SSH account can reach. The caller must close this object in the same event loop.

    `config`: the path of the SSH configuration. If empty, `~/.ssh/config` and then `system` are read, as in OpenSSH.
    """

    def __init__(
        self, ssh_access: SshAccess, *, config: str = "", system: str = "/etc/ssh/ssh_config", log: Log | None = None
    ) -> None:
        self._connections: Connections | LocalConnections = LocalConnections()
        if not ssh_access.machine:
            self._connections = ssh_connection.Connections(ssh_access.user, config, system)
        self._password = _SudoPassword(ssh_access.sudo_password)
        self._log = log
        self._hosts: dict[str, SshHost] = {}

    def get_host(self, name: str) -> SshHost:
        """Return the host with this name, address or alias. The connection opens on first use."""
        if name not in self._hosts:
            self._hosts[name] = SshHost(name, self._connections, self._password, self._log)
        return self._hosts[name]

    async def close(self) -> None:
        """Close all connections. Running commands fail with HostUnreachableError."""
        await self._connections.close()


class _SudoPassword:
    """A sudo password that is not used again after any host has rejected it.

    Trying an incorrect password on every host could lock an account that the hosts share.
    """

    def __init__(self, password: str | None) -> None:
        self._password = password
        self._accepted: set[str] = set()
        self._error: DriverError | None = None
        self._lock = asyncio.Lock()

    async def verify_on_host(self, host: SshHost) -> str:
        """Return the password after verifying, once per host, that sudo accepts it."""
        if self._password is None:
            raise DriverError(
                f"sudo on {host.name} wants a password for this command, and Shardlift has none", remedy=_SUDOERS
            )
        async with self._lock:
            if self._error is not None:
                raise self._error
            if host.name not in self._accepted:
                # Send only the password, because sudo would treat further input as more attempts.
                result = await host.run_sudo("-v", password=self._password)
                if result.code:
                    self._error = DriverError(
                        f"sudo on {host.name} rejected the stored password",
                        remedy=advise("correct it, or use sudo without a password: {}", _SUDOERS),
                    )
                    raise self._error
                await host.require_sudo_preserves_stdin(self._password)
                self._accepted.add(host.name)
        return self._password


class SshHost:
    """A `Host` that is accessed over SSH."""

    def __init__(
        self, name: str, connections: Connections | LocalConnections, password: _SudoPassword, log: Log | None
    ) -> None:
        self.name = name
        self._connections = connections
        self._password = password
        self._log = log
        self._session_slots = asyncio.Semaphore(_MAX_SESSIONS)
        self._needs_password = False

    async def run(self, argv: Sequence[str], *, stdin: bytes = b"", timeout_s: float) -> CompletedCommand:
        return await self._run_and_log(argv, self._execute(argv, stdin), timeout_s)

    async def run_as_root(self, argv: Sequence[str], *, stdin: bytes = b"", timeout_s: float) -> CompletedCommand:
        return await self._run_and_log(argv, self._execute_as_root(argv, stdin), timeout_s)

    async def open_stream(self, argv: Sequence[str], *, root: bool) -> socket.socket:
        """Start the command, and return a non-blocking socket for its input and output.

        If `root` is true, `run_as_root` must have been called first, because it detects whether sudo needs a password.
        """
        first = b""
        if root and await self._connections.fetch_username(self.name) != "root":
            first = f"{await self._password.verify_on_host(self)}\n".encode() if self._needs_password else b""
            argv = (*_SUDO, *((*_READ_PASSWORD, "-p", "") if first else ("-n",)), "--", *argv)
        local_end, remote_end = socket.socketpair()
        try:
            local_end.sendall(first)
            local_end.setblocking(False)
            await self._connections.attach(self.name, shlex.join(argv), remote_end)
        except BaseException:
            local_end.close()
            raise
        return local_end

    async def run_sudo(self, *arguments: str, stdin: bytes = b"", password: str | None = None) -> CompletedCommand:
        """Run sudo. Raises DriverError if it is not installed or the sudoers file forbids the command.

        The password is sent only if sudo prompts for it. `-k` forces the prompt even if credentials are cached.
        """
        options = ("-n",) if password is None else (*_READ_PASSWORD, "-p", _PROMPT)
        prompt_reply = None if password is None else (_PROMPT, password)
        result = await self._execute((*_SUDO, *options, *arguments), stdin, prompt_reply)
        if result.stderr.startswith("env:"):  # it did not find sudo
            raise DriverError(f"{self.name} has no sudo", remedy="install sudo on the host, or log in as root")
        if result.code == 1 and _NEEDS_TERMINAL.search(result.stderr):
            line = command("Defaults:{} !requiretty", await self._connections.fetch_username(self.name))
            raise DriverError(
                f"sudo on {self.name} requires a terminal (requiretty), and Shardlift has none",
                remedy=advise("run `visudo -f /etc/sudoers.d/shardlift-tty` on the host, and add `{}`", line),
            )
        if result.code == 1 and (match := _FORBIDDEN.search(result.stderr)):
            raise DriverError(f"sudo on {self.name} refuses a command: {match[0]}", remedy=_SUDOERS)
        return result

    async def require_sudo_preserves_stdin(self, password: str) -> None:
        """Raise DriverError if sudo consumes the input that follows a valid password, as early sudo-rs releases do."""
        argv = ("sh", "-c", '"$@" && tail -n 1', "sh", *_SUDO, *_READ_PASSWORD, "-v")
        result = await self._execute(argv, f"{password}\ninput\n".encode())
        if result.code == 0 and not result.stdout:
            raise DriverError(
                f"sudo on {self.name} discards a command's input when it reads a password",
                remedy=advise("update sudo-rs, or use sudo without a password: {}", _SUDOERS),
            )

    async def _execute_as_root(self, argv: Sequence[str], stdin: bytes) -> CompletedCommand:
        if await self._connections.fetch_username(self.name) == "root":
            return await self._execute(argv, stdin)
        result = await self.run_sudo("--", *argv, stdin=stdin)
        if result.code == 1 and _NEEDS_PASSWORD.search(result.stderr):
            password, self._needs_password = await self._password.verify_on_host(self), True
            result = await self.run_sudo("--", *argv, stdin=stdin, password=password)
        return result

    async def _execute(
        self, argv: Sequence[str], stdin: bytes, prompt_reply: tuple[str, str] | None = None
    ) -> CompletedCommand:
        async with self._session_slots:
            return await self._connections.execute(self.name, shlex.join(argv), stdin, prompt_reply)

    async def _run_and_log(
        self, argv: Sequence[str], work: Coroutine[None, None, CompletedCommand], timeout_s: float
    ) -> CompletedCommand:
        """Await a command with a timeout, and log its outcome."""
        start_s = time.monotonic()
        code = None
        output = "Shardlift abandoned the command"
        shown = shlex.join(argv)[:_SHOWN_COMMAND_MAX]
        try:
            try:
                async with active_timeout(timeout_s):
                    result = await work
            except TimeoutError:
                raise HostUnreachableError(
                    f"`{shown}` timed out on {self.name} after {timeout_s:g} s, and may still be running",
                    remedy=f"find out why it is slow on {self.name}, then try again",
                ) from None
            code, output = result.code, _format_output_tail(result)
        except ShardliftError as error:
            output = error.message
            raise
        finally:
            if self._log is not None:
                self._log(self.name, tuple(argv), code, time.monotonic() - start_s, output)
        return result


def _format_output_tail(result: CompletedCommand) -> str:
    facts = result.stdout if _FACTS.fullmatch(result.stdout) else b""
    return flatten_output((facts.decode(errors="replace") + result.stderr)[-_LOGGED_OUTPUT_MAX:])
