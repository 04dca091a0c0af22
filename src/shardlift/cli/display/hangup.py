"""Terminal hangup detection, which lets a command keep running its task after the terminal closes."""

import errno
import os
import signal
import threading
from typing import Self


class HangupHandler:
    """Context manager that handles SIGHUP.

    On the first SIGHUP, it redirects the standard streams to /dev/null and raises KeyboardInterrupt.
    """

    def __init__(self) -> None:
        self.has_hung_up = False
        in_main_thread = threading.current_thread() is threading.main_thread()
        self._is_enabled = in_main_thread and signal.getsignal(signal.SIGHUP) == signal.SIG_DFL  # not under nohup

    def __enter__(self) -> Self:
        if self._is_enabled:
            signal.signal(signal.SIGHUP, self._handle_sighup)
        return self

    def __exit__(self, *_: object) -> None:
        if self._is_enabled:
            signal.signal(signal.SIGHUP, signal.SIG_IGN if self.has_hung_up else signal.SIG_DFL)

    def detect_hangup(self, error: BaseException) -> bool:
        """Return whether the terminal has closed.

        A write to a closed terminal can fail before SIGHUP arrives. If `error` is such a failure, it counts as a
        hangup, and the standard streams are redirected to /dev/null.
        """
        cause = error.__context__ if isinstance(error, SystemExit) else error  # Rich exits after a broken pipe
        if isinstance(cause, OSError) and cause.errno in {errno.EIO, errno.EPIPE}:
            self._detach_from_terminal()
        return self.has_hung_up

    def _handle_sighup(self, *_: object) -> None:
        if not self.has_hung_up:
            self._detach_from_terminal()
            signal.raise_signal(signal.SIGINT)

    def _detach_from_terminal(self) -> None:
        self.has_hung_up = True
        null = os.open(os.devnull, os.O_RDWR)
        for descriptor in range(3):
            os.dup2(null, descriptor)
