"""Results go to stdout, as a table or as one JSON document; everything else goes to stderr.

Values come from requests of tenants, from engines and from hosts. So every text passes `printable` or `message` here
before a terminal sees it, and none of it is read as Rich markup.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Annotated

import typer
from rich.cells import cell_len, set_cell_size
from rich.console import Console
from rich.text import Text

from shardlift.errors import RefusedError, ShardliftError
from shardlift.text.printed import printable
from shardlift.text.readable import folded

if TYPE_CHECKING:
    from pathlib import Path
_WIDE = 10_000  # columns: nobody may lose the end of an id or a remedy, so the terminal itself breaks long lines

AsJson = Annotated[bool, typer.Option("--json", help="One JSON document on stdout.")]


def stdout() -> Console:
    return Console(highlight=False, emoji=False, soft_wrap=True, width=_WIDE)


def stderr() -> Console:
    return Console(
        stderr=True, highlight=False, emoji=False, soft_wrap=True, width=None if sys.stderr.isatty() else _WIDE
    )


def message(text: str) -> str:
    """Return a message of ours, which may have several lines. Only the first one starts at the left edge."""
    return "\n  ".join(map(printable, text.split("\n")))


def print_json(document: Mapping[str, object]) -> None:
    # ASCII alone: JSON does not escape all characters that act on a terminal.
    sys.stdout.write(json.dumps(document, indent=2, default=str) + "\n")


def print_fields(fields: Mapping[str, object]) -> None:
    """One `name  value` line each; None is a dash."""
    width = max(len(name) for name in fields)
    console = stdout()
    for name, value in fields.items():
        console.print(Text(f"{name:<{width}}  ").append(_shown(value)))


def print_table(columns: Sequence[str], rows: Iterable[Sequence[object]], *, empty: str) -> None:
    """Print `empty` on stderr if there is no row."""
    lines = [list(columns), *([_shown(cell) for cell in row] for row in rows)]
    if len(lines) == 1:
        say(empty)
        return
    # Rich's own tables need a second for a thousand rows.
    widths = [max(map(cell_len, column)) for column in zip(*lines, strict=True)]
    heading, *rest = ("  ".join(map(set_cell_size, line, widths)).rstrip() for line in lines)
    stdout().print(Text(heading, style="bold"))
    sys.stdout.writelines(f"{line}\n" for line in rest)


def print_findings(findings: Iterable[Mapping[str, str]], where: str = "", console: Console | None = None) -> None:
    """Print findings, on stdout by default: the reason first, then the evidence and the remedy."""
    console = console or stdout()
    for found in folded(findings):
        style = "bold red" if found["severity"] == "block" else "bold"
        said = printable(f"{where}{found['rule']}: {found['subject']}: {found['reason']}")
        console.print(Text.assemble((f"{found['severity']}: ", style), said))
        console.print(Text(f"  seen: {printable(found['evidence'])}"))
        console.print(Text(f"  remedy: {printable(found['remedy'])}"))


def say(text: str) -> None:
    """Print a remark for the person at the terminal, on stderr."""
    stderr().print(Text(message(text)))


def _shown(value: object) -> str:
    if value is None or value == "":
        return "-"
    if isinstance(value, list | tuple):
        return ", ".join(map(printable, value)) or "-"
    return printable(value)


def print_error(error: ShardliftError, *, as_json: bool) -> None:
    """On stderr: `error:`, the offending field and value, and `remedy:` or each finding with its own remedy.

    With --json one document on stdout too: a caller that reads stdout as JSON gets one in every case.
    """
    if as_json:
        print_json(error.as_dict())
    console = stderr()
    console.print(Text.assemble(("error: ", "bold red"), message(error.message)))
    if error.field is not None and error.value is not None:
        console.print(Text(f"  {error.field}: {printable(error.value)}"))
    if isinstance(error, RefusedError) and error.findings:
        print_findings([finding.as_dict() for finding in error.findings], console=console)
    elif error.remedy is not None:
        console.print(Text.assemble(("remedy: ", "bold"), message(error.remedy)))


def print_unexpected(error: BaseException, log: Path, *, as_json: bool) -> None:
    """Print one line about a bug. The traceback is in the log."""
    message = f"unexpected {type(error).__name__}; the details are in {log}"
    print_error(ShardliftError(message, remedy="please report it with that file"), as_json=as_json)
