"""Check verdicts: whether a task can start, and what to fix first."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from typing import Any

from shardlift.hosts.kinds import kind_of
from shardlift.model import Cluster, Finding, Image, Severity
from shardlift.model.finding import FindingTag
from shardlift.model.requests import Move, ReplaceRequest, RestartRequest
from shardlift.model.values import listed
from shardlift.planning.way_back import WayBack
from shardlift.service.clusters.existing import ExistingReport, restart_under_way
from shardlift.summary.costs import DOWNTIME, costs, support
from shardlift.summary.data import Action, ActionKind, Fact, State, Step, Summary
from shardlift.summary.facts import last_snapshot
from shardlift.summary.way_back import way_back
from shardlift.summary.wording import count, joined, message, release, sentence, some, text
from shardlift.text.printed import command
from shardlift.text.readable import folded, merge_repeats
from shardlift.work.checking.reports import CheckReport

_NOT_DEAD = "dead_node_is_down"  # a warning that is part of the verdict
NODE_DOWN = "nodes_present"  # also part of the verdict
_NOT_BEGUN = "Nothing was started."
_TOO_SMALL = "The cluster is too small to stay available while a node is down. Use --downtime, or add nodes. "

Found = Mapping[str, Any]


def upgrade_verdict(
    cluster: Cluster,
    goal: Image,
    hops: Sequence[CheckReport],
    now: datetime,
    needs: Sequence[Fact],
    *,
    snapshot: bool = False,
    named: bool = True,
    causes: Mapping[str, str] | None = None,
) -> Summary:
    """Build the verdict for an upgrade to `goal` from the checks of its hops.

    The cost facts come from `costs`.
    `snapshot`: Shardlift takes a snapshot first.
    `named`: the operator chose the target explicitly.
    `causes`: the failure cause of each node in the last task.
    """
    there, left = release(goal.engine, goal.version), sum(node.image_id != goal.id for node in cluster.nodes)
    if not left or not (named or hops[0].plan or hops[0].findings):
        said = "All nodes of {} already run {}" if named else "{} is up to date with {}"
        detail = "" if named else "There is no known newer version within one upgrade."
        return Summary(State.OK, text(said, cluster.name, there), detail, facts=support(cluster, now))
    wish = upgrade_wish(goal, len(hops), downtime=hops[0].downtime)
    findings = [one for hop in hops for one in hop.findings]
    facts = (*needs, *way_back(cluster, hops, now, snapshot=snapshot), *support(cluster, now))
    found = verdict(cluster, wish, findings, facts, goal.reference)
    if not any(hop.blocking for hop in hops):
        found = _with_repairs(found, cluster, wish, hops[0], causes or {})
    if left < len(cluster.nodes):
        more = f"It is partially upgraded: {left} of {len(cluster.nodes)} nodes remain."
    else:
        more = "" if named else f"{goal.version} is the latest version within one upgrade."
    if len(hops) > 1 and hops[0].way_back is WayBack.ROLLBACK:
        finalize = command("shardlift task finalize {}", cluster.name)
        more = joined((more, message(f"After each hop, the upgrade waits until you run `{finalize}`")))
        found = replace(found, detail_commands=(finalize,))
    return replace(found, detail=joined((found.detail, more)))


def upgrade_wish(goal: Image, hops: int = 1, *, downtime: bool = False) -> str:
    """Describe an upgrade as a verb phrase that completes "The cluster can ..."."""
    several = f" in {hops} hops" if hops > 1 else ""
    return f"be upgraded to {release(goal.engine, goal.version)}{several}{' with a full-cluster restart' * downtime}"


def move_verdict(cluster: Cluster, request: Move, report: CheckReport, now: datetime, needs: Sequence[Fact]) -> Summary:
    """Build the verdict for a restart, replacement or zone change. The cost facts come from `costs`."""
    wish = move_wish(cluster, request, len(report.plan.nodes) if report.plan else 0)
    if request.policy.downtime and (request.policy.script or request.policy.reboot):
        more = f"; excluding the time for the {'reboot' if request.policy.reboot else 'script'}"
        needs = [replace(one, why=one.why + more) if one.label == DOWNTIME else one for one in needs]
    found = verdict(cluster, wish, report.findings, (*needs, last_snapshot(report.snapshots, now)))
    return found if isinstance(request, ReplaceRequest) else _with_repairs(found, cluster, wish, report, {})


def move_wish(cluster: Cluster, request: Move, nodes: int = 0) -> str:
    """Describe a request as a verb phrase that completes "The cluster can ...". `nodes` is the plan's size, if any."""
    which = count(nodes, "node") if nodes else "these nodes"
    if isinstance(request, ReplaceRequest):
        name = next((node.name for node in cluster.nodes if request.node in {node.id, node.name}), request.node)
        return text("replace {}", some([name]))
    if isinstance(request, RestartRequest):
        return f"restart {which}{' with a full-cluster restart' if request.policy.downtime else ''}"
    return text("move {} from {} to {}", which, _zones(request.source), _zones(request.target))


def _zones(names: str) -> str:
    zones = listed(names)
    word = "zone " if len(zones) == 1 else "zones "
    return text("{}{}", "" if names.lower().startswith("zone") else word, some(zones))


def existing_verdict(report: ExistingReport, *, named: bool = True) -> Summary:
    """Build the verdict for a cluster that was checked by URL. `named` is as in `upgrade_verdict`."""
    cluster = report.cluster
    range_s = None if report.low_s is None or report.high_s is None else (report.low_s, report.high_s)
    needs = costs(cluster, [report.check], None, range_s)
    found = upgrade_verdict(cluster, report.image, [report.check], report.seen.at, needs, named=named)
    if all(node.image_id == report.image.id for node in cluster.nodes):
        return found
    if (restart := restart_under_way(report.seen)) is not None:
        said = text("The nodes of {} appear to be restarting: {}", cluster.name, restart)
        remedy = "Wait until all nodes have rejoined and shard allocation is enabled, then check again."
        detail = f"{remedy} If no restart is in progress, fix the following issues."
        return Summary(State.NEEDS_OPERATOR, said, detail, steps=found.steps)
    if report.check.blocking and report.refused:
        said = text("Shardlift cannot check {}: the account lacks a privilege", cluster.name)
        role = command("shardlift cluster role {}", cluster.engine)
        detail = message(f"Grant the account the role that this command prints, then check again: `{role}`")
        return Summary(State.NEEDS_OPERATOR, said, detail, steps=found.steps, detail_commands=(role,))
    return found


def path_verdict(report: ExistingReport) -> Summary:
    """Build the verdict for the upgrade path of a cluster that was checked by URL."""
    assert report.path is not None, "the caller has checked that"
    checks = [hop.check for hop in report.path.hops]
    return upgrade_verdict(report.cluster, report.image, checks, report.seen.at, costs(report.cluster, checks, None))


def verdict(
    cluster: Cluster, wish: str, findings: Iterable[Finding], facts: Sequence[Fact], image: str = ""
) -> Summary:
    """Build a verdict from a check's findings.

    `wish` is a verb phrase that completes "The cluster can ...". `image` is the target of an upgrade.
    """
    blocks, to_mind, warnings = sorted_out(cluster, findings)
    name, steps = cluster.name, tuple(_step(cluster, one, image) for one in blocks or to_mind)
    if blocks:
        said = text("{} cannot {} yet. Fix {} first", name, wish, count(len(blocks), "issue"))
        small = any(one["tag"] == FindingTag.DOWNTIME_POSSIBLE for one in blocks)
        return Summary(State.NEEDS_OPERATOR, said, _TOO_SMALL * small + _NOT_BEGUN, (), tuple(facts), steps)
    if to_mind:
        said = text("{} can {} after you fix {}", name, wish, count(len(to_mind), "host issue"))
        detail = f"Otherwise a node will fail to start. {_NOT_BEGUN}"
        return Summary(State.NEEDS_OPERATOR, said, detail, (), tuple(facts), steps)
    if alive := next((one for one in warnings if one["rule"] == _NOT_DEAD), None):
        said = text("{} can {}, but the node is still running", name, wish)
        step = _step(cluster, {**alive, "remedy": "to evacuate it first, do not mark it as dead"}, image)
        return Summary(State.NEEDS_OPERATOR, said, _NOT_BEGUN, (), tuple(facts), (step,))
    detail = f"No blocking issues were found. {_NOT_BEGUN}"
    return Summary(State.OK, text("{} can {} now", name, wish), detail, facts=tuple(facts))


def _with_repairs(
    found: Summary, cluster: Cluster, wish: str, report: CheckReport, causes: Mapping[str, str]
) -> Summary:
    """Amend the verdict if the plan first repairs nodes that are down, since their failure cause may persist."""
    nodes = report.plan.nodes if report.plan else ()
    down = [node.name for node in nodes if node.repair]
    if not down:
        return found
    cause, others = next((causes[name] for name in down if name in causes), ""), len(nodes) - len(down)
    verb, them = ("is", "it") if len(down) == 1 else ("are", "them")
    said = text("{} can {}, but {} {} down{}", cluster.name, wish, some(down), verb, cause and f": {cause.rstrip('.')}")
    follow = f", followed by {count(others, 'other node')}" if others else ""
    detail = f"Fix {'that' if cause else 'the'} cause first. Shardlift then repairs {them}{follow}. {_NOT_BEGUN}"
    steps = (_step(cluster, one, "") for one in sorted_out(cluster, report.findings)[2] if one["rule"] == NODE_DOWN)
    return replace(found, state=State.NEEDS_OPERATOR, sentence=said, detail=detail, steps=(*steps, *found.steps))


def sorted_out(cluster: Cluster, findings: Iterable[Finding]) -> tuple[list[Found], list[Found], list[Found]]:
    """Split findings into blocking issues, host issues and other warnings, merging duplicates."""
    tagged = ({**one.as_dict(), "tag": one.tag or ""} for one in findings)
    found = merge_repeats(folded(tagged, "`shardlift check --json`"))
    by_hand = not cluster.driver or kind_of(cluster.driver).by_hand  # otherwise Shardlift fixes host issues itself
    warnings = [one for one in found if one["severity"] == Severity.WARN]
    to_mind = [one for one in warnings if by_hand and one["tag"] == FindingTag.NODE_WOULD_NOT_START]
    blocks = [one for one in found if one["severity"] == Severity.BLOCK]
    return blocks, to_mind, [one for one in warnings if one not in to_mind]


def to_know(cluster: Cluster, findings: Iterable[Finding]) -> list[tuple[str, Found]]:
    """Return the warnings that the verdict does not cover, each with its title."""
    warnings = sorted_out(cluster, findings)[2]
    return [(_title(cluster, one), one) for one in warnings if one["rule"] not in {_NOT_DEAD, NODE_DOWN}]


def _title(cluster: Cluster, found: Found) -> str:
    own = found["subject"] == cluster.name
    return message(sentence(found["reason"]) if own else f"{found['subject']}: {found['reason']}.")


def _step(cluster: Cluster, found: Found, image: str) -> Step:
    commands = tuple(found["commands"])
    request = found["remedy"] if commands == (found["remedy"],) else ""
    remedy = "To fix it, send this request:" if request else sentence(found["remedy"])
    words = message(f"Evidence: {found['evidence']}. {remedy}")
    action = _action(cluster, found, image) if cluster.id else None  # a cluster that was checked by URL has no ID
    actions = (action,) if action else ()
    return Step(_title(cluster, found), words, request, actions, found["rule"], () if request else commands)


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
