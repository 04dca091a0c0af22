"""A transcript of long commands in a terminal: what stays on the screen, and the live views that asked a question."""

import re
import select
import shlex
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from tests.support.terminal import TerminalSession, run_in_terminal

COLUMNS = 80
_CONTROL = re.compile(rb"(\x1b\[[\d;?]*[A-Za-z]|[\r\n])")
_INCOMPLETE_CONTROL = re.compile(rb"(?:\x1b(?:\[[\d;?]*)?)?\Z")
_LINE_UP, _ERASE_LINE = b"\x1b[1A", b"\x1b[2K"
_WARNING = re.compile(r"(?m)^ *(?:[\d:]{8} )?(?:! |warning: )")
_SILENCE_S = 900
_REDRAW_S = 0.05
_SAVE_INTERVAL_S = 5


class RecordedCommand:
    """A running command. Unlike that of a `TerminalSession`, its screen stays cheap to read after many redraws."""

    def __init__(self, words: Sequence[str], session: TerminalSession) -> None:
        self.words, self.session = words, session
        self._lines = [b""]
        self._kept_screens: list[list[bytes]] = []

    def read(self) -> bool:
        """Wait for more output. Return False once the command has closed the terminal."""
        is_open = self.session.read(_SILENCE_S)
        while is_open and self._has_more_output():  # otherwise, the screen could show half of a redraw
            is_open = self.session.read()
        incomplete = _INCOMPLETE_CONTROL.search(self.session.received)
        assert incomplete is not None
        output, self.session.received = self.session.received[: incomplete.start()], incomplete[0]
        for part in _CONTROL.split(output):
            if part == b"\n":
                self._lines.append(b"")
            elif part == _LINE_UP:
                self._lines.pop()
            elif part == _ERASE_LINE:
                self._lines[-1] = b""
            elif not _CONTROL.fullmatch(part):
                self._lines[-1] += part
        return is_open

    def _has_more_output(self) -> bool:
        return bool(select.select([self.session._master_fd], [], [], _REDRAW_S)[0])

    def get_last_lines(self, count: int) -> str:
        """Return the end of the screen as a single line."""
        return " ".join(b" ".join(self._lines[-count:]).decode(errors="replace").split())

    def keep_live_view(self) -> None:
        """Keep the current live view in the transcript, although the command will erase it."""
        self._kept_screens.append(self._lines.copy())

    @property
    def text(self) -> str:
        """The command line and its output. Of two views in the same place, the second adds only its new lines."""
        views: dict[int, list[bytes]] = {}
        for screen in self._kept_screens:
            pairs = enumerate(zip(screen, self._lines, strict=False))
            start = next((at for at, (kept, final) in pairs if kept != final), len(screen))
            view = views.setdefault(start, [])
            view += [line for line in screen[start:] if line not in view]
        lines = [line for at, final in enumerate(self._lines) for line in (*views.get(at, ()), final)]
        output = b"\n".join(line.rstrip() for line in lines).decode(errors="replace")
        return f"$ shardlift {shlex.join(self.words)}\n{output}".rstrip() + "\n"


class Transcript:
    """The commands of one operator, who uses the state directory `home`."""

    def __init__(self, home: Path, file: Path) -> None:
        self.home, self.file = home, file
        self.commands: list[RecordedCommand] = []
        self._saved_s = 0.0

    @contextmanager
    def start(self, *words: str) -> Iterator[RecordedCommand]:
        with run_in_terminal(words, self.home, columns=COLUMNS) as session:
            self.commands.append(RecordedCommand(words, session))
            try:
                yield self.commands[-1]
            finally:
                self.save()

    @property
    def text(self) -> str:
        return "".join(command.text for command in self.commands)

    def save(self) -> None:
        self.file.write_text(self.text)
        self._saved_s = time.monotonic()

    def save_occasionally(self) -> None:
        """Save the transcript every few seconds, so that a developer can follow it."""
        if time.monotonic() > self._saved_s + _SAVE_INTERVAL_S:
            self.save()

    def describe_size(self) -> str:
        return f"{len(self.text.splitlines())} lines and {len(_WARNING.findall(self.text))} warnings in {self.file}"
