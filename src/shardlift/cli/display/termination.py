"""Handling of SIGTERM, as sent by `timeout`, systemd or a CI runner.

If no server is running, SIGTERM starts the same graceful shutdown as Ctrl-C.
"""

import signal
import sys
from types import FrameType

from shardlift.cli.connection.session import Session
from shardlift.cli.display.output import INTERRUPTED
from shardlift.errors import ShardliftError

TERMINATED = 128 + signal.SIGTERM  # the exit code


class InterruptedCommandError(ShardliftError):
    """Ctrl-C or SIGTERM ended a command that was watching a task."""

    code = "interrupted"
    exit_code = INTERRUPTED


def install_sigterm_handler(session: Session) -> None:
    """Install the SIGTERM handler for the life of the process. Server commands replace it with their own."""

    def handle_signal(_number: int, frame: FrameType | None) -> None:
        session.has_own_runner |= session.is_in_process
        if not (session.has_own_runner or session.is_watching):  # there is nothing to finish or to report
            _die_of_sigterm()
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


def exit_after_sigterm(session: Session) -> None:
    """Exit with code 143. A client of a server dies of the signal instead, which systemd counts as a clean stop."""
    if not session.has_own_runner:
        if sys.stdout is not None:
            sys.stdout.flush()
        _die_of_sigterm()
    sys.exit(TERMINATED)


def _die_of_sigterm() -> None:
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    signal.raise_signal(signal.SIGTERM)
