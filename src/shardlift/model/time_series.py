"""Time series of cluster latency and bytes moved during a task."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from itertools import pairwise

from shardlift.model.observation import ObservedNode

STEP_S = 15.0
POINTS_MAX = 240
GAP_STEPS = 2.5  # points that are more steps apart than this form a gap


@dataclass(frozen=True, slots=True)
class LoadCounters:
    """Node counters for a time interval: shard-level operations, the time spent on them, and rejected requests."""

    searches: int = 0
    search_time_ms: int = 0
    writes: int = 0
    write_time_ms: int = 0
    refused: int = 0

    def __add__(self, other: LoadCounters) -> LoadCounters:
        return LoadCounters(*(left + right for left, right in zip(self._counts, other._counts, strict=True)))

    @property
    def _counts(self) -> tuple[int, ...]:
        return self.searches, self.search_time_ms, self.writes, self.write_time_ms, self.refused

    @property
    def search_ms(self) -> float | None:
        """The mean search latency, or None if there were no searches."""
        return self.search_time_ms / self.searches if self.searches else None

    @property
    def write_ms(self) -> float | None:
        return self.write_time_ms / self.writes if self.writes else None

    @classmethod
    def from_samples(
        cls, earlier: Sequence[ObservedNode], later: Sequence[ObservedNode], since: datetime | None = None
    ) -> LoadCounters:
        """Compute the load between two samples of node statistics.

        `since` is the time of the earlier sample. Counters reset when a node restarts, so samples are matched by engine
        process. If a process is missing from the earlier sample, its load is counted from its startup. However, it is
        ignored if `since` is given and the process started before that time.
        """
        processes = {node.ephemeral_id: _get_counters(node) for node in earlier if node.search_total is not None}
        total = cls()
        for node in later:
            before = processes.get(node.ephemeral_id)
            if before is None and (since is None or (node.started_at_ms or 0) >= since.timestamp() * 1000):
                before = _ZERO_COUNTERS
            if before is not None:
                total += cls(*(max(now - then, 0) for now, then in zip(_get_counters(node), before, strict=True)))
        return total


_ZERO_COUNTERS = (0, 0, 0, 0, 0)


def _get_counters(node: ObservedNode) -> tuple[int, ...]:
    counts = node.search_total, node.search_time_ms, node.write_total, node.write_time_ms, node.rejected_total
    return tuple(count or 0 for count in counts)


@dataclass(frozen=True, slots=True)
class Point:
    """A data point for the interval that ends at `at`.

    `load` covers the time since the previous point, and is None if it was not measured. `bytes_moved` is cumulative.
    """

    at: datetime
    load: LoadCounters | None
    bytes_moved: int


@dataclass(frozen=True, slots=True)
class TimeSeries:
    """The load measurements of a task over time.

    `step_s`: the length of a time bucket, which holds at most one point. It grows as the task runs longer.
    `before`: the baseline load before work on the first node started.
    `slowest`: the point with the highest search latency. It is never downsampled.
    """

    before: LoadCounters | None = None
    points: tuple[Point, ...] = ()
    step_s: float = STEP_S
    slowest: Point | None = None

    def add_point(self, point: Point) -> TimeSeries:
        """Return a copy of the series with the point appended, downsampling if necessary."""
        step_s = self.step_s
        points = _merge_points((*self.points, point), self.step_s)
        while len(points) > POINTS_MAX:
            step_s *= 2
            points = _merge_points(points, step_s)
        slower = _get_search_latency_ms(point) > _get_search_latency_ms(self.slowest)
        return replace(self, points=points, step_s=step_s, slowest=point if slower else self.slowest)

    @property
    def is_complete(self) -> bool:
        """Whether the load was measured without gaps.

        A gap that is short relative to the bucket length (`step_s`) may go undetected.
        """
        steps = (later.at - earlier.at for earlier, later in pairwise(self.points))
        has_load = all(point.load is not None for point in self.points)
        return has_load and all(step.total_seconds() <= GAP_STEPS * self.step_s for step in steps)

    @property
    def total(self) -> LoadCounters | None:
        """The total load of all points, or None if none was measured."""
        loads = [point.load for point in self.points if point.load is not None]
        return sum(loads, LoadCounters()) if loads else None


def _get_search_latency_ms(point: Point | None) -> float:
    latency_ms = None if point is None or point.load is None else point.load.search_ms
    return -1 if latency_ms is None else latency_ms


def _merge_points(points: Iterable[Point], step_s: float) -> tuple[Point, ...]:
    """Merge the points that fall into the same time bucket."""
    steps: dict[float, Point] = {}
    for point in points:
        step = point.at.timestamp() // step_s
        known = steps[step].load if step in steps else None
        steps[step] = point if known is None else replace(point, load=known + (point.load or LoadCounters()))
    return tuple(steps.values())
