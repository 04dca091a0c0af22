"""Handling of SIGTERM, as sent by `timeout`, systemd or a CI runner.

If no server is running, SIGTERM starts the same graceful shutdown as Ctrl-C.
"""

from __future__ import annotations

import signal
from types import FrameType

from shardlift.cli.connection.session import Session

TERMINATED = 128 + signal.SIGTERM  # the exit code


def install_sigterm_handler(session: Session) -> None:
    """Install the SIGTERM handler for the life of the process. Server commands replace it with their own."""

    def handle_signal(number: int, frame: FrameType | None) -> None:
        if not session.is_in_process:  # a server does the work, so there is nothing to finish
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)
        # `timeout` sends the signal twice. Only a second Ctrl-C or SIGKILL may leave a node down.
        is_repeated = session.is_terminated or session.is_stopping or session.deadline.has_expired
        session.is_terminated = True
        if is_repeated:
            return
        session.deadline.cancel()
        # A background job ignores SIGINT, so raising that signal would do nothing.
        interrupt = signal.getsignal(signal.SIGINT)
        (interrupt if callable(interrupt) else signal.default_int_handler)(signal.SIGINT, frame)

    if signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
        signal.signal(signal.SIGTERM, handle_signal)
