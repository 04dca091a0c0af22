"""Helpers that run `shardlift` in a pseudo-terminal and capture the screen as a user would see it."""

import fcntl
import os
import pty
import re
import select
import struct
import sys
import termios
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from rich.cells import cell_len
from rich.text import Text

from tests.support.cli_process import ForkedCommand

# A live view moves the cursor up and erases lines before it draws them again.
_REDRAWN = re.compile(r"((?:\r?\x1b\[(?:1A|2K))+)")
_CURSOR = re.compile(r"\x1b\[\?25[hl]")
_COPYABLE_LINE = re.compile(r"[ #]*(?:\S+|\S*`[^`]+`\S*|(?:shardlift|sudo|export|ssh|curl|GET|PUT|POST|DELETE) .*)")
_READ_TIMEOUT_S = 120


def find_overlong_lines(screen: str, columns: int) -> list[str]:
    """Return the lines that are wider than the terminal, except single commands or words that users would copy."""
    lines = Text.from_ansi(screen).plain.splitlines()
    return [line for line in lines if cell_len(line) > columns and not _COPYABLE_LINE.fullmatch(line)]


def parse_log_lines(output: str) -> list[str]:
    """Return the log messages in the output, without their timestamps."""
    return re.findall(r"^\d\d:\d\d:\d\d (.*)", output, re.MULTILINE)


def split_screens(received: bytes) -> list[str]:
    """Return the screen contents before each redraw and at the end, including color escape sequences."""
    output = _CURSOR.sub("", received.decode("utf-8", "replace")).replace("\r\n", "\n")
    lines, screens = [""], []
    for at, part in enumerate(parts := _REDRAWN.split(output)):
        if at % 2:
            lines = [*lines[: max(len(lines) - 1 - part.count("1A"), 0)], ""]
        elif part or at == len(parts) - 1 > 0:
            lines[-1:] = part.split("\n")
            screens.append("\n".join(lines).rstrip())
    return screens


class TerminalSession:
    """A command that is running in a pseudo-terminal."""

    def __init__(self, process: ForkedCommand, side: int) -> None:
        self.process = process
        self._master_fd = side
        self.received = b""

    def read(self, timeout_s: float = _READ_TIMEOUT_S) -> bool:
        """Wait for more output. Return False once the command has closed the terminal."""
        assert select.select([self._master_fd], [], [], timeout_s)[0], (
            f"the command printed nothing after:\n{self.screen}"
        )
        data = b""
        with suppress(OSError):
            data = os.read(self._master_fd, 65_536)
        self.received += data
        return bool(data)

    def wait_for_screen(self, pattern: str) -> str:
        """Wait until a screen matches the pattern, and return the first one that does."""
        while not (matches := [frame.plain for frame in self.frames if re.search(pattern, frame.plain, re.DOTALL)]):
            assert self.read(), f"the command exited without {pattern!r}:\n{self.screen}"
        return matches[0]

    def send_keys(self, keys: str) -> None:
        os.write(self._master_fd, keys.encode())

    def wait_for_exit(self) -> int:
        """Read all output, and return the exit code."""
        while self.read():
            pass
        return self.process.wait()

    @property
    def is_in_cooked_mode(self) -> bool:
        """Whether the terminal has echo and line buffering enabled, as a shell expects."""
        flags = termios.ECHO | termios.ICANON
        return bool(termios.tcgetattr(self._master_fd)[3] & flags == flags)

    @property
    def frames(self) -> list[Text]:
        """The screen before each redraw and the current screen, with colors."""
        return [Text.from_ansi(screen) for screen in split_screens(self.received)]

    @property
    def screen(self) -> str:
        return "".join(frame.plain for frame in self.frames[-1:])


@contextmanager
def run_in_terminal(
    arguments: Sequence[str], home: Path, *, columns: int = 80, rows: int = 24, env: Mapping[str, str] | None = None
) -> Iterator[TerminalSession]:
    r"""Start a command in a pseudo-terminal, and kill it on exit. To press Ctrl-C, send `\x03`."""
    master_fd, child_fd = pty.openpty()
    fcntl.ioctl(child_fd, termios.TIOCSWINSZ, struct.pack("HHHH", rows, columns, 0, 0))
    environment = {name: value for name, value in os.environ.items() if name not in {"COLUMNS", "LINES", "NO_COLOR"}}
    environment |= {"SHARDLIFT_HOME": str(home), "TERM": "xterm-256color", "LC_ALL": "C.UTF-8"}
    streams = dict.fromkeys(range(3), child_fd)
    process = ForkedCommand(arguments, environment | dict(env or {}), streams, _attach_terminal)
    os.close(child_fd)
    try:
        yield TerminalSession(process, master_fd)
    finally:
        process.kill()
        process.wait()
        os.close(master_fd)


def _attach_terminal() -> None:
    """Make stdin the controlling terminal, and open the streams as an interpreter that starts in it does."""
    os.setsid()
    fcntl.ioctl(0, termios.TIOCSCTTY, 0)
    sys.stdin = os.fdopen(0, closefd=False)
    sys.stdout = os.fdopen(1, "w", encoding="utf-8", closefd=False)
    sys.stderr = os.fdopen(2, "w", encoding="utf-8", errors="backslashreplace", closefd=False)
