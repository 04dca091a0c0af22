"""What the host agent reports of a host: how the engine is installed there, and what an upgrade would meet."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from shardlift.model.finding import Finding
from shardlift.model.host_programs import MissingPrograms
from shardlift.model.image import EngineKind, Version
from shardlift.model.observation import PluginSeen


@dataclass(frozen=True, slots=True)
class Installed:
    """What the package manager says of a unit's engine. `kind`: deb, rpm, archive or compose.

    `state` is dpkg's word. Everything but `installed` needs a repair, which `install` does.
    `engine_version`: from the engine's own files; empty if the host agent is too old to report it.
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
    """Return the version that a host has reported, or None if it has reported none."""
    try:
        return Version.parse(text)
    except ValueError:
        return None


@dataclass(frozen=True, slots=True)
class Rehearsal:
    """A start of a copy of the node with the target, beside the running node and in a sandbox without network.

    `starts`: None if nobody knows. `cause`: why it does not start, in the engine's own words, or why nobody knows.
    `restarts`: whether the copy starts with the present version; None if unknown or not asked. `changes`: what
    Shardlift changes in configuration files for the target. `diffs`: the same as unified diffs, without passwords.
    `earlier`: no copy had to start, because one did within a day, and nothing has changed since. `served`: each
    address at which the copy spoke TLS, with its certificate as base64 of DER.

    `metadata`: the copy had the node's metadata. `unchecked`: why nobody knows whether the target accepts that.
    `refuses_metadata`: the target starts only without it. `start_s`: how long the copy needed, None if it did not
    start. `start_limit_s`: how long the target's unit waits for a start, None without a limit. `tls_failed`: the copy
    does not count as started because of a certificate.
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
    """Where a unit finds the password of the keystore.

    `named_by`: unit, manager (only `systemctl set-environment`), or empty for nobody. `file`: empty if a variable has
    the password itself. `missing`: the engine's user cannot read the file. `volatile`: it is on tmpfs. `certain`: the
    unit starts as the vendors' do, so no command of an operator can bring the password.
    """

    named_by: str = ""
    file: str = ""
    missing: bool = False
    volatile: bool = False
    certain: bool = False


@dataclass(frozen=True, slots=True)
class HostReport:
    """What an upgrade of this unit would meet on its host. Sizes are in bytes, times in seconds since 1970.

    `start_timeout_s`: None without a limit. `certificates`: file and end, None if unreadable.
    `free`: by mount point.
    `interferes`: units and cron files that could change the host meanwhile. `keystore`: none, plain, password, unknown.
    `pinned`: apt's pin. `source_problem`: empty if each package source answers. `offered`: the versions of those that
    answer, oldest first. `ahead_s`: how far the clock of the host is ahead of Shardlift's.
    `sendable`: versions with the file that Shardlift can send for them: deb, rpm, tar or the name of a plugin.
    `rehearsal`: None if nobody asked for one. `untried`: files that have changed since the engine's last start.
    `linked`: settings files that are symbolic links. `package_lock`: the process that has locked the package database.
    `cannot_empty`: cause and remedy if the agent would refuse to empty the node. `cannot_restore`: the same if the
    running version is no longer installed, and a revert, rejection or rollback could not restore it.

    Only a Compose service has `findings`, `diffs` (what an upgrade changes in files), `publishes_port` and
    `setting_files` (the project file that sets each setting through a variable). Its `rolling_findings` do not apply
    to a full-cluster restart.

    A report for a restart has only what a start meets. `transport_certificates`: the files with which the node proves
    itself to others. `scripted`: an operator's script runs before the start, and may repair anything. `unasked`: why
    the host has not answered; then all other values are empty.
    """

    installed: Installed = Installed("", "", "", "")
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
    plugins: tuple[PluginSeen, ...] = ()
    extra_plugins: tuple[PluginSeen, ...] = ()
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
    unasked: str = ""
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
