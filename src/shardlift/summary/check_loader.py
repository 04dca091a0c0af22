"""Entry points that load the history of a cluster, and summarize a check with it."""

from collections.abc import Sequence

from shardlift.admission.checks.comparison_history import COMPARISONS_READ
from shardlift.admission.checks.reports import CheckReport
from shardlift.admission.checks.task_history import estimate_node_duration_s
from shardlift.model import Cluster, StepStatus
from shardlift.model.requests import Move
from shardlift.service.service import Service
from shardlift.summary.check_summary import build_move_verdict, build_upgrade_verdict
from shardlift.summary.comparison_summary import describe_last_comparison
from shardlift.summary.data import Summary
from shardlift.summary.estimates import estimate_plan_costs
from shardlift.summary.failure import get_short_failure_cause


async def summarize_upgrade_check(
    service: Service, cluster: Cluster, hops: Sequence[CheckReport], *, named: bool = True
) -> Summary:
    """Summarize the checks of an upgrade's hops. See `build_upgrade_verdict` for the options."""
    target = service.backend.get_target_image(cluster, hops[-1].image_id)
    causes = {}
    if hops[0].plan is not None and any(node.repair for node in hops[0].plan.nodes):
        last = (await service.load_latest_tasks([cluster.id])).get(cluster.id)
        causes = {
            row.node: get_short_failure_cause(row)
            for row in (last.steps if last else ())
            if row.status is StepStatus.FAILED
        }
    cost_facts = estimate_plan_costs(cluster, hops, await estimate_node_duration_s(service.store, cluster))
    now = service.clock.now()
    if service.backend.get_cluster_driver(cluster).inspects:
        first = service.backend.get_target_image(cluster, hops[0].image_id)
        jobs = await service.comparisons.list_recent(cluster, COMPARISONS_READ)
        cost_facts = (*cost_facts, describe_last_comparison(cluster, first, jobs, now))
    return build_upgrade_verdict(cluster, target, hops, now, cost_facts, named=named, causes=causes)


async def summarize_move_check(service: Service, cluster: Cluster, request: Move, report: CheckReport) -> Summary:
    """Summarize the check of a restart, replacement or zone change."""
    cost_facts = estimate_plan_costs(cluster, [report], await estimate_node_duration_s(service.store, cluster))
    return build_move_verdict(cluster, request, report, service.clock.now(), cost_facts)
