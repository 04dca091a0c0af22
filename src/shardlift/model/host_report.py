"""The host agent's report on the engine installation, and on host conditions that affect an upgrade."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from shardlift.model.finding import Finding
from shardlift.model.host_programs import MissingPrograms
from shardlift.model.image import EngineKind, Version
from shardlift.model.observation import ObservedPlugin


@dataclass(frozen=True, slots=True)
class InstalledPackage:
    """The engine installation of a systemd unit, as reported by the package manager.

    `kind`: deb, rpm, archive or compose.
    `state`: the dpkg status. Anything other than `installed` needs a repair, which `install` performs.
    `engine_version`: read from the engine's own files, or empty if the host agent is too old to report it.
    """

    kind: str
    package: str
    version: str
    state: str
    engine_version: str = ""

    def find_next_version(self, engine: EngineKind) -> Version | None:
        """Return the version that the next start would run. Other vendors' packages have their own version numbers."""
        is_vendors = self.package in {engine, f"{engine}-oss"}
        return parse_version(self.engine_version or (self.version if is_vendors else ""))


def parse_version(text: str) -> Version | None:
    """Parse a version reported by a host, or return None if it is missing or invalid."""
    try:
        return Version.parse(text)
    except ValueError:
        return None


@dataclass(frozen=True, slots=True)
class Rehearsal:
    """The result of test-starting a copy of a running node on the target version, in a sandbox without network.

    `starts`: whether the copy started, or None if unknown.
    `cause`: the engine's error message, or why the result is unknown.
    `restarts`: whether the copy starts on the current version, or None if unknown or not tested.
    `changes`: the configuration file changes that Shardlift makes for the target.
    `diffs`: the same changes as unified diffs, without passwords.
    `earlier`: a successful start from the past day was reused, because nothing has changed since.
    `served`: each address where the copy served TLS, with its certificate as base64-encoded DER.
    `metadata`: the copy included the node's metadata.
    `unchecked`: why it is unknown whether the target accepts the metadata.
    `refuses_metadata`: the target starts only without the metadata.
    `start_s`: the startup time, or None if the copy did not start.
    `start_limit_s`: the start timeout of the target's unit, or None if unlimited.
    `tls_failed`: the start counts as failed because of a certificate.
    """

    starts: bool | None
    cause: str = ""
    restarts: bool | None = None
    changes: tuple[str, ...] = ()
    diffs: tuple[str, ...] = ()
    earlier: bool = False
    served: tuple[tuple[str, str], ...] = ()
    metadata: bool = False
    unchecked: str = ""
    refuses_metadata: bool = False
    start_s: float | None = None
    start_limit_s: float | None = None
    tls_failed: bool = False


@dataclass(frozen=True, slots=True)
class PasswordSource:
    """The source of a systemd unit's keystore password.

    `named_by`: unit, manager (only `systemctl set-environment`), or empty if it is not configured.
    `file`: the password file, or empty if a variable holds the password itself.
    `missing`: the engine's user cannot read the file.
    `volatile`: the file is on tmpfs.
    `certain`: the unit starts like the vendor's, so no custom command can supply the password.
    """

    named_by: str = ""
    file: str = ""
    missing: bool = False
    volatile: bool = False
    certain: bool = False


@dataclass(frozen=True, slots=True)
class HostReport:
    """The host conditions that affect a node's upgrade. Sizes are in bytes, and times are Unix timestamps.

    `start_timeout_s`: None if unlimited.
    `certificates`: each file with its expiry time, or with None if it is unreadable.
    `free`: free space by mount point.
    `interferes`: units and cron files that could modify the host during the upgrade.
    `keystore`: none, plain, password or unknown.
    `pinned`: the apt pin.
    `source_problem`: empty if all package sources are reachable.
    `offered`: the versions available from reachable sources, oldest first.
    `ahead_s`: how far the host's clock is ahead of Shardlift's.
    `sendable`: versions, each with a file that Shardlift can upload: deb, rpm, tar or a plugin name.
    `rehearsal`: None if none was requested.
    `untried`: files modified since the engine last started.
    `linked`: settings files that are symbolic links.
    `package_lock`: the process that holds the package database lock.
    `cannot_empty`: the cause and remedy if the agent would refuse to empty the node.
    `cannot_restore`: the cause and remedy if the running version is no longer installed, and a revert, rejection or
    rollback could not restore it.

    Only a Compose service has `findings`, `diffs` (the file changes of an upgrade), `publishes_port` and
    `setting_files` (the project file that sets each setting through a variable). Its `rolling_findings` do not apply to
    a full-cluster restart.

    A report for a restart includes only what affects startup.
    `transport_certificates`: the files that authenticate the node to other nodes.
    `scripted`: an operator's script runs before startup, and may fix any problem.
    `unreachable_reason`: why the host did not respond. If set, all other fields are empty.
    """

    installed: InstalledPackage = InstalledPackage("", "", "", "")
    masked: bool = False
    enabled: bool = False
    home: str = ""
    config: str = ""
    start_timeout_s: float | None = None
    drop_ins: tuple[str, ...] = ()
    certificates: tuple[tuple[str, float | None], ...] = ()
    java: str = ""
    java_version: str = ""
    free: tuple[tuple[str, int], ...] = ()
    interferes: tuple[str, ...] = ()
    plugins: tuple[ObservedPlugin, ...] = ()
    extra_plugins: tuple[ObservedPlugin, ...] = ()
    keystore: str = ""
    edited: tuple[str, ...] = ()
    held: bool = False
    pinned: str = ""
    source_problem: str = ""
    offered: tuple[str, ...] = ()
    ahead_s: int = 0
    sendable: tuple[tuple[str, str], ...] = ()
    rehearsal: Rehearsal | None = None
    password: PasswordSource = PasswordSource()
    untried: tuple[str, ...] = ()
    transport_certificates: tuple[str, ...] = ()
    scripted: bool = False
    unreachable_reason: str = ""
    unit: str = ""
    linked: tuple[str, ...] = ()
    package_lock: str = ""
    cannot_empty: tuple[str, str] | None = None
    cannot_restore: tuple[str, str] | None = None
    missing_programs: MissingPrograms = field(default_factory=MissingPrograms)
    findings: tuple[Finding, ...] = ()
    diffs: tuple[str, ...] = ()
    rolling_findings: tuple[Finding, ...] = ()
    publishes_port: bool = False
    setting_files: Mapping[str, str] = field(default_factory=dict)
