"""The rule about the rehearsal of a restart."""

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import replace

from shardlift.messages.formatting import format_names
from shardlift.model import Finding, HostReport, Rehearsal, TaskKind
from shardlift.model.host_report import RehearsalResult
from shardlift.planning.rules.rule_input import RuleInput, predicts_failed_start, predicts_harm, warns
from shardlift.planning.rules.scope import RuleStage, has_rehearsal, rule

_CHECK_AGAIN = "fix the cause and check again, or monitor the first start closely"


@rule(
    RuleStage.PLAN | RuleStage.HOSTS,
    kinds=(TaskKind.REBOOTING,),
    verified_if=has_rehearsal,
    ignorable="a failed rehearsal",
)
def node_restarts(rule_input: RuleInput) -> Iterator[Finding]:
    """With host access: before a restart, a sandboxed copy of each node starts with its current files and metadata.

    This finds a misspelled setting, an unreadable keystore or an invalid index setting while all nodes are still
    running. The rule only warns if the rehearsal is inconclusive, or if the real start may end differently. A node that
    is down is not rehearsed. See `shardlift docs hosts#restart-rehearsal`.
    """
    nodes = defaultdict[Finding, list[str]](list)
    for node in rule_input.nodes_to_stop:
        host = rule_input.hosts.get(node.name)
        if host is None or host.rehearsal is None or node in rule_input.nodes_to_repair:
            continue
        if finding := _check_rehearsal(host, host.rehearsal, rule_input):
            nodes[finding].append(node.name)
    for finding, names in nodes.items():
        yield replace(finding, subject=format_names(names))


def _check_rehearsal(host: HostReport, rehearsal: Rehearsal, rule_input: RuleInput) -> Finding | None:
    if rehearsal.result is RehearsalResult.PASSED:
        return None
    if rehearsal.result is RehearsalResult.INCONCLUSIVE:
        how = "with its metadata" if rehearsal.starts and rehearsal.unchecked_reason else "again"
        reason = f"the rehearsal could not verify that the node will start {how}"
        return warns(reason=reason, evidence=rehearsal.problem, remedy=_CHECK_AGAIN)
    if doubt := _find_doubt(host, rehearsal):
        return warns(reason=f"the rehearsal failed, but {doubt}", evidence=rehearsal.cause, remedy=_CHECK_AGAIN)
    has_host_work = host.has_operator_script or rule_input.reboots  # then the start is less certain to fail
    report = predicts_harm if has_host_work else predicts_failed_start
    if rehearsal.refuses_metadata:
        return report(
            reason="the node would not start again: it cannot load its metadata",
            evidence=rehearsal.cause,
            remedy="keep the node running. Fix the problem that the engine reports, or upgrade to a release that "
            "accepts the metadata",
        )
    changed = format_names(host.files_changed_since_start)
    return report(
        reason="the node would not start again: its rehearsal failed",
        evidence=rehearsal.cause,
        remedy=f"fix the cause{changed and f' (changed since its last start: {changed})'}, and try again",
    )


def _find_doubt(host: HostReport, rehearsal: Rehearsal) -> str:
    """Return why the node might start although its copy did not, or an empty string."""
    if rehearsal.tls_failed:  # `node_can_start` blocks for an expired transport certificate
        return "only because of a certificate, which the node may not need to rejoin"
    if rehearsal.refuses_metadata:  # an empty copy has started, so neither the sandbox nor a file is the cause
        return ""
    if host.has_operator_script:
        return "your script may fix the cause"
    if not (host.files_changed_since_start or host.password.has_vendor_command or host.installed.kind == "compose"):
        return "no file has changed since the last start, and the sandbox omits the unit's own commands"
    return ""
