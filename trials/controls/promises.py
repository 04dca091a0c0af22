"""What the operator was told, and the checks of what then happens. None of them reads Shardlift's control flags."""

from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import datetime

from trials.virtual_time import VirtualClock

_DAY_MIN = 24 * 60
# A rebuild reads the index between its last look at the controls and its first change.
_INDEX_START_S = 10.0


@dataclass(frozen=True, slots=True)
class DailyWindow:
    """A maintenance window in UTC, in minutes since midnight."""

    begin_min: int
    length_min: int

    def __str__(self) -> str:
        begin, end = (divmod(minute % _DAY_MIN, 60) for minute in (self.begin_min, self.begin_min + self.length_min))
        return f"{begin[0]:02}:{begin[1]:02}-{end[0]:02}:{end[1]:02}"

    def is_open(self, now: datetime) -> bool:
        return (now.hour * 60 + now.minute - self.begin_min) % _DAY_MIN < self.length_min


@dataclass(slots=True)
class Promises:
    """The accepted controls of one upgrade or group. Only the pause belongs to all of its clusters.

    `closed_gates`: the clusters with a gate that no node can meet.
    `approved`: the tasks with an accepted approval. `rejectable`: those whose canary the operator has given up.
    """

    clock: VirtualClock
    report_violation: Callable[[str], None]
    is_paused: bool = False
    windows: dict[str, DailyWindow] = field(default_factory=dict)
    closed_gates: set[str] = field(default_factory=set)
    approved: set[str] = field(default_factory=set)
    rejectable: set[str] = field(default_factory=set)
    _allowed_at_s: dict[str, float] = field(default_factory=dict)

    def find_hold(self, cluster: str) -> str:
        """Return why no further work may start on the cluster now, or an empty string."""
        window = self.windows.get(cluster)
        if self.is_paused:
            return "after an accepted pause"
        if window is not None and not window.is_open(self.clock.now()):
            return f"outside the accepted window {window}"
        if cluster in self.closed_gates:
            return "although an accepted gate is closed"
        self._allowed_at_s[cluster] = self.clock.elapsed_s()
        return ""

    def check_node_start(self, cluster: str, node: str) -> None:
        if hold := self.find_hold(cluster):
            self.report_violation(f"work on {node} of {cluster} starts {hold}")

    def check_index_start(self, cluster: str, index: str) -> None:
        hold = self.find_hold(cluster)
        if hold and self.clock.elapsed_s() - self._allowed_at_s.get(cluster, 0) > _INDEX_START_S:
            self.report_violation(f"the rebuild of {index} of {cluster} starts {hold}")

    def check_rejection(self, cluster: str, upgrade_id: str) -> None:
        if upgrade_id not in self.rejectable:
            self.report_violation(f"the canary of {cluster} is reverted, although the operator has not given it up")
