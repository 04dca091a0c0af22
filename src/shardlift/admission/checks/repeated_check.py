"""The check of a stored upgrade after its snapshot. It does not contact the hosts, whose rehearsal is still valid."""

from dataclasses import replace

from shardlift.admission.checks.check import check_cluster_only
from shardlift.errors import EngineError, RefusedError
from shardlift.execution.backend import ClusterBackend
from shardlift.model import Finding, Severity, Task
from shardlift.model.requests import Intent, extract_options
from shardlift.model.rule_options import RuleOptions
from shardlift.planning.rules.backups import check_snapshot_coverage, indices_backed_up
from shardlift.planning.rules.rollback_data import way_back_exists
from shardlift.store.store import Store
from shardlift.timing.clock import Clock


async def repeat_check(store: Store, backend: ClusterBackend, clock: Clock, task: Task) -> tuple[Finding, ...]:
    """Return the findings that block the upgrade now, with those of a deferred backup check. Raises EngineError."""
    cluster = await store.load_cluster(task.cluster_id)
    options = replace(task.plan.rule_options, snapshot=False, backup_check=False)
    intent = Intent(task.kind, task.strategy, policy=task.policy, **extract_options(options, RuleOptions))
    try:
        report, rule_input = await check_cluster_only(
            backend, clock, cluster, backend.get_target_image(cluster, task.image_id), intent
        )
    except RefusedError as error:
        raise error.__cause__ if isinstance(error.__cause__, EngineError) else error from None
    findings = [finding for finding in report.findings if finding.rule != way_back_exists.id]
    if task.plan.needs_complete_snapshot:
        rule = indices_backed_up if task.plan.rule_options.backup_check else way_back_exists
        coverage = check_snapshot_coverage(rule_input, "")
        findings += (replace(finding, rule=rule.id, subject=finding.subject or cluster.name) for finding in coverage)
    return tuple(finding for finding in findings if finding.severity is Severity.BLOCK)
