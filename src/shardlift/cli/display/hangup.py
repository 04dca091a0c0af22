"""Detects that the terminal has closed, so that a command that runs a task can continue without it."""

from __future__ import annotations

import errno
import os
import signal
import threading
from typing import Self


class HangupHandler:
    """Context manager in which the first SIGHUP discards all further output and raises KeyboardInterrupt."""

    def __init__(self) -> None:
        self.happened = False
        in_main_thread = threading.current_thread() is threading.main_thread()
        self._handles = in_main_thread and signal.getsignal(signal.SIGHUP) == signal.SIG_DFL  # not under nohup

    def __enter__(self) -> Self:
        if self._handles:
            signal.signal(signal.SIGHUP, self._handle_sighup)
        return self

    def __exit__(self, *_: object) -> None:
        if self._handles:
            signal.signal(signal.SIGHUP, signal.SIG_IGN if self.happened else signal.SIG_DFL)

    def detect_hangup(self, error: BaseException) -> bool:
        """Return whether the terminal has closed, detaching from it if `error` is a failed write.

        A write can fail before SIGHUP arrives.
        """
        cause = error.__context__ if isinstance(error, SystemExit) else error  # Rich exits after a broken pipe
        if isinstance(cause, OSError) and cause.errno in {errno.EIO, errno.EPIPE}:
            self._detach_from_terminal()
        return self.happened

    def _handle_sighup(self, *_: object) -> None:
        if not self.happened:
            self._detach_from_terminal()
            signal.raise_signal(signal.SIGINT)

    def _detach_from_terminal(self) -> None:
        self.happened = True
        null = os.open(os.devnull, os.O_RDWR)
        for descriptor in range(3):
            os.dup2(null, descriptor)
