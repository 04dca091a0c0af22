"""The keys, known hosts and jump hosts for an SSH login, and the errors for a rejected one."""

import os
import re
import shlex
from collections.abc import Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import Any

import asyncssh

from shardlift.errors import DriverError
from shardlift.messages.quoting import command
from shardlift.messages.remedy import advise
from shardlift.model.values.addresses import bracket_ipv6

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

    If `user` or `port` is None, the SSH configuration provides it. `jump` is the jump host to connect through.
    `connection_number` numbers the connections to the same host: commands use connection 0, and streams use the others.
    """

    host: str
    user: str | None = None
    port: int | None = None
    jump: Destination | None = None
    connection_number: int = 0


class _Client(asyncssh.SSHClient):
    """An SSH client that records an untrusted host key and offers the SSH agent's keys last.

    By default, asyncssh offers the agent's keys first. Servers disconnect after six rejected keys, so the configured
    key might never be tried.

    `agent` is the path of the agent's socket. `configured_keys` contains the configured public keys; matching agent
    keys are offered before the others. If `identities_only` is true, the others are not offered at all.
    """

    rejected_key: asyncssh.SSHKey | None = None

    def __init__(self, agent: str, configured_keys: Collection[bytes], *, identities_only: bool) -> None:
        self._path = agent
        self._configured_keys = configured_keys
        self._identities_only = identities_only
        self._agent: asyncssh.SSHAgentClient | None = None

    async def public_key_auth_requested(self) -> list[asyncssh.SSHKeyPair] | None:
        if not self._path or self._agent is not None:
            return None
        try:
            self._agent = await asyncssh.connect_agent(self._path)
            keys = await self._agent.get_keys()
        except OSError, ValueError, asyncssh.Error:  # there is no agent
            return None
        known = [key for key in keys if key.public_data in self._configured_keys]
        return known + ([] if self._identities_only else [key for key in keys if key not in known]) or None

    def close_agent(self) -> None:
        if self._agent is not None:
            self._agent.close()

    def validate_host_public_key(self, host: str, addr: str, port: int, key: asyncssh.SSHKey) -> bool:  # noqa: ARG002
        self.rejected_key = key
        return False


@dataclass(frozen=True, slots=True)
class ConnectionConfig:
    """The SSH configuration and known hosts for one destination.

    `options` are passed to `asyncssh.connect`. `config` is the path of a custom configuration file, as for `ssh -F`, or
    empty if the default files are used.
    """

    destination: Destination
    config: str
    resolved: asyncssh.SSHClientConnectionOptions
    known_files: tuple[str, ...]
    options: dict[str, Any]

    @classmethod
    async def read(cls, dest: Destination, config: str, files: tuple[str, ...]) -> ConnectionConfig:
        """Load the configuration files, with earlier ones taking precedence. Raises OSError or ValueError."""
        options: dict[str, Any] = {"host": dest.host, "config": list(files)}
        options |= {"username": dest.user} if dest.user else {}
        options |= {"port": dest.port} if dest.port else {}
        resolved = await asyncssh.SSHClientConnectionOptions.construct(**options, client_keys=None)
        get_option = resolved.config.get
        user_files = [file for file in get_option("UserKnownHostsFile") or () if file != os.devnull]
        known_files = filter_existing_files(user_files or _USER_FILES) + filter_existing_files(
            get_option("GlobalKnownHostsFile") or _GLOBAL_FILES
        )
        options["known_hosts"] = known = _load_known_hosts(known_files)
        _, ca_keys, *_ = known.match(resolved.host_key_alias or resolved.host, "", resolved.port)
        if not ca_keys and not get_option("HostKeyAlgorithms"):
            options["server_host_key_algs"] = _KEY_TYPES  # in the order of OpenSSH, which then shows the same key
        if get_option("IdentityFile"):  # asyncssh fails if one is missing; OpenSSH does not
            options |= {
                "client_keys": [*filter_existing_files(get_option("IdentityFile"))],
                "ignore_encrypted": True,
                "agent_path": None,
            }
        return cls(dest, config, resolved, known_files, options)

    @property
    def jump_host(self) -> Destination | None:
        return self.destination.jump or _parse_proxy_jump(self.destination, self.resolved.tunnel)

    @property
    def location_suffix(self) -> str:
        """The resolved address as a suffix for error messages, such as " at 10.0.0.7:2222"."""
        host = bracket_ipv6(self.resolved.host)
        return f" at {host}:{self.resolved.port}" + (f" through {self.jump_host.host}" if self.jump_host else "")

    async def connect(self, tunnel: asyncssh.SSHClientConnection | None) -> asyncssh.SSHClientConnection:
        get_option = self.resolved.config.get
        files: tuple[str, ...] = tuple(get_option("IdentityFile") or ())  # type: ignore[arg-type]
        agent = str(get_option("IdentityAgent") or os.environ.get("SSH_AUTH_SOCK", "")) if files else ""
        client = _Client(agent, _load_public_keys(files), identities_only=bool(get_option("IdentitiesOnly")))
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
            raise self._build_host_key_error(client.rejected_key, error.reason) from None
        except asyncssh.KeyExchangeFailed as error:
            if key := await self._fetch_untrusted_key(tunnel):
                raise self._build_host_key_error(key, error.reason) from None
            raise
        except asyncssh.PermissionDenied:
            raise self._build_auth_error() from None
        finally:
            client.close_agent()

    async def _fetch_untrusted_key(self, tunnel: asyncssh.SSHClientConnection | None) -> asyncssh.SSHKey | None:
        """Return the host's key, unless it is trusted.

        asyncssh offers only the types of the known keys, but a reinstalled host may use a different type.
        """
        resolved = self.resolved
        names = {"host", "port", "config", "server_host_key_algs"}
        options = {name: value for name, value in self.options.items() if name in names}
        key = await asyncssh.get_server_host_key(**options, tunnel=tunnel)
        trusted, *_ = self.options["known_hosts"].match(resolved.host_key_alias or resolved.host, "", resolved.port)
        return None if key in trusted else key

    def _build_host_key_error(self, key: asyncssh.SSHKey | None, reason: str) -> DriverError:
        host = self.destination.host
        ssh_command = self._format_ssh_command()
        if key is None:  # revoked, or a certificate that is not valid
            return DriverError(
                f"Shardlift does not trust the host key of {host}: {reason}",
                remedy=advise("find out why with `{}`, then try again", ssh_command),
            )
        shown = f"{key.algorithm.decode()} {key.get_fingerprint()}"
        if os.devnull in str(self.resolved.config.get("UserKnownHostsFile")):  # then ssh records no key
            scan = shlex.join(["ssh-keyscan", "-p", str(self.resolved.port), self.resolved.host])
            ssh_command = f"{scan} >>~/.ssh/known_hosts"
        compare = advise(
            "run `{}` as Shardlift's user. Accept the key only if the host itself shows this fingerprint: "
            "`ssh-keyscan localhost | ssh-keygen -lf -`",
            ssh_command,
        )
        name = self.resolved.host_key_alias or self.resolved.host
        if self.resolved.port != asyncssh.DEFAULT_PORT and not self.resolved.host_key_alias:
            name = f"[{name}]:{self.resolved.port}"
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
        return DriverError(f"{self.destination.host} rejected the SSH login of {self.resolved.username}", remedy=remedy)

    def _format_ssh_command(self) -> str:
        """Return the equivalent `ssh` command for an operator to run."""
        config = ["-F", self.config] if self.config else []
        port = ["-p", str(self.destination.port)] if self.destination.port else []
        return shlex.join(
            [
                "ssh",
                *config,
                *port,
                f"{self.destination.user}@{self.destination.host}" if self.destination.user else self.destination.host,
            ]
        )


def _load_public_keys(files: Iterable[str]) -> frozenset[bytes]:
    """Load the public key from the `.pub` file next to each private key.

    The private key files are not read, because they may need a passphrase.
    """
    keys = set()
    for file in filter_existing_files([f"{file}.pub" for file in files]):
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


def _load_known_hosts(files: tuple[str, ...]) -> asyncssh.SSHKnownHosts:
    return _parse_known_hosts(tuple((file, Path(file).stat().st_mtime_ns) for file in files))


@lru_cache(maxsize=8)  # parsing takes 0.1 ms per key, and hundreds of hosts may share thousands of keys
def _parse_known_hosts(files: tuple[tuple[str, int], ...]) -> asyncssh.SSHKnownHosts:
    return asyncssh.import_known_hosts(
        "\n".join(Path(file).read_bytes().decode("utf-8", "replace") for file, _ in files)
    )


def filter_existing_files(paths: Iterable[str]) -> tuple[str, ...]:
    expanded = (Path(path).expanduser() for path in paths)
    return tuple(str(path) for path in expanded if path.is_file())


def _has_passphrase(key: str) -> bool:
    try:
        asyncssh.read_private_key(key)
    except (OSError, ValueError) as error:
        return str(error).startswith("Passphrase")
    return False
