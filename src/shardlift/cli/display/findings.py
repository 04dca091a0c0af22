"""Terminal rendering of findings: the reason and rule ID, then the subjects, evidence and remedy."""

import json
import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any

from rich.cells import cell_len
from rich.text import Text

from shardlift.cli.display.layout import OutputBuffer
from shardlift.messages.formatting import collapse_findings, merge_repeated_findings
from shardlift.messages.quoting import to_printable
from shardlift.messages.remedy import split_at_commands
lazy from shardlift.model.finding import FindingTopic

_INDENT = 4
_RULE_COLUMN_MAX = 100  # any further right is hard to read
_EVIDENCE_LINES_MAX = 4
_DETAIL_LINES_MAX = 8  # no further detail starts after this many lines
_MARK_WIDTH = 2  # columns
_CODE_OR_REQUEST = re.compile(r"`(?P<code>[^`]+)`|\b(?:PUT|POST|DELETE) [\w%.,*/?=&:~-]+")
_HEADINGS: dict[str | None, str] = {
    None: "",
    "before": "Before the upgrade",
    "afterward": "Afterward",
    "information": "For information",
}
_ENGINES = ("opensearch", "elasticsearch")


def add_findings(
    output: OutputBuffer,
    findings: Iterable[Mapping[str, Any]],
    *,
    cluster: str = "",
    action_rules: Collection[str] = (),
    by_timing: bool = False,
) -> OutputBuffer:
    """Add findings to the output, blocking ones first.

    `action_rules` lists the rules whose warnings require action. `by_timing` sorts an upgrade's warnings by timing.
    """

    def get_display_state(finding_data: Mapping[str, str]) -> str:
        return (
            "needs_operator"
            if finding_data["severity"] == "warn" and finding_data["rule"] in action_rules
            else finding_data["severity"]
        )

    def get_section(finding_data: Mapping[str, str]) -> int:
        timing = finding_data.get("timing") if by_timing and finding_data["severity"] == "warn" else None
        return [*_HEADINGS].index(timing) if timing in _HEADINGS else 0

    section = 0
    merged = merge_repeated_findings(collapse_findings(findings))
    for finding in sorted(merged, key=lambda entry: (get_section(entry), get_display_state(entry))):
        if get_section(finding) != section:
            section = get_section(finding)
            output.add_blank_line().text([*_HEADINGS.values()][section], style="bold")
        _add_finding_title(
            output.add_blank_line(),
            get_display_state(finding),
            _capitalize_unless_name(finding["reason"], finding["subject"]),
            to_printable(finding["rule"]),
        )
        if finding["subject"] != cluster:
            output.text(finding["subject"], indent=_INDENT)
        _add_evidence(output, finding)
        add_remedy(
            output,
            _capitalize_unless_name(finding["remedy"], finding["subject"]),
            finding["commands"],
            indent=_INDENT,
        )
    return output.add_blank_line()


def _add_evidence(output: OutputBuffer, finding: Mapping[str, Any]) -> None:
    """Add a finding's evidence and details. A terminal shows only the start of a long warning.

    Commands, requests and configuration edits are there to be copied, so they are always shown.
    """
    has_edits = finding.get("topic") == FindingTopic.CONFIGURATION_EDITS
    can_cut = output.console.is_terminal and finding["severity"] == "warn" and not has_edits
    is_cut, hidden = False, 0
    if evidence := finding["evidence"]:
        end = len(output.lines) + _EVIDENCE_LINES_MAX
        output.text(f"Evidence: {evidence}", indent=_INDENT, style="dim")
        if is_cut := can_cut and len(output.lines) > end + 1 and not _has_command(evidence):
            del output.lines[end:]
    end = len(output.lines) + _DETAIL_LINES_MAX
    for detail in finding.get("details", ()):
        if can_cut and len(output.lines) >= end and not _has_command(detail):
            hidden += 1
        else:
            output.text(detail, indent=_INDENT, lead="- ")
    if is_cut or hidden:
        output.text(f"... see --json for {f'{hidden} more' if hidden else 'the rest'}", indent=_INDENT, style="dim")


def _has_command(text: str) -> bool:
    return any(is_command for _, is_command in split_copyable_parts(text))


def add_remedy(output: OutputBuffer, remedy: str, commands: Sequence[str], *, indent: int) -> OutputBuffer:
    """Add a remedy, with each of its commands on its own line."""
    for part, is_command in split_at_commands(remedy, commands):
        if is_command:
            output.command(part, indent=indent + 2)
        else:
            output.text(part, indent=indent)
    return output


def split_copyable_parts(remedy: str) -> Iterator[tuple[str, bool]]:
    """Split a text that has no list of commands, such as evidence, into (text, is_command) pairs."""
    done = at = 0
    while match := _CODE_OR_REQUEST.search(remedy, at):
        code = match["code"]
        at = match.end() if code else match.start() + len(match[0].rstrip(".,:"))
        if code and code.count(" ") <= 1 and not code.startswith("shardlift "):
            continue  # two words, such as `task approve`, are only a command's name
        if not code and remedy.startswith(" {", at):
            with suppress(ValueError, RecursionError):
                at = json.JSONDecoder().raw_decode(remedy, at + 1)[1]
        yield remedy[done : match.start()], False
        yield code or remedy[match.start() : at], True
        done = at
    yield remedy[done:], False


def _add_finding_title(output: OutputBuffer, state: str, reason: str, rule: str) -> None:
    """Add a finding's reason, with the rule ID right-aligned on the first line."""
    lead = Text.assemble(output.get_status_symbol(state), " ")
    if not output.console.is_terminal:
        output.text(f"{reason}  [{rule}]", lead=lead)
        return
    width = output.width
    first = len(output.lines)
    edge = min(width, _RULE_COLUMN_MAX) - cell_len(rule)
    output.width = edge - _MARK_WIDTH
    output.text(reason, lead=lead, style="" if state == "warn" else "bold")
    output.width, line = width, output.lines[first]
    if line.cell_len + _MARK_WIDTH <= edge:
        line.append(" " * (edge - line.cell_len)).append(rule, "dim")
    else:
        output.text(rule, indent=_INDENT, style="dim")


def _capitalize_unless_name(text: str, subject: str) -> str:
    """Capitalize the text, unless it starts with an identifier such as a node or engine name."""
    first = text.partition(" ")[0]
    is_name = not first.rstrip(",:;").isalpha() or first in _ENGINES or first in subject.split(", ")
    return text if is_name else text[:1].upper() + text[1:]
