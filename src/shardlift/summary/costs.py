"""The facts in a check's verdict: duration, downtime, data to move, and the current release's end of life."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import date, datetime

from shardlift.hosts.kinds import kind_of
from shardlift.model import Cluster, Plan
from shardlift.planning.estimates.downtime import downtime_words
from shardlift.planning.estimates.first_estimate import batches_s, guess_s
from shardlift.releases.end_of_life import end_of_life
from shardlift.summary.data import Fact
from shardlift.summary.wording import about, between, count, named, quantity, release, size, text
from shardlift.work.checking.reports import CheckReport

DOWNTIME, _DURATION = "Downtime", "Estimated duration"


def costs(
    cluster: Cluster, reports: Sequence[CheckReport], node_s: float | None, range_s: tuple[float, float] | None = None
) -> tuple[Fact, ...]:
    """Estimate the duration, availability and data movement of the hops. Empty if a rule blocks one of them.

    `node_s`: the seconds per node in the cluster's last task.
    `range_s`: an estimated range that accounts for the cluster's recovery limit.
    """
    if restart := reports[0].with_downtime:
        return (_downtime(cluster, [restart], node_s),)
    plans = [report.plan for report in reports if report.plan is not None and report.plan.batches]
    if len(plans) < len(reports):
        return ()
    moved = sum(report.forecast.size_bytes for report in reports if report.forecast is not None)
    nodes, most = len(cluster.nodes), max(len(batch) for plan in plans for batch in plan.batches)
    people = ", excluding the wait for approval" if any(node.canary for node in plans[0].nodes) else ""
    people += ", excluding the wait to finalize" if plans[0].keeps and len(plans) > 1 else ""
    if node_s is not None:
        time = Fact(
            _DURATION, about(sum(sum(batches_s(plan, node_s)) for plan in plans)), f"Based on the last task{people}"
        )
    elif cluster.driver and not kind_of(cluster.driver).real and not plans[0].downtime:
        time = Fact(_DURATION, "Unknown", "Available after the first simulated node")
    else:
        guess = range_s or guess_s(sum(len(plan.batches) for plan in plans), moved)
        time = Fact(_DURATION, between(*guess), f"Rough estimate{people}")
    answering = Fact(
        "Nodes up", f"At least {nodes - most} of {nodes}", "Clients must retry on another node while one is down"
    )
    return time, _downtime(cluster, reports, node_s) if plans[0].downtime else answering, _data(plans, reports, moved)


def _downtime(cluster: Cluster, reports: Sequence[CheckReport], node_s: float | None) -> Fact:
    """Estimate how long the cluster is unavailable to clients."""
    time, each = downtime_words(node_s), " in each hop" if len(reports) > 1 else ""
    why = "Clients get no response"
    if not cluster.driver or kind_of(cluster.driver).by_hand:
        why += "; manual steps can make it longer"
    return Fact(DOWNTIME, text("{}{}", quantity(time), each), why, warns=True)


def _data(plans: Sequence[Plan], reports: Sequence[CheckReport], moved: int) -> Fact:
    """Describe how much data moves, and from which nodes.

    Rebalancing is mentioned because the task's own total includes it.
    """
    nodes = [node for plan in plans for node in plan.nodes]
    giving = [node for node in nodes if node.leaving is not None and node.leaving.copies]
    empty = [node.name for node in plans[0].nodes if node.fresh_data or node.host]
    copies = sum(node.rebuilt for report in reports if report.forecast is not None for node in report.forecast.nodes)
    rebuilt = f"{count(copies, 'copy is', 'copies are')} rebuilt from other nodes" if copies else ""
    if giving:
        source = "the canary" if all(node.canary for node in giving) else count(len({n.name for n in giving}), "node")
        more = any(plan.balancing is not None and plan.balancing.rounds for plan in plans)
        why: str = f"From {source}{'; rebalancing moves more afterwards' if more else ''}"
    elif empty:
        who = text("{} rejoins", named(empty[0])) if len(empty) == 1 else f"{len(empty)} nodes rejoin"
        why = text("{} empty{}", who, rebuilt and f"; {rebuilt}")
    else:
        why = rebuilt or "Each node keeps its data"
    return Fact("Data to move", size(moved) if moved else "None", why)


def support(cluster: Cluster, now: datetime) -> tuple[Fact, ...]:
    """Describe when vendor support for the cluster's release ends. Empty if no date is published."""
    line = end_of_life(cluster.engine, cluster.version)
    if line is None:
        return ()
    today, last = now.date(), release(cluster.engine, line.last)
    own = f"{cluster.version.major}.{cluster.version.minor}"
    why = f"The vendor {'no longer supports' if line.ends < today else 'then stops supporting'} {last}"
    if line.fixes_end is not None and today <= line.ends:
        why += f"; fixes {'ended' if line.fixes_end < today else 'end'} on {_day(line.fixes_end)}"
    if own != line.last:
        why += f". Fixes for {own} ended earlier"
    answer = f"Since {_day(line.ends)}" if line.ends < today else _day(line.ends)
    return (Fact("End of life", answer + ("" if own == line.last else " at the latest"), why, warns=line.ends < today),)


def _day(day: date) -> str:
    return f"{day.day} {day:%b %Y}"
