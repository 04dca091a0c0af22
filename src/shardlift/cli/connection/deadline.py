"""Enforcement of the `--timeout` option.

The deadline is checked only when the command waits, so it never interrupts a short request.
"""

import math
import time

from shardlift.errors import ShardliftError
from shardlift.messages.formatting import format_duration

TIMED_OUT = 6  # the exit code


class CommandDeadline:
    """The deadline set by `--timeout`.

    When it expires, KeyboardInterrupt is raised once, as if the user had pressed Ctrl-C. The cleanup that follows has
    no timeout.
    """

    def __init__(self) -> None:
        self.has_expired = False
        self._timeout_s = self._end_s = math.inf

    def start(self, timeout_s: float) -> None:
        self._timeout_s, self._end_s = timeout_s, time.monotonic() + timeout_s

    def cancel(self) -> None:
        self._end_s = math.inf

    def limit_wait(self, wait_s: float) -> float:
        """Cap a wait, in seconds, at the time remaining. Raises KeyboardInterrupt if the deadline has passed."""
        left_s = self._end_s - time.monotonic()
        if left_s <= 0:
            self.has_expired = True
            self.cancel()
            raise KeyboardInterrupt
        return min(wait_s, left_s)

    def make_error(self, remedy: str | None = None) -> ShardliftError:
        error = ShardliftError(
            f"stopped waiting after the timeout of {format_duration(self._timeout_s)}", remedy=remedy
        )
        error.code = "timeout"
        error.exit_code = TIMED_OUT
        return error
