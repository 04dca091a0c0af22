"""Which line of an engine's log says why it ended. Pure."""

from __future__ import annotations

import re
from collections.abc import Sequence

_LENGTH_MAX = 300
_CALL = re.compile(r"\s+(at |\.\.\. )")  # the rest of a stack trace
_HARMLESS = re.compile(r"\]?\[(INFO|DEBUG|TRACE|WARN) *\]|^(WARNING|warning):")
_OPTION = re.compile(r"Unrecognized VM option '([\w+-]+)")
# The first pattern that fits some line counts.
_CAUSES = (
    re.compile(
        r"((?:Unrecognized|Improperly specified) (?:VM )?option.*)"
    ),  # Java goes on with errors that say nothing
    re.compile(r"^\s*Caused by: (.+)"),
    re.compile(r"^(?:[\w.$]+Exception: )*([\w.$]+(?:Exception|Error): .+)"),
    re.compile(r"^(.*(?:ERROR|[Ee]rror|fatal).*)"),
)


def cause_in(log: Sequence[str]) -> str:
    """Return the innermost exception or the last error, after a colon. Empty if no line says a cause."""
    lines = [line for line in log if not _CALL.match(line) and not _HARMLESS.search(line)]
    for pattern in _CAUSES:
        found = [match[1].strip() for line in lines if (match := pattern.search(line)) is not None]
        if found:
            return f": {found[-1][:_LENGTH_MAX]}"
    return ""


def refused_option(line: str) -> str:
    """Return the option of Java that this line of a log refuses, or an empty text."""
    return found[1] if (found := _OPTION.search(line)) else ""
