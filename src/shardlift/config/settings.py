"""The settings, from `SHARDLIFT_*` environment variables. docs/settings.md lists them, and a test compares it."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping
from difflib import get_close_matches
from ipaddress import IPv4Network, IPv6Network, ip_network
from pathlib import Path
from typing import Literal
from urllib.parse import urlsplit

from pydantic import Field, ValidationError, ValidationInfo, field_validator, model_validator
from pydantic_settings import BaseSettings, SettingsConfigDict

from shardlift.config.environment_file import exported, variables
from shardlift.config.home import SYSTEM_HOME, SYSTEM_SETTINGS, default_home, home_named, warn
from shardlift.config.reading import content_of
from shardlift.errors import UsageError
from shardlift.model.values import listed, spelled
from shardlift.model.values.numbers import duration, rate, size, whole_days
from shardlift.model.values.paths import expanded

# Settings that had another name. The old variables still work, with a warning.
OLD_NAMES = {
    "SHARDLIFT_LEASE_S": "cluster_lease_s",
    "SHARDLIFT_LEASE_RENEW_S": "cluster_lease_renew_s",
    "SHARDLIFT_LEASE_TIMEOUT_S": "retention_lease_timeout_s",
}

# Variables that are no settings: for the command line, for programs that Shardlift runs, and for its tests.
_OTHER_NAMES = frozenset(
    f"SHARDLIFT_{name}"
    for name in (
        *("URL", "TOKEN", "CLUSTER_PASSWORD", "CLUSTER_API_KEY", "CLUSTER_TOKEN", "SUDO_PASSWORD", "IMAGE_CACHE"),
        *("ACTION", "CLUSTER", "NODE", "ADDRESS", "ENGINE", "VERSION", "SCRIPT", "HOST_NAME", "ZONE", "FUZZ"),
    )
)


# How a text becomes a value, by the end of the setting's name: the unit of a number without one.
_UNITS: Mapping[str, Callable[[str], object]] = {
    "_per_s": rate,
    "_s": duration,
    "_days": whole_days,
    "_mib": lambda text: size(text, "mib"),
    "_bytes": size,
    "_file": expanded,
    "ssh_config": expanded,
    "java_homes": lambda text: ":".join(map(expanded, text.split(":"))),
    "home": home_named,
    "notify_format": spelled,
}

_RECEIVERS = {
    "audit_syslog": (("udp", "tcp", "unix"), "udp://logs:514, tcp://logs:514 or unix:///dev/log"),
    "audit_url": (("http", "https"), "https://logs.example.com/shardlift"),
    "notify_url": (("http", "https"), "https://hooks.example.com/shardlift"),
    "page_url": (("http", "https"), "https://shardlift.example.com"),
    "smtp_url": (("smtp", "smtps"), "smtps://user:password@mail.example.com"),
}
# Errors do not show these values, because they can have passwords.
_SECRET_URLS = _RECEIVERS.keys() - {"audit_syslog"}


class Settings(BaseSettings):
    """All settings with their defaults. Each time limit is in seconds and applies to one sub-step of one node."""

    model_config = SettingsConfigDict(env_prefix="SHARDLIFT_", frozen=True, extra="ignore", env_ignore_empty=True)

    home: Path = Field(default_factory=default_home, description="database, images, local nodes, credentials")
    database_url: str = Field(
        default="",
        repr=False,
        description="PostgreSQL database for several servers and workers, such as "
        "`postgresql://user:password@db.example.com/shardlift`; empty: SQLite in the home",
    )
    site: str = Field(
        default="",
        max_length=64,
        description="with PostgreSQL: name of the network whose hosts this process reaches; it works on the clusters "
        "that were adopted there",
    )
    host: str = Field(default="127.0.0.1", description="address that `serve` listens on")
    page_hosts: str = Field(
        default="",
        description="host names under which browsers may open the page, separated by commas, besides localhost and the "
        "names of this machine",
    )
    page_url: str = Field(
        default="", description="URL at which colleagues reach the page, such as that of a proxy; shared links have it"
    )
    notify_url: str = Field(
        default="", description="URL that gets a message when a task starts, waits for you, or ends"
    )
    notify_format: Literal["json", "slack"] = Field(
        default="json", description="format of these messages: json or slack"
    )
    notify_secret_file: str = Field(
        default="",
        description="file with a secret that signs these messages and the exported audit log; "
        "see `shardlift docs monitoring`",
    )
    notify_mail: str = Field(default="", description="e-mail addresses that get the same messages, separated by commas")
    notify_from: str = Field(default="", description="sender of these e-mails; by default the login of the mail server")
    smtp_url: str = Field(
        default="smtp://localhost", description="mail server, such as `smtps://user:password@mail.example.com`"
    )
    notify_apprise: str = Field(
        default="",
        repr=False,
        description="Apprise URL that gets the same messages, such as `tgram://token/chat`, or a file with one on each "
        "line; needs the extra `apprise`",
    )
    oidc_issuer: str = Field(
        default="", description="URL of an OpenID Connect provider, through which operators sign in"
    )
    oidc_client_id: str = Field(default="shardlift", description="name under which the provider knows this server")
    oidc_client_secret_file: str = Field(default="", description="file with the secret that the provider has given it")
    oidc_scopes: str = Field(
        default="",
        description="scopes to request, separated by commas; empty: `profile`, `email`, and `groups` if it is offered",
    )
    oidc_groups_claim: str = Field(default="groups", description="claim of the provider that lists a user's groups")
    oidc_viewers: str = Field(
        default="", description="groups whose members may look; empty: everybody whom the provider signs in"
    )
    oidc_operators: str = Field(
        default="", description="groups whose members may upgrade clusters, separated by commas"
    )
    oidc_administrators: str = Field(default="", description="groups whose members are administrators")
    port: int = Field(default=8450, ge=0, le=65535, description="port that `serve` listens on, 0 for any free one")
    node_user: str = Field(
        default="",
        description="user that all engines run as when Shardlift itself runs as root; empty: each cluster has a system "
        "user of its own",
    )
    java_homes: str = Field(default="", description="JVM folders to prefer, separated by colons")
    heap_mib: int = Field(default=512, ge=128, le=32_768, description="heap of each new local node, MiB")
    jvm_options: str = Field(
        default="", description="options for the JVM of each local node, besides those of its configuration"
    )
    drain_timeout_s: float = Field(
        default=48 * 3600, gt=0, description="time limit of sub-step 0, the evacuation of a node"
    )
    drain_stalled_s: float = Field(
        default=31,
        ge=0,
        description="sub-step 0 fails if no copy has moved for so long and the engine refuses a move permanently, or "
        "for 20 times as long although the engine allows it",
    )
    moves_max: int = Field(default=32, ge=1, le=100, description="how many explicit moves of shard copies run at once")
    moves_max_bytes: int = Field(
        default=8 * 2**30,
        ge=1,
        description="Shardlift starts no further explicit move while the running ones copy so many bytes",
    )
    recovery_raise_max: int = Field(
        default=4,
        ge=1,
        le=100,
        description="while copies leave a node and no node is busy, Shardlift raises the engine's recovery limit to at "
        "most so many times its value; 1: never",
    )
    safety_timeout_s: float = Field(
        default=600, gt=0, description="how long sub-step 1 waits for the end of snapshots and relocations"
    )
    handover_timeout_s: float = Field(
        default=30, gt=0, description="time limit of sub-step 2, the election of another master"
    )
    retention_lease_timeout_s: float = Field(
        default=45,
        ge=0,
        description="how long sub-step 4, in place, waits until the engine renews the retention leases of the node's "
        "copies, which it does every 30 s; without new leases it copies whole files when the node is back",
    )
    stop_timeout_s: float = Field(default=60, gt=0, description="time from SIGTERM to SIGKILL in sub-step 6")
    boot_timeout_s: float = Field(
        default=900, gt=0, description="time from the start of the process to its first HTTP answer, in sub-step 10"
    )
    rejoin_timeout_s: float = Field(
        default=600,
        gt=0,
        description="time until a started node has joined, and then without progress until the cluster is stable",
    )
    host_command_timeout_s: float = Field(
        default=1800,
        gt=0,
        description="time that the program of --host-command has for each action on a node, and --run for its script",
    )
    reboot_timeout_s: float = Field(
        default=1800, gt=0, description="time that a host has to come back after `shardlift restart --reboot`"
    )
    ssh_config: str = Field(
        default="",
        description="OpenSSH client configuration for the hosts of existing clusters; empty: ~/.ssh/config of the user "
        "that Shardlift runs as",
    )
    helper_image: str = Field(
        default="debian:12-slim",
        description="Debian-based container image in which Shardlift works on the data of Compose nodes",
    )
    gate_interval_s: float = Field(default=5, gt=0, description="pause between two readings that a gate compares")
    project_clusters_max: int = Field(
        default=20,
        ge=1,
        description="how many clusters of one project Shardlift works on at once in each site; other tasks wait",
    )
    project_streams_max: int = Field(
        default=100,
        ge=1,
        description="how many event streams and long polls of one project may be open at once; the next one gets a 429",
    )
    clusters_max: int = Field(default=20, ge=1, description="how many clusters one process works on at once")
    master_key_file: str = Field(
        default="", description="file of the master key that secrets are encrypted with; empty: master.key in the home"
    )
    tls_cert_file: str = Field(
        default="", description="PEM file with the server's certificate and its chain; empty: plain HTTP"
    )
    tls_key_file: str = Field(default="", description="PEM file with the private key of that certificate")
    tls_ca_file: str = Field(
        default="",
        description="PEM file of an authority that Shardlift's own clients trust besides those of the system",
    )
    connections_max: int = Field(
        default=2000,
        ge=2,
        description="how many connections the server keeps open; fewer if the process may not open twice as many files",
    )
    request_timeout_s: float = Field(
        default=30,
        gt=0,
        description="time that a client has to send the headers of a request, to send its body, and to read a part of "
        "the answer",
    )
    trusted_proxies: str = Field(
        default="",
        description="addresses or networks of the proxies whose X-Forwarded-For and X-Forwarded-Proto the server "
        "believes, separated by commas",
    )
    key_rate_per_s: float = Field(
        default=500, ge=0, description="requests per second that one key may send on average, 0: no limit"
    )
    key_rate_burst: int = Field(default=5000, ge=1, description="requests that one key may send at once")
    refused_rate_per_s: float = Field(
        default=1,
        ge=0,
        description="refused sign-ins per second that one client address may cause on average, 0: no limit",
    )
    refused_rate_burst: int = Field(default=60, ge=1, description="refused sign-ins that one address may cause at once")
    audit_records_max: int = Field(
        default=10_000,
        ge=1,
        description="how many accepted changes the audit log keeps for each project; it keeps as many refused ones",
    )
    audit_days: int = Field(default=400, ge=1, description="for how many days the audit log keeps its records")
    task_days: int = Field(
        default=0,
        ge=0,
        le=100_000,
        description="for how many days a server keeps tasks that have ended, besides the newest of each cluster; "
        "0: no limit",
    )
    audit_file: str = Field(default="", description="file that gets each record of the audit log as a line of JSON")
    audit_syslog: str = Field(
        default="",
        description="syslog server that gets the same, such as `udp://logs:514`, `tcp://logs:514` or `unix:///dev/log`",
    )
    audit_url: str = Field(default="", description="URL that gets the same, several lines in one POST")
    zones: str = Field(
        default="",
        description="zones that nodes may move to besides those of the project's clusters, separated by commas; "
        "empty: any well-formed name",
    )
    cluster_lease_s: float = Field(
        default=8, gt=0, description="for how long a process may act on a cluster without renewing its cluster lease"
    )
    cluster_lease_renew_s: float = Field(default=2, gt=0, description="pause between two renewals of a cluster lease")

    @model_validator(mode="before")
    @classmethod
    def _accept_old_names(cls, given: dict[str, object]) -> dict[str, object]:
        in_file = {f"SHARDLIFT_{name}".upper(): value for name, value in given.items()}
        named = ((name, os.environ.get(name) or in_file.get(name)) for name in OLD_NAMES)
        old = {name: value for name, value in named if value not in (None, "")}
        for name in old:
            warn(f"the setting {name} is now called {_variable(OLD_NAMES[name])}; please rename it")
        return {OLD_NAMES[name]: value for name, value in old.items()} | given

    @field_validator("*", mode="before")
    @classmethod
    def _read(cls, value: object, info: ValidationInfo) -> object:
        """Read a text as people write it: with units, and with `~` in paths."""
        read = next((read for end, read in _UNITS.items() if str(info.field_name).endswith(end)), None)
        return read(value) if read is not None and isinstance(value, str) and value else value

    @field_validator("oidc_client_secret_file")
    @classmethod
    def _check_secret_file(cls, value: str, info: ValidationInfo) -> str:
        if info.data.get("oidc_issuer") and not value:
            raise ValueError("nobody could sign in through SHARDLIFT_OIDC_ISSUER; name the file with its secret")
        return value

    @field_validator("trusted_proxies")
    @classmethod
    def _check_proxies(cls, value: str) -> str:
        for part in listed(value):
            try:
                ip_network(part, strict=False)
            except ValueError:
                raise ValueError(
                    f"{part!r} is not an address such as 10.0.0.7 or a network such as 10.0.0.0/8"
                ) from None
        return value

    @field_validator(*_RECEIVERS)
    @classmethod
    def _check_receiver(cls, value: str, info: ValidationInfo) -> str:
        schemes, example = _RECEIVERS[str(info.field_name)]
        try:
            to = urlsplit(value)
            usable = to.scheme in schemes and (to.path if to.scheme == "unix" else to.hostname and to.port != 0)
        except ValueError:  # the port is no number
            usable = False
        if value and not usable:
            if info.field_name in _SECRET_URLS:
                raise ValueError(f"it is not a URL such as {example}; in a password, write %23 for # and %2F for /")
            raise ValueError(f"{value!r} is not a URL such as {example}")
        return value

    def names_in(self, field: str) -> frozenset[str]:
        """Return the names in a setting that separates them by commas."""
        return frozenset(listed(getattr(self, field)))

    @property
    def proxy_networks(self) -> tuple[IPv4Network | IPv6Network, ...]:
        """The trusted proxies as networks; a single address becomes a network of one."""
        return tuple(ip_network(part, strict=False) for part in listed(self.trusted_proxies))

    @property
    def zone_names(self) -> frozenset[str]:
        """The zones that nodes may move to, in addition to those of the project's clusters."""
        return frozenset(listed(self.zones))

    @property
    def database_path(self) -> Path:
        return self.home / "shardlift.db"

    @property
    def master_key_path(self) -> Path:
        return Path(self.master_key_file) if self.master_key_file else self.home / "master.key"

    @property
    def credentials_path(self) -> Path:
        return self.home / "credentials.toml"

    @property
    def images_path(self) -> Path:
        return self.home / "images"

    @property
    def sim_path(self) -> Path:
        return self.home / "sim"

    @property
    def nodes_path(self) -> Path:
        return self.home / "nodes"


def _variable(field: object) -> str:
    return f"SHARDLIFT_{field}".upper()


def warn_of_unknown(names: Iterable[str]) -> None:
    """Write one warning for each variable that looks like a setting and is none. Others do not count."""
    known = {_variable(field) for field in Settings.model_fields}
    for name in sorted({name.upper() for name in names} - known - _OTHER_NAMES - OLD_NAMES.keys()):
        if name.startswith("SHARDLIFT_"):
            near = get_close_matches(name, known, 1)
            hint = f"did you mean {near[0]}?" if near else "`shardlift docs settings` lists all"
            warn(f"there is no setting {name}; {hint}")


def _of_service() -> Mapping[str, str]:
    content = content_of(SYSTEM_SETTINGS, "file")
    try:
        for name in exported(content):
            warn(f"systemd and Shardlift ignore the line of {name} in {SYSTEM_SETTINGS}; remove its word export")
        return variables(content)
    except ValueError as error:
        raise UsageError(
            f"{SYSTEM_SETTINGS} cannot be read: {error}", field="file", remedy="save the file as UTF-8"
        ) from None


def load_settings(**overrides: object) -> Settings:
    """Read the environment; `overrides` win. Raises UsageError that names the variable and its value.

    In the home of the service, the settings of the service apply too.
    """
    of_service = "home" not in overrides and Path(os.environ.get("SHARDLIFT_HOME") or default_home()) == SYSTEM_HOME
    in_file = _of_service() if of_service and SYSTEM_SETTINGS.exists() else {}
    warn_of_unknown((*os.environ, *in_file))
    given: dict[str, object] = {
        name.removeprefix("SHARDLIFT_").lower(): value
        for name, value in in_file.items()
        if value and name.startswith("SHARDLIFT_") and not os.environ.get(name)
    }
    try:
        return Settings(**(given | overrides))  # type: ignore[arg-type]  # pydantic checks them
    except ValidationError as error:
        first = error.errors()[0]
        field = first["loc"][0] if first["loc"] else "*"
        name = _variable(field)
        raise UsageError(
            f"the value of the setting {name} is not valid: {first['msg'].removeprefix('Value error, ')}",
            field=name,
            value=None if field in _SECRET_URLS else first.get("input"),
            remedy=f"correct {name} in the environment; `shardlift docs settings` describes all settings",
        ) from None
