"""Data classes for the evidence collected about a node. A value of None always means unknown."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from shardlift.model import ObservedIndex, Version
from shardlift.releases.engine_release import EngineRelease

RESTORING_DIR = "nodes.restoring"  # holds the data on its way back to `nodes`


class ServiceState(StrEnum):
    """The state of a systemd unit or container.

    RESTARTING means that it is in a restart loop. HELD means that a Shardlift task stopped it.
    """

    RUNNING = "running"
    STARTING = "starting"
    STOPPING = "stopping"
    RESTARTING = "restarting"
    FAILED = "failed"
    STOPPED = "stopped"
    HELD = "held"
    UNKNOWN = "unknown"

    @property
    def is_down(self) -> bool:
        return self in {ServiceState.RESTARTING, ServiceState.FAILED, ServiceState.STOPPED}


@dataclass(frozen=True, slots=True)
class Keystore:
    format: int
    has_password: bool


@dataclass(frozen=True, slots=True)
class SetAsideKeystore:
    """A keystore that an earlier recovery has renamed, by appending its `backup_suffix`.

    `is_larger` is true if it is larger than the current keystore, which then lacks some of its secure settings.
    """

    backup_suffix: str
    header: Keystore
    is_larger: bool


@dataclass(frozen=True, slots=True)
class RecoveryTraces:
    """The files that the steps of earlier diagnoses have left. All times are Unix timestamps of the host.

    `backups`: the modification time of each file in each backup, by the backup's stamp.
    `cached`: the same for the downloaded plugins and unfinished installations in /var/cache.
    `saved_data`: the fingerprint of the data in each complete backup. Earlier releases stored none.
    `edited_at_s`: the last change to the settings file, the JVM options or the plugins.
    `has_demo_guard`: whether an installation has left its temporary setting.
    """

    backups: Mapping[str, Mapping[str, float]] = field(default_factory=dict)
    keystores: tuple[SetAsideKeystore, ...] = ()
    cached: Mapping[str, float] = field(default_factory=dict)
    saved_data: Mapping[str, str] = field(default_factory=dict)
    edited_at_s: float = 0
    has_demo_guard: bool = False


@dataclass(frozen=True, slots=True)
class InstalledPlugin:
    """A plugin installed on a node.

    `built_for` is None if the descriptor is empty, as after a power cut, or unreadable. No release loads such a plugin.
    `is_bundled` is true if the plugin ships with the package or image, and is therefore upgraded along with the engine.
    """

    name: str
    built_for: Version | None
    is_bundled: bool


@dataclass(frozen=True, slots=True)
class DataPath:
    """One data path of a node.

    `entries` lists the files and directories that belong to the engine.
    `written_by` is the release that last wrote the data. If it is unknown, `problem` holds the reason.
    `metadata_file` is the relative path of the file that identifies that release. Every engine start replaces it.
    `is_upper_bound` is true if no version is stored, so the actual release may be older than `written_by`.
    `foreign_owners` holds the UIDs of the owners of files that the engine cannot access.
    """

    path: str
    entries: tuple[str, ...] = ()
    size_kib: int | None = None
    written_by: EngineRelease | None = None
    is_upper_bound: bool = False
    oldest_index: EngineRelease | None = None
    metadata_file: str = ""
    written_at_s: float | None = None
    has_shards: bool = False
    is_locked: bool = False
    is_corrupt: bool = False
    foreign_owners: frozenset[str] = frozenset()
    problem: str = ""

    @property
    def has_flat_layout(self) -> bool:
        """Whether the data is outside `nodes/0`: where Elasticsearch 8 stores it, or partly moved back."""
        return self.metadata_file.startswith(("_state/", RESTORING_DIR))

    @property
    def commit_file(self) -> str:
        """The path of `metadata_file` before any step has moved it."""
        return self.metadata_file.removeprefix(f"{RESTORING_DIR}/0/")


@dataclass(frozen=True, slots=True)
class NodeEvidence:
    """The evidence collected about one node.

    `host`: the node's host, or an empty string for this machine.
    `service`: the systemd unit or the Compose service.
    `kind`: the installation type (deb, rpm, archive or compose).
    `aliases`: other names and addresses of the host or container.
    `shared_home`: the installation directory, if other nodes on the host can share it.
    `log_cause`: the logged error from the last failed start, or from the last attempt to join if `is_refused`.
    `is_refused`: whether the node is running, but its cluster does not accept its version.
    `unreadable_files`: the files in the configuration directory that the engine's user cannot read.
    `settings`: the settings from the settings file, command line and environment. They can contain passwords.
    `mixed_versions`: the versions in the engine's lib directory, if there are several.
    `join_problem`: the error that a running node keeps logging while it is outside its cluster.
    `is_config_known`: whether the version, the settings and the keystore could all be read.
    `settings_problem`: the error message if the settings file is invalid.
    `is_untried`: whether the installed release has not been started yet.
    `has_failed_revert`: whether a task has restored the previous release, which then did not start.
    `gaps`: messages that explain any missing evidence.
    """

    host: str
    service: str
    state: ServiceState = ServiceState.UNKNOWN
    kind: str = ""
    aliases: tuple[str, ...] = ()
    shared_home: str = ""
    restarts: int = 0
    log_cause: str = ""
    started_at_s: float | None = None
    is_refused: bool = False
    join_problem: str = ""
    unreadable_files: tuple[str, ...] = ()
    plugin_names: frozenset[str] = frozenset()
    traces: RecoveryTraces = field(default_factory=RecoveryTraces)
    installed: EngineRelease | None = None
    mixed_versions: tuple[Version, ...] = ()
    is_config_known: bool = False
    settings_problem: str = ""
    is_untried: bool = False
    has_failed_revert: bool = False
    is_package_broken: bool = False
    is_masked: bool = False
    has_x_pack: bool = False
    plugins: tuple[InstalledPlugin, ...] = ()
    keystore: Keystore | None = None
    settings: Mapping[str, str] = field(default_factory=dict, repr=False)
    settings_file: bytes = field(default=b"", repr=False)
    jvm_options: str | None = field(default=None, repr=False)
    data_paths: tuple[DataPath, ...] = ()
    indices: tuple[ObservedIndex, ...] = ()
    has_all_indices: bool = False
    gaps: tuple[str, ...] = ()

    @property
    def name(self) -> str:
        return " on ".join(filter(None, (self.service, self.host))) or "this machine"

    @property
    def written_by(self) -> EngineRelease | None:
        """The newest release that has written to a data path. It is unknown unless every path could be read."""
        if any(path.problem for path in self.data_paths):
            return None
        return max((path.written_by for path in self.data_paths if path.written_by), default=None)

    @property
    def has_no_data(self) -> bool:
        """Whether the data paths could be read, and contain neither node metadata nor indices."""
        is_empty = all(not path.problem and path.written_by is None for path in self.data_paths)
        return bool(self.data_paths) and is_empty and not self.indices

    @property
    def is_upper_bound(self) -> bool:
        return any(path.is_upper_bound for path in self.data_paths)

    @property
    def needs_recovery(self) -> bool:
        return self.state.is_down or self.is_refused

    @property
    def may_have_process(self) -> bool:
        return self.state not in {ServiceState.FAILED, ServiceState.STOPPED}

    @property
    def roles(self) -> tuple[str, ...]:
        listed = self.settings.get("node.roles", "master,data")
        return tuple(filter(None, (role.strip(" []\"'") for role in listed.split(","))))

    @property
    def lacks_data_role(self) -> bool:
        """Whether the settings are known to exclude every role that can hold shards."""
        may_hold_shards = any(role.startswith(("data", "search", "warm", "$")) for role in self.roles)
        return not may_hold_shards or self.settings.get("node.data") == "false"

    @property
    def is_single_node(self) -> bool:
        return self.settings.get("discovery.type") == "single-node"

    @property
    def cluster_name(self) -> str:
        return self.settings.get("cluster.name", "")

    @property
    def seed_hosts(self) -> tuple[str, ...]:
        listed = self.settings.get("discovery.seed_hosts") or self.settings.get("discovery.zen.ping.unicast.hosts", "")
        return () if self.is_single_node else tuple(filter(None, (host.strip(" \"'") for host in listed.split(","))))
