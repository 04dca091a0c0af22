"""Lines that fit a terminal: text wraps below its own column, and a narrow table drops its least important column.

What people copy is never cut or broken: a command, a request, or one long word such as a URL. A pipe has no width, so
there a paragraph or a row is one line. Tenants, engines and hosts choose many of the values. So every text passes
`printable` here, and none is read as Rich markup.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Self

from rich.cells import cell_len
from rich.console import Console, ConsoleOptions, RenderResult
from rich.text import Text

from shardlift.text.printed import printable
from shardlift.text.remedy import get_commands, split_at_commands

PIPE_WIDTH = 10_000
_GAP = "  "
_WRAPPED_MIN = 20  # columns; a narrower column of text is hard to read
# By the state of a summary, or the severity of a finding: the mark, the same without UTF-8, and its style.
_MARKS = {
    "trouble": ("✗", "x", "bold red"),
    "block": ("✗", "x", "bold red"),
    "warn": ("!", "!", "bold yellow"),
    "needs_operator": ("◆", "*", "bold yellow"),
    "running": ("▶", ">", "cyan"),
    "waiting": ("◷", "~", "cyan"),
    "unknown": ("?", "?", "dim"),
    "upgradable": ("✓", "+", "green"),
    "ok": ("✓", "+", "green"),
    "later": ("·", ".", "dim"),
}
_CODE = re.compile(r"`[^`]+`")
_BOUND = "\ue000"  # stands for a space at which no line ends; `printable` lets none through
_WORD = re.compile(r"(?:GET |PUT |POST |DELETE )?\S+")


class Sheet:
    """Collects the lines of one answer, for `print` or for a live view. A `Text` keeps its style, and is trusted.

    A `Remedy` lists its commands, and each gets its own line if the text wraps. No other text is taken for a command.
    """

    def __init__(self, console: Console) -> None:
        self.console = console
        self.width = console.width
        self.ascii_only = not console.encoding.startswith("utf")
        self.lines: list[Text] = []

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        return self.lines

    def print(self) -> None:
        """Write the lines. The terminal itself breaks a command that is too long, so it stays one line to copy."""
        while self.lines and not self.lines[-1]:
            self.lines.pop()
        if self.lines:
            self.console.print(Text("\n").join(self.lines), soft_wrap=True)

    def mark(self, state: str) -> Text:
        """Return the sign of a state or a severity. It never stands for anything that no word says."""
        sign, plain, style = _MARKS.get(state, _MARKS["unknown"])
        return Text(plain if self.ascii_only else sign, style)

    def headline(self, state: str, sentence: str) -> Self:
        """Add the answer, which comes first."""
        return self.text(sentence, lead=Text.assemble(self.mark(state), " "), style="bold")

    def blank(self) -> Self:
        """End a block."""
        if self.lines and self.lines[-1]:
            self.lines.append(Text())
        return self

    def text(
        self, words: object, *, indent: int = 0, lead: Text | str = "", hang: int | None = None, style: str = ""
    ) -> Self:
        """Add a paragraph behind `lead`. Its further lines begin at the column `hang`, by default below the first."""
        first = Text.assemble(" " * indent, lead if isinstance(lead, Text) else printable(lead))
        hang = first.cell_len if hang is None else hang
        commands = [printable(one) for one in get_commands(words)]
        line, *rest = _wrapped(printable(words), commands, self.width - first.cell_len, self.width - hang)
        if first.plain.strip() and first.cell_len + cell_len(line) > self.width and self.width < PIPE_WIDTH:
            line, rest = "", [line, *rest]
        self.lines.append(Text.assemble(first, (line, style)))
        self.lines[-1].rstrip()
        for one in rest:  # what cannot be broken begins further left
            at = hang if hang + cell_len(one) <= self.width else min(hang, indent + len(_GAP))
            self.lines.append(Text.assemble(" " * at, (one if at == hang else one.lstrip(), style)))
        return self

    def command(self, words: str, *, indent: int = 2) -> Self:
        """Add a command or a request to copy."""
        self.lines.append(Text(" " * indent + printable(words)))
        return self

    def fields(self, fields: Mapping[str, object], *, indent: int = 0) -> Self:
        """Add `name  value` for each value that is not empty."""
        shown = {printable(name): words for name, value in fields.items() if (words := _plain(value))}
        width = max(map(cell_len, shown), default=0)
        for name, words in shown.items():
            self.text(words, indent=indent, lead=Text(_padded(name, width) + _GAP, "dim"))
        return self

    def table(
        self, columns: Sequence[str], rows: Iterable[Sequence[object]], *, drop: Sequence[str] = (), indent: int = 0
    ) -> Self:
        """Add a table, without its empty columns. If no column has a name, it has no head.

        `drop`: the columns that may go if the terminal is narrow, the least important first. The last column wraps.
        If that is not enough, each row becomes a block of fields.
        """
        cells = [[one if isinstance(one, Text) else _plain(one) for one in row] for row in rows]
        widths = {
            at: max(cell_len(name), widest)
            for at, name in enumerate(columns)
            if (widest := max((cell_len(str(row[at])) for row in cells), default=0))
        }
        for name in (*drop, None):
            if not widths or indent + _narrowest(list(widths.values())) <= self.width:
                break
            if name is None and any(columns):
                return self._blocks(columns, cells, indent)
            widths = {at: width for at, width in widths.items() if columns[at] != name}
        head: list[Text | str] = [Text(name, "bold") for name in columns]
        for row in ([head] if any(columns) else []) + cells if widths else ():
            self._row([(row[at], width) for at, width in widths.items()], indent)
        return self

    def _row(self, cells: Sequence[tuple[Text | str, int]], indent: int) -> None:
        lead = Text()
        for cell, width in cells[:-1]:
            lead.append(cell).append(" " * (width - cell_len(str(cell))) + _GAP)
        last = cells[-1][0]
        self.text(str(last), indent=indent, lead=lead, style=str(last.style) if isinstance(last, Text) else "")

    def _blocks(self, columns: Sequence[str], cells: Iterable[Sequence[Text | str]], indent: int) -> Self:
        for row in cells:
            self.blank().fields(dict(zip(map(str.lower, columns), map(str, row), strict=True)), indent=indent)
        return self


def _narrowest(widths: Sequence[int]) -> int:
    """Return the width of a table whose last column wraps."""
    return sum(width + len(_GAP) for width in widths[:-1]) + min(widths[-1], _WRAPPED_MIN)


def _plain(value: object) -> str:
    if isinstance(value, list | tuple):
        return ", ".join(map(printable, value))
    return "" if value is None else printable(value)


def _padded(words: str, width: int) -> str:
    return words + " " * (width - cell_len(words))


def _wrapped(words: str, commands: Sequence[str], first_room: int, room: int) -> list[str]:
    """Break between words. If the text needs several lines, each command in it gets one of its own."""
    if cell_len(words) <= first_room or room > PIPE_WIDTH // 2:
        return [words]
    lines: list[str] = []
    for part, to_copy in split_at_commands(words, commands) if commands else [(words, False)]:
        if to_copy:
            lines += [_GAP + part] if lines else ["", _GAP + part]
        else:
            bound = _CODE.sub(lambda code: code[0].replace(" ", _BOUND), part)
            lines += (line.replace(_BOUND, " ") for line in _filled(bound, room if lines else first_room, room))
    return lines or [""]


def _filled(words: str, first_room: int, room: int) -> Iterator[str]:
    line, left = "", first_room
    for word in _WORD.findall(words):
        if (line or left < room) and cell_len(line) + bool(line) + cell_len(word) > left:
            yield line
            line, left = "", room
        line = f"{line} {word}" if line else word
    if line:
        yield line
