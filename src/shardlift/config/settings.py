"""Settings from `SHARDLIFT_*` environment variables. A test keeps docs/settings.md in sync with them."""

import os
from collections.abc import Callable, Iterable, Mapping
from difflib import get_close_matches
from ipaddress import IPv4Network, IPv6Network, ip_network
from pathlib import Path
from typing import Literal
from urllib.parse import urlsplit

from pydantic import Field, ValidationError, ValidationInfo, field_validator
from pydantic_settings import BaseSettings, SettingsConfigDict

from shardlift.config.environment_file import find_exported_variables, parse_environment_file
from shardlift.config.state_dir import (
    SYSTEM_SETTINGS,
    SYSTEM_STATE_DIR,
    get_default_state_dir,
    resolve_state_dir,
    warn_once,
)
from shardlift.config.text_files import read_file_or_stdin
from shardlift.errors import UsageError
from shardlift.model.values import normalize_keyword, parse_comma_list
from shardlift.model.values.numbers import parse_duration, parse_rate, parse_retention_days, parse_size
from shardlift.model.values.paths import expand_path

# Variables that are not settings. They are for the CLI, for scripts that Shardlift runs, and for tests.
_OTHER_NAMES = frozenset(
    f"SHARDLIFT_{name}"
    for name in (
        *("URL", "TOKEN", "CLUSTER_PASSWORD", "CLUSTER_API_KEY", "CLUSTER_TOKEN", "SUDO_PASSWORD", "IMAGE_CACHE"),
        *("ACTION", "CLUSTER", "NODE", "ADDRESS", "ENGINE", "VERSION", "SCRIPT", "HOST_NAME", "ZONE", "FUZZ"),
    )
)


# Value parsers, by the suffix of the setting's name. The suffix gives the default unit.
_PARSERS: Mapping[str, Callable[[str], object]] = {
    "_per_s": parse_rate,
    "_s": parse_duration,
    "_days": parse_retention_days,
    "_mib": lambda text: parse_size(text, "mib"),
    "_bytes": parse_size,
    "_file": expand_path,
    "ssh_config": expand_path,
    "java_homes": lambda text: ":".join(map(expand_path, text.split(":"))),
    "home": resolve_state_dir,
    "notify_format": normalize_keyword,
}

_URL_SETTINGS = {
    "audit_syslog": (("udp", "tcp", "unix"), "udp://logs:514, tcp://logs:514 or unix:///dev/log"),
    "audit_url": (("http", "https"), "https://logs.example.com/shardlift"),
    "notify_url": (("http", "https"), "https://hooks.example.com/shardlift"),
    "page_url": (("http", "https"), "https://shardlift.example.com"),
    "smtp_url": (("smtp", "smtps"), "smtps://user:password@mail.example.com"),
}
# Errors omit these values, because they can contain passwords.
_SECRET_URLS = _URL_SETTINGS.keys() - {"audit_syslog"}


class Settings(BaseSettings):
    """All settings and their defaults. Timeouts are in seconds and apply to one sub-step of one node."""

    model_config = SettingsConfigDict(env_prefix="SHARDLIFT_", frozen=True, extra="ignore", env_ignore_empty=True)

    home: Path = Field(
        default_factory=get_default_state_dir,
        description="state directory, which holds the database, images, local nodes and credentials",
    )
    database_url: str = Field(
        default="",
        repr=False,
        description="PostgreSQL database for several servers and workers, such as "
        "`postgresql://user:password@db.example.com/shardlift`; empty: SQLite in the state directory",
    )
    site: str = Field(
        default="",
        max_length=64,
        description="with PostgreSQL: name of the network whose hosts this process can reach; the process only works "
        "on clusters that were adopted in that site",
    )
    host: str = Field(default="127.0.0.1", description="IPv4 or IPv6 address that `serve` listens on")
    page_hosts: str = Field(
        default="", description="comma-separated host names for the web UI, besides localhost and this machine's names"
    )
    page_url: str = Field(
        default="", description="public URL of the web UI, such as that of a proxy; used in shared links"
    )
    notify_url: str = Field(
        default="", description="webhook URL that is notified when a task starts, needs an operator, or ends"
    )
    notify_format: Literal["json", "slack"] = Field(default="json", description="notification format: json or slack")
    notify_secret_file: str = Field(
        default="",
        description="file with a secret for signing notifications and the exported audit log; "
        "see `shardlift docs production#monitoring`",
    )
    notify_mail: str = Field(default="", description="comma-separated email addresses that receive notifications")
    notify_from: str = Field(
        default="", description="sender of notification emails; defaults to the mail server's username"
    )
    smtp_url: str = Field(
        default="smtp://localhost", description="mail server, such as `smtps://user:password@mail.example.com`"
    )
    notify_apprise: str = Field(
        default="",
        repr=False,
        description="Apprise URL that receives notifications, such as `tgram://token/chat`, or a file with one URL "
        "per line; requires the `apprise` extra",
    )
    oidc_issuer: str = Field(default="", description="URL of the OpenID Connect provider that operators sign in with")
    oidc_client_id: str = Field(default="shardlift", description="OpenID Connect client ID of this server")
    oidc_client_secret_file: str = Field(default="", description="file with the OpenID Connect client secret")
    oidc_scopes: str = Field(
        default="",
        description="comma-separated scopes; empty: `profile`, `email`, and `groups` if the provider offers it",
    )
    oidc_groups_claim: str = Field(default="groups", description="claim that lists a user's groups")
    oidc_viewers: str = Field(default="", description="groups with read-only access; `*`: every authenticated user")
    oidc_operators: str = Field(default="", description="comma-separated groups whose members can upgrade clusters")
    oidc_administrators: str = Field(default="", description="groups whose members are administrators")
    port: int = Field(default=8450, ge=0, le=65535, description="port that `serve` listens on, 0 for any free one")
    node_user: str = Field(
        default="", description="user that all engines run as when Shardlift runs as root; empty: one user per cluster"
    )
    java_homes: str = Field(default="", description="JVM directories to prefer, separated by colons")
    heap_mib: int = Field(default=512, ge=128, le=32_768, description="heap size of each new local node, in MiB")
    jvm_options: str = Field(default="", description="additional JVM options for each local node")
    engine_timeout_s: float = Field(
        default=60,
        ge=1,
        le=3600,
        description="how long a responsive node may take for a read. A change gets twice as long, and one without a "
        "response counts as pending for another 1.5 times as long",
    )
    drain_timeout_s: float = Field(default=48 * 3600, gt=0, description="timeout for evacuating a node in sub-step 0")
    drain_stalled_s: float = Field(
        default=31,
        ge=0,
        description="sub-step 0 fails if no shard has moved for this long and the engine permanently refuses a "
        "relocation, or for 20 times as long if the cause may be temporary",
    )
    moves_max: int = Field(
        default=32, ge=1, le=100, description="maximum number of concurrent explicit shard relocations"
    )
    moves_max_bytes: int = Field(
        default=8 * 2**30,
        ge=1,
        description="total size of running explicit shard relocations, in bytes, at which no more are started",
    )
    recovery_raise_max: int = Field(
        default=4,
        ge=1,
        le=100,
        description="maximum factor by which Shardlift raises the engine's recovery limit during an evacuation while "
        "no node is busy; 1: never raise it",
    )
    safety_timeout_s: float = Field(
        default=600,
        gt=0,
        description="how long a task waits for a recovery, a force merge, or a node that is slow or has "
        "left the cluster",
    )
    handover_timeout_s: float = Field(
        default=30, gt=0, description="timeout for electing a different master in sub-step 2"
    )
    retention_lease_timeout_s: float = Field(
        default=45,
        ge=0,
        description="how long sub-step 4 of an in-place upgrade waits for the engine to renew the node's retention "
        "leases, which it does every 30 s; without renewed leases, the engine copies whole files when the node rejoins",
    )
    stop_timeout_s: float = Field(default=60, gt=0, description="time from SIGTERM to SIGKILL in sub-step 6")
    boot_timeout_s: float = Field(
        default=900, gt=0, description="timeout for the first HTTP response after the process starts in sub-step 10"
    )
    rejoin_timeout_s: float = Field(
        default=600,
        gt=0,
        description="timeout for a started node to join, and then for the cluster to stabilize without progress",
    )
    host_command_timeout_s: float = Field(
        default=1800,
        gt=0,
        description="timeout for each action of the --host-command script on a node, and for the --run script",
    )
    reboot_timeout_s: float = Field(
        default=1800, gt=0, description="timeout for a host to come back after `shardlift restart --reboot`"
    )
    ssh_config: str = Field(
        default="",
        description="OpenSSH client configuration for the hosts of adopted clusters; empty: ~/.ssh/config of the "
        "user that runs Shardlift",
    )
    helper_image: str = Field(
        default="debian:12-slim",
        description="Debian-based container image in which Shardlift works on the data of Compose nodes",
    )
    gate_interval_s: float = Field(default=5, gt=0, description="time between the two readings that a gate compares")
    project_clusters_max: int = Field(
        default=20,
        ge=1,
        description="maximum number of clusters per project and site with a running task; other tasks are queued",
    )
    project_streams_max: int = Field(
        default=100,
        ge=1,
        description="maximum number of open event streams and long polls per project; further requests get a 429",
    )
    clusters_max: int = Field(
        default=20, ge=1, description="maximum number of clusters that one process works on at the same time"
    )
    master_key_file: str = Field(
        default="",
        description="file with the master key that encrypts secrets; empty: master.key in the state directory",
    )
    tls_cert_file: str = Field(
        default="", description="PEM file with the server's certificate and its chain; empty: plain HTTP"
    )
    tls_key_file: str = Field(default="", description="PEM file with the private key of that certificate")
    tls_ca_file: str = Field(
        default="", description="PEM file with a CA that Shardlift's own clients trust, in addition to the system CAs"
    )
    connections_max: int = Field(
        default=2000,
        ge=2,
        description="maximum number of open connections; lower if the process cannot open twice as many files",
    )
    request_timeout_s: float = Field(
        default=30,
        gt=0,
        description="timeout for a client to send headers, to send a body, and to read each part of the response",
    )
    trusted_proxies: str = Field(
        default="",
        description="comma-separated addresses or networks of the proxies whose X-Forwarded-For and "
        "X-Forwarded-Proto headers are trusted",
    )
    key_rate_per_s: float = Field(
        default=500, ge=0, description="average requests per second allowed for each key; 0: no limit"
    )
    key_rate_burst: int = Field(default=5000, ge=1, description="burst of requests allowed for each key")
    refused_rate_per_s: float = Field(
        default=1, ge=0, description="average failed sign-ins per second allowed for each client address; 0: no limit"
    )
    refused_rate_burst: int = Field(
        default=60, ge=1, description="burst of failed sign-ins allowed for each client address"
    )
    audit_records_max: int = Field(
        default=10_000,
        ge=1,
        description="number of accepted changes, and of rejected ones, that the audit log keeps per project",
    )
    audit_days: int = Field(default=400, ge=1, description="audit log retention, in days")
    task_days: int = Field(
        default=0,
        ge=0,
        le=100_000,
        description="retention of finished tasks, in days, except for each cluster's latest task; 0: no limit",
    )
    audit_file: str = Field(default="", description="file that receives each audit record as a line of JSON")
    audit_syslog: str = Field(
        default="",
        description="syslog server for the audit log: `udp://logs:514`, `tcp://logs:514` or `unix:///dev/log`",
    )
    audit_url: str = Field(default="", description="URL that receives audit records, several lines per POST")
    zones: str = Field(
        default="",
        description="comma-separated zones that nodes may move to, in addition to those of the project's clusters; "
        "empty: any valid name",
    )
    cluster_lease_s: float = Field(
        default=8, gt=0, description="how long a process may act on a cluster without renewing its cluster lease"
    )
    cluster_lease_renew_s: float = Field(default=2, gt=0, description="interval between renewals of a cluster lease")

    @field_validator("*", mode="before")
    @classmethod
    def _parse_value(cls, value: object, info: ValidationInfo) -> object:
        """Parse a string setting, converting units and expanding `~` in paths."""
        read = next((read for end, read in _PARSERS.items() if str(info.field_name).endswith(end)), None)
        return read(value) if read is not None and isinstance(value, str) and value else value

    @field_validator("oidc_client_secret_file")
    @classmethod
    def _check_secret_file(cls, value: str, info: ValidationInfo) -> str:
        if info.data.get("oidc_issuer") and not value:
            raise ValueError("sign-in through SHARDLIFT_OIDC_ISSUER requires the file with the client secret")
        return value

    @field_validator("trusted_proxies")
    @classmethod
    def _check_proxies(cls, value: str) -> str:
        for part in parse_comma_list(value):
            try:
                ip_network(part, strict=False)
            except ValueError:
                raise ValueError(
                    f"{part!r} is not an address such as 10.0.0.7 or a network such as 10.0.0.0/8"
                ) from None
        return value

    @field_validator(*_URL_SETTINGS)
    @classmethod
    def _check_url(cls, value: str, info: ValidationInfo) -> str:
        schemes, example = _URL_SETTINGS[str(info.field_name)]
        try:
            to = urlsplit(value)
            usable = to.scheme in schemes and (to.path if to.scheme == "unix" else to.hostname and to.port != 0)
        except ValueError:  # the port is not a number
            usable = False
        if value and not usable:
            if info.field_name in _SECRET_URLS:
                raise ValueError(f"it is not a URL such as {example}; in a password, write %23 for # and %2F for /")
            raise ValueError(f"{value!r} is not a URL such as {example}")
        return value

    def get_names(self, field: str) -> frozenset[str]:
        """Return the names in a comma-separated setting."""
        return frozenset(parse_comma_list(getattr(self, field)))

    @property
    def proxy_networks(self) -> tuple[IPv4Network | IPv6Network, ...]:
        """The trusted proxies as networks; a single address becomes a network of one."""
        return tuple(ip_network(part, strict=False) for part in parse_comma_list(self.trusted_proxies))

    @property
    def zone_names(self) -> frozenset[str]:
        """The zones that nodes may move to, in addition to those of the project's clusters."""
        return frozenset(parse_comma_list(self.zones))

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


def _format_variable_name(field: object) -> str:
    return f"SHARDLIFT_{field}".upper()


def warn_about_unknown_settings(names: Iterable[str]) -> None:
    """Print a warning for each unrecognized `SHARDLIFT_*` variable."""
    known = {_format_variable_name(field) for field in Settings.model_fields}
    for name in sorted({name.upper() for name in names} - known - _OTHER_NAMES):
        if name.startswith("SHARDLIFT_"):
            near = get_close_matches(name, known, 1)
            hint = f"did you mean {near[0]}?" if near else "`shardlift docs settings` lists all settings"
            warn_once(f"unknown setting {name}; {hint}")


def _load_service_settings() -> Mapping[str, str]:
    content = read_file_or_stdin(SYSTEM_SETTINGS, "file")
    try:
        for name in find_exported_variables(content):
            warn_once(
                f"systemd and Shardlift ignore {name} in {SYSTEM_SETTINGS}; remove the word export from that line"
            )
        return parse_environment_file(content)
    except ValueError as error:
        raise UsageError(
            f"{SYSTEM_SETTINGS} cannot be read: {error}", field="file", remedy="save the file as UTF-8"
        ) from None


def load_settings(**overrides: object) -> Settings:
    """Load the settings from the environment, with `overrides` taking precedence.

    The service's settings file also applies when the service's state directory is used. Raises UsageError with the name
    and value of an invalid variable.
    """
    is_service = (
        "home" not in overrides
        and Path(os.environ.get("SHARDLIFT_HOME") or get_default_state_dir()) == SYSTEM_STATE_DIR
    )
    in_file = _load_service_settings() if is_service and SYSTEM_SETTINGS.exists() else {}
    warn_about_unknown_settings((*os.environ, *in_file))
    values: dict[str, object] = {
        name.removeprefix("SHARDLIFT_").lower(): value
        for name, value in in_file.items()
        if value and name.startswith("SHARDLIFT_") and not os.environ.get(name)
    }
    try:
        return Settings(**(values | overrides))  # type: ignore[arg-type]  # pydantic checks them
    except ValidationError as error:
        first = error.errors()[0]
        field = first["loc"][0] if first["loc"] else "*"
        name = _format_variable_name(field)
        raise UsageError(
            f"invalid value for the setting {name}: {first['msg'].removeprefix('Value error, ')}",
            field=name,
            value=None if field in _SECRET_URLS else first.get("input"),
            remedy=f"correct {name} in the environment; `shardlift docs settings` describes all settings",
        ) from None
