"""SSH connections based on the user's own SSH configuration. Failures are reported with a cause and remedy.

asyncssh takes about half a second to import, so only `commands.py` imports this module, and lazily.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import re
import shlex
import socket
from collections import Counter
from collections.abc import Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import asyncssh

from shardlift.errors import DriverError
from shardlift.hosts.protocol import CompletedCommand, HostUnreachableError
from shardlift.hosts.ssh.ssh_config import convert_for_asyncssh
from shardlift.lease_gate import create_unpausable_context
from shardlift.messages.quoting import command
from shardlift.messages.remedy import advise
from shardlift.timing.deadlines import active_timeout

_STDOUT_MAX = 4 * 2**20
_STDERR_KEPT = _GREETING_MAX = 64 * 2**10
# A login shell may print lines of its own first. The command's output begins after this line.
_OUTPUT_MARKER = "shardlift-output:"
_CONNECT_TIMEOUT_S = 15.0
_STREAMS_PER_CONNECTION = 8  # sshd allows 10 sessions by default
# These values detect a host's power loss after 8 s.
_KEEPALIVE_INTERVAL_S = 2
_KEEPALIVE_COUNT_MAX = 3

_JUMP = re.compile(r"(?:ssh://)?(?:(?P<user>.+)@)?\[?(?P<host>[^]@]+?)\]?(?::(?P<port>\d+))?")
_USER_FILES = ("~/.ssh/known_hosts",)
_GLOBAL_FILES = ("/etc/ssh/ssh_known_hosts",)
_KEY_TYPES = (
    *("ssh-ed25519", "ecdsa-sha2-nistp256", "ecdsa-sha2-nistp384", "ecdsa-sha2-nistp521"),
    *("rsa-sha2-512", "rsa-sha2-256"),
)


@dataclass(frozen=True, slots=True)
class Destination:
    """The target of an SSH connection.

    If `user` or `port` is None, the SSH configuration provides it. `jump` is the jump host to connect through. `lane`
    numbers the connections to the same host: commands use connection 0, and streams use the others.
    """

    host: str
    user: str | None = None
    port: int | None = None
    jump: Destination | None = None
    lane: int = 0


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
        self, host: str, command: str, stdin: bytes, answer: tuple[str, str] | None = None
    ) -> CompletedCommand:
        """Run a command to completion. Raises HostUnreachableError if the connection is lost.

        `answer`: a prompt and its reply. When the prompt appears on stderr, the reply is sent as one line, followed by
        `stdin`. If it never appears, nothing is sent.
        """
        dest = Destination(host, self._user)
        connection = await self._ensure_connection(dest)
        exchange = _CommandSession(stdin, answer)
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
        lanes = (Destination(host, self._user, lane=lane) for lane in itertools.count(1))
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

    async def _load_config(self, dest: Destination, temp_dir: Path) -> _ConnectionConfig:
        if self._config:
            return await _ConnectionConfig.read(dest, self._config, (convert_for_asyncssh(self._config, temp_dir),))
        user_configs = tuple(
            convert_for_asyncssh(file, temp_dir) for file in _filter_existing_files(("~/.ssh/config",))
        )
        with suppress(ValueError):  # asyncssh may not understand a file that OpenSSH's packages have written
            system = tuple(convert_for_asyncssh(file, temp_dir) for file in _filter_existing_files((self._system,)))
            return await _ConnectionConfig.read(dest, "", (*user_configs, *system))
        return await _ConnectionConfig.read(dest, "", user_configs)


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


class _Client(asyncssh.SSHClient):
    """An SSH client that records an untrusted host key and offers the SSH agent's keys last.

    By default, asyncssh offers the agent's keys first. Servers disconnect after six rejected keys, so the configured
    key might never be tried.

    `agent` is the path of the agent's socket. `named` contains the configured public keys; matching agent keys are
    offered before the others. If `only` is true, the others are not offered at all.
    """

    refused: asyncssh.SSHKey | None = None

    def __init__(self, agent: str, named: Collection[bytes], *, only: bool) -> None:
        self._path = agent
        self._named = named
        self._only = only
        self._agent: asyncssh.SSHAgentClient | None = None

    async def public_key_auth_requested(self) -> list[asyncssh.SSHKeyPair] | None:
        if not self._path or self._agent is not None:
            return None
        try:
            self._agent = await asyncssh.connect_agent(self._path)
            keys = await self._agent.get_keys()
        except (OSError, ValueError, asyncssh.Error):  # there is no agent
            return None
        known = [key for key in keys if key.public_data in self._named]
        return known + ([] if self._only else [key for key in keys if key not in known]) or None

    def close_agent(self) -> None:
        if self._agent is not None:
            self._agent.close()

    def validate_host_public_key(self, host: str, addr: str, port: int, key: asyncssh.SSHKey) -> bool:  # noqa: ARG002
        self.refused = key
        return False


class _CommandSession(asyncssh.SSHClientSession[bytes]):
    """The input and output of one command. All output is read, but only a limited amount is retained."""

    def __init__(self, stdin: bytes, answer: tuple[str, str] | None) -> None:
        self._stdin = stdin
        self._prompt, self._reply = (part.encode() for part in answer or ("", ""))
        self._awaiting_prompt = answer is not None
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


@dataclass(frozen=True, slots=True)
class _ConnectionConfig:
    """The SSH configuration and known hosts for one destination.

    `options` are passed to `asyncssh.connect`. `config` is the path of a custom configuration file, as for `ssh -F`, or
    empty if the default files are used.
    """

    to: Destination
    config: str
    found: asyncssh.SSHClientConnectionOptions
    known_files: tuple[str, ...]
    options: dict[str, Any]

    @classmethod
    async def read(cls, dest: Destination, config: str, files: tuple[str, ...]) -> _ConnectionConfig:
        """Load the configuration files, with earlier ones taking precedence. Raises OSError or ValueError."""
        options: dict[str, Any] = {"host": dest.host, "config": list(files)}
        options |= {"username": dest.user} if dest.user else {}
        options |= {"port": dest.port} if dest.port else {}
        resolved = await asyncssh.SSHClientConnectionOptions.construct(**options, client_keys=None)
        get_option = resolved.config.get
        user_files = [file for file in get_option("UserKnownHostsFile") or () if file != os.devnull]
        known_files = _filter_existing_files(user_files or _USER_FILES) + _filter_existing_files(
            get_option("GlobalKnownHostsFile") or _GLOBAL_FILES
        )
        options["known_hosts"] = known = _load_known_hosts(known_files)
        trusted, ca_keys, *_ = known.match(resolved.host_key_alias or resolved.host, "", resolved.port)
        if not ca_keys and not get_option("HostKeyAlgorithms"):
            # Prefer the known key types, but allow all of them: a reinstalled host may use a different type.
            types = {kind.decode() for key in trusted for kind in key.sig_algorithms}
            options["server_host_key_algs"] = sorted(_KEY_TYPES, key=lambda kind: kind not in types)
        if get_option("IdentityFile"):  # asyncssh fails if one is missing; OpenSSH does not
            options |= {
                "client_keys": [*_filter_existing_files(get_option("IdentityFile"))],
                "ignore_encrypted": True,
                "agent_path": None,
            }
        return cls(dest, config, resolved, known_files, options)

    @property
    def jump_host(self) -> Destination | None:
        return self.to.jump or _parse_proxy_jump(self.to, self.found.tunnel)

    @property
    def location_suffix(self) -> str:
        """The resolved address as a suffix for error messages, such as " at 10.0.0.7:2222"."""
        host = f"[{self.found.host}]" if ":" in self.found.host else self.found.host
        return f" at {host}:{self.found.port}" + (f" through {self.jump_host.host}" if self.jump_host else "")

    async def connect(self, tunnel: asyncssh.SSHClientConnection | None) -> asyncssh.SSHClientConnection:
        get_option = self.found.config.get
        files: tuple[str, ...] = tuple(get_option("IdentityFile") or ())  # type: ignore[arg-type]
        agent = str(get_option("IdentityAgent") or os.environ.get("SSH_AUTH_SOCK", "")) if files else ""
        client = _Client(agent, _load_public_keys(files), only=bool(get_option("IdentitiesOnly")))
        try:
            return await asyncssh.connect(
                **self.options,
                tunnel=tunnel,
                client_factory=lambda: client,
                agent_forwarding=False,
                connect_timeout=None,
                keepalive_interval=_KEEPALIVE_INTERVAL_S,
                keepalive_count_max=_KEEPALIVE_COUNT_MAX,
            )
        except asyncssh.HostKeyNotVerifiable as error:
            raise self._build_host_key_error(client.refused, error.reason) from None
        except asyncssh.PermissionDenied:
            raise self._build_auth_error() from None
        finally:
            client.close_agent()

    def _build_host_key_error(self, key: asyncssh.SSHKey | None, reason: str) -> DriverError:
        host = self.to.host
        ssh_command = self._format_ssh_command()
        if key is None:  # revoked, or a certificate that is not valid
            return DriverError(
                f"Shardlift does not trust the host key of {host}: {reason}",
                remedy=advise("find out why with `{}`, then try again", ssh_command),
            )
        shown = f"{key.algorithm.decode()} {key.get_fingerprint()}"
        if os.devnull in str(self.found.config.get("UserKnownHostsFile")):  # then ssh records no key
            scan = shlex.join(["ssh-keyscan", "-p", str(self.found.port), self.found.host])
            ssh_command = f"{scan} >>~/.ssh/known_hosts"
        compare = advise(
            "run `{}` as Shardlift's user. Accept the key only if the host itself shows this fingerprint: "
            "`ssh-keyscan localhost | ssh-keygen -lf -`",
            ssh_command,
        )
        name = self.found.host_key_alias or self.found.host
        if self.found.port != asyncssh.DEFAULT_PORT and not self.found.host_key_alias:
            name = f"[{name}]:{self.found.port}"
        for file in self.known_files:
            if _load_known_hosts((file,)).match(name, "", None)[0]:
                return DriverError(
                    f"the host key of {host} has changed: it is now {shown}, and {file} has a different one. Another "
                    "machine may be responding in its place",
                    remedy=advise(
                        "find out why. If the host was reinstalled, run `{}`. Then {}",
                        command("ssh-keygen -R {} -f {}", name, file),
                        compare,
                    ),
                )
        return DriverError(f"the host key of {host} is unknown: {shown}", remedy=compare)

    def _build_auth_error(self) -> DriverError:
        remedy = advise(
            "make sure that `{}` works without a prompt for Shardlift's user, then try again",
            self._format_ssh_command(),
        )
        keys = self.options.get("client_keys") or map(str, Path("~/.ssh").expanduser().glob("id_*"))
        if key := next(filter(_has_passphrase, keys), None):
            remedy = advise(
                "the key {} has a passphrase. Run `{}`, and start Shardlift with the same SSH_AUTH_SOCK. If that "
                "does not help, {}",
                key,
                command("ssh-add {}", key),
                remedy,
            )
        return DriverError(f"{self.to.host} rejected the SSH login of {self.found.username}", remedy=remedy)

    def _format_ssh_command(self) -> str:
        """Return the equivalent `ssh` command for an operator to run."""
        config = ["-F", self.config] if self.config else []
        port = ["-p", str(self.to.port)] if self.to.port else []
        return shlex.join(["ssh", *config, *port, f"{self.to.user}@{self.to.host}" if self.to.user else self.to.host])


def _load_public_keys(files: Iterable[str]) -> frozenset[bytes]:
    """Load the public key from the `.pub` file next to each private key.

    The private key files are not read, because they may need a passphrase.
    """
    keys = set()
    for file in _filter_existing_files([f"{file}.pub" for file in files]):
        with suppress(OSError, asyncssh.KeyImportError):
            keys.add(asyncssh.read_public_key(file).public_data)
    return frozenset(keys)


def _parse_proxy_jump(dest: Destination, spec: object) -> Destination | None:
    """Parse a ProxyJump value and return the last jump host, linked to the preceding ones."""
    jump = None
    for hop in spec.split(",") if isinstance(spec, str) else ():
        match = _JUMP.fullmatch(hop.strip())
        if match is None:
            raise ValueError(f"ProxyJump {spec!r} is not [user@]host[:port]")
        jump = Destination(match["host"], match["user"], int(match["port"]) if match["port"] else None, jump)
    if jump == dest:
        raise ValueError(f"the ProxyJump of {dest.host} forms a loop")
    return jump


def _has_open_connection(task: asyncio.Task[asyncssh.SSHClientConnection]) -> bool:
    return not task.cancelled() and task.exception() is None and not task.result().is_closed()


def _load_known_hosts(files: tuple[str, ...]) -> asyncssh.SSHKnownHosts:
    return _parse_known_hosts(tuple((file, Path(file).stat().st_mtime_ns) for file in files))


@lru_cache(maxsize=8)  # parsing takes 0.1 ms per key, and hundreds of hosts may share thousands of keys
def _parse_known_hosts(files: tuple[tuple[str, int], ...]) -> asyncssh.SSHKnownHosts:
    return asyncssh.import_known_hosts(
        "\n".join(Path(file).read_bytes().decode("utf-8", "replace") for file, _ in files)
    )


def _filter_existing_files(paths: Iterable[str]) -> tuple[str, ...]:
    expanded = (Path(path).expanduser() for path in paths)
    return tuple(str(path) for path in expanded if path.is_file())


def _has_passphrase(key: str) -> bool:
    try:
        asyncssh.read_private_key(key)
    except (OSError, ValueError) as error:
        return str(error).startswith("Passphrase")
    return False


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
