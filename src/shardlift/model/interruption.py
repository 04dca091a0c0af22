"""Failures and waits that delayed a task. They stay in its report after it is retried or resumed."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime

from shardlift.model.wait import WaitKind

FAILURE = "failure"
RECORDED_WAITS = frozenset({WaitKind.PAUSE, WaitKind.WINDOW, WaitKind.GATES})
"""The kinds of waits that occur between nodes. All others occur within a sub-step or before the first one."""


@dataclass(frozen=True, slots=True)
class Interruption:
    """A failed attempt (kind FAILURE) or a wait between nodes (one of `RECORDED_WAITS`).

    `until` is when work resumed, or None if it has not yet. For a failure, `reason` is the cause, `order` is the
    sub-step, and `begun_at` is when work on the node started. For a wait, `reason` completes "Waiting for ...".
    """

    kind: str
    reason: str
    at: datetime
    until: datetime | None = None
    node: str | None = None
    order: int | None = None
    begun_at: datetime | None = None
