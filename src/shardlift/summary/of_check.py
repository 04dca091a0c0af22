"""The verdict of a check: whether the work can begin, what to fix first, and what it will cost."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from datetime import datetime

from shardlift.hosts.kinds import kind_of
from shardlift.model import Cluster, Finding, Forecast, Image, Plan, Severity
from shardlift.model.finding import FindingTag
from shardlift.model.requests import MigrateRequest, Move, ReplaceRequest, RestartRequest
from shardlift.planning.estimates.first_estimate import batches_s, guess_s
from shardlift.service.clusters.existing import ExistingReport, restart_under_way
from shardlift.summary.data import Action, ActionKind, Fact, State, Step, Summary
from shardlift.summary.facts import last_snapshot
from shardlift.summary.wording import about, between, count, joined, message, named, release, sentence, size, text
from shardlift.text.printed import command
from shardlift.text.readable import folded
from shardlift.work.checking.reports import CheckReport

_REQUEST = re.compile(r"`?((?:PUT|POST|DELETE) [\w%*,./?=&-]+(?: \{.*\})?)`?")
_NOT_DEAD = "dead_node_is_down"  # a warning that the verdict has
_WAY_BACK = "Way back: a snapshot"
_NUMBERS = ("no", "one", "two", "three", "four", "five")
_WISHES = {
    RestartRequest: "restart these nodes",
    ReplaceRequest: "replace this node",
    MigrateRequest: "move these nodes",
}

Found = Mapping[str, str]


def upgrade_verdict(cluster: Cluster, goal: Image, hops: Sequence[CheckReport], facts: Sequence[Fact]) -> Summary:
    """Return the verdict on an upgrade to `goal`, from the check of each of its hops."""
    there, left = release(goal.engine, goal.version), sum(node.image_id != goal.id for node in cluster.nodes)
    if not left:
        return Summary(State.OK, text("All nodes of {} run {} already", cluster.name, there))
    wish = f"go to {there} in {len(hops)} steps" if len(hops) > 1 else f"go to {there}"
    found = verdict(cluster, wish, [one for hop in hops for one in hop.findings], facts, goal.reference)
    halfway = f"It is halfway there: {left} of {len(cluster.nodes)} nodes to upgrade." * (left < len(cluster.nodes))
    return replace(found, detail=joined((halfway, found.detail)))


def move_verdict(cluster: Cluster, request: Move, report: CheckReport, facts: Sequence[Fact]) -> Summary:
    """Return the verdict on a restart, a replacement or a change of zones."""
    return verdict(cluster, _WISHES[type(request)], report.findings, facts)


def existing_verdict(report: ExistingReport) -> Summary:
    """Return the verdict on a cluster that Shardlift has only read by its URL."""
    cluster, facts = report.cluster, costs(report.cluster, report.seen.at, [report.check], None)
    if facts and report.low_s is not None and report.high_s is not None:  # they know the cluster's recovery limit
        facts = (replace(facts[0], answer=between(report.low_s, report.high_s)), *facts[1:])
    found = upgrade_verdict(cluster, report.image, [report.check], facts)
    if all(node.image_id == report.image.id for node in cluster.nodes):
        return found
    if (restart := restart_under_way(report.seen)) is not None:
        said = text("Someone seems to be restarting the nodes of {}: {}", cluster.name, restart)
        remedy = "Wait until all nodes are back and shard allocation is on, then check again."
        return Summary(
            State.NEEDS_OPERATOR, said, f"{remedy} If nobody restarts nodes, fix what follows.", steps=found.steps
        )
    if report.check.blocking and report.refused:
        said = text("Shardlift cannot judge {}: the login lacks a privilege", cluster.name)
        remedy = "Give the login the role that `shardlift cluster role` prints, then check again."
        return Summary(State.NEEDS_OPERATOR, said, message(remedy), steps=found.steps)
    return found


def verdict(
    cluster: Cluster, wish: str, findings: Iterable[Finding], facts: Sequence[Fact], image: str = ""
) -> Summary:
    """Return the verdict. `wish` continues "books can ...". `image`: the target of an upgrade."""
    blocks, to_mind, warnings = sorted_out(cluster, findings)
    name, steps = cluster.name, tuple(_step(cluster, one, image) for one in blocks or to_mind)
    if blocks:
        said = text("{} cannot {} yet. Fix {} first", name, wish, _things(len(blocks)))
        return Summary(State.NEEDS_OPERATOR, said, "Nothing has started.", steps=steps)
    if to_mind:
        said = text("{} can {}, if you mind {} on its hosts", name, wish, _things(len(to_mind)))
        detail = "Otherwise a node does not start. Nothing has started."
        return Summary(State.NEEDS_OPERATOR, said, detail, (), tuple(facts), steps)
    if alive := next((one for one in warnings if one["rule"] == _NOT_DEAD), None):
        said = text("{} can {}, but it is not dead", name, wish)
        step = _step(cluster, {**alive, "remedy": "to evacuate it first, do not call it dead"}, image)
        return Summary(State.NEEDS_OPERATOR, said, "Nothing has started.", (), tuple(facts), (step,))
    detail = "Shardlift has found nothing to fix. Nothing has started."
    return Summary(State.OK, text("{} can {} now", name, wish), detail, facts=tuple(facts))


def sorted_out(cluster: Cluster, findings: Iterable[Finding]) -> tuple[list[Found], list[Found], list[Found]]:
    """Return what blocks, what a person must mind on the hosts, and what is good to know. Equal findings are one."""
    found = folded(({**one.as_dict(), "tag": one.tag or ""} for one in findings), "`shardlift check --json`")
    by_hand = not cluster.driver or kind_of(cluster.driver).by_hand  # otherwise Shardlift minds these things
    warnings = [one for one in found if one["severity"] == Severity.WARN]
    to_mind = [one for one in warnings if by_hand and one["tag"] == FindingTag.NODE_WOULD_NOT_START]
    return (
        [one for one in found if one["severity"] == Severity.BLOCK],
        to_mind,
        [one for one in warnings if one not in to_mind],
    )


def to_know(cluster: Cluster, findings: Iterable[Finding]) -> list[tuple[str, Found]]:
    """Return what is good to know, each with its first sentence."""
    return [(_title(cluster, one), one) for one in sorted_out(cluster, findings)[2] if one["rule"] != _NOT_DEAD]


def _things(number: int) -> str:
    return f"{_NUMBERS[number] if number < len(_NUMBERS) else number} thing{'' if number == 1 else 's'}"


def _title(cluster: Cluster, found: Found) -> str:
    own = found["subject"] == cluster.name
    return message(sentence(found["reason"]) if own else f"{found['subject']}: {found['reason']}.")


def _step(cluster: Cluster, found: Found, image: str) -> Step:
    request = _REQUEST.fullmatch(found["remedy"])
    remedy = "This request changes that:" if request else sentence(found["remedy"])
    words = message(f"Seen: {found['evidence']}. {remedy}")
    action = _action(cluster, found, image) if cluster.id else None  # otherwise Shardlift has only read the cluster
    return Step(
        _title(cluster, found), words, request[1] if request else "", (action,) if action else (), found["rule"]
    )


def _action(cluster: Cluster, found: Found, image: str) -> Action | None:
    if found["tag"] == FindingTag.SNAPSHOT_POSSIBLE:
        how = command("shardlift snapshot create {}", cluster.name)
        return Action(ActionKind.TAKE_SNAPSHOT, "Take a snapshot", how, cluster_id=cluster.id)
    if found["tag"] == FindingTag.ALLOCATION_CAN_BE_ENABLED:
        return Action(ActionKind.ENABLE_ALLOCATION, "Send this request", cluster_id=cluster.id, image=image)
    if found["rule"] == "index_compatible" and image:
        how = command("shardlift reindex {} --for {}", cluster.name, image)
        return Action(ActionKind.REBUILD_INDICES, "Rebuild old indices", how, cluster_id=cluster.id, image=image)
    return None


def costs(
    cluster: Cluster, now: datetime, reports: Sequence[CheckReport], node_s: float | None, *, snapshot: bool = False
) -> tuple[Fact, ...]:
    """Return what the plans of these hops need.

    `node_s`: the time of a node in the cluster's last task. `snapshot`: Shardlift takes one first.
    """
    plans = [report.plan for report in reports if report.plan is not None]
    if not plans:
        return ()
    moved = sum(report.forecast.size_bytes for report in reports if report.forecast is not None)
    nodes, most = len(cluster.nodes), max(len(batch) for plan in plans for batch in plan.batches)
    canary = any(node.canary for node in plans[0].nodes)
    people = ", and the time for your approval" if canary else ""
    if node_s is not None:
        time = Fact("Time", about(sum(sum(batches_s(plan, node_s)) for plan in plans)), f"By its last upgrade{people}")
    elif cluster.driver and not kind_of(cluster.driver).real:
        time = Fact("Time", "Not known yet", "The first simulated node shows it")
    else:
        low_s, high_s = guess_s(sum(len(plan.batches) for plan in plans), moved)
        time = Fact("Time", between(low_s, high_s), f"A guess{people}")
    return (
        time,
        Fact(
            "Nodes that answer", f"At least {nodes - most} of {nodes}", "Clients must try another node if one is away"
        ),
        _data(plans[0], reports[0].forecast, moved),
        Fact(_WAY_BACK, "Taken first", "No node stops until it is complete")
        if snapshot
        else last_snapshot(reports[0].snapshots, now, _WAY_BACK),
    )


def _data(plan: Plan, forecast: Forecast | None, moved: int) -> Fact:
    """Return how many bytes travel, and from where."""
    giving = [node for node in plan.nodes if node.leaving is not None and node.leaving.copies]
    empty = [node.name for node in plan.nodes if node.fresh_data or node.host]
    if giving:
        only_canary = len(giving) == 1 and any(node.canary for node in plan.nodes)
        source = "Only from the first node" if only_canary else f"From {count(len(giving), 'node')}"
    elif empty:
        filled = [one for one in (forecast.nodes if forecast else ()) if one.name in empty]
        moved, copies = moved + sum(one.rebuilt_bytes for one in filled), sum(one.rebuilt for one in filled)
        who = text("{} returns", named(empty[0])) if len(empty) == 1 else f"{len(empty)} nodes return"
        rebuilt = f"; {count(copies, 'copy is', 'copies are')} rebuilt from others" if copies else ""
        source = text("{} empty{}", who, rebuilt)
    else:
        source = "Each node keeps its data"
    return Fact("Data to move", size(moved), source)
