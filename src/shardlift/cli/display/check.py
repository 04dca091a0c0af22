"""Rendering of check results for URLs, clusters, upgrade paths, restarts, replacements and moves."""

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, cast

from shardlift.cli.display.findings import add_findings, add_remedy
from shardlift.cli.display.forecast import Check, add_plan
from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.output import make_stdout_console
from shardlift.messages.formatting import format_names, format_release, format_size, pluralize
from shardlift.messages.quoting import command
from shardlift.messages.rebuilds import describe_new_names, describe_rollovers
from shardlift.messages.remedy import list_findings
from shardlift.summary.rebuilds import describe_missing_snapshots

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api


def render_check_report(
    report: api.CheckAnswer | api.UpgradePathReportDocument,
    cluster: str,
    *,
    reindex: bool = False,
    is_upgrade: bool = True,
) -> OutputBuffer:
    """Render the check result of a single task or of a multi-hop upgrade path.

    The output contains the verdict, findings, plan and summary facts. Set `reindex` if Shardlift will rebuild old
    indices between hops.
    """
    summary = get_check_summary(report)
    path_hops = cast("api.UpgradePathReportDocument", report)["hops"] if "hops" in report else []
    hops: Sequence[Check] = path_hops or [cast("api.CheckAnswer", report)]
    state = summary["state"] if report["ok"] or summary["state"] == "ok" else "block"
    output = OutputBuffer(make_stdout_console()).add_headline(state, format_check_verdict(summary))
    if summary["detail"]:
        add_remedy(output, summary["detail"], summary["detail_commands"], indent=2)
    for refusal in cast("api.ExistingAnswer", report)["refused"] if "refused" in report else ():
        output.text(refusal, indent=2, lead="Not read: ", hanging_indent=4)
    if report["ok"] or state != "ok":  # otherwise the verdict already reports that all nodes run the target
        action_rules = {step["rule"] for step in summary["steps"]}
        add_findings(
            output,
            (finding for hop in hops for finding in list_findings(hop)),
            cluster=cluster,
            action_rules=action_rules,
            by_timing=is_upgrade,
        )
    if "file_changes" in report:
        _add_file_changes(output, cast("api.CheckAnswer", report)["file_changes"])
    if path_hops[1:]:
        _add_upgrade_path_section(output, path_hops, cluster, reindex=reindex)
    elif path_hops and path_hops[0]["rebuild_first"]:
        _add_rebuilds(output.add_blank_line(), path_hops[0], cluster, reindex=reindex, indent=0)
    add_plan(output, hops[0], "Plan of hop 1" if path_hops[1:] else "Plan")
    output.add_blank_line().add_fields(format_summary_facts(summary)).add_blank_line()
    _add_passed_check_count(output, hops)
    if pages := dict.fromkeys(filter(None, (hop["read_first"] for hop in hops))):
        output.text(" and ".join(pages), lead="Breaking changes: ", hanging_indent=2)
    return output


def get_check_summary(report: api.CheckAnswer | api.UpgradePathReportDocument) -> api.SummaryDocument:
    assert report["summary"] is not None, "the response to a check has a summary"
    return report["summary"]


def format_check_verdict(summary: api.SummaryDocument) -> str:
    """Return a check's verdict as one sentence."""
    return f"{summary['sentence']}."


def format_summary_facts(summary: api.SummaryDocument) -> dict[str, str]:
    """Return a summary's facts as a mapping from label to text."""
    return {fact["label"]: ". ".join(filter(None, (fact["answer"], fact["why"]))) for fact in summary["facts"]}


def _add_file_changes(output: OutputBuffer, changes: Iterable[api.FileChangeDocument]) -> None:
    for change in changes:
        nodes = ", ".join(change["nodes"])
        host = change["new_host"]
        instruction = f"write this file on {host}, the new host of {nodes}" if host else f"change this file on {nodes}"
        output.add_blank_line().text(f"Shardlift will {instruction}:", style="bold")
        for line in change["diff"].splitlines():
            output.command(line)


def _add_upgrade_path_section(
    output: OutputBuffer, hops: Sequence[api.HopReportDocument], cluster: str, *, reindex: bool
) -> None:
    each = "a full-cluster restart" if hops[0]["downtime"] else "a rolling upgrade"
    output.add_blank_line().text(f"Upgrade path: {pluralize(len(hops), 'hop')}, each {each}", style="bold")
    for number, hop in enumerate(hops, 1):
        source = format_release(hop["from"])
        target = format_release(hop["to"])
        amounts = [
            f"{format_size(size)} to {verb}"
            for size, verb in ((hop["bytes_to_copy"], "move"), (hop["download_bytes"], "download"))
            if size
        ]
        rules = sorted({finding["rule"] for finding in hop["findings"] if finding["severity"] == "block"})
        blocked = [f"blocked by {format_names(rules)}"] if rules else []
        output.text("; ".join((f"{source} to {target}", *amounts, *blocked)), indent=2, lead=f"{number}  ")
        if hop["rebuild_first"]:
            _add_rebuilds(output, hop, cluster, reindex=reindex, indent=5)


def _add_rebuilds(
    output: OutputBuffer, hop: api.HopReportDocument, cluster: str, *, reindex: bool, indent: int
) -> None:
    for note in describe_hop_rebuilds(hop, reindex=reindex):
        output.text(note, indent=indent)
    if not reindex and _can_rebuild_any(hop):
        output.text("Otherwise, the upgrade waits here, and you can then run:", indent=indent)
        output.command(command("shardlift reindex {} --for {}", cluster, hop["to"]), indent=indent + 2)


def _can_rebuild_any(hop: api.HopReportDocument) -> bool:
    return len(hop["rebuild_first"]) > len(set(hop["cannot_rebuild"]))


def list_old_indices(hops: Sequence[api.HopReportDocument]) -> list[str]:
    """Return the indices whose rebuild an operator confirms together with these hops."""
    return list(dict.fromkeys(name for hop in hops for name in hop["rebuild_first"]))


def describe_hop_rebuilds(hop: api.HopReportDocument, *, reindex: bool) -> list[str]:
    """Return what an operator must know about a hop's old indices."""
    old = hop["rebuild_first"]
    manual = sorted(set(hop["cannot_rebuild"]))
    count = pluralize(len(old), "old index", "old indices")
    notes = [f"{format_release(hop['to'])} cannot open {count}: {format_names(old)}."]
    if manual:
        notes.append(f"The upgrade waits here until you resolve the warnings about {format_names(manual)}.")
    if _can_rebuild_any(hop) and not reindex:
        notes.append(f"With --reindex, Shardlift rebuilds {'the others' if manual else 'them'}.")
    elif _can_rebuild_any(hop):
        each = "each of the others" if manual else "each one"
        notes += (
            f"Shardlift first copies {each} into a new index, then deletes it. An index is read-only during its copy.",
            describe_rollovers(hop["rollovers"]),
            describe_new_names(hop["new_names"]),
            describe_missing_snapshots(hop["not_in_snapshot"]),
        )
    return list(filter(None, notes))


def _add_passed_check_count(output: OutputBuffer, hops: Sequence[Check]) -> None:
    reported_rules = {finding["rule"] for hop in hops for finding in hop["findings"]}
    if hops[0]["forecast"] and (passed := len(set(hops[0]["rules_held"]) - reported_rules)):
        other = "other " if reported_rules else ""
        output.text(f"{pluralize(passed, f'{other}check')} passed. Nothing was changed.")
