"""Terminal layout: text wraps within its column, and narrow tables drop their least important columns.

Text that users copy is never truncated or wrapped: commands, requests and long words such as URLs. A pipe has no width,
so each paragraph or row is a single line there. Many values come from tenants, engines and hosts, so all text is passed
through `to_printable` and never interpreted as Rich markup.
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Self

from rich.cells import cell_len
from rich.console import Console, ConsoleOptions, RenderResult
from rich.text import Text

from shardlift.messages.quoting import to_printable
from shardlift.messages.remedy import get_commands, split_at_commands
from shardlift.messages.scripts import format_script, is_script

PIPE_WIDTH = 10_000
_GAP = "  "
_SCRIPT_WIDTH_MAX = 120
_MIN_WRAP_WIDTH = 20  # narrower text columns are hard to read
# Maps a summary state or finding severity to its symbol, ASCII fallback and style.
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
_NO_BREAK_SPACE = "\ue000"  # placeholder for a non-breaking space; cannot occur in the output of `to_printable`
_WORD = re.compile(r"(?:GET |PUT |POST |DELETE )?\S+")


class OutputBuffer:
    """A buffer of formatted lines, for printing or for a live view.

    Rich `Text` objects are not sanitized and keep their style. When a `Remedy` has to be wrapped, each of its commands
    is placed on its own line. Commands are not detected in any other text.
    """

    def __init__(self, console: Console) -> None:
        self.console = console
        self.width = console.width
        self.ascii_only = not console.encoding.startswith("utf")
        self.lines: list[Text] = []

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        return self.lines

    def print(self) -> None:
        """Print the lines. Long commands are left for the terminal to wrap, so that they can be copied as one line."""
        while self.lines and not self.lines[-1]:
            self.lines.pop()
        if self.lines:
            self.console.print(Text("\n").join(self.lines), soft_wrap=True)

    def get_status_symbol(self, state: str) -> Text:
        """Return the styled symbol for a state or severity.

        Callers must also describe the state in words, and not rely on the symbol alone.
        """
        sign, plain, style = _MARKS.get(state, _MARKS["unknown"])
        return Text(plain if self.ascii_only else sign, style)

    def add_headline(self, state: str, sentence: str) -> Self:
        """Add the main result as a bold line with a status symbol."""
        return self.text(sentence, lead=Text.assemble(self.get_status_symbol(state), " "), style="bold")

    def add_blank_line(self) -> Self:
        """Add a blank line, unless the output is empty or already ends with one."""
        if self.lines and self.lines[-1]:
            self.lines.append(Text())
        return self

    def text(
        self,
        text: object,
        *,
        indent: int = 0,
        lead: Text | str = "",
        hanging_indent: int | None = None,
        style: str = "",
    ) -> Self:
        """Add a wrapped paragraph, prefixed with `lead`.

        `hanging_indent` is the indent of continuation lines. By default, they align with the text after the prefix.
        """
        first = Text.assemble(" " * indent, lead if isinstance(lead, Text) else to_printable(lead))
        hanging_indent = first.cell_len if hanging_indent is None else hanging_indent
        commands = [to_printable(command) for command in get_commands(text)]
        line, *rest = _wrap_with_commands(
            to_printable(text), commands, self.width - first.cell_len, self.width - hanging_indent
        )
        if first.plain.strip() and first.cell_len + cell_len(line) > self.width and self.width < PIPE_WIDTH:
            line, rest = "", [line, *rest]
        self.lines.append(Text.assemble(first, (line, style)))
        self.lines[-1].rstrip()
        for wrapped_line in rest:  # unbreakable lines get a smaller indent
            at = (
                hanging_indent
                if hanging_indent + cell_len(wrapped_line) <= self.width
                else min(hanging_indent, indent + len(_GAP))
            )
            self.lines.append(
                Text.assemble(" " * at, (wrapped_line if at == hanging_indent else wrapped_line.lstrip(), style))
            )
        return self

    def command(self, text: str, *, indent: int = 2) -> Self:
        """Add a command or request on its own line, for the user to copy. A script gets one line for each command."""
        lines = format_script(to_printable(text), min(self.width, _SCRIPT_WIDTH_MAX) - indent)
        self.lines += (Text(line and " " * indent + line) for line in lines)
        return self

    def add_fields(self, fields: Mapping[str, object], *, indent: int = 0) -> Self:
        """Add an aligned line with the name and value of each non-empty field."""
        shown = {to_printable(name): text for name, value in fields.items() if (text := _format_value(value))}
        width = max(map(cell_len, shown), default=0)
        for name, text in shown.items():
            self.text(text, indent=indent, lead=Text(_pad_to_width(name, width) + _GAP, "dim"))
        return self

    def add_table(
        self, columns: Sequence[str], rows: Iterable[Sequence[object]], *, drop: Sequence[str] = (), indent: int = 0
    ) -> Self:
        """Add a table, omitting empty columns. The header is omitted if no column has a name.

        `drop` lists the columns to remove in a narrow terminal, least important first. The last column wraps. If the
        table still does not fit, each row is shown as a block of fields.
        """
        cells = [[cell if isinstance(cell, Text) else _format_value(cell) for cell in row] for row in rows]
        widths = {
            at: max(cell_len(name), widest)
            for at, name in enumerate(columns)
            if (widest := max((cell_len(str(row[at])) for row in cells), default=0))
        }
        for name in (*drop, None):
            if not widths or indent + _get_min_table_width(list(widths.values())) <= self.width:
                break
            if name is None and any(columns):
                return self._add_rows_as_fields(columns, cells, indent)
            widths = {at: width for at, width in widths.items() if columns[at] != name}
        head: list[Text | str] = [Text(name, "bold") for name in columns]
        for row in ([head] if any(columns) else []) + cells if widths else ():
            self._add_row([(row[at], width) for at, width in widths.items()], indent)
        return self

    def _add_row(self, cells: Sequence[tuple[Text | str, int]], indent: int) -> None:
        lead = Text()
        for cell, width in cells[:-1]:
            lead.append(cell).append(" " * (width - cell_len(str(cell))) + _GAP)
        last = cells[-1][0]
        self.text(str(last), indent=indent, lead=lead, style=str(last.style) if isinstance(last, Text) else "")

    def _add_rows_as_fields(self, columns: Sequence[str], cells: Iterable[Sequence[Text | str]], indent: int) -> Self:
        for row in cells:
            self.add_blank_line().add_fields(
                dict(zip(map(str.lower, columns), map(str, row), strict=True)), indent=indent
            )
        return self


def _get_min_table_width(widths: Sequence[int]) -> int:
    """Return the minimum width of a table, with its last column wrapped."""
    return sum(width + len(_GAP) for width in widths[:-1]) + min(widths[-1], _MIN_WRAP_WIDTH)


def _format_value(value: object) -> str:
    if isinstance(value, list | tuple):
        return ", ".join(map(to_printable, value))
    return "" if value is None else to_printable(value)


def _pad_to_width(text: str, width: int) -> str:
    return text + " " * (width - cell_len(text))


def _wrap_with_commands(text: str, commands: Sequence[str], first_room: int, width: int) -> list[str]:
    """Wrap text at word boundaries. If it needs several lines, each command gets its own line."""
    if (cell_len(text) <= first_room or width > PIPE_WIDTH // 2) and not any(map(is_script, commands)):
        return [text]
    lines: list[str] = []
    for part, to_copy in split_at_commands(text, commands) if commands else [(text, False)]:
        if to_copy:
            lines = lines or [""]
            lines += (_GAP + line for line in format_script(part, min(width, _SCRIPT_WIDTH_MAX) - len(_GAP)))
        else:
            bound = _CODE.sub(lambda code: code[0].replace(" ", _NO_BREAK_SPACE), part)
            lines += (
                line.replace(_NO_BREAK_SPACE, " ") for line in _wrap_words(bound, width if lines else first_room, width)
            )
    return lines or [""]


def _wrap_words(text: str, first_room: int, width: int) -> Iterator[str]:
    line = ""
    remaining = first_room
    for word in _WORD.findall(text):
        if (line or remaining < width) and cell_len(line) + bool(line) + cell_len(word) > remaining:
            yield line
            line, remaining = "", width
        line = f"{line} {word}" if line else word
    if line:
        yield line
