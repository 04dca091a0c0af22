"""How one cluster stands now. Every summary is made from this."""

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

_ELECTION = timedelta(seconds=30)  # while a node is away, a cluster may be without a master for a moment
_NEWS = timedelta(days=1)
_TURNS = (SubStep.NODE_SHUTDOWN, SubStep.CLUSTER_REJOIN)


class Trouble(Enum):
    """What is wrong with the cluster itself."""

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
    """`task`: the cluster's newest one, or one that is `superseded`. `target`: its release, None if that is unknown.

    `path`: the upgrade path that runs, or that of the task. `newer`: the newest release that one upgrade leads to.
    `units`: the unit of each node, if Shardlift has found them on the hosts. `reference`: the short name of `target`,
    if a command would find the same image by it; only for a task that was ended early. `undone_by`: the newest rollback
    or rejection of the task. `undone`: the upgrade that the task undoes. Lists of clusters have neither.
    `unattended`: no process is running its unfinished work. `snapshots`: only read while a canary is waiting.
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
        """Return when the task's closed maintenance window opens, also before a runner has looked at a new task."""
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
        asks = _STATES.get(self.phase) is State.NEEDS_OPERATOR  # its question stays; its facts name the disk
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
        """Return its place in a list: the lower, the earlier. A cluster in trouble comes before a failed task."""
        return 2 * list(State).index(self.state) + (self.trouble is None)

    @property
    def is_idle(self) -> bool:
        return self.phase in {Phase.NONE, Phase.DONE, Phase.STOPPED}

    @property
    def needs_runner(self) -> bool:
        """Return whether it has work that only a running process can advance. A queued cluster waits for another."""
        if self.phase in {Phase.PATH_WAITS, Phase.PATH_BLOCKED}:
            waits = self.path.waits if self.path else None
            return waits is None or waits.kind is not WaitKind.QUEUE
        return self.task is not None and self.task.status is TaskStatus.RUNNING

    @property
    def is_interrupted(self) -> bool:
        """Return whether the missing process is the main problem. It is not while only a decision is missing."""
        decides = self.phase in {Phase.APPROVAL, Phase.PAUSED, Phase.PATH_BLOCKED}
        return self.unattended and (not decides or bool(self.stranded))

    @cached_property
    def stranded(self) -> tuple[str, ...]:
        """Return the nodes that the task has stopped, if no process is there to start them."""
        task = self.task
        if not self.unattended or task is None:
            return ()
        away = [name for name in task.total if name in self.away]
        if self.seen.health is None:  # only the journal can tell
            return tuple(name for name in away if away_nodes(task).get(name) not in {Absence.DUE, Absence.JOINING})
        members = {node.name for node in self.seen.nodes}
        return tuple(name for name in away if name not in members)

    @cached_property
    def in_downtime(self) -> bool:
        """Return whether its task has it down on purpose. Then nobody has asked it."""
        return in_downtime(self.task)

    @property
    def serves_without_data(self) -> bool:
        """Return whether the task waits because a node has formed a new, empty cluster."""
        waits = self.task.waits if self.task else None
        return waits is not None and WITHOUT_DATA in waits.evidence

    @property
    def has_returned(self) -> bool:
        """Return whether its upgrade has failed and rolled back by itself, so lately that a list must say it."""
        task = self.task
        ended = task.ended_at if task is not None and task.plan.automatic and self.phase is Phase.DONE else None
        return ended is not None and self.now - ended < _NEWS

    @property
    def is_mixed(self) -> bool:
        """Return whether its nodes run different releases."""
        return len({node.release for node in self.seen.nodes}) > 1

    @cached_property
    def away(self) -> frozenset[str]:
        """Return the nodes that a running task has stopped, or is going to repair."""
        task = self.task
        if task is None or task.status is not TaskStatus.RUNNING:
            return frozenset()
        return frozenset(task.total if self._rolls_back and back_at(task) is None else away_nodes(task))

    @property
    def _rolls_back(self) -> bool:
        """Return whether a rollback runs. It is the remedy for whatever the upgrade has left."""
        task = self.task
        return task is not None and task.kind is TaskKind.ROLLING_BACK and task.status is TaskStatus.RUNNING

    @cached_property
    def down(self) -> tuple[str, ...]:
        """Return the nodes that the cluster misses, although no task has them in work."""
        if self.seen.health is None or self.phase is Phase.INCOMPLETE:
            return ()
        there = {node.name for node in self.seen.nodes}
        missing = (node.name for node in self.cluster.nodes if node.name not in there and node.name not in self.away)
        if self.superseded and self.cluster.busy_with is not None:
            return ()  # the standing of the newer task says which are away
        return tuple(name for name in missing if not self._is_back_since_reading(name))

    @property
    def unit(self) -> str | None:
        """Return the unit of the nodes that are down. None if it is unknown, or if they have different ones."""
        found = {unit for name, unit in self.units.items() if name in self.down or not self.down}
        return _only(found or set(map(unit_of, self.seen.nodes or self.seen.earlier)))

    @property
    def config(self) -> str | None:
        """Return the folder with the files of each node. None if it is unknown, or if they have different ones."""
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
        """Return the sub-step that has failed."""
        return first_failure(self.task)

    @cached_property
    def done(self) -> tuple[str, ...]:
        """Return the nodes on which no work is left. The journal ends the last one only with the task."""
        if self.task is None:
            return ()
        if self.task.status is TaskStatus.SUCCESS:
            return self.task.total
        return (*self.task.completed, *(row.node for row in self.task.steps if row.work_done))


def last_turn(task: Task) -> datetime:
    """Return when the task last changed which nodes are in the cluster. A reading from before is out of date."""
    ends = (row.end for row in task.steps if row.order in _TURNS)
    approval = (row.begin for row in task.steps if row.order == SubStep.CLUSTER_REJOIN)
    return max(at for at in (task.created_at, task.ended_at, *ends, *approval) if at is not None)


def _only(found: Collection[str | None]) -> str | None:
    return next(iter(found)) if len(found) == 1 else None
