"""The live terminal display and its widgets, with timestamped log lines as the non-interactive fallback."""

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

from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.output import make_stderr_console
from shardlift.messages.quoting import to_printable

_TICK_S = 0.125
_WIDTH_MAX = 100  # columns; any wider, and the times are hard to match to their rows
_TIME_WIDTH = 13
_BAR_MIN = 10
_SIGNALS = (signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT, signal.SIGTSTP)


def print_log_line(message: str, command: str = "") -> None:
    """Print a line with a UTC timestamp to stderr. In a narrow terminal, `command` gets its own line."""
    output = OutputBuffer(make_stderr_console())
    lead = Text(f"{datetime.now(UTC):%H:%M:%S} ", "dim")
    output.text(f"{message}: {command}" if command else message, lead=lead)
    if command and len(output.lines) > 1:
        output = OutputBuffer(output.console).text(f"{message}:", lead=lead).command(command)
    output.print()


def is_background_job(file: IO[str]) -> bool:
    """Return whether another process group is in the terminal's foreground."""
    with suppress(OSError, ValueError):
        return os.tcgetpgrp(file.fileno()) != os.getpgrp()
    return False


def can_redraw() -> bool:
    console = make_stderr_console()
    return console.is_interactive and not is_background_job(console.file)


class LiveDisplay:
    """Context manager that shows the output of `draw` as a live view on stderr, and erases it on exit.

    The view is never taller than the terminal. It redraws only after a change, so that users can select its text. Other
    output to stderr appears above it.
    """

    def __init__(self, draw: Callable[[OutputBuffer], object]) -> None:
        self._draw = draw
        self._console = make_stderr_console()
        self._console.file = sys.stderr
        self._live = Live(
            console=self._console, auto_refresh=False, transient=True, redirect_stdout=False, redirect_stderr=False
        )
        self._lock, self._stopped, self._exit_stack = threading.RLock(), threading.Event(), ExitStack()
        self._shown: list[Text] = []
        self._above: set[str] = set()
        self._suspended = self._position_lost = False

    def __enter__(self) -> Self:
        # Redraw in a thread, because without a server the main thread runs the task.
        ticker = threading.Thread(target=self._run_refresh_loop, daemon=True)
        with ExitStack() as stack:
            stack.enter_context(restore_terminal_on_signal(self._suspend, self._resume))
            stack.enter_context(self._live)
            self._console.show_cursor()  # a hidden cursor would stay hidden after `kill -9`
            stack.callback(self._reset_after_suspend)
            stack.enter_context(redirect_stderr(cast("TextIO", _StderrProxy(self._console, self._reset_after_suspend))))
            ticker.start()
            stack.callback(ticker.join)
            stack.callback(self._stopped.set)
            self._exit_stack = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._exit_stack.close()

    def refresh(self) -> None:
        with self._lock:
            if self._suspended or is_background_job(self._console.file):
                return
            self._reset_after_suspend()
            output = OutputBuffer(self._console)
            self._draw(output)
            lines = [
                line if line.cell_len <= output.width else self._print_long_line_above(line) for line in output.lines
            ]
            if len(lines) > (width := get_max_view_height(output)):
                lines[width - 1 :] = lines[-1:]  # keep the last line, which may be a prompt
            if lines != self._shown and not self._position_lost:
                self._shown = output.lines = lines
                self._live.update(output, refresh=True)

    def _print_long_line_above(self, line: Text) -> Text:
        """Print a line that is too wide for the live view above it, so that it is not truncated.

        Each line is printed only once. Return a placeholder to show in the view instead.
        """
        if line.plain not in self._above:
            self._above.add(line.plain)
            self._console.print(line, soft_wrap=True)
        return Text("  (the long line above)", "dim")

    def _run_refresh_loop(self) -> None:
        with suppress(OSError):  # the terminal has closed
            while not self._stopped.wait(_TICK_S):
                self.refresh()

    def _suspend(self) -> None:
        self._suspended = self._position_lost = True
        os.write(self._console.file.fileno(), b"\n")  # bypass Rich, whose lock may be held

    def _resume(self) -> None:
        self._suspended = False

    def _reset_after_suspend(self) -> None:
        """Reset the view when the process resumes after Ctrl-Z.

        Otherwise Rich would try to clear the previous frame, and erase the shell's output instead.
        """
        with self._lock:
            if self._position_lost:
                self._position_lost, self._shown = False, []
                with self._console.capture():
                    self._live.update("", refresh=True)


class _StderrProxy(io.TextIOBase):
    """A replacement for stderr that prints each complete line above the live view."""

    def __init__(self, console: Console, before: Callable[[], None]) -> None:
        self._console = console
        self._before = before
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
def restore_terminal_on_signal(
    restore: Callable[[], None], resumed: Callable[[], None] = lambda: None
) -> Iterator[None]:
    """Restore the terminal before a signal terminates or suspends the process, then deliver the signal as usual."""
    in_main = threading.current_thread() is threading.main_thread()  # signal handlers need the main thread
    known = {number: signal.getsignal(number) for number in _SIGNALS if in_main}
    before = {number: handler for number, handler in known.items() if handler not in {signal.SIG_IGN, None}}

    def handle_signal(number: int, _frame: object) -> None:
        with suppress(OSError, ValueError):
            restore()
        signal.signal(number, before[signal.Signals(number)])
        signal.raise_signal(number)
        signal.signal(number, handle_signal)  # reached when the process resumes after Ctrl-Z
        resumed()

    try:
        for number in before:
            signal.signal(number, handle_signal)
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def get_max_view_height(output: OutputBuffer) -> int:
    """Return the maximum number of lines in a live view.

    This is one less than the terminal height, because closing the view takes an extra line.
    """
    return max(output.console.height - 1, 1)


def get_spinner_frame(output: OutputBuffer) -> Text:
    signs = "|/-\\" if output.ascii_only else "⠋⠙⠹⠸⠼⠴⠦⠧⠇⠏"
    return Text(signs[int(time.monotonic() / _TICK_S) % len(signs)], "cyan")


def add_progress_bar(output: OutputBuffer, fraction: float, label: str = "") -> None:
    """Add a progress bar for a fraction between 0 and 1. The bar is also readable without color."""
    label = to_printable(label)
    max_width = min(output.width, _WIDTH_MAX) - 3
    if max_width - len(label) - 2 < _BAR_MIN:
        label = ""
    width = max_width - (len(label) + 2 if label else 0)
    full = int(width * min(max(fraction, 0), 1))
    done, remaining = "=-" if output.ascii_only else "━─"
    output.lines.append(
        Text.assemble("  ", (done * full, "cyan"), (remaining * (width - full), "dim"), label and f"  {label}")
    )


def add_status_row(
    output: OutputBuffer, mark: Text, name: str, text: str, duration: str = "", *, indent: int = 2
) -> None:
    """Add a row with a symbol, a name, wrapped text and a right-aligned duration."""
    full_width = output.width
    first = len(output.lines)
    edge = min(full_width, _WIDTH_MAX) - 1
    output.width = edge - _TIME_WIDTH
    output.text(text, indent=indent, lead=Text.assemble(mark, " ", name and f"{to_printable(name)}  "))
    output.width, line = full_width, output.lines[first]
    if duration and (gap := edge - line.cell_len - len(duration)) > 0:
        line.append(" " * gap).append(duration, "dim")
