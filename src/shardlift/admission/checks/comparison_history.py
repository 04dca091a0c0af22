"""The findings that repeat a cluster's failed comparisons, for the rule `comparison_passed`."""

from dataclasses import replace

from shardlift.comparison import verdict
from shardlift.comparison.gate import list_gate_failures
from shardlift.hosts.protocol import Hosts
from shardlift.messages.formatting import format_names, format_release
from shardlift.messages.remedy import advise
from shardlift.model import Cluster, Finding, TaskKind
from shardlift.model.comparison import Difference
from shardlift.model.job import Job, JobKind
from shardlift.model.requests import Intent
from shardlift.planning.rules.rule_input import predicts_harm, warns
from shardlift.store.jobs import JobStore
from shardlift.store.store import Store

COMPARISONS_READ = 100
_DIFFERENCES_SHOWN = 5


async def add_failed_comparisons(store: Store, cluster: Cluster, hosts: Hosts, intent: Intent) -> Intent:
    """Return the intent with a finding for each release whose comparison has failed."""
    if intent.kind is not TaskKind.UPGRADING or not hosts.inspects:
        return intent
    jobs = await JobStore(store.database).list_for_cluster(cluster.id, JobKind.COMPARE, COMPARISONS_READ)
    targets = {job.comparison.target for job in jobs if job.comparison}
    results = {target: _describe_failure(cluster, verdict.find_current_result(jobs, target)) for target in targets}
    return replace(intent, failed_comparisons={target: finding for target, finding in results.items() if finding})


def _describe_failure(cluster: Cluster, job: Job | None) -> Finding | None:
    if not (job and (comparison := job.comparison) and (outcome := comparison.outcome)):
        return None
    if not verdict.has_failed(comparison):
        return None
    is_unaffected, evidence = verdict.evaluate_outcome(outcome)
    differences = [difference for difference in outcome.differences if difference.affects_application or is_unaffected]
    action = "fix the cause, then compare again"
    if is_unaffected and comparison.fail_on:
        evidence += f"; the gate failed: {'; '.join(list_gate_failures(comparison.fail_on, outcome))}"
    elif is_unaffected:
        evidence += "; generated queries fail or match different documents"
        action = "if your application sends no such queries, compare only its own requests"
        comparison = replace(comparison, fail_on=("application",))
    details = [*map(_describe_difference, differences[:_DIFFERENCES_SHOWN])]
    if hidden := len(differences) - len(details):
        details.append(f"and {hidden:,} more")
    repeat = verdict.build_compare_command(cluster.name, comparison)
    return (warns if is_unaffected else predicts_harm)(
        cluster.name,
        reason=f"the comparison with {format_release(comparison.target)} failed",
        evidence=f"on {job.created_at:%Y-%m-%d}, {evidence}",
        remedy=advise("{}{}: `{}`", action, verdict.explain_file_placeholder(comparison), repeat),
        details=details,
    )


def _describe_difference(difference: Difference) -> str:
    locations = [*(f"line {line}" for line in difference.lines), *difference.objects] or difference.indices
    return f"{difference.title} ({format_names(locations)})" if locations else difference.title
