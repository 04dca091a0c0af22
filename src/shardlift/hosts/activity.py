"""Per-host progress reporting for long requests, such as a download."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field

from shardlift.model import Finding
from shardlift.model.host_report import Rehearsal, RehearsalResult
from shardlift.model.stages import Stage


@dataclass(slots=True)
class Activity:
    """An operation on a node's host, such as a rehearsal."""

    node: str
    what: str
    started_s: float = field(default_factory=time.monotonic)
    ended_s: float | None = None
    has_problem: bool = False

    def report_rehearsal(self, rehearsal: Rehearsal) -> Rehearsal:
        """Add the result to the description unless the rehearsal has passed, and return the rehearsal."""
        if rehearsal.result is not RehearsalResult.PASSED:
            self.what += f" ({rehearsal.result})"
            self.has_problem = True
        return rehearsal

    @property
    def ended(self) -> bool:
        return self.ended_s is not None

    @property
    def took_s(self) -> float:
        return round((time.monotonic() if self.ended_s is None else self.ended_s) - self.started_s, 1)


@dataclass(slots=True)
class RequestProgress:
    """What a request has done so far. `stages` are the finished stages, and `findings` its warnings."""

    activities: list[Activity] = field(default_factory=list)
    stages: list[Stage] = field(default_factory=list)
    findings: tuple[Finding, ...] = ()


_recorded: ContextVar[RequestProgress | None] = ContextVar("activities", default=None)


class Activities:
    """The host activities of the requests that this process is handling, by cluster."""

    def __init__(self) -> None:
        self._by_cluster: dict[str, RequestProgress] = {}

    def list_for_cluster(self, cluster_id: str) -> tuple[Activity, ...]:
        return tuple(self.get_progress(cluster_id).activities)

    def get_progress(self, cluster_id: str) -> RequestProgress:
        return self._by_cluster.get(cluster_id) or RequestProgress()

    @contextmanager
    def record(self, cluster_id: str, progress: RequestProgress | None = None) -> Iterator[RequestProgress]:
        """Collect the activities reported through `track_activity` inside the `with` block.

        The activities are discarded when the block exits.
        """
        progress = progress or RequestProgress()
        self._by_cluster.setdefault(cluster_id, progress)
        token = _recorded.set(progress)
        try:
            yield progress
        finally:
            _recorded.reset(token)
            if self._by_cluster.get(cluster_id) is progress:
                del self._by_cluster[cluster_id]


@contextmanager
def track_activity(node: str, description: str) -> Iterator[Activity]:
    """Report an activity on the node's host for the duration of the `with` block.

    This has no effect unless the current request is recording activities.
    """
    activity = Activity(node, description)
    if (recorded := _recorded.get()) is not None:
        recorded.activities.append(activity)
    try:
        yield activity
    finally:
        activity.ended_s = time.monotonic()


def record_stage(stage: Stage) -> None:
    """Report that a stage has finished on all hosts, if the current request is recording activities.

    A stage that is repeated after a snapshot or in a retry keeps its first text, but only if it has passed both times.
    """
    if (recorded := _recorded.get()) is None:
        return
    earlier = next((known for known in recorded.stages if known.name == stage.name), None)
    if earlier is None:
        recorded.stages.append(stage)
    elif earlier.has_problem or stage.has_problem:
        recorded.stages[recorded.stages.index(earlier)] = stage
