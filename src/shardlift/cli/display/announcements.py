"""The warnings and finished stages of a request. Each is printed once, as soon as any response contains it."""

from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from shardlift.cli.connection.session import Session
from shardlift.cli.display.findings import add_findings
from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.output import make_stderr_console, print_notice
from shardlift.cli.display.screen import can_redraw, print_log_line
from shardlift.messages.formatting import collapse_findings, merge_repeated_findings, pluralize, remove_count
from shardlift.model.finding import Severity
from shardlift.model.host_report import RehearsalResult
from shardlift.model.stages import SNAPSHOT_STAGE, Stage
from shardlift.model.task import SCRIPT_MUST_REJECT

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api

FindingDocument = Mapping[str, Any]
_STAGE_STATES = {RehearsalResult.PASSED: "ok", RehearsalResult.INCONCLUSIVE: "warn", RehearsalResult.FAILED: "trouble"}
type _CheckOrStart = (
    api.UpgradeCheckAnswer
    | api.GroupCheckDocument
    | api.StartedTaskDocument
    | api.StartedPathDocument
    | api.StartedGroupDocument
)


def select_new_warnings(session: Session, findings: Iterable[FindingDocument]) -> list[FindingDocument]:
    """Return the warnings that this command has not shown yet, and remember them as shown.

    Evidence, counts and lists of indices change between two checks. So a known warning is shown again only if it has
    both another first subject and another remedy, or if its remedy has become due in a later hop.
    """
    warnings = collapse_findings(finding for finding in findings if finding["severity"] == Severity.WARN)
    new = [warning for warning in warnings if session.shown_warnings.isdisjoint(_list_keys(warning))]
    session.shown_warnings.update(key for warning in warnings for key in _list_keys(warning))
    return new


def _list_keys(finding: FindingDocument) -> list[tuple[str, ...]]:
    kind = finding["rule"], remove_count(finding["reason"]), finding.get("timing", "")
    return [(*kind, finding["subject"].partition(", ")[0]), (*kind, finding["remedy"])]


def announce_warnings(
    session: Session, findings: Iterable[FindingDocument], cluster: str, *, is_upgrade: bool = True
) -> list[FindingDocument]:
    """Print and return the new warnings of a task. Those of an upgrade are sorted by when they are due."""
    more = "more " if session.shown_warnings else ""
    if new := select_new_warnings(session, findings):
        count = pluralize(len(merge_repeated_findings(new)), f"{more}warning")
        output = OutputBuffer(make_stderr_console()).text(f"{count}:", style="bold")
        add_findings(output, new, cluster=cluster, by_timing=is_upgrade).print()
    return new


def announce_snapshot_warnings(session: Session, response: _CheckOrStart) -> bool:
    """Warn about clusters without a snapshot, and return whether there is one."""
    return announce_notices(session, response["snapshot_warnings"])


def announce_recovery_warnings(
    session: Session, plans: Iterable[api.PlanDocument | None], policy: Mapping[str, Any]
) -> bool:
    """Warn about the risks in returning to the old version before the task does, and return whether there are any."""
    warnings: list[str] = []
    for plan in filter(None, plans):
        has_canary = any(node["canary"] for batch in plan["batches"] for node in batch)
        warnings += plan["warnings"] if has_canary or plan["downtime"] else ()
        warnings += [SCRIPT_MUST_REJECT] if has_canary and policy.get("host_command") else ()
    return announce_notices(session, warnings)


def announce_notices(session: Session, warnings: Sequence[str]) -> bool:
    """Print each one-line warning that this command has not shown yet, and return whether there are any."""
    for warning in warnings:
        if warning not in session.shown_notices:
            session.shown_notices.add(warning)
            print_notice(warning, lead="warning: ")
    return bool(warnings)


def announce_stages(session: Session, stages: Iterable[Mapping[str, Any]]) -> None:
    """Print one line for each newly finished stage."""
    for stage in Stage.from_dicts(stages):
        line = str(stage)
        if line not in session.shown_stages:
            session.shown_stages.add(line)
            if can_redraw():
                output = OutputBuffer(make_stderr_console())
                output.text(line, lead=output.get_status_symbol(_STAGE_STATES[stage.result]) + " ").print()
            else:
                print_log_line(line)


def announce_task(session: Session, task: api.TaskDocument, cluster: str) -> None:
    """Print what remains to be said about a task that has just started. The next hop has its own stages."""
    announce_stages(session, task["stage_results"])
    session.shown_stages = {line for line in session.shown_stages if line.startswith(SNAPSHOT_STAGE)}  # never alike
    announce_warnings(session, task["findings"], cluster)


def announce_progress(session: Session, cluster: str, progress: api.ActivityList) -> None:
    """Print the stages and warnings of a request that has no response yet."""
    announce_stages(session, progress["stage_results"])
    announce_warnings(session, progress["findings"], cluster)
