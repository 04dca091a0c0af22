"""Check verdicts: whether a task can start, and what to fix first."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from typing import Any

from shardlift.admission.checks.reports import CheckReport
from shardlift.hosts.kinds import get_cluster_type
from shardlift.messages.formatting import collapse_findings, merge_repeated_findings
from shardlift.messages.quoting import command
from shardlift.messages.remedy import advise, read_remedy
from shardlift.model import Cluster, Finding, Image, Severity
from shardlift.model.finding import FindingTag
from shardlift.model.requests import Move, ReplaceRequest, RestartRequest
from shardlift.model.values import parse_comma_list
from shardlift.planning.recovery_method import RecoveryMethod
from shardlift.planning.rules.comparisons import comparison_passed
from shardlift.service.clusters.url_check import UrlCheckReport, detect_ongoing_restart
from shardlift.summary.data import ActionKind, Fact, Step, Summary, SummaryAction, SummaryState
from shardlift.summary.estimates import DOWNTIME, describe_end_of_life, estimate_plan_costs
from shardlift.summary.facts import describe_last_snapshot
from shardlift.summary.recovery_options import describe_recovery_options
from shardlift.summary.wording import (
    as_advice,
    as_message,
    format_count,
    format_engine_version,
    format_node_list,
    join_text,
    text,
    to_sentence,
)

_DETAILS_SHOWN = 6
_NOT_DEAD = "dead_node_is_down"  # a warning that is part of the verdict
NODE_DOWN = "nodes_present"  # also part of the verdict
_NOT_STARTED = "Nothing was started."
_TOO_SMALL = as_message(
    advise("The cluster is too small to stay available while a node is down. Use --downtime, or add nodes.")
)

FindingDict = Mapping[str, Any]


def build_upgrade_verdict(
    cluster: Cluster,
    final_target: Image,
    hops: Sequence[CheckReport],
    now: datetime,
    cost_facts: Sequence[Fact],
    *,
    named: bool = True,
    causes: Mapping[str, str] | None = None,
) -> Summary:
    """Build the verdict for an upgrade to the image `final_target` from the check reports of its hops.

    `cost_facts`: the result of `estimate_plan_costs`.
    `named`: whether the operator chose the target explicitly.
    `causes`: the failure cause of each node in the last task.
    """
    target = format_engine_version(final_target.engine, final_target.version)
    remaining = sum(node.image_id != final_target.id for node in cluster.nodes)
    if not remaining or not (named or hops[0].plan or hops[0].findings):
        headline = "All nodes of {} already run {}" if named else "{} is up to date with {}"
        detail = "" if named else "There is no known newer version within one upgrade."
        return Summary(
            SummaryState.OK, text(headline, cluster.name, target), detail, facts=describe_end_of_life(cluster, now)
        )
    intent = describe_upgrade_request(final_target, len(hops), downtime=hops[0].downtime)
    findings = [finding for hop in hops for finding in hop.findings]
    facts = (
        *cost_facts,
        *describe_recovery_options(cluster, hops, now),
        *describe_end_of_life(cluster, now),
    )
    summary = build_check_verdict(cluster, intent, findings, facts, final_target.reference)
    if not any(hop.blocking for hop in hops):
        summary = _add_repair_warning(summary, cluster, intent, hops[0], causes or {})
    if remaining < len(cluster.nodes):
        verb = "remains" if remaining == 1 else "remain"
        note = f"It is partially upgraded: {remaining} of {len(cluster.nodes)} nodes {verb}."
    else:
        note = "" if named else f"{final_target.version} is the latest version within one upgrade."
    if manual := {finding.subject for finding in findings if finding.tag is FindingTag.PATH_WILL_WAIT}:
        old = format_count(len(manual), "old index", "old indices")
        note = join_text((note, f"Shardlift cannot rebuild {old}, so the upgrade will wait for you."))
    if len(hops) > 1 and hops[0].recovery_method is RecoveryMethod.ROLLBACK:
        finalize = command("shardlift task finalize {}", cluster.name)
        note = join_text((note, as_message(f"After each hop, the upgrade waits until you run `{finalize}`")))
        summary = replace(summary, detail_commands=(finalize,))
    return replace(summary, detail=join_text((summary.detail, note)))


def describe_upgrade_request(target: Image, hops: int = 1, *, downtime: bool = False) -> str:
    """Describe an upgrade as a verb phrase that completes "The cluster can ..."."""
    several = f" in {hops} hops" if hops > 1 else ""
    return (
        "be upgraded to "
        f"{format_engine_version(target.engine, target.version)}{several}{' with a full-cluster restart' * downtime}"
    )


def build_move_verdict(
    cluster: Cluster, request: Move, report: CheckReport, now: datetime, cost_facts: Sequence[Fact]
) -> Summary:
    """Build the verdict for a restart, replacement or zone change. The cost facts come from `estimate_plan_costs`."""
    intent = describe_move_request(cluster, request, len(report.plan.nodes) if report.plan else 0)
    if request.policy.downtime and (request.policy.script or request.policy.reboot):
        suffix = f"; excluding the time for the {'reboot' if request.policy.reboot else 'script'}"
        cost_facts = [replace(fact, why=fact.why + suffix) if fact.label == DOWNTIME else fact for fact in cost_facts]
    summary = build_check_verdict(
        cluster, intent, report.findings, (*cost_facts, describe_last_snapshot(report.snapshots, now))
    )
    return summary if isinstance(request, ReplaceRequest) else _add_repair_warning(summary, cluster, intent, report, {})


def describe_move_request(cluster: Cluster, request: Move, nodes: int = 0) -> str:
    """Describe a request as a verb phrase that completes "The cluster can ...".

    `nodes` is the number of nodes in the plan, or 0 if there is no plan.
    """
    which = format_count(nodes, "node") if nodes else "these nodes"
    if isinstance(request, ReplaceRequest):
        name = next((node.name for node in cluster.nodes if request.node in {node.id, node.name}), request.node)
        return text("replace {}", format_node_list([name]))
    if isinstance(request, RestartRequest):
        return f"restart {which}{' with a full-cluster restart' if request.policy.downtime else ''}"
    return text("move {} from {} to {}", which, _format_zones(request.source), _format_zones(request.target))


def _format_zones(names: str) -> str:
    zones = list(dict.fromkeys(parse_comma_list(names)))
    noun = "zone " if len(zones) == 1 else "zones "
    return text("{}{}", "" if names.lower().startswith("zone") else noun, format_node_list(zones))


def build_url_check_verdict(report: UrlCheckReport, *, named: bool = True) -> Summary:
    """Build the verdict for a cluster that was checked by URL.

    Set `named` if the operator chose the target version explicitly.
    """
    cluster = report.cluster
    range_s = None if report.low_s is None or report.high_s is None else (report.low_s, report.high_s)
    cost_facts = estimate_plan_costs(cluster, [report.check], None, range_s)
    summary = build_upgrade_verdict(
        cluster, report.image, [report.check], report.observation.at, cost_facts, named=named
    )
    if all(node.image_id == report.image.id for node in cluster.nodes):
        return summary
    if (restart := detect_ongoing_restart(report.observation)) is not None:
        headline = text("The nodes of {} appear to be restarting: {}", cluster.name, restart)
        remedy = "Wait until all nodes have rejoined and shard allocation is enabled, then check again."
        detail = f"{remedy} If no restart is in progress, fix the following issues."
        return Summary(SummaryState.NEEDS_OPERATOR, headline, detail, steps=summary.steps)
    if report.check.blocking and report.denied_requests:
        headline = text("Shardlift cannot check {}: the account lacks a privilege", cluster.name)
        role = command("shardlift cluster role {}", cluster.engine)
        detail = as_message(f"Grant the account the role that this command prints, then check again: `{role}`")
        return Summary(SummaryState.NEEDS_OPERATOR, headline, detail, steps=summary.steps, detail_commands=(role,))
    return summary


def build_url_upgrade_path_verdict(report: UrlCheckReport) -> Summary:
    """Build the verdict for the upgrade path of a cluster that was checked by URL."""
    assert report.path is not None, "checked by the caller"
    checks = [hop.check for hop in report.path.hops]
    return build_upgrade_verdict(
        report.cluster, report.image, checks, report.observation.at, estimate_plan_costs(report.cluster, checks, None)
    )


def build_check_verdict(
    cluster: Cluster, intent: str, findings: Iterable[Finding], facts: Sequence[Fact], image: str = ""
) -> Summary:
    """Build a verdict from a check's findings.

    `intent` is a verb phrase that completes "The cluster can ...". `image` is the target of an upgrade.
    """
    blocks, host_issues, warnings = classify_findings(cluster, findings)
    name = cluster.name
    steps = tuple(_build_finding_step(cluster, finding, image) for finding in blocks or host_issues)
    if any(finding["tag"] == FindingTag.TARGET_IMPOSSIBLE for finding in blocks):
        return Summary(SummaryState.NEEDS_OPERATOR, text("{} cannot {}", name, intent), _NOT_STARTED, steps=steps)
    if blocks:
        headline = text("{} cannot {} yet. Fix {} first", name, intent, format_count(len(blocks), "issue"))
        small = any(finding["tag"] == FindingTag.DOWNTIME_POSSIBLE for finding in blocks)
        return Summary(
            SummaryState.NEEDS_OPERATOR,
            headline,
            join_text((_TOO_SMALL if small else "", _NOT_STARTED)),
            (),
            tuple(facts),
            steps,
        )
    if host_issues:
        headline = text("{} can {} after you fix {}", name, intent, format_count(len(host_issues), "host issue"))
        detail = f"Otherwise a node will fail to start. {_NOT_STARTED}"
        return Summary(SummaryState.NEEDS_OPERATOR, headline, detail, (), tuple(facts), steps)
    return _build_unblocked_verdict(cluster, intent, warnings, facts, image)


def _build_unblocked_verdict(
    cluster: Cluster, intent: str, warnings: Sequence[FindingDict], facts: Sequence[Fact], image: str
) -> Summary:
    name = cluster.name
    if ignored := [finding for finding in warnings if finding["is_ignored"]]:
        headline = text(
            "{} can {}, but the request ignores {}", name, intent, format_count(len(ignored), "blocking issue")
        )
        detail = f"Continue only if you know that {'these findings are' if ignored[1:] else 'this finding is'} wrong."
        steps = tuple(_build_finding_step(cluster, finding, image) for finding in ignored)
        return Summary(SummaryState.NEEDS_OPERATOR, headline, f"{detail} {_NOT_STARTED}", (), tuple(facts), steps)
    if alive := next((finding for finding in warnings if finding["rule"] == _NOT_DEAD), None):
        headline = text("{} can {}, but the node is still running", name, intent)
        step = _build_finding_step(cluster, {**alive, "remedy": "to evacuate it first, do not mark it as dead"}, image)
        return Summary(SummaryState.NEEDS_OPERATOR, headline, _NOT_STARTED, (), tuple(facts), (step,))
    if any(finding["rule"] == comparison_passed.id for finding in warnings):
        headline = text("{} can {}, but its comparison failed", name, intent)
        detail = f"The upgrade may break your application. {_NOT_STARTED}"
        return Summary(SummaryState.NEEDS_OPERATOR, headline, detail, facts=tuple(facts))
    detail = f"No blocking issues were found. {_NOT_STARTED}"
    return Summary(SummaryState.OK, text("{} can {} now", name, intent), detail, facts=tuple(facts))


def _add_repair_warning(
    summary: Summary, cluster: Cluster, intent: str, report: CheckReport, causes: Mapping[str, str]
) -> Summary:
    """Add a warning to the verdict if the plan starts by repairing nodes that are down.

    The problem that stopped those nodes may still exist, so the operator is told to fix it first.
    """
    nodes = report.plan.nodes if report.plan else ()
    down = [node.name for node in nodes if node.repair]
    if not down:
        return summary
    cause = next((causes[name] for name in down if name in causes), "")
    others = len(nodes) - len(down)
    verb, them = ("is", "it") if len(down) == 1 else ("are", "them")
    headline = text(
        "{} can {}, but {} {} down{}",
        cluster.name,
        intent,
        format_node_list(down),
        verb,
        cause and f": {cause.rstrip('.')}",
    )
    follow = f", followed by {format_count(others, 'other node')}" if others else ""
    detail = f"Fix {'that' if cause else 'the'} cause first. Shardlift then repairs {them}{follow}. {_NOT_STARTED}"
    steps = (
        _build_finding_step(cluster, finding, "")
        for finding in classify_findings(cluster, report.findings)[2]
        if finding["rule"] == NODE_DOWN
    )
    return replace(
        summary, state=SummaryState.NEEDS_OPERATOR, sentence=headline, detail=detail, steps=(*steps, *summary.steps)
    )


def classify_findings(
    cluster: Cluster, findings: Iterable[Finding]
) -> tuple[list[FindingDict], list[FindingDict], list[FindingDict]]:
    """Split findings into blocking issues, host issues and other warnings, merging duplicates."""
    tagged = (
        finding.as_dict() | {"tag": finding.tag or "", "is_ignored": bool(finding.ignored_as)} for finding in findings
    )
    merged = merge_repeated_findings(collapse_findings(tagged, "the JSON output of this check"))
    by_hand = (
        not cluster.driver or get_cluster_type(cluster.driver).by_hand
    )  # otherwise Shardlift fixes host issues itself
    warnings = [finding for finding in merged if finding["severity"] == Severity.WARN]
    host_issues = [finding for finding in warnings if by_hand and finding["tag"] == FindingTag.NODE_WOULD_NOT_START]
    blocks = [finding for finding in merged if finding["severity"] == Severity.BLOCK]
    return blocks, host_issues, [finding for finding in warnings if finding not in host_issues]


def list_other_warnings(cluster: Cluster, findings: Iterable[Finding]) -> list[tuple[str, FindingDict]]:
    """Return the warnings that the verdict does not cover, each with its title."""
    blocks, host_issues, warnings = classify_findings(cluster, findings)
    shows_ignored = not (blocks or host_issues)
    return [
        (_format_finding_title(cluster, finding), finding)
        for finding in warnings
        if finding["rule"] not in {_NOT_DEAD, NODE_DOWN} and not (finding["is_ignored"] and shows_ignored)
    ]


def _format_finding_title(cluster: Cluster, finding: FindingDict) -> str:
    is_cluster_wide = finding["subject"] == cluster.name
    return as_message(
        to_sentence(finding["reason"]) if is_cluster_wide else f"{finding['subject']}: {finding['reason']}."
    )


def _build_finding_step(cluster: Cluster, finding: FindingDict, image: str) -> Step:
    commands = tuple(finding["commands"])
    request = finding["remedy"] if commands == (finding["remedy"],) else ""
    remedy = "To fix it, send this request:" if request else as_advice(read_remedy(finding))
    listed = "; ".join(finding.get("details", ())[:_DETAILS_SHOWN])
    detail = join_text((as_message(f"Evidence: {finding['evidence']}{listed and f': {listed}'}."), remedy))
    action = (
        _find_remedy_action(cluster, finding, image) if cluster.id else None
    )  # a cluster that was checked by URL has no ID
    actions = (action,) if action else ()
    return Step(
        _format_finding_title(cluster, finding), detail, request, actions, finding["rule"], () if request else commands
    )


def _find_remedy_action(cluster: Cluster, finding: FindingDict, image: str) -> SummaryAction | None:
    if finding["tag"] == FindingTag.SNAPSHOT_POSSIBLE:
        cli_command = command("shardlift snapshot create {}", cluster.name)
        return SummaryAction(ActionKind.TAKE_SNAPSHOT, "Take a snapshot", cli_command, cluster_id=cluster.id)
    if finding["tag"] == FindingTag.ALLOCATION_CAN_BE_ENABLED:
        return SummaryAction(ActionKind.ENABLE_ALLOCATION, "Send this request", cluster_id=cluster.id, image=image)
    if finding["rule"] == "index_compatible" and image:
        cli_command = command("shardlift reindex {} --for {}", cluster.name, image)
        return SummaryAction(
            ActionKind.REBUILD_INDICES, "Rebuild old indices", cli_command, cluster_id=cluster.id, image=image
        )
    return None
