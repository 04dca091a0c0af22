"""The results of checks."""

from __future__ import annotations

from dataclasses import dataclass

from shardlift.model import Finding, Forecast, Plan, PlannedHop, Severity, Strategy
from shardlift.planning.snapshots import LastSnapshots


@dataclass(frozen=True, slots=True)
class FileChange:
    """The same change to a configuration file on some nodes, as a unified diff without passwords.

    `new_host`: set if the node gets the file on the host to which it moves.
    """

    nodes: tuple[str, ...]
    diff: str
    new_host: str | None = None


@dataclass(frozen=True, slots=True)
class CheckReport:
    """The result of a check, which changes nothing. `plan` is None if a finding blocks.

    `forecast`: the dry run, also of a plan that a finding blocks; None if there is nothing to do. `file_changes`: what
    the upgrade would change in configuration files, if a rehearsal has shown it. `snapshots`: None for a later hop.
    `read_first`: the vendor's page about breaking changes, None without a new major version.
    """

    cluster_id: str
    image_id: str
    strategy: Strategy
    findings: tuple[Finding, ...]
    plan: Plan | None
    forecast: Forecast | None = None
    file_changes: tuple[FileChange, ...] = ()
    snapshots: LastSnapshots | None = None
    read_first: str | None = None

    @property
    def blocking(self) -> tuple[Finding, ...]:
        return tuple(f for f in self.findings if f.severity is Severity.BLOCK)


@dataclass(frozen=True, slots=True)
class HopReport:
    """What one hop of an upgrade path needs, as far as known today. `download_bytes`: of its image, 0 if it is here.

    The first hop has the whole `check`, with the engine's answer. A later hop is checked as if all earlier hops were
    done, and its `check` leaves out findings that an earlier hop has too.
    """

    hop: PlannedHop
    check: CheckReport
    download_bytes: int

    @property
    def blocking(self) -> tuple[Finding, ...]:
        """Return the findings that block the upgrade path."""
        return self.check.blocking


@dataclass(frozen=True, slots=True)
class UpgradePathReport:
    """An upgrade path: its hops in order. Nothing was changed."""

    cluster_id: str
    hops: tuple[HopReport, ...]

    @property
    def blocking(self) -> tuple[Finding, ...]:
        return tuple(finding for hop in self.hops for finding in hop.blocking)
