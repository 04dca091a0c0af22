"""The facts in a check's verdict: duration, downtime, data to move, and the current release's end of life."""

from collections.abc import Sequence
from datetime import date, datetime
from typing import TYPE_CHECKING

from shardlift.hosts.kinds import get_cluster_type
from shardlift.model import Cluster, Plan
from shardlift.planning.estimates.downtime import format_downtime_estimate
from shardlift.planning.estimates.initial_estimate import estimate_batch_durations_s, estimate_duration_range_s
from shardlift.releases.end_of_life import find_end_of_life
from shardlift.summary.data import Fact
from shardlift.summary.wording import (
    as_node_name,
    as_quantity,
    format_bytes,
    format_count,
    format_duration_range,
    format_engine_version,
    format_time_estimate,
    text,
)

if TYPE_CHECKING:  # imports all rules, which a status does not need
    from shardlift.admission.checks.reports import CheckReport

DOWNTIME = "Downtime"
_DURATION = "Estimated duration"


def estimate_plan_costs(
    cluster: Cluster,
    reports: Sequence[CheckReport],
    node_downtime_s: float | None,
    range_s: tuple[float, float] | None = None,
) -> tuple[Fact, ...]:
    """Estimate the duration, availability and data movement of an upgrade's hops.

    Returns no facts if a rule blocks any hop.

    `node_downtime_s`: the seconds per node in the cluster's last task.
    `range_s`: the estimated duration range in seconds, given the cluster's shard recovery limit.
    """
    if restart := reports[0].with_downtime:
        return (_estimate_downtime(cluster, [restart], node_downtime_s),)
    plans = [report.plan for report in reports if report.plan is not None and report.plan.batches]
    if len(plans) < len(reports):
        return ()
    moved = sum(report.forecast.size_bytes for report in reports if report.forecast is not None)
    nodes = len(cluster.nodes)
    most = max(len(batch) for plan in plans for batch in plan.batches)
    exclusions = ", excluding the wait for approval" if any(node.canary for node in plans[0].nodes) else ""
    exclusions += ", excluding the wait to finalize" if plans[0].keeps and len(plans) > 1 else ""
    if node_downtime_s is not None:
        time = Fact(
            _DURATION,
            format_time_estimate(sum(sum(estimate_batch_durations_s(plan, node_downtime_s)) for plan in plans)),
            f"Based on the last task{exclusions}",
        )
    elif cluster.driver and not get_cluster_type(cluster.driver).real and not plans[0].downtime:
        time = Fact(_DURATION, "Unknown", "Available after the first simulated node")
    else:
        estimate = range_s or estimate_duration_range_s(sum(len(plan.batches) for plan in plans), moved)
        time = Fact(_DURATION, format_duration_range(*estimate), f"Rough estimate{exclusions}")
    nodes_up = Fact(
        "Nodes up", f"At least {nodes - most} of {nodes}", "Clients must retry on another node while one is down"
    )
    return (
        time,
        _estimate_downtime(cluster, reports, node_downtime_s) if plans[0].downtime else nodes_up,
        _describe_data_movement(plans, reports, moved),
    )


def _estimate_downtime(cluster: Cluster, reports: Sequence[CheckReport], node_downtime_s: float | None) -> Fact:
    """Estimate how long the cluster is unavailable to clients."""
    time = format_downtime_estimate(node_downtime_s)
    each = " in each hop" if len(reports) > 1 else ""
    detail = "Clients get no response"
    if not cluster.driver or get_cluster_type(cluster.driver).by_hand:
        detail += "; manual steps can make it longer"
    return Fact(DOWNTIME, text("{}{}", as_quantity(time), each), detail, warns=True)


def _describe_data_movement(plans: Sequence[Plan], reports: Sequence[CheckReport], moved: int) -> Fact:
    """Describe how much data moves, and from which nodes.

    The text also mentions rebalancing, because the total that the task reports later includes rebalanced data.
    """
    nodes = [node for plan in plans for node in plan.nodes]
    evacuated = [node for node in nodes if node.leaving is not None and node.leaving.copies]
    empty = [node.name for node in plans[0].nodes if node.fresh_data or node.host]
    copies = sum(node.rebuilt for report in reports if report.forecast is not None for node in report.forecast.nodes)
    rebuilt = f"{format_count(copies, 'copy is', 'copies are')} rebuilt from other nodes" if copies else ""
    if evacuated:
        source = (
            "the canary"
            if all(node.canary for node in evacuated)
            else format_count(len({n.name for n in evacuated}), "node")
        )
        rebalances = any(plan.balancing is not None and plan.balancing.rounds for plan in plans)
        detail: str = f"From {source}{'; rebalancing moves more afterwards' if rebalances else ''}"
    elif empty:
        who = text("{} rejoins", as_node_name(empty[0])) if len(empty) == 1 else f"{len(empty)} nodes rejoin"
        detail = text("{} empty{}", who, rebuilt and f"; {rebuilt}")
    else:
        detail = rebuilt or "Each node keeps its data"
    return Fact("Data to move", format_bytes(moved) if moved else "None", detail)


def describe_end_of_life(cluster: Cluster, now: datetime) -> tuple[Fact, ...]:
    """Describe when vendor support for the cluster's release ends. Empty if no date is published."""
    line = find_end_of_life(cluster.engine, cluster.version)
    if line is None:
        return ()
    today = now.date()
    last = format_engine_version(cluster.engine, line.last)
    current_minor = f"{cluster.version.major}.{cluster.version.minor}"
    detail = f"The vendor {'no longer supports' if line.ends < today else 'then stops supporting'} {last}"
    if line.fixes_end is not None and today <= line.ends:
        detail += f"; fixes {'ended' if line.fixes_end < today else 'end'} on {_format_date(line.fixes_end)}"
    if current_minor != line.last:
        detail += f". Fixes for {current_minor} ended earlier"
    value = f"Since {_format_date(line.ends)}" if line.ends < today else _format_date(line.ends)
    return (
        Fact(
            "End of life",
            value + ("" if current_minor == line.last else " at the latest"),
            detail,
            warns=line.ends < today,
        ),
    )


def _format_date(day: date) -> str:
    return f"{day.day} {day:%b %Y}"
