"""Terminal rendering of findings: the reason and rule ID, then the subjects, evidence and remedy."""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any

from rich.cells import cell_len
from rich.text import Text

from shardlift.cli.display.layout import Sheet
from shardlift.text.printed import printable
from shardlift.text.readable import folded, merge_repeats
from shardlift.text.remedy import split_at_commands

_INDENT = 4
_RULE_COLUMN_MAX = 100  # any further right is hard to read
_MARK = 2  # columns
_CODE_OR_REQUEST = re.compile(r"`(?P<code>[^`]+)`|\b(?:PUT|POST|DELETE) [\w%.,*/?=&:~-]+")
_ENGINES = ("opensearch", "elasticsearch")


def add_findings(
    sheet: Sheet, findings: Iterable[Mapping[str, Any]], *, cluster: str = "", to_mind: Collection[str] = ()
) -> Sheet:
    """Add findings to the output, blocking ones first. `to_mind` lists the rules whose warnings require action."""

    def state(found: Mapping[str, str]) -> str:
        return "needs_operator" if found["severity"] == "warn" and found["rule"] in to_mind else found["severity"]

    for found in sorted(merge_repeats(folded(findings)), key=state):  # block, needs_operator, warn
        _title(sheet.blank(), state(found), _capital(found["reason"], found["subject"]), printable(found["rule"]))
        if found["subject"] != cluster:
            sheet.text(found["subject"], indent=_INDENT)
        if found["evidence"]:
            sheet.text(f"Evidence: {found['evidence']}", indent=_INDENT, style="dim")
        add_remedy(sheet, _capital(found["remedy"], found["subject"]), found.get("commands"), indent=_INDENT)
    return sheet.blank()


def add_remedy(sheet: Sheet, remedy: str, commands: Sequence[str] | None = None, *, indent: int) -> Sheet:
    """Add a remedy, with each command on its own line. If `commands` is None, detect them in the text."""
    if commands is None:
        commands = [part for part, to_copy in parts_to_copy(remedy) if to_copy]
    for part, is_command in split_at_commands(remedy, commands):
        if is_command:
            sheet.command(part, indent=indent + 2)
        else:
            sheet.text(part, indent=indent)
    return sheet


def parts_to_copy(words: str) -> Iterator[tuple[str, bool]]:
    """Split a remedy into (text, is_command) pairs. Only needed for older servers, which do not list commands."""
    done = at = 0
    while found := _CODE_OR_REQUEST.search(words, at):
        code = found["code"]
        at = found.end() if code else found.start() + len(found[0].rstrip(".,:"))
        if code and code.count(" ") <= 1 and not code.startswith("shardlift "):
            continue  # two words, such as `task approve`, are only a command's name
        if not code and words.startswith(" {", at):
            with suppress(ValueError, RecursionError):
                at = json.JSONDecoder().raw_decode(words, at + 1)[1]
        yield words[done : found.start()], False
        yield code or words[found.start() : at], True
        done = at
    yield words[done:], False


def _title(sheet: Sheet, state: str, reason: str, rule: str) -> None:
    """Add a finding's reason, with the rule ID right-aligned on the first line."""
    lead = Text.assemble(sheet.mark(state), " ")
    if not sheet.console.is_terminal:
        sheet.text(f"{reason}  [{rule}]", lead=lead)
        return
    width, first = sheet.width, len(sheet.lines)
    edge = min(width, _RULE_COLUMN_MAX) - cell_len(rule)
    sheet.width = edge - _MARK
    sheet.text(reason, lead=lead, style="" if state == "warn" else "bold")
    sheet.width, line = width, sheet.lines[first]
    if line.cell_len + _MARK <= edge:
        line.append(" " * (edge - line.cell_len)).append(rule, "dim")
    else:
        sheet.text(rule, indent=_INDENT, style="dim")


def _capital(words: str, subject: str) -> str:
    """Capitalize the text, unless it starts with a name."""
    first = words.partition(" ")[0]
    is_name = not first.rstrip(",:;").isalpha() or first in _ENGINES or first in subject.split(", ")
    return words if is_name else words[:1].upper() + words[1:]
