"""The warning that repeats a failed comparison in checks and upgrades."""

from __future__ import annotations

from dataclasses import replace

from shardlift.comparison import verdict
from shardlift.comparison.gate import list_gate_failures
from shardlift.messages.formatting import format_names, format_release
from shardlift.messages.remedy import advise
from shardlift.model import Cluster, Finding, Image, Severity
from shardlift.model.comparison import Difference
from shardlift.model.job import JobKind
from shardlift.store.jobs import JobStore
from shardlift.store.store import Store

COMPARISON_PASSED = "comparison_passed"
COMPARISONS_READ = 100
_DIFFERENCES_SHOWN = 5


async def find_comparison_warnings(store: Store, cluster: Cluster, image: Image) -> tuple[Finding, ...]:
    """Return a warning if the cluster's comparison with this image failed."""
    jobs = await JobStore(store.database).list_for_cluster(cluster.id, JobKind.COMPARE, COMPARISONS_READ)
    job = verdict.find_current_result(jobs, image.reference)
    if not (job and (comparison := job.comparison) and (outcome := comparison.outcome)):
        return ()
    if not verdict.has_failed(comparison) or all(node.image_id == image.id for node in cluster.nodes):
        return ()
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
    warning = Finding(
        COMPARISON_PASSED,
        Severity.WARN,
        cluster.name,
        reason=f"the comparison with {format_release(comparison.target)} failed",
        evidence=f"on {job.created_at:%Y-%m-%d}, {evidence}",
        remedy=advise("{}{}: `{}`", action, verdict.explain_file_placeholder(comparison), repeat),
        details=tuple(details),
    )
    return (warning,)


def _describe_difference(difference: Difference) -> str:
    locations = [*(f"line {line}" for line in difference.lines), *difference.objects] or difference.indices
    return f"{difference.title} ({format_names(locations)})" if locations else difference.title
