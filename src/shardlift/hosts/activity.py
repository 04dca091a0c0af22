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
    started_s: float = field(default_factory=time.monotonic)
    ended_s: float | None = None

    @property
    def ended(self) -> bool:
        return self.ended_s is not None

    @property
    def took_s(self) -> float:
        return round((time.monotonic() if self.ended_s is None else self.ended_s) - self.started_s, 1)


_recorded: ContextVar[list[Activity] | None] = ContextVar("activities", default=None)


class Activities:
    """The host activities of the requests that this process is handling, by cluster."""

    def __init__(self) -> None:
        self._by_cluster: dict[str, list[Activity]] = {}

    def list_for_cluster(self, cluster_id: str) -> tuple[Activity, ...]:
        return tuple(self._by_cluster.get(cluster_id, ()))

    @contextmanager
    def record(self, cluster_id: str) -> Iterator[None]:
        """Collect the activities reported through `track_activity` inside the `with` block.

        The activities are discarded when the block exits.
        """
        activities: list[Activity] = []
        self._by_cluster.setdefault(cluster_id, activities)
        token = _recorded.set(activities)
        try:
            yield
        finally:
            _recorded.reset(token)
            if self._by_cluster.get(cluster_id) is activities:
                del self._by_cluster[cluster_id]


@contextmanager
def track_activity(node: str, description: str) -> Iterator[Activity]:
    """Report an activity on the node's host for the duration of the `with` block.

    This has no effect unless the current request is recording activities.
    """
    activity = Activity(node, description)
    if (recorded := _recorded.get()) is not None:
        recorded.append(activity)
    try:
        yield activity
    finally:
        activity.ended_s = time.monotonic()
