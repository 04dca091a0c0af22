"""What has held a task up. Its report keeps this after a retry or a resume."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime

from shardlift.model.wait import WaitKind

FAILURE = "failure"
KEPT_WAITS = frozenset({WaitKind.PAUSE, WaitKind.WINDOW, WaitKind.GATES})
"""The waits between two nodes. All others are part of a sub-step, or come before the first one."""


@dataclass(frozen=True, slots=True)
class Interruption:
    """A failed attempt (`kind` FAILURE), or one of `KEPT_WAITS`. `until`: when the work went on; None before that.

    Of a failure: `reason` is its cause, `order` its sub-step, and `begun_at` when the work on its `node` had begun.
    Of a wait: `reason` continues "It waits for ...".
    """

    kind: str
    reason: str
    at: datetime
    until: datetime | None = None
    node: str | None = None
    order: int | None = None
    begun_at: datetime | None = None
