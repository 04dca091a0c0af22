"""The fields of a task in words."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime

from shardlift.cli.connection.client import Document
from shardlift.summary.phase import Phase
from shardlift.text.readable import duration

_PHASES: Mapping[str, str] = {
    Phase.PREPARES: "RUNNING, prepares the hosts",
    Phase.PAUSES: "RUNNING, pauses before the next node",
    Phase.PAUSED: "PAUSED",
    Phase.ENDS: "ABORTING",
}


def eta_words(task: Document) -> str | None:
    """Return the ETA with its range; None while nothing is known."""
    if task["eta_s"] is None:
        return None
    return f"{duration(task['eta_s'])} ({duration(task['eta_low_s'])} to {duration(task['eta_high_s'])})"


def state(task: Document) -> str:
    """Return the task's status, with the phases that it does not show."""
    return _PHASES.get(task.get("phase", ""), str(task["status"]))


def took(row: Document, now: datetime | None = None) -> str:
    """`, 1.2 s` for a sub-step that has ended, or has been running until `now`; else empty."""
    end = row["end"] or (now and now.isoformat())
    return f", {_span(row['begin'], end)}" if row["begin"] and end else ""


def _span(begin: str, end: str) -> str:
    return duration((datetime.fromisoformat(end) - datetime.fromisoformat(begin)).total_seconds())
