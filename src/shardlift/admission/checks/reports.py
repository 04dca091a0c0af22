"""Report types for pre-task checks."""

from dataclasses import dataclass, replace

from shardlift.model import Finding, Forecast, Plan, PlannedHop, Rebuild, Severity, Strategy, TaskKind
from shardlift.model.cluster_origin import SecurityKind
from shardlift.model.finding import FindingTag
from shardlift.planning.paths.versions import find_breaking_changes_url
from shardlift.planning.recovery_method import RecoveryMethod, choose_recovery_method
from shardlift.planning.rules.fresh_snapshot import plan_snapshot
from shardlift.planning.rules.hosts import target_differs
from shardlift.planning.rules.registry import list_passed_rules
from shardlift.planning.rules.rule_input import RuleInput
from shardlift.planning.snapshots import SnapshotCoverage, summarize_snapshot_coverage


@dataclass(frozen=True, slots=True)
class FileChange:
    """A configuration file change shared by one or more nodes, as a unified diff without passwords.

    `new_host`: set if the file is written on the host that the node moves to.
    """

    nodes: tuple[str, ...]
    diff: str
    new_host: str | None = None


@dataclass(frozen=True, slots=True)
class CheckReport:
    """The result of a read-only check.

    `plan`: the task plan, or None if there is a blocking finding.
    `forecast`: the result of the dry run, even if the plan is blocked. None if there is nothing to do.
    `file_changes`: the configuration changes that the upgrade would make, if a rehearsal has determined them.
    `snapshots`: the snapshot coverage, which for an upgrade is that of a rollback. None for every later hop.
    `read_first`: the URL of the vendor's list of breaking changes. None if the major version does not change.
    `rules_held`: the rules that applied and passed.
    `elected_master`: the elected master's node name.
    `downtime`: whether all nodes would stop at the same time.
    `recovery_method`: the preferred recovery method for the upgrade.
    `repository`: where the upgrade takes its snapshots, or empty if it takes none.
    `security`: what authenticates the cluster's users, as far as its indices show.
    `with_downtime`: the report for a full-cluster restart, if the cluster is too small for a rolling upgrade.
    """

    cluster_id: str
    image_id: str
    strategy: Strategy
    findings: tuple[Finding, ...]
    plan: Plan | None
    forecast: Forecast | None = None
    file_changes: tuple[FileChange, ...] = ()
    snapshots: SnapshotCoverage | None = None
    read_first: str | None = None
    rules_held: tuple[str, ...] = ()
    elected_master: str | None = None
    downtime: bool = False
    recovery_method: RecoveryMethod = RecoveryMethod.SNAPSHOT
    with_downtime: CheckReport | None = None
    repository: str = ""
    security: SecurityKind = SecurityKind.NONE

    @classmethod
    def from_findings(
        cls, rule_input: RuleInput, findings: tuple[Finding, ...], plan: Plan | None, forecast: Forecast | None
    ) -> CheckReport:
        """Build a report from the results of the rules and the dry run."""
        observation = rule_input.observation
        report = cls(
            rule_input.cluster.id,
            rule_input.image.id,
            rule_input.strategy,
            findings,
            plan,
            forecast,
            snapshots=summarize_snapshot_coverage(observation, for_rollback=rule_input.kind is TaskKind.UPGRADING),
            read_first=find_breaking_changes_url(
                {(node.engine, node.version) for node in observation.nodes}, rule_input.image
            ),
            rules_held=list_passed_rules(rule_input, findings),
            elected_master=observation.elected_master,
            downtime=rule_input.downtime,
            recovery_method=choose_recovery_method(rule_input, findings, forecast),
            repository=snapshot.repository if (snapshot := plan_snapshot(rule_input)) else "",
            security=SecurityKind.from_indices(index.name for index in observation.indices),
        )
        return replace(report, read_first=None) if report.is_impossible else report

    def clear_findings_if_up_to_date(self) -> CheckReport:
        """Return the report without findings if the cluster is already up to date.

        Use this when the user did not specify a target version. In that case, being up to date is not an error.
        """
        up_to_date = any(finding.rule == target_differs.id for finding in self.findings)
        return replace(self, findings=(), rules_held=()) if up_to_date else self

    @property
    def blocking(self) -> tuple[Finding, ...]:
        return tuple(f for f in self.findings if f.severity is Severity.BLOCK)

    @property
    def is_impossible(self) -> bool:
        """Whether nothing that an operator could do to the cluster would allow this upgrade."""
        return any(finding.tag is FindingTag.TARGET_IMPOSSIBLE for finding in self.findings)

    @property
    def needs_downtime(self) -> bool:
        """Whether the request was refused because the cluster cannot stay available while a node is down."""
        return any(finding.tag is FindingTag.DOWNTIME_POSSIBLE for finding in self.findings)


@dataclass(frozen=True, slots=True)
class HopReport:
    """The requirements of one hop of an upgrade path, as far as they are known now.

    The first hop has a complete `check`, including the engine's own dry run. A later hop is checked as if all earlier
    hops were done, and its `check` omits the findings of earlier hops.

    `download_bytes`: the size of the image, or 0 if it is already downloaded.
    `not_in_snapshot`: the indices to rebuild that have no backup; None if unknown.
    `rebuilds`: the rebuilds that Shardlift would perform before the hop.
    """

    hop: PlannedHop
    check: CheckReport
    download_bytes: int
    not_in_snapshot: tuple[str, ...] | None = None
    rebuilds: tuple[Rebuild, ...] = ()

    @property
    def new_names(self) -> tuple[str, ...]:
        return tuple(str(rebuild.new) for rebuild in self.rebuilds if rebuild.is_renaming)

    @property
    def rollovers(self) -> tuple[str, ...]:
        return tuple(rebuild.rollover for rebuild in self.rebuilds if rebuild.rollover)

    @property
    def cannot_rebuild(self) -> tuple[str, ...]:
        """The old indices that need an operator before this hop."""
        return tuple(finding.subject for finding in self.check.findings if finding.tag is FindingTag.PATH_WILL_WAIT)

    @property
    def blocking(self) -> tuple[Finding, ...]:
        """The findings that block the upgrade path."""
        return self.check.blocking


@dataclass(frozen=True, slots=True)
class UpgradePathReport:
    """The read-only check results for all hops of an upgrade path, in order."""

    cluster_id: str
    hops: tuple[HopReport, ...]

    @property
    def blocking(self) -> tuple[Finding, ...]:
        return tuple(finding for hop in self.hops for finding in hop.blocking)
