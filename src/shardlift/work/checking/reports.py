"""The results of checks."""

from __future__ import annotations

from dataclasses import dataclass, replace

from shardlift.model import Finding, Forecast, Plan, PlannedHop, Severity, Strategy
from shardlift.model.finding import FindingTag
from shardlift.planning.paths.versions import breaking_changes
from shardlift.planning.rules.hosts import target_differs
from shardlift.planning.rules.lists import rules_held
from shardlift.planning.rules.rule_input import RuleInput
from shardlift.planning.snapshots import LastSnapshots, last_snapshots
from shardlift.planning.way_back import WayBack, first_way_back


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
    `rules_held`: the rules that had something to judge, and found nothing. `elected_master`: its name.
    `downtime`: all nodes would stop together. `way_back`: what undoes an upgrade first.
    `with_downtime`: the same check as a full-cluster restart, if the cluster is too small for a rolling upgrade.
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
    rules_held: tuple[str, ...] = ()
    elected_master: str | None = None
    downtime: bool = False
    way_back: WayBack = WayBack.SNAPSHOT
    with_downtime: CheckReport | None = None

    @classmethod
    def of(
        cls, asked: RuleInput, findings: tuple[Finding, ...], plan: Plan | None, forecast: Forecast | None
    ) -> CheckReport:
        """Return the report on what the rules and the dry run have found."""
        seen = asked.seen
        return cls(
            asked.cluster.id, asked.image.id, asked.strategy, findings, plan, forecast,
            snapshots=last_snapshots(seen),
            read_first=breaking_changes({(node.engine, node.version) for node in seen.nodes}, asked.image),
            rules_held=rules_held(asked, findings),
            elected_master=seen.elected,
            downtime=asked.downtime,
            way_back=first_way_back(asked, findings, forecast),
        )  # fmt: skip

    def unless_up_to_date(self) -> CheckReport:
        """Return the report for someone who has named no target: nothing to do is no obstacle then."""
        up_to_date = any(finding.rule == target_differs.id for finding in self.findings)
        return replace(self, findings=(), rules_held=()) if up_to_date else self

    @property
    def blocking(self) -> tuple[Finding, ...]:
        return tuple(f for f in self.findings if f.severity is Severity.BLOCK)

    @property
    def needs_downtime(self) -> bool:
        """Whether the rules refuse the request because the cluster cannot go on while a node is away."""
        return any(finding.tag is FindingTag.DOWNTIME_POSSIBLE for finding in self.findings)


@dataclass(frozen=True, slots=True)
class HopReport:
    """What one hop of an upgrade path needs, as far as known today. `download_bytes`: of its image, 0 if it is here.

    The first hop has the whole `check`, with the engine's answer. A later hop is checked as if all earlier hops were
    done, and its `check` leaves out findings that an earlier hop has too. `not_in_snapshot`: the indices to rebuild
    that have no backup; None if that is unknown.
    """

    hop: PlannedHop
    check: CheckReport
    download_bytes: int
    not_in_snapshot: tuple[str, ...] | None = None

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
