"""The countdown that gives an operator time to act on the warnings of an upgrade or a restart."""

import math
import sys
import time
from collections.abc import Iterable, Mapping
from typing import Any

from shardlift.cli.connection.session import Session
from shardlift.cli.display.key_input import open_key_reader
from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.output import print_notice
from shardlift.cli.display.prompts import is_interactive
from shardlift.cli.display.screen import LiveDisplay, can_redraw, restore_terminal_on_signal
from shardlift.errors import RefusedError
from shardlift.model.finding import Timing

_HOLD_S = 60
_KEY_POLL_S = 0.1
_CANCELED = "the {} was canceled, and nothing was changed"


def can_hold(*, yes: bool, as_json: bool) -> bool:
    """Return whether an operator is at a terminal, and has not asked to go ahead."""
    return not (yes or as_json) and is_interactive() and sys.stdout.isatty() and can_redraw()


def hold_for_warnings(
    session: Session, warnings: Iterable[Mapping[str, Any]], *, lacks_recovery: bool = False, noun: str = "upgrade"
) -> None:
    """Count down if a warning is due first, or if the upgrade may lack a way back. Raises RefusedError after `q`."""
    if lacks_recovery or any(warning.get("timing") == Timing.BEFORE for warning in warnings):
        try:
            _count_down(session, noun)
        except KeyboardInterrupt:
            if not session.deadline.has_expired:
                print_notice(_CANCELED.format(noun))
            raise


def _count_down(session: Session, noun: str) -> None:
    """Wait for Enter, or until the time is up. The countdown starts over when the operator returns after Ctrl-Z."""
    end_s = 0.0

    def restart() -> None:
        nonlocal end_s
        end_s = time.monotonic() + _HOLD_S

    def draw(output: OutputBuffer) -> None:
        left_s = math.ceil(max(end_s - time.monotonic(), 0))
        output.text(f"The {noun} starts in {left_s} s. Press Enter to start now, or q to cancel.", style="bold")

    restart()
    with restore_terminal_on_signal(lambda: None, restart), open_key_reader(sys.stdin) as keys, LiveDisplay(draw):
        while (key := keys.poll_key()) not in {"\n", "\r"} and time.monotonic() < end_s:
            if key == "q":
                raise RefusedError(_CANCELED.format(noun), remedy="run it again when ready")
            session.get_client().sleep(_KEY_POLL_S)
