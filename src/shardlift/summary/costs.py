"""The facts of a verdict: time, data to move, the way back, and the end of life of the running release."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import date, datetime

from shardlift.hosts.kinds import kind_of
from shardlift.model import Cluster, Plan
from shardlift.planning.estimates.first_estimate import batches_s, guess_s
from shardlift.planning.snapshots import LastSnapshots
from shardlift.releases.end_of_life import end_of_life
from shardlift.summary.data import Fact
from shardlift.summary.wording import about, between, count, named, release, size, text, when
from shardlift.text.readable import some
from shardlift.work.checking.reports import CheckReport

_WAY_BACK = "Way back"


def costs(
    cluster: Cluster,
    reports: Sequence[CheckReport],
    node_s: float | None,
    range_s: tuple[float, float] | None = None,
) -> tuple[Fact, ...]:
    """Return what the plans of these hops need. Nothing if a rule forbids one of them.

    `node_s`: the time of a node in the cluster's last task. `range_s`: a guess that knows the cluster's recovery limit.
    """
    plans = [report.plan for report in reports if report.plan is not None and report.plan.batches]
    if len(plans) < len(reports):
        return ()
    moved = sum(report.forecast.size_bytes for report in reports if report.forecast is not None)
    nodes, most = len(cluster.nodes), max(len(batch) for plan in plans for batch in plan.batches)
    people = ", without the time for your approval" if any(node.canary for node in plans[0].nodes) else ""
    if node_s is not None:
        time = Fact("Time", about(sum(sum(batches_s(plan, node_s)) for plan in plans)), f"By its last task{people}")
    elif cluster.driver and not kind_of(cluster.driver).real:
        time = Fact("Time", "Not known yet", "The first simulated node shows it")
    else:
        guess = range_s or guess_s(sum(len(plan.batches) for plan in plans), moved)
        time = Fact("Time", between(*guess), f"A guess{people}")
    answering = Fact("Nodes up", f"At least {nodes - most} of {nodes}", "Clients must try another node if one is away")
    return time, answering, _data(plans, reports, moved)


def _data(plans: Sequence[Plan], reports: Sequence[CheckReport], moved: int) -> Fact:
    """Return how many bytes travel, and from where. A task also counts the engine's rebalancing, so this names it."""
    nodes = [node for plan in plans for node in plan.nodes]
    giving = [node for node in nodes if node.leaving is not None and node.leaving.copies]
    empty = [node.name for node in plans[0].nodes if node.fresh_data or node.host]
    copies = sum(node.rebuilt for report in reports if report.forecast is not None for node in report.forecast.nodes)
    rebuilt = f"{count(copies, 'copy is', 'copies are')} rebuilt from others" if copies else ""
    if giving:
        source = "the canary" if all(node.canary for node in giving) else count(len({n.name for n in giving}), "node")
        more = any(plan.balancing is not None and plan.balancing.rounds for plan in plans)
        why: str = f"From {source}{'; rebalancing moves more afterwards' if more else ''}"
    elif empty:
        who = text("{} returns", named(empty[0])) if len(empty) == 1 else f"{len(empty)} nodes return"
        why = text("{} empty{}", who, rebuilt and f"; {rebuilt}")
    else:
        why = rebuilt or "Each node keeps its data"
    return Fact("Data to move", size(moved) if moved else "Nothing", why)


def way_back(saved: LastSnapshots | None, now: datetime, *, snapshot: bool = False) -> Fact:
    """Return from what the cluster could be restored, since nothing else undoes an upgrade.

    `snapshot`: Shardlift takes one first.
    """
    risk = "Only a snapshot can undo an upgrade"
    if snapshot:
        return Fact(_WAY_BACK, "A new snapshot", "No node stops until it is complete")
    if saved is None or saved.missing is None:
        return Fact(_WAY_BACK, "Unknown", risk, warns=True)
    if not saved.indices:
        return Fact(_WAY_BACK, "Not needed", "There is no index")
    if len(saved.missing) == saved.indices:
        return Fact(_WAY_BACK, "No snapshot", risk, warns=True)
    if saved.missing:
        verb = "is" if len(saved.missing) == 1 else "are"
        why = f"{len(saved.missing):,} of {saved.indices:,} indices {verb} in no snapshot: {some(saved.missing)}"
        return Fact(_WAY_BACK, "Incomplete", why, warns=True)
    oldest = text("The oldest is from {}", when(saved.oldest_at, now)) if saved.oldest_at else ""
    return Fact(_WAY_BACK, "Each index is in a snapshot", oldest)


def support(cluster: Cluster, now: datetime) -> tuple[Fact, ...]:
    """Return when the vendor's support for the running release ends. Nothing if it has published no day."""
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
