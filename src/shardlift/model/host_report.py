"""The host agent's report on the engine installation, and on host conditions that affect an upgrade."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from datetime import date
from enum import StrEnum

from shardlift.model.finding import Finding
from shardlift.model.home_files import HomeChanges
from shardlift.model.host_jvms import HostJvms
from shardlift.model.host_programs import MissingPrograms
from shardlift.model.image import EngineKind, Image, Version
from shardlift.model.observation import ObservedPlugin


@dataclass(frozen=True, slots=True)
class InstalledPackage:
    """The engine installation of a systemd unit, as reported by the package manager.

    `kind`: deb, rpm, archive or compose.
    `state`: the dpkg status. Anything other than `installed` needs a repair, which `install` performs.
    `engine_version`: read from the engine's own files, or empty if they do not show it.
    """

    kind: str
    package: str
    version: str
    state: str
    engine_version: str = ""

    def find_next_version(self, engine: EngineKind) -> Version | None:
        """Return the engine version that the node would run at its next start, or None if it is unknown.

        The package version is used as a fallback only for the engine's official packages, because third-party packages
        have their own version numbers.
        """
        is_vendors = self.package in {engine, f"{engine}-oss"}
        return parse_version(self.engine_version or (self.version if is_vendors else ""))


def parse_version(text: str) -> Version | None:
    """Parse a version reported by a host, or return None if it is missing or invalid."""
    try:
        return Version.parse(text)
    except ValueError:
        return None


class RehearsalResult(StrEnum):
    """A rehearsal has passed only if the copy started with everything that it should have."""

    PASSED = "passed"
    FAILED = "failed"
    INCONCLUSIVE = "inconclusive"


@dataclass(frozen=True, slots=True)
class Rehearsal:
    """The result of a test start of the target version, using a copy of a running node.

    The copy runs in a sandbox without network access.

    `starts`: whether the copy started, or None if unknown.
    `cause`: the engine's error message, or the reason that the result is unknown.
    `restarts`: whether the copy starts on the current version, or None if unknown or not tested.
    `diffs`: the file changes that Shardlift makes for the target version, as unified diffs without passwords.
    `is_cached`: whether a successful result from the past day was reused, because nothing has changed since.
    `served_certificates`: each address where the copy served TLS, with its certificate as base64-encoded DER.
    `has_metadata`: whether the copy included the node's metadata.
    `unchecked_reason`: the reason that the metadata could not be checked against the target version.
    `incomplete_reason`: the reason that a copy which started may have lacked some of the node's other files.
    `refuses_metadata`: whether the target version starts only without the metadata.
    `start_s`: the startup time, or None if the copy did not start.
    `start_limit_s`: the start timeout of the target version's systemd unit, or None if unlimited.
    `tls_failed`: whether the start counts as failed because of a certificate.
    """

    starts: bool | None
    cause: str = ""
    restarts: bool | None = None
    diffs: tuple[str, ...] = ()
    is_cached: bool = False
    served_certificates: tuple[tuple[str, str], ...] = ()
    has_metadata: bool = False
    unchecked_reason: str = ""
    refuses_metadata: bool = False
    start_s: float | None = None
    start_limit_s: float | None = None
    tls_failed: bool = False
    incomplete_reason: str = ""

    @property
    def result(self) -> RehearsalResult:
        if self.starts is False:
            return RehearsalResult.FAILED
        is_complete = not (self.unchecked_reason or self.incomplete_reason)
        return RehearsalResult.PASSED if self.starts and is_complete else RehearsalResult.INCONCLUSIVE

    @property
    def problem(self) -> str:
        """The reason that the rehearsal did not pass, or an empty string."""
        if not self.starts:
            return self.cause
        return "; ".join(filter(None, (self.unchecked_reason, self.incomplete_reason)))

    def with_missing_files(self, reason: str) -> Rehearsal:
        """Return the result for a copy that lacked files, if there is a reason. Such a copy proves nothing."""
        if reason and self.starts is False:
            return replace(self, starts=None, cause=f"{self.cause}; {reason}")
        return replace(self, incomplete_reason=reason)


@dataclass(frozen=True, slots=True)
class PasswordSource:
    """The source of a systemd unit's keystore password.

    `configured_by`: `unit` if the unit configures the source, `manager` if only `systemctl set-environment` does, or
    empty if no source is configured.
    `file`: the password file, or empty if an environment variable holds the password itself.
    `missing`: whether the engine's user is unable to read the file.
    `volatile`: whether the file is on tmpfs.
    `has_vendor_command`: whether the unit starts the engine in the same way as the vendor's unit. If so, there is no
    custom command that could supply the password.
    """

    configured_by: str = ""
    file: str = ""
    missing: bool = False
    volatile: bool = False
    has_vendor_command: bool = False


@dataclass(frozen=True, slots=True)
class HostReport:
    """The host conditions that affect a node's upgrade. Sizes are in bytes, and times are Unix timestamps.

    A report for a restart includes only the conditions that affect startup.

    `start_timeout_s`: the start timeout, or None if unlimited.
    `certificates`: each certificate file that the settings use, with its expiry time, or None if it is unreadable.
    `free`: the free space, by mount point.
    `interferes`: systemd units and cron files that could modify the host during the upgrade.
    `dependent_units`: the running units that systemd stops together with the engine.
    `keystore`: `none`, `plain`, `password` or `unknown`.
    `pinned`: the apt pin.
    `source_problem`: the problem with the package sources, or empty if all are reachable.
    `offered`: the versions available from reachable sources, oldest first.
    `ahead_s`: how far the host's clock is ahead of Shardlift's.
    `uploadable_files`: the files that Shardlift can upload, as (version, kind) pairs. A kind is deb, rpm, tar or a
    plugin name.
    `rehearsal`: the result of the rehearsal, or None if none was requested.
    `build_dates`: the build date of the staged release, if the release list lacks it. Only one host is asked.
    `files_changed_since_start`: files modified since the engine last started.
    `symlinked_files`: settings files that are symbolic links.
    `java`, `java_version`: the JVM of the running version. `jvms` has those that other versions could use.
    `config_edits`: one line for each configuration edit that Shardlift will make, by target version.
    `config_problems`: the cause and remedy if the files need an edit that Shardlift cannot make, by target version.
    `config_files`: the content of the files that Shardlift translates, by name. It can contain secrets.
    `home_changes`: the operator's files in the engine's home. None for a restart, and for a Compose service.
    `package_lock`: the process that holds the package database lock.
    `cannot_empty`: the cause and remedy if the host agent would refuse to clear the node's data.
    `cannot_restore`: the cause and remedy if the running version is no longer installed, and a revert, rejection or
    rollback could not restore it.
    `transport_certificates`: the files that authenticate the node to other nodes.
    `has_operator_script`: whether an operator's script runs before startup. Such a script may fix any reported problem.
    `unreachable_reason`: the reason that the host did not respond. If set, all other fields are empty.

    Only a Compose service has `findings`, `diffs` (the file changes of an upgrade), `publishes_port` and
    `setting_files` (the project file that sets each setting through a variable). Its `rolling_findings` do not apply to
    a full-cluster restart.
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
    uploadable_files: tuple[tuple[str, str], ...] = ()
    rehearsal: Rehearsal | None = None
    build_dates: Mapping[Version, date] = field(default_factory=dict)
    password: PasswordSource = PasswordSource()
    files_changed_since_start: tuple[str, ...] = ()
    transport_certificates: tuple[str, ...] = ()
    has_operator_script: bool = False
    unreachable_reason: str = ""
    unit: str = ""
    symlinked_files: tuple[str, ...] = ()
    package_lock: str = ""
    cannot_empty: tuple[str, str] | None = None
    cannot_restore: tuple[str, str] | None = None
    missing_programs: MissingPrograms = field(default_factory=MissingPrograms)
    findings: tuple[Finding, ...] = ()
    diffs: tuple[str, ...] = ()
    rolling_findings: tuple[Finding, ...] = ()
    publishes_port: bool = False
    home_changes: HomeChanges | None = None
    setting_files: Mapping[str, str] = field(default_factory=dict)
    jvms: HostJvms = field(default_factory=HostJvms)
    config_edits: Mapping[Version, tuple[str, ...]] = field(default_factory=dict)
    config_problems: Mapping[Version, tuple[str, str]] = field(default_factory=dict)
    config_files: Mapping[str, bytes] = field(default_factory=dict, repr=False)
    dependent_units: tuple[str, ...] = ()

    def is_java_ignored_by(self, image: Image) -> bool:
        """Return whether the image uses its bundled JVM instead of the one that the unit selects."""
        is_selected = bool(self.jvms.engine_variable or self.jvms.java_home)
        return is_selected and self.jvms.find_custom(image.engine, image.version) is None

    def with_java_of(self, engine: EngineKind, version: Version) -> HostReport:
        """Return the report with the JVM that this version uses, if the host agent has reported it."""
        jvm = self.jvms.find_custom(engine, version) or self.jvms.bundled
        return self if jvm is None else replace(self, java=jvm.path, java_version=jvm.version)

    @property
    def installable_versions(self) -> frozenset[str]:
        """The versions that the host's repositories offer, or whose package Shardlift can upload."""
        uploadable = (number for number, kind in self.uploadable_files if kind == self.installed.kind)
        return frozenset((*self.offered, *uploadable))
