"""The part of a terminal that redraws itself, and its pieces. Whatever cannot redraw gets lines with a time instead."""

from __future__ import annotations

import io
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, redirect_stderr, suppress
from datetime import UTC, datetime
from typing import IO, Self, TextIO, cast

from rich.console import Console
from rich.live import Live
from rich.text import Text

from shardlift.cli.display.layout import Sheet
from shardlift.cli.display.output import stderr
from shardlift.text.printed import printable

_TICK_S = 0.125
_WIDTH_MAX = 100  # columns; on a wider terminal, the eye would lose the way to the times
_TIME_WIDTH = 13
_BAR_MIN = 10
_SIGNALS = (signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT, signal.SIGTSTP)


def log(words: str, command: str = "") -> None:
    """Print one line of a log on stderr, with the time in UTC. In a narrow terminal, `command` gets one of its own."""
    sheet, lead = Sheet(stderr()), Text(f"{datetime.now(UTC):%H:%M:%S} ", "dim")
    sheet.text(f"{words}: {command}" if command else words, lead=lead)
    if command and len(sheet.lines) > 1:
        sheet = Sheet(sheet.console).text(f"{words}:", lead=lead).command(command)
    sheet.print()


def in_background(file: IO[str]) -> bool:
    """Return whether the shell has given this terminal to another job."""
    with suppress(OSError, ValueError):
        return os.tcgetpgrp(file.fileno()) != os.getpgrp()
    return False


def can_redraw() -> bool:
    console = stderr()
    return console.is_interactive and not in_background(console.file)


class Screen:
    """Shows what `draw` writes on a sheet, on stderr, until the block ends. Then nothing of it stays.

    It is never taller than the terminal, and it redraws only after a change, so people can select its text. What the
    process writes to stderr meanwhile appears above it.
    """

    def __init__(self, draw: Callable[[Sheet], object]) -> None:
        self._draw = draw
        self._console = stderr()
        self._console.file = sys.stderr
        self._live = Live(
            console=self._console, auto_refresh=False, transient=True, redirect_stdout=False, redirect_stderr=False
        )
        self._lock, self._over, self._open = threading.RLock(), threading.Event(), ExitStack()
        self._shown: list[Text] = []
        self._above: set[str] = set()
        self._suspended = self._lost = False

    def __enter__(self) -> Self:
        # Without a server, the main thread does the work of the task.
        ticker = threading.Thread(target=self._tick, daemon=True)
        with ExitStack() as stack:
            stack.enter_context(before_signals(self._leave, self._return))
            stack.enter_context(self._live)
            self._console.show_cursor()  # after `kill -9`, nobody would bring it back
            stack.callback(self._forget_if_lost)
            stack.enter_context(redirect_stderr(cast("TextIO", _Above(self._console, self._forget_if_lost))))
            ticker.start()
            stack.callback(ticker.join)
            stack.callback(self._over.set)
            self._open = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._open.close()

    def refresh(self) -> None:
        with self._lock:
            if self._suspended or in_background(self._console.file):
                return
            self._forget_if_lost()
            sheet = Sheet(self._console)
            self._draw(sheet)
            lines = [line if line.cell_len <= sheet.width else self._moved_above(line) for line in sheet.lines]
            if len(lines) > (room := rows_of(sheet)):
                lines[room - 1 :] = lines[-1:]  # the last line may be a question
            if lines != self._shown and not self._lost:
                self._shown = sheet.lines = lines
                self._live.update(sheet, refresh=True)

    def _moved_above(self, line: Text) -> Text:
        """Print a line to copy once, where the terminal itself breaks it. A live view would cut it."""
        if line.plain not in self._above:
            self._above.add(line.plain)
            self._console.print(line, soft_wrap=True)
        return Text("  (the long line above)", "dim")

    def _tick(self) -> None:
        with suppress(OSError):  # the terminal has gone
            while not self._over.wait(_TICK_S):
                self.refresh()

    def _leave(self) -> None:
        self._suspended = self._lost = True
        os.write(self._console.file.fileno(), b"\n")  # not through Rich, whose lock may be taken

    def _return(self) -> None:
        self._suspended = False

    def _forget_if_lost(self) -> None:
        """After Ctrl-Z, the shell's lines stand where the view was. Rich would erase them."""
        with self._lock:
            if self._lost:
                self._lost, self._shown = False, []
                with self._console.capture():
                    self._live.update("", refresh=True)


class _Above(io.TextIOBase):
    """Stands for stderr while a view redraws. Each whole line goes above the view."""

    def __init__(self, console: Console, before: Callable[[], None]) -> None:
        self._console, self._before = console, before
        self._rest = ""

    @property
    def encoding(self) -> str:  # type: ignore[override]
        return self._console.encoding

    def isatty(self) -> bool:
        return True

    def write(self, text: str) -> int:
        lines, end, self._rest = (self._rest + text).rpartition("\n")
        if end:
            self._before()
            self._console.print(Text.from_ansi(lines), soft_wrap=True)
        return len(text)


@contextmanager
def before_signals(restore: Callable[[], None], resumed: Callable[[], None] = lambda: None) -> Iterator[None]:
    """Restore the terminal before a signal ends or suspends the process. The signal then acts as it would have."""
    in_main = threading.current_thread() is threading.main_thread()  # only there can signals have handlers
    known = {number: signal.getsignal(number) for number in _SIGNALS if in_main}
    before = {number: handler for number, handler in known.items() if handler not in {signal.SIG_IGN, None}}

    def handle(number: int, _frame: object) -> None:
        with suppress(OSError, ValueError):
            restore()
        signal.signal(number, before[signal.Signals(number)])
        signal.raise_signal(number)
        signal.signal(number, handle)  # it continues after Ctrl-Z
        resumed()

    try:
        for number in before:
            signal.signal(number, handle)
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def rows_of(sheet: Sheet) -> int:
    """Return how many lines a view may have. Its end needs one more."""
    return max(sheet.console.height - 1, 1)


def spinner(sheet: Sheet) -> Text:
    signs = "|/-\\" if sheet.ascii_only else "⠋⠙⠹⠸⠼⠴⠦⠧⠇⠏"
    return Text(signs[int(time.monotonic() / _TICK_S) % len(signs)], "cyan")


def bar(sheet: Sheet, part: float, label: str = "") -> None:
    """Add a bar that is full at 1. Its two parts differ without colour, too."""
    label = printable(label)
    room = min(sheet.width, _WIDTH_MAX) - 3
    if room - len(label) - 2 < _BAR_MIN:
        label = ""
    width = room - (len(label) + 2 if label else 0)
    full = int(width * min(max(part, 0), 1))
    done, left = "=-" if sheet.ascii_only else "━─"
    sheet.lines.append(
        Text.assemble("  ", (done * full, "cyan"), (left * (width - full), "dim"), label and f"  {label}")
    )


def row(sheet: Sheet, mark: Text, name: str, words: str, took: str = "", *, indent: int = 2) -> None:
    """Add `mark name  words`, and the time at the right edge. The words wrap before it."""
    whole, first = sheet.width, len(sheet.lines)
    edge = min(whole, _WIDTH_MAX) - 1
    sheet.width = edge - _TIME_WIDTH
    sheet.text(words, indent=indent, lead=Text.assemble(mark, " ", name and f"{printable(name)}  "))
    sheet.width, line = whole, sheet.lines[first]
    if took and (gap := edge - line.cell_len - len(took)) > 0:
        line.append(" " * gap).append(took, "dim")
