"""Checks for a resolved upgrade, as a single task or as an upgrade path. They never modify the cluster."""

from dataclasses import dataclass, replace

from shardlift.admission.admission import Admission, require_plan
from shardlift.admission.checks.check import (
    check_cluster_and_hosts,
    check_with_downtime_alternative,
    require_idle_for_check,
)
from shardlift.admission.checks.comparison_history import add_failed_comparisons
from shardlift.admission.checks.path_check import check_hops, fetch_rebuild_input
from shardlift.admission.checks.reports import CheckReport, HopReport
from shardlift.admission.checks.task_history import add_node_duration_estimate
from shardlift.admission.checks.threads import run_in_thread_if_large
from shardlift.errors import RefusedError, UsageError
from shardlift.hosts.services import find_services
from shardlift.model import Cluster, Finding, Image, PlannedHop, Severity, TaskKind
from shardlift.model.finding import FindingTag
from shardlift.model.requests import Intent, build_upgrade_intent
from shardlift.planning.advice.runbook import RunbookAction, build_runbook
from shardlift.planning.installations import add_installations
from shardlift.planning.rules.rule_input import RuleInput
from shardlift.service.tasks.first_rebuild import FirstRebuildChecker, is_old_index_block
from shardlift.service.tasks.upgrade_resolution import ResolvedUpgrade


@dataclass(frozen=True)
class UpgradeChecker:
    """A runner of pre-upgrade checks. The caller is responsible for checking permissions.

    A rehearsal copies the image to the hosts and removes it afterwards.
    """

    _admission: Admission

    async def check(self, upgrade: ResolvedUpgrade, *, as_path: bool) -> tuple[HopReport, ...]:
        """Check the upgrade and return a report for each hop.

        If `as_path` is false, the upgrade is checked as a single hop to the target. Raises BusyError while a task is
        running, and RefusedError if there is no upgrade path or the cluster is unreachable.
        """
        first, *later = await self._check_hops(upgrade, as_path=as_path)
        if first.check.is_impossible:
            return first, *later
        return await self._check_first_rebuild(upgrade, first), *later

    async def _check_first_rebuild(self, upgrade: ResolvedUpgrade, report: HopReport) -> HopReport:
        check = report.check
        if report.hop.image not in upgrade.hops[:1]:  # a single task to a target that needs several
            return report
        rebuilds = FirstRebuildChecker(self._admission)
        findings, planned = await rebuilds.complete_findings(
            upgrade, check.findings, needs_downtime=check.needs_downtime
        )
        is_blocked = any(finding.severity is Severity.BLOCK for finding in findings)
        report = replace(report, check=replace(check, findings=findings, plan=None if is_blocked else check.plan))
        if not upgrade.old_indices:
            return report
        missing = () if check.repository else check.snapshots.missing if check.snapshots else None
        unsaved = None if missing is None else tuple(name for name in upgrade.old_indices if name in missing)
        hop = replace(report.hop, rebuild=upgrade.old_indices)
        return replace(report, hop=hop, not_in_snapshot=unsaved, rebuilds=planned)

    async def complete_refusal(self, upgrade: ResolvedUpgrade, refusal: RefusedError) -> None:
        """Give a refused start the same findings about old indices as a check."""
        if any(map(is_old_index_block, refusal.findings)) and (upgrade.needs_path or len(upgrade.hops) == 1):
            needs_downtime = any(finding.tag is FindingTag.DOWNTIME_POSSIBLE for finding in refusal.findings)
            rebuilds = FirstRebuildChecker(self._admission)
            findings, _ = await rebuilds.complete_findings(upgrade, refusal.findings, needs_downtime=needs_downtime)
            if blocking := tuple(finding for finding in findings if finding.severity is Severity.BLOCK):
                refusal.findings = blocking
                refusal.remedy = "; ".join(dict.fromkeys(finding.remedy for finding in blocking))

    async def _check_hops(self, upgrade: ResolvedUpgrade, *, as_path: bool) -> tuple[HopReport, ...]:
        cluster = upgrade.cluster
        request = upgrade.request
        admission = self._admission
        images = upgrade.require_upgrade_path() if as_path else (upgrade.target,)
        await require_idle_for_check(admission.create_claim(cluster))
        hosts = admission.backend.get_cluster_driver(cluster)
        intent = build_upgrade_intent(cluster, request)
        intent = await add_node_duration_estimate(admission.store, cluster, replace(intent, rehearse=False))
        intent = await add_failed_comparisons(admission.store, cluster, hosts, intent)
        intent = replace(intent, rebuilds_first=bool(upgrade.old_indices))
        # A task that needs several hops is refused, so its rehearsal would only delay the check of the path.
        rehearses = bool(request.rehearse) and hosts.inspects and (as_path or len(upgrade.hops) == 1)
        rehearses &= not intent.rebuilds_first  # the target would reject the metadata of the old indices
        if not as_path:
            check = await self._check_first_hop(cluster, images[0], replace(intent, rehearse=rehearses))
            hop = PlannedHop(cluster.engine, cluster.version, images[0])
            return (HopReport(hop, check, 0),)
        check, rule_input = await check_cluster_and_hosts(
            admission.backend, admission.clock, cluster, images[0], intent
        )
        if rehearses:  # separately, because its results do not apply to the later hops
            check = await self._check_first_hop(cluster, images[0], replace(intent, rehearse=True))
        return await self._add_later_hops(upgrade, check, rule_input)

    async def require_unblocked_path(
        self, upgrade: ResolvedUpgrade, ignored: list[Finding], cluster: Cluster, intent: Intent
    ) -> tuple[CheckReport, RuleInput]:
        """Check all hops for admission, and return the results of the first. Raises RefusedError if any is blocked.

        The ignored findings of the later hops are appended to `ignored`.
        """
        admission = self._admission
        check, rule_input = await check_cluster_and_hosts(
            admission.backend, admission.clock, cluster, upgrade.hops[0], replace(intent, rehearse=False)
        )
        hops = await self._add_later_hops(upgrade, check, rule_input)
        if blocking := tuple(finding for hop in hops for finding in hop.blocking):
            raise RefusedError(
                f"cluster {cluster.name} cannot start the {len(hops)} hops to {upgrade.target.reference} now",
                blocking,
                remedy="; ".join(dict.fromkeys(finding.remedy for finding in blocking)),
            )
        ignored += (finding for hop in hops[1:] for finding in hop.check.findings if finding.ignored_as)
        return check, rule_input

    async def _add_later_hops(
        self, upgrade: ResolvedUpgrade, first: CheckReport, rule_input: RuleInput
    ) -> tuple[HopReport, ...]:
        backend = self._admission.backend
        async with backend.open_engine(upgrade.cluster) as engine:
            rebuilds = await fetch_rebuild_input(
                engine, rule_input.observation, upgrade.target, system_indices=upgrade.request.system_indices
            )
        return await check_hops(first, rule_input, upgrade.hops, backend.get_cluster_driver(upgrade.cluster), rebuilds)

    async def _check_first_hop(self, cluster: Cluster, image: Image, intent: Intent) -> CheckReport:
        admission = self._admission
        if intent.rehearse:
            return await admission.check_with_rehearsal(cluster, image, intent)
        with admission.activities.record(cluster.id):
            return await check_with_downtime_alternative(admission.backend, admission.clock, cluster, image, intent)

    async def build_runbook(self, upgrade: ResolvedUpgrade) -> tuple[RunbookAction, ...]:
        """Return the requests and commands for performing the upgrade manually.

        Raises RefusedError if it is blocked.
        """
        cluster = upgrade.cluster
        request = upgrade.request
        admission = self._admission
        intent = replace(build_upgrade_intent(cluster, request), is_runbook=True)
        report, rule_input = await check_cluster_and_hosts(
            admission.backend, admission.clock, cluster, upgrade.target, intent
        )
        plan = require_plan(cluster, upgrade.target, report, TaskKind.UPGRADING)
        if any(node.spare for node in plan.nodes):
            raise UsageError(
                "a runbook cannot use spare nodes, because only Shardlift can add them",
                field="strategy",
                value=str(plan.strategy),
                remedy="choose the strategy in_place or drain",
            )
        services = await find_services(admission.backend.get_cluster_driver(cluster), cluster.nodes)
        observation = replace(rule_input.observation, nodes=add_installations(rule_input.observation.nodes, services))
        return await run_in_thread_if_large(
            observation, build_runbook, replace(rule_input, observation=observation), plan
        )
