"""The main card of a check: whether the work can begin, what to fix first, and what it will cost."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from urllib.parse import urlencode

from shardlift.hosts.kinds import kind_of
from shardlift.model import ALLOCATION_ENABLE, Cluster, Finding, Forecast, Plan, Severity
from shardlift.planning.estimates.first_estimate import batches_s, guess_s
from shardlift.server.web.views.cluster_lead import last_snapshot
from shardlift.server.web.views.lead import Button, Fact, Lead, Todo
from shardlift.server.web.views.standing import Standing, State
from shardlift.server.web.views.words import about, between, count, rich, sentence, size, text
from shardlift.text.readable import folded
from shardlift.work.checking.reports import CheckReport

_REQUEST = re.compile(r"`?((?:PUT|POST|DELETE) [\w%*,./?=&-]+(?: \{.*\})?)`?")
_NOT_DEAD = "dead_node_is_down"  # a warning that the main card has
_WAY_BACK = "Way back: a snapshot"
_NUMBERS = ("no", "one", "two", "three", "four", "five")

Found = Mapping[str, str]


def sorted_out(cluster: Cluster, findings: Iterable[Finding]) -> tuple[list[Found], list[Found], list[Found]]:
    """Return what blocks, what a person must mind on the hosts, and what is good to know. Equal findings are one."""
    found = folded((one.as_dict() for one in findings), "`shardlift check --json`")
    by_hand = not cluster.driver or kind_of(cluster.driver).by_hand  # otherwise Shardlift minds these things
    warnings = [one for one in found if one["severity"] == Severity.WARN]
    to_mind = [one for one in warnings if by_hand and _stops_a_node(one)]
    return (
        [one for one in found if one["severity"] == Severity.BLOCK],
        to_mind,
        [one for one in warnings if one not in to_mind],
    )


def _stops_a_node(warning: Found) -> bool:
    return warning["rule"] == "own_java_fits" or "does not start" in warning["reason"]


def to_know(standing: Standing, findings: Iterable[Finding]) -> list[tuple[str, Found]]:
    """Return what is good to know, each with its first sentence."""
    return [
        (_title(standing, one), one) for one in sorted_out(standing.cluster, findings)[2] if one["rule"] != _NOT_DEAD
    ]


def things(number: int) -> str:
    return f"{_NUMBERS[number] if number < len(_NUMBERS) else number} thing{'' if number == 1 else 's'}"


def verdict(standing: Standing, wish: str, findings: Iterable[Finding], facts: Sequence[Fact], image: str = "") -> Lead:
    """Return the card without its button. `wish` continues "books can ...". `image`: the target of an upgrade."""
    blocks, to_mind, warnings = sorted_out(standing.cluster, findings)
    name = standing.cluster.name
    if blocks:
        headline = text("{} cannot {} yet. Fix {} first", name, wish, things(len(blocks)))
        return Lead(
            State.YOU, headline, "Nothing has started.", todo=tuple(_todo(standing, one, image) for one in blocks)
        )
    if to_mind:
        headline = text("{} can {}, if you mind {} on its hosts", name, wish, things(len(to_mind)))
        todo = tuple(_todo(standing, one, image) for one in to_mind)
        return Lead(
            State.YOU, headline, "Otherwise a node does not start. Nothing has started.", (), tuple(facts), todo
        )
    if alive := next((one for one in warnings if one["rule"] == _NOT_DEAD), None):
        headline = text("{} can {}, but it is not dead", name, wish)
        untick = _todo(standing, {**alive, "remedy": "to evacuate it first, remove the tick that calls it dead"}, image)
        return Lead(State.YOU, headline, "Nothing has started.", (), tuple(facts), (untick,))
    detail = "Shardlift has found nothing to fix. Nothing has started."
    return Lead(State.OK, text("{} can {} now", name, wish), detail, facts=tuple(facts))


def _title(standing: Standing, found: Found) -> str:
    own = found["subject"] == standing.cluster.name
    return rich(standing.names.short(sentence(found["reason"]) if own else f"{found['subject']}: {found['reason']}."))


def _todo(standing: Standing, found: Found, image: str) -> Todo:
    url, rule = f"/clusters/{standing.cluster.id}", found["rule"]
    buttons: tuple[Button, ...] = ()
    if standing.cluster.id:  # otherwise Shardlift has only looked at the cluster
        then = urlencode({"image": image})
        if rule == "indices_backed_up" and "shardlift snapshot create" in found["remedy"]:
            buttons = (Button("Take a snapshot", f"{url}/snapshots"),)
        elif rule == "index_compatible" and image:
            buttons = (Button("Rebuild old indices", f"{url}/rebuild?{then}"),)
        elif rule == "allocation_enabled" and found["evidence"].startswith(ALLOCATION_ENABLE):
            buttons = (Button("Send this request", f"{url}/allocation?{then}", post=True),)
    request = _REQUEST.fullmatch(found["remedy"])
    remedy = "This request changes that:" if request else sentence(found["remedy"])
    words = rich(standing.names.short(f"Seen: {found['evidence']}. {remedy}"))
    return Todo(_title(standing, found), words, request[1] if request else "", buttons)


def costs(
    standing: Standing, reports: Sequence[CheckReport], node_s: float | None, *, snapshot: bool = False
) -> tuple[Fact, ...]:
    """Return what the plans of these hops need.

    `node_s`: the time of a node in the cluster's last task. `snapshot`: Shardlift takes one first.
    """
    plans = [report.plan for report in reports if report.plan is not None]
    if not plans:
        return ()
    moved = sum(report.forecast.size_bytes for report in reports if report.forecast is not None)
    nodes, most = len(standing.cluster.nodes), max(len(batch) for plan in plans for batch in plan.batches)
    canary = any(node.canary for node in plans[0].nodes)
    people = ", and the time for your approval" if canary else ""
    if node_s is not None:
        time = Fact("Time", about(sum(sum(batches_s(plan, node_s)) for plan in plans)), f"By its last upgrade{people}")
    elif standing.cluster.driver and not kind_of(standing.cluster.driver).real:
        time = Fact("Time", "Not known yet", "The first simulated node shows it")
    else:
        low_s, high_s = guess_s(sum(len(plan.batches) for plan in plans), moved)
        time = Fact("Time", between(low_s, high_s), f"A guess{people}")
    return (
        time,
        Fact(
            "Nodes that answer", f"At least {nodes - most} of {nodes}", "Clients must try another node if one is away"
        ),
        _data(standing, plans[0], reports[0].forecast, moved),
        Fact(_WAY_BACK, "Taken first", "No node stops until it is complete")
        if snapshot
        else last_snapshot(reports[0].snapshots, standing, _WAY_BACK),
    )


def _data(standing: Standing, plan: Plan, forecast: Forecast | None, moved: int) -> Fact:
    """Return how many bytes travel, and from where."""
    giving = [node for node in plan.nodes if node.leaving is not None and node.leaving.copies]
    empty = [node.name for node in plan.nodes if node.fresh_data or node.host]
    if giving:
        only_canary = len(giving) == 1 and any(node.canary for node in plan.nodes)
        source = "Only from the first node" if only_canary else f"From {count(len(giving), 'node')}"
    elif empty:
        filled = [one for one in (forecast.nodes if forecast else ()) if one.name in empty]
        moved, copies = moved + sum(one.rebuilt_bytes for one in filled), sum(one.rebuilt for one in filled)
        source = f"{standing.names.short(empty[0])} returns" if len(empty) == 1 else f"{len(empty)} nodes return"
        source += f" empty; {count(copies, 'copy is', 'copies are')} rebuilt from others" if copies else " empty"
    else:
        source = "Each node keeps its data"
    return Fact("Data to move", size(moved), source)
