"""Per-host progress reporting for long requests, such as a download."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field


@dataclass(slots=True)
class Activity:
    """An operation on a node's host, such as a rehearsal."""

    node: str
    what: str
    begun_s: float = field(default_factory=time.monotonic)
    ended_s: float | None = None

    @property
    def ended(self) -> bool:
        return self.ended_s is not None

    @property
    def took_s(self) -> float:
        return round((time.monotonic() if self.ended_s is None else self.ended_s) - self.begun_s, 1)


_recorded: ContextVar[list[Activity] | None] = ContextVar("activities", default=None)


class Activities:
    """The host activities of the requests that this process is handling, by cluster."""

    def __init__(self) -> None:
        self._of_cluster: dict[str, list[Activity]] = {}

    def of(self, cluster_id: str) -> tuple[Activity, ...]:
        return tuple(self._of_cluster.get(cluster_id, ()))

    @contextmanager
    def recording(self, cluster_id: str) -> Iterator[None]:
        """Collect the activities that the block reports with `doing`. They are discarded when it exits."""
        mine: list[Activity] = []
        self._of_cluster.setdefault(cluster_id, mine)
        token = _recorded.set(mine)
        try:
            yield
        finally:
            _recorded.reset(token)
            if self._of_cluster.get(cluster_id) is mine:
                del self._of_cluster[cluster_id]


@contextmanager
def doing(node: str, what: str) -> Iterator[Activity]:
    """Report an activity on the node's host for the duration of the block.

    Has no effect unless the current request is recording activities.
    """
    activity = Activity(node, what)
    if (recorded := _recorded.get()) is not None:
        recorded.append(activity)
    try:
        yield activity
    finally:
        activity.ended_s = time.monotonic()
