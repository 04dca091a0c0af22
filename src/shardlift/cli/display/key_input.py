"""Non-blocking keyboard input for single-key prompts."""

import os
import select
import termios
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import IO, Any

from shardlift.cli.display.screen import is_background_job, restore_terminal_on_signal

_QUIET_S = 0.5
_LOCAL_MODES, _CHARACTERS = 3, 6  # indices into the termios attribute list


class KeyReader:
    """Reads single key presses from a terminal. `ready` is true once the prompt can be shown.

    A key is accepted only if it arrives alone, after the prompt and after a short idle period. This ignores type-ahead,
    pasted text and words that were meant for the shell.
    """

    def __init__(self, file: IO[str], quiet_s: float) -> None:
        self.file = file
        self.quiet_s = quiet_s
        self.ready = False
        self._terminal = file.fileno()
        self._saved_modes: list[Any] | None = None
        self._last_key_s = 0.0

    def poll_key(self) -> str:
        """Return the pressed key in lowercase, or an empty string.

        Does not block, so call it several times a second.
        """
        with suppress(OSError, termios.error):  # the terminal has closed
            if not is_background_job(self.file):
                return self._read_key()
        self.ready = False
        return ""

    def _read_key(self) -> str:
        now_s = time.monotonic()
        if self._saved_modes is None:
            self._saved_modes, modes = termios.tcgetattr(self._terminal), termios.tcgetattr(self._terminal)
            modes[_LOCAL_MODES] &= ~(termios.ICANON | termios.ECHO)
            modes[_CHARACTERS][termios.VMIN], modes[_CHARACTERS][termios.VTIME] = 0, 0
            termios.tcsetattr(self._terminal, termios.TCSAFLUSH, modes)
            self.ready = False
            self._last_key_s = now_s
        quiet = now_s - self._last_key_s >= self.quiet_s
        typed = os.read(self._terminal, 4096) if select.select([self._terminal], [], [], 0)[0] else b""
        if typed:
            self._last_key_s = now_s
            return typed.decode("latin-1").lower() if self.ready and quiet and len(typed) == 1 else ""
        self.ready = self.ready or quiet
        return ""

    def restore_terminal(self) -> None:
        """Restore the terminal modes, and discard pending input so that it does not reach the shell."""
        saved, self._saved_modes, self.ready = self._saved_modes, None, False
        if saved is not None and not is_background_job(self.file):
            with suppress(termios.error):
                termios.tcsetattr(self._terminal, termios.TCSAFLUSH, saved)


@contextmanager
def open_key_reader(file: IO[str], quiet_s: float = _QUIET_S) -> Iterator[KeyReader]:
    """Yield a key reader, and restore the terminal on exit or when a signal arrives."""
    keys = KeyReader(file, quiet_s)
    with restore_terminal_on_signal(keys.restore_terminal):
        try:
            yield keys
        finally:
            keys.restore_terminal()
