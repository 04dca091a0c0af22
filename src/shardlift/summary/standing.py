"""The current state of a cluster, from which every summary is built."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from enum import Enum, auto
from functools import cached_property

from shardlift.model import (
    Cluster,
    ClusterStatus,
    Health,
    Image,
    StepRow,
    StepStatus,
    SubStep,
    Task,
    TaskKind,
    TaskStatus,
    UpgradePath,
    UpgradePathStatus,
    WaitKind,
)
from shardlift.model.downtime import back_at, in_downtime
from shardlift.model.policy import next_opening, open_at
from shardlift.model.task import WITHOUT_DATA
from shardlift.model.time_series import TimeSeries
from shardlift.planning.estimates.eta import Eta, eta
from shardlift.planning.snapshots import LastSnapshots
from shardlift.releases.packages import config_of, unit_of
from shardlift.summary.data import State
from shardlift.summary.failure import first_failure
from shardlift.summary.phase import Absence, Phase, away_nodes, phase_of
from shardlift.watching.monitor import Reading

_ELECTION = timedelta(seconds=30)  # a cluster may briefly have no master while a node is stopped
_NEWS = timedelta(days=1)
_TURNS = (SubStep.NODE_SHUTDOWN, SubStep.CLUSTER_REJOIN)


class Trouble(Enum):
    """A problem with the cluster itself, as opposed to its task."""

    SILENT = auto()
    RED = auto()
    DOWN = auto()
    FLOODED = auto()


_STATES = {
    Phase.FAILED: State.TROUBLE,
    **dict.fromkeys(
        (Phase.INCOMPLETE, Phase.APPROVAL, Phase.BY_HAND, Phase.PAUSED, Phase.PATH_BLOCKED), State.NEEDS_OPERATOR
    ),
    **dict.fromkeys((Phase.PREPARES, Phase.RUNS, Phase.PAUSES, Phase.ENDS), State.RUNNING),
    **dict.fromkeys((Phase.WINDOW, Phase.LIMITS, Phase.QUEUE, Phase.UNREACHED, Phase.PATH_WAITS), State.WAITING),
}


@dataclass(frozen=True)
class Standing:
    """A cluster with its latest reading, task and upgrade path.

    `task`: the cluster's latest task, or an older one if `superseded` is set.
    `target`: the task's release, or None if unknown.
    `path`: the running upgrade path, or the one that the task belongs to.
    `newer`: the latest release within one upgrade.
    `units`: each node's systemd unit, if found on the hosts.
    `reference`: the short name of `target`, if it resolves to the same image. Only set if the task ended early.
    `undone_by`: the task's latest rollback or rejection. Not loaded for cluster lists.
    `undone`: the upgrade that the task undoes. Not loaded for cluster lists.
    `unattended`: no process is running the unfinished work.
    `snapshots`: only loaded while a canary is waiting.
    """

    cluster: Cluster
    seen: Reading
    now: datetime
    task: Task | None = None
    target: Image | None = None
    path: UpgradePath | None = None
    newer: Image | None = None
    series: TimeSeries = field(default_factory=TimeSeries)
    superseded: bool = False
    units: Mapping[str, str] = field(default_factory=dict)
    reference: str = ""
    undone_by: Task | None = None
    undone: Task | None = None
    unattended: bool = False
    snapshots: LastSnapshots | None = None

    @cached_property
    def phase(self) -> Phase:
        task, path = self.task, self.path
        if self.cluster.status is not ClusterStatus.AVAILABLE:
            return Phase.INCOMPLETE
        if task is not None and task.status is TaskStatus.RUNNING:
            early = phase_of(task) is Phase.RUNS and task.begun_at is None and self.opens_at is not None
            return Phase.WINDOW if early else phase_of(task)
        between = task is None or task.status is TaskStatus.SUCCESS or (path is not None and not path.begun)
        left = path is not None and path.status is UpgradePathStatus.RUNNING and path.begun < len(path.hops)
        if path is not None and left and between and not self.superseded:
            blocked = path.waits is not None and path.waits.kind is WaitKind.HOP_BLOCKED
            return Phase.PATH_BLOCKED if blocked else Phase.PATH_WAITS
        phase = Phase.NONE if task is None else phase_of(task)
        return Phase.STOPPED if phase is Phase.FAILED and self.superseded else phase

    @property
    def opens_at(self) -> datetime | None:
        """The next opening of the task's closed maintenance window, even before a runner has picked up the task."""
        task = self.task
        if task is None or task.hold_until is not None or open_at(task.policy.windows, self.now):
            return task.hold_until if task else None
        return next_opening(task.policy.windows, self.now)

    @cached_property
    def trouble(self) -> Trouble | None:
        seen = self.seen
        if self.phase is Phase.INCOMPLETE or self._rolls_back or (seen.health is None and seen.since is None):
            return None
        if seen.health is None:
            return None if self.away and seen.since and self.now - seen.since < _ELECTION else Trouble.SILENT
        if seen.health.status is Health.RED and seen.lost:
            return Trouble.RED
        if self.down:
            return Trouble.DOWN
        asks = _STATES.get(self.phase) is State.NEEDS_OPERATOR  # the wait takes priority; the facts report the disk
        return Trouble.FLOODED if seen.flooded and not asks else None

    @cached_property
    def state(self) -> State:
        if self.trouble is not None or self.stranded:
            return State.TROUBLE
        if self.is_interrupted:
            return State.NEEDS_OPERATOR
        if self.phase in _STATES:
            return _STATES[self.phase]
        if self.seen.health is None:
            return State.UNKNOWN
        return State.OK if self.newer is None else State.UPGRADABLE

    @property
    def urgency(self) -> int:
        """The sort key for cluster lists, lowest first. A cluster problem sorts before a failed task."""
        return 2 * list(State).index(self.state) + (self.trouble is None)

    @property
    def is_idle(self) -> bool:
        return self.phase in {Phase.NONE, Phase.DONE, Phase.STOPPED}

    @property
    def needs_runner(self) -> bool:
        """Whether the cluster has work that needs a running process. False while it is queued behind another."""
        if self.phase in {Phase.PATH_WAITS, Phase.PATH_BLOCKED}:
            waits = self.path.waits if self.path else None
            return waits is None or waits.kind is not WaitKind.QUEUE
        return self.task is not None and self.task.status is TaskStatus.RUNNING

    @property
    def is_interrupted(self) -> bool:
        """Whether the main problem is that no process runs the task. False if only a decision is pending."""
        decides = self.phase in {Phase.APPROVAL, Phase.PAUSED, Phase.PATH_BLOCKED}
        return self.unattended and (not decides or bool(self.stranded))

    @cached_property
    def stranded(self) -> tuple[str, ...]:
        """The nodes that the task has stopped, if no process is running to restart them."""
        task = self.task
        if not self.unattended or task is None:
            return ()
        away = [name for name in task.total if name in self.away]
        if self.seen.health is None:  # rely on the journal alone
            return tuple(name for name in away if away_nodes(task).get(name) not in {Absence.DUE, Absence.JOINING})
        members = {node.name for node in self.seen.nodes}
        return tuple(name for name in away if name not in members)

    @cached_property
    def in_downtime(self) -> bool:
        """Whether the cluster is down for a full-cluster restart, during which it is not queried."""
        return in_downtime(self.task)

    @property
    def serves_without_data(self) -> bool:
        """Whether the task is waiting because a node has formed a new, empty cluster."""
        waits = self.task.waits if self.task else None
        return waits is not None and WITHOUT_DATA in waits.evidence

    @property
    def has_returned(self) -> bool:
        """Whether a failed upgrade was rolled back automatically within the last day."""
        task = self.task
        ended = task.ended_at if task is not None and task.plan.automatic and self.phase is Phase.DONE else None
        return ended is not None and self.now - ended < _NEWS

    @property
    def is_mixed(self) -> bool:
        return len({node.release for node in self.seen.nodes}) > 1

    @cached_property
    def away(self) -> frozenset[str]:
        """The nodes that the running task has stopped or is going to repair."""
        task = self.task
        if task is None or task.status is not TaskStatus.RUNNING:
            return frozenset()
        return frozenset(task.total if self._rolls_back and back_at(task) is None else away_nodes(task))

    @property
    def _rolls_back(self) -> bool:
        """Whether a rollback is running, which already addresses any problem that the upgrade left."""
        task = self.task
        return task is not None and task.kind is TaskKind.ROLLING_BACK and task.status is TaskStatus.RUNNING

    @cached_property
    def down(self) -> tuple[str, ...]:
        """The nodes that are missing from the cluster although no task is working on them."""
        if self.seen.health is None or self.phase is Phase.INCOMPLETE:
            return ()
        there = {node.name for node in self.seen.nodes}
        missing = (node.name for node in self.cluster.nodes if node.name not in there and node.name not in self.away)
        if self.superseded and self.cluster.busy_with is not None:
            return ()  # only the newer task knows which nodes it has stopped
        return tuple(name for name in missing if not self._is_back_since_reading(name))

    @property
    def unit(self) -> str | None:
        """The systemd unit of the nodes that are down, or None if it is unknown or differs between them."""
        found = {unit for name, unit in self.units.items() if name in self.down or not self.down}
        return _only(found or set(map(unit_of, self.seen.nodes or self.seen.earlier)))

    @property
    def config(self) -> str | None:
        """The nodes' configuration directory, or None if it is unknown or differs between them."""
        return _only(set(map(config_of, self.seen.nodes or self.seen.earlier)))

    def _is_back_since_reading(self, node: str) -> bool:
        if self.task is None:
            return False
        rows = self.task.steps_of(node)
        back = rows[SubStep.CLUSTER_REJOIN] if len(rows) == len(SubStep) else None
        at = self.task.ended_at if back is None else back.end if back.status is StepStatus.SUCCESS else None
        return at is not None and self.seen.at < at

    @cached_property
    def eta(self) -> Eta | None:
        return None if self.task is None else eta(self.task, self.now)

    @cached_property
    def failure(self) -> StepRow | None:
        """The task's first failed sub-step, if any."""
        return first_failure(self.task)

    @cached_property
    def done(self) -> tuple[str, ...]:
        """The nodes with no work left, including the last one, which the journal completes only with the task."""
        if self.task is None:
            return ()
        if self.task.status is TaskStatus.SUCCESS:
            return self.task.total
        return (*self.task.completed, *(row.node for row in self.task.steps if row.work_done))


def last_turn(task: Task) -> datetime:
    """Return when the task last changed the cluster's membership. Any earlier reading is stale."""
    ends = (row.end for row in task.steps if row.order in _TURNS)
    approval = (row.begin for row in task.steps if row.order == SubStep.CLUSTER_REJOIN)
    return max(at for at in (task.created_at, task.ended_at, *ends, *approval) if at is not None)


def _only(found: Collection[str | None]) -> str | None:
    return next(iter(found)) if len(found) == 1 else None
