"""The check of the indices that must be rebuilt before an upgrade can start.

The rule `index_compatible` only knows that they are too old. This adds what a rebuild would find, so that one check
shows all prerequisites and the one command that then works.
"""

from collections.abc import Sequence
from dataclasses import asdict, dataclass, replace

from shardlift.admission.admission import Admission
from shardlift.errors import EngineError, RefusedError
from shardlift.hosts.kinds import get_cluster_type
from shardlift.messages.remedy import advise, join_remedies
from shardlift.model import Finding, Rebuild, ReindexPlan, Severity
from shardlift.model.finding import FindingTag
from shardlift.model.requests import UpgradeRequest
from shardlift.model.upgrade_command import format_upgrade_command
from shardlift.planning.advice.old_indices import OldIndices
from shardlift.planning.rules.hosts import index_compatible, report_old_index
from shardlift.planning.rules.rule_input import informs
from shardlift.reindex.old_indices import find_old_indices
from shardlift.service.tasks.upgrade_resolution import ResolvedUpgrade


def is_old_index_block(finding: Finding) -> bool:
    return finding.rule == index_compatible.id and finding.severity is Severity.BLOCK


@dataclass(frozen=True)
class FirstRebuildChecker:
    """Checks the rebuild before the first hop, without changing the cluster."""

    _admission: Admission

    async def complete_findings(
        self, upgrade: ResolvedUpgrade, findings: Sequence[Finding], *, needs_downtime: bool
    ) -> tuple[tuple[Finding, ...], tuple[Rebuild, ...]]:
        """Return the findings of a check, with those about old indices replaced, and the planned rebuilds.

        If the request allows the rebuild, only its obstacles block. `needs_downtime` adds that option to the command.
        """
        if not (upgrade.hops and (upgrade.old_indices or any(map(is_old_index_block, findings)))):
            return tuple(findings), ()
        try:
            old, plan = await self._plan_rebuild(upgrade)
        except EngineError, RefusedError:
            if upgrade.old_indices:  # the rule has not reported them
                raise
            return tuple(findings), ()
        request = upgrade.request
        obstacles = {finding.subject: finding for finding in plan.findings if finding.subject not in old.plugin_indices}
        unmet = [finding for finding in plan.findings if finding.subject in old.plugin_indices]
        steps = _list_prerequisites(unmet)
        working = replace(request, reindex=True, system_indices=request.system_indices or bool(old.plugin_indices))
        remedy = _advise_upgrade(upgrade, working, steps, needs_downtime=needs_downtime) + old.alternatives
        rebuildable = {index.name for index in old.rebuildable}
        blocks = []
        for index in old.all:
            obstacle = obstacles.get(index.name)
            if index.name not in rebuildable:
                blocks.append(report_old_index(index, old.image, old.advise_manual_migration(index)))
            elif obstacle and obstacle.tag is not FindingTag.PASSES_BY_ITSELF:
                blocks.append(obstacle)
            elif steps or working != request:
                blocks.append(report_old_index(index, old.image, remedy))
            elif obstacle:
                blocks.append(_report_delay(obstacle))
        others = (finding for finding in findings if not is_old_index_block(finding))
        return (*blocks, *others, *plan.warnings), plan.rebuilds

    async def _plan_rebuild(self, upgrade: ResolvedUpgrade) -> tuple[OldIndices, ReindexPlan]:
        backend, cluster, image = self._admission.backend, upgrade.cluster, upgrade.hops[0]
        async with backend.open_engine(cluster) as engine:
            observation = await engine.observe()
        if not observation.nodes:
            raise EngineError("no node has responded")
        old = OldIndices(observation, image, secured=not get_cluster_type(cluster.driver).is_provisioned)
        system_indices = upgrade.request.system_indices or bool(old.plugin_indices)
        try:
            return old, await find_old_indices(
                backend,
                cluster,
                image,
                system_indices=system_indices,
                snapshot_first=upgrade.request.snapshot is not False,
            )
        finally:
            if system_indices:  # the plan has read files on the hosts
                await self._admission.clean_up_hosts(cluster)


def _list_prerequisites(unmet: Sequence[Finding]) -> list[str]:
    """Return one sentence for each unmet requirement."""
    steps: dict[str, str] = {}
    for finding in unmet:
        reason = finding.cause or finding.reason
        steps.setdefault(reason, advise("{} ({}): {}", reason, finding.evidence, finding.remedy))
    return list(steps.values())


def _report_delay(obstacle: Finding) -> Finding:
    return informs(
        obstacle.subject,
        reason="ILM is working on this old index, which delays its rebuild",
        evidence=obstacle.evidence,
        remedy="no action is needed: the upgrade waits for that work",
        rule=obstacle.rule,
    )


def _advise_upgrade(
    upgrade: ResolvedUpgrade, request: UpgradeRequest, steps: Sequence[str], *, needs_downtime: bool
) -> str:
    command = format_rebuild_command(upgrade, request, needs_downtime=needs_downtime)
    dashboards = "stop Dashboards, and " if request.system_indices else ""
    start = advise("{}let the upgrade rebuild them first: `{}`", dashboards, command)
    if not steps:
        return start
    numbered = (advise("({}) {}", number, step) for number, step in enumerate((*steps, start), 1))
    return "in this order: " + join_remedies("; ", numbered)


def format_rebuild_command(upgrade: ResolvedUpgrade, request: UpgradeRequest, *, needs_downtime: bool) -> str:
    """Return the `shardlift upgrade` command for a request, with the options that its cluster needs."""
    policy = request.policy
    downtime = policy.downtime or needs_downtime
    cluster_type = get_cluster_type(upgrade.cluster.driver)
    has_default_canary = downtime or policy.canary != cluster_type.is_provisioned
    body = asdict(request) | {"image": upgrade.target.reference, "rehearse": upgrade.rehearse}
    body |= {"strategy": None, "batch_size": 1} if needs_downtime else {}
    body["policy"] = policy.as_options() | {
        "downtime": downtime,
        "canary": None if has_default_canary else policy.canary,
        "by_hand": policy.by_hand or (cluster_type.by_hand and not policy.host_command),
    }
    return format_upgrade_command(upgrade.cluster.name, body, "--watch")
