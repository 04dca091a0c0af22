"""CLI output helpers. Results go to stdout, as text or one JSON document, and everything else goes to stderr.

See `layout.py` for the formatting.
"""

import json
import sys
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Annotated

import typer
from rich.console import Console
from rich.text import Text

from shardlift.cli.display.findings import add_findings
from shardlift.cli.display.layout import PIPE_WIDTH, OutputBuffer
from shardlift.errors import RefusedError, ShardliftError
from shardlift.messages.remedy import Remedy, get_commands

if TYPE_CHECKING:
    from pathlib import Path

INTERRUPTED = 130  # the exit code after Ctrl-C
AsJson = Annotated[bool, typer.Option("--json", help="Print one JSON document to stdout.")]


def make_stdout_console() -> Console:
    return _make_console(for_errors=False)


def make_stderr_console() -> Console:
    return _make_console(for_errors=True)


def _make_console(*, for_errors: bool) -> Console:
    console = Console(stderr=for_errors, highlight=False, emoji=False, markup=False, soft_wrap=True)
    if not console.is_terminal:
        console.width = PIPE_WIDTH
    return console


def print_json(document: Mapping[str, object]) -> None:
    # Keep the output ASCII, because JSON does not otherwise escape all terminal control characters.
    sys.stdout.write(json.dumps(document, indent=2, default=str) + "\n")


def print_result(sentence: str) -> None:
    """Print a one-sentence result to stdout."""
    OutputBuffer(make_stdout_console()).text(sentence).print()


def print_fields(fields: Mapping[str, object]) -> None:
    """Print the name and value of each non-empty field, one per line."""
    OutputBuffer(make_stdout_console()).add_fields(fields).print()


def print_table(
    columns: Sequence[str], rows: Iterable[Sequence[object]], *, empty: str, drop: Sequence[str] = ()
) -> None:
    """Print a table, or the `empty` message on stderr if there are no rows.

    `drop` lists the columns to omit in a narrow terminal, in order.
    """
    if listed := list(rows):
        OutputBuffer(make_stdout_console()).add_table(columns, listed, drop=drop).print()
    else:
        print_notice(empty)


def print_notice(text: str, lead: str = "") -> None:
    """Print an informational message to stderr."""
    _add_message(OutputBuffer(make_stderr_console()), text, lead).print()


def _add_message(output: OutputBuffer, text: str, lead: Text | str = "") -> OutputBuffer:
    """Add a possibly multi-line message, indenting all lines after the first."""
    first, *rest = (Remedy(line, get_commands(text)) for line in text.split("\n"))
    output.text(first, lead=lead)
    for line in rest:
        output.text(line, indent=2)
    return output


def print_error(error: ShardliftError, *, as_json: bool) -> None:
    """Print an error's message, offending field and value, and remedy to stderr.

    A refusal by rules is formatted like a check result. With --json, the error is also printed to stdout, so that
    callers always get one JSON document.
    """
    if as_json:
        print_json(error.as_dict())
    if isinstance(error, RefusedError) and error.findings:
        output = OutputBuffer(make_stderr_console()).add_headline("block", f"{error.message}.")
        add_findings(output, [finding.as_dict() for finding in error.findings]).print()
        return
    output = _add_message(OutputBuffer(make_stderr_console()), error.message, Text("error: ", "bold red"))
    if error.field is not None and error.value is not None:
        output.text(error.value, indent=2, lead=f"{error.field}: ")
    if error.remedy is not None:
        _add_message(output, error.remedy, Text("remedy: ", "bold"))
    output.print()


def print_unexpected_error(error: BaseException, log: Path, *, as_json: bool) -> None:
    """Print a one-line message about an unexpected exception, pointing to the log with the traceback."""
    message = f"unexpected {type(error).__name__}; see {log} for details"
    print_error(ShardliftError(message, remedy="please report it, and attach that file"), as_json=as_json)
