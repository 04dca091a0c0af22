"""Failures and waits that delayed a task. They stay in its report after it is retried or resumed."""

from dataclasses import dataclass
from datetime import datetime

from shardlift.model.wait import WaitKind

FAILURE = "failure"
RECORDED_WAITS = frozenset({WaitKind.PAUSE, WaitKind.WINDOW, WaitKind.GATES})
"""The kinds of waits that occur between nodes. All others occur within a sub-step or before the first one."""


@dataclass(frozen=True, slots=True)
class Interruption:
    """A failed attempt or a wait between nodes that delayed a task.

    `kind`: FAILURE, or one of `RECORDED_WAITS`.
    `reason`: the cause of a failure. For a wait, it is the text that follows "Waiting for" in messages.
    `until`: the time at which the task resumed, or None if it has not yet.
    `order`: for a failure, the number of the failed sub-step.
    `begun_at`: for a failure, the time at which work on the node started.
    """

    kind: str
    reason: str
    at: datetime
    until: datetime | None = None
    node: str | None = None
    order: int | None = None
    begun_at: datetime | None = None
