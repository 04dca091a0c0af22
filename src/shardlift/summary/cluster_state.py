"""The current state of a cluster, from which every summary is built."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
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
    Wait,
    WaitAction,
    WaitKind,
)
from shardlift.model.abandoned_history import UnrotatedRepository, list_unrotated
from shardlift.model.breakage import Breakage
from shardlift.model.downtime import find_downtime_end, is_in_downtime
from shardlift.model.held_canary import HeldCanary
from shardlift.model.job import Job, JobStatus
from shardlift.model.policy import get_next_window_start, is_window_open
from shardlift.model.task import WITHOUT_DATA
from shardlift.model.time_series import TimeSeries
from shardlift.model.wait import CANARY_CHANGED_AT, CANARY_INCIDENTS, CANARY_PROCESS, CanaryProblem
from shardlift.planning.advice.connection import ACCESS_PROBLEMS
from shardlift.planning.estimates.eta import Eta, compute_eta
from shardlift.planning.snapshots import SnapshotCoverage
from shardlift.polling.monitor import ClusterReading
from shardlift.releases.packages import find_config_dir, find_systemd_unit
from shardlift.summary.data import SummaryState
from shardlift.summary.failure import find_first_failure
from shardlift.summary.phase import Absence, Phase, get_absent_nodes, get_task_phase
from shardlift.summary.policy_state import PolicyState
from shardlift.summary.restore_state import RestoreState

_ELECTION_GRACE = timedelta(seconds=30)  # a cluster briefly has no master when its master steps down or stops
_RECENT_PERIOD = timedelta(days=1)
_MEMBERSHIP_STEPS = (SubStep.MASTER_HANDOVER, SubStep.NODE_SHUTDOWN, SubStep.CLUSTER_REJOIN)


class ClusterProblem(Enum):
    """A problem with the cluster itself, as opposed to its task."""

    SILENT = auto()
    RED = auto()
    DOWN = auto()
    UNRESPONSIVE = auto()
    FLOODED = auto()


_STATES = {
    Phase.FAILED: SummaryState.TROUBLE,
    **dict.fromkeys(
        (Phase.INCOMPLETE, Phase.APPROVAL, Phase.BY_HAND, Phase.PAUSED, Phase.PATH_BLOCKED), SummaryState.NEEDS_OPERATOR
    ),
    **dict.fromkeys((Phase.PREPARES, Phase.SNAPSHOT, Phase.RUNS, Phase.PAUSES, Phase.ENDS), SummaryState.RUNNING),
    **dict.fromkeys((Phase.WINDOW, Phase.LIMITS, Phase.QUEUE, Phase.UNREACHED, Phase.PATH_WAITS), SummaryState.WAITING),
}


@dataclass(frozen=True)
class ClusterState:
    """A cluster together with its latest health reading, task and upgrade path.

    `task`: the cluster's latest task, or an older one if `superseded` is set.
    `target`: the task's target release, or None if unknown.
    `path`: the running upgrade path, or the one that the task belongs to.
    `newer_image`: the latest release that a single upgrade can reach.
    `units`: each node's systemd unit, if found on the hosts.
    `reference`: the short name of `target`. Only set if the task ended early and the name resolves to the same image.
    `undone_by`: the task's latest rollback or rejection. Not loaded for cluster lists.
    `undone_upgrade`: the upgrade that the task undoes. Not loaded for cluster lists.
    `unattended`: whether there is an unfinished task or upgrade path that no process is running.
    `snapshots`: the snapshot coverage of the indices. Only loaded while a canary can be approved.
    `leftover_settings`: the settings that the ended task has not restored. Not loaded for cluster lists.
    `later_clusters`: the clusters whose upgrades an abort would cancel. Not loaded for cluster lists.
    `rebuild`: a running rebuild that is not part of a path, or one that has ended since the latest task started.
    `policies`: whether its lifecycle and snapshot policies work. Only loaded while it is idle, or can be approved.
    `restores`: not loaded for a task that has ended, and needs nothing.
    """

    cluster: Cluster
    reading: ClusterReading
    now: datetime
    task: Task | None = None
    target: Image | None = None
    path: UpgradePath | None = None
    newer_image: Image | None = None
    series: TimeSeries = field(default_factory=TimeSeries)
    superseded: bool = False
    units: Mapping[str, str] = field(default_factory=dict)
    reference: str = ""
    undone_by: Task | None = None
    undone_upgrade: Task | None = None
    unattended: bool = False
    snapshots: SnapshotCoverage | None = None
    leftover_settings: tuple[str, ...] = ()
    later_clusters: tuple[str, ...] = ()
    rebuild: Job | None = None
    policies: PolicyState = field(default_factory=PolicyState)
    restores: RestoreState = field(default_factory=RestoreState)

    @cached_property
    def phase(self) -> Phase:
        task = self.task
        path = self.path
        if self.cluster.status is not ClusterStatus.AVAILABLE:
            return Phase.INCOMPLETE
        if task is not None and task.status is TaskStatus.RUNNING:
            early = get_task_phase(task) is Phase.RUNS and task.begun_at is None and self.window_opens_at is not None
            return Phase.WINDOW if early else get_task_phase(task)
        between = task is None or task.status is TaskStatus.SUCCESS or (path is not None and not path.begun)
        has_more_hops = path is not None and path.status is UpgradePathStatus.RUNNING and path.begun < len(path.hops)
        if path is not None and has_more_hops and between and not self.superseded:
            blocked = path.waits is not None and path.waits.kind is WaitKind.HOP_BLOCKED
            is_resumed = path.look_at is None  # the recorded reason is then outdated
            is_paused = path.waits is not None and path.waits.kind is WaitKind.PAUSE
            return Phase.PATH_BLOCKED if is_paused or (blocked and not is_resumed) else Phase.PATH_WAITS
        phase = Phase.NONE if task is None else get_task_phase(task)
        return Phase.STOPPED if phase is Phase.FAILED and self.superseded else phase

    @property
    def window_opens_at(self) -> datetime | None:
        """The time at which the task's maintenance window next opens, or None if it is already open.

        If no runner has picked up the task yet, the time is computed from the task's policy.
        """
        task = self.task
        if task is None or task.hold_until is not None or is_window_open(task.policy.windows, self.now):
            return task.hold_until if task else None
        return get_next_window_start(task.policy.windows, self.now)

    @cached_property
    def problem(self) -> ClusterProblem | None:
        reading = self.reading
        if (
            self.phase is Phase.INCOMPLETE
            or self._is_rolling_back
            or (reading.health is None and reading.since is None)
        ):
            return None
        if reading.health is None:
            return None if self.is_electing else ClusterProblem.SILENT
        if reading.health.status is Health.RED and reading.has_unavailable_shards:
            return ClusterProblem.RED
        if self.down_nodes or self.unresponsive_nodes:
            return ClusterProblem.DOWN if self.down_nodes else ClusterProblem.UNRESPONSIVE
        needs_operator = (
            _STATES.get(self.phase) is SummaryState.NEEDS_OPERATOR
        )  # the wait takes priority; the facts report the disk
        return ClusterProblem.FLOODED if reading.flood_stage_nodes and not needs_operator else None

    @cached_property
    def is_electing(self) -> bool:
        """Whether the cluster has just stopped responding, and the task's work on a node can explain that."""
        task, reading = self.task, self.reading
        if task is None or reading.since is None or reading.connection_problem in ACCESS_PROBLEMS:
            return False
        hands_over = task.status is TaskStatus.RUNNING and any(
            row.order == SubStep.MASTER_HANDOVER and row.begin is not None and (row.end or self.now) >= reading.at
            for row in task.steps
        )
        return (hands_over or bool(self.expected_down_nodes)) and self.now - reading.since < _ELECTION_GRACE

    @cached_property
    def state(self) -> SummaryState:
        if self.problem is not None or self.stranded_nodes or self.is_canary_unavailable:
            return SummaryState.TROUBLE
        if self.is_interrupted or self.rebuild_pause:
            return SummaryState.NEEDS_OPERATOR
        if self.is_rebuilding or self.phase in _STATES:
            return SummaryState.RUNNING if self.is_rebuilding else _STATES[self.phase]
        if (
            self.held_canary is not None
            or self.unrotated_repositories
            or self.breakages
            or self.restores.needs_operator
            or self.policies.failing
        ):
            return SummaryState.NEEDS_OPERATOR
        if self.restores.is_running or self.reading.health is None:
            return SummaryState.RUNNING if self.restores.is_running else SummaryState.UNKNOWN
        return SummaryState.OK if self.newer_image is None else SummaryState.UPGRADABLE

    @property
    def urgency(self) -> int:
        """The sort key for cluster lists, lowest first. A cluster problem sorts before a failed task."""
        return 2 * list(SummaryState).index(self.state) + (self.problem is None)

    @property
    def is_idle(self) -> bool:
        return self.phase in {Phase.NONE, Phase.DONE, Phase.STOPPED}

    @property
    def is_rebuilding(self) -> bool:
        """Whether a rebuild is running. A task or path does not advance meanwhile, unless the rebuild is at rest."""
        job = self.rebuild
        return job is not None and job.status is JobStatus.RUNNING and not job.yields_to(self.task)

    @property
    def rebuild_pause(self) -> Wait | None:
        """The wait of a rebuild that a pause has stopped."""
        job = self.rebuild if self.is_rebuilding else None
        return job.current_wait if job is not None and job.paused and job.at_rest and not job.aborting else None

    @property
    def needs_runner(self) -> bool:
        """Whether the cluster has a task, rebuild or upgrade path that needs a runner process to advance.

        This is False while its upgrade path is queued behind another cluster's upgrade.
        """
        if self.is_rebuilding:
            return self.rebuild_pause is None
        if self.phase in {Phase.PATH_WAITS, Phase.PATH_BLOCKED}:
            wait = self.path.waits if self.path else None
            return wait is None or wait.kind is not WaitKind.QUEUE
        return self.task is not None and self.task.status is TaskStatus.RUNNING

    @property
    def is_interrupted(self) -> bool:
        """Whether the task is stalled because no process is running it.

        This is False if the task is waiting for an operator's decision anyway and has left no node stopped.
        """
        awaits_decision = self.phase in {Phase.APPROVAL, Phase.PAUSED, Phase.PATH_BLOCKED}
        return self.unattended and (not awaits_decision or self.is_rebuilding or bool(self.stranded_nodes))

    @cached_property
    def stranded_nodes(self) -> tuple[str, ...]:
        """The nodes that the task has stopped and that stay down because no process is running the task."""
        task = self.task
        if not self.unattended or task is None:
            return ()
        down = [name for name in task.total if name in self.expected_down_nodes]
        if self.reading.health is None:  # rely on the journal alone
            return tuple(
                name for name in down if get_absent_nodes(task).get(name) not in {Absence.DUE, Absence.JOINING}
            )
        return tuple(name for name in down if name not in self._member_names)

    @cached_property
    def _member_names(self) -> frozenset[str]:
        return frozenset((*(node.name for node in self.reading.nodes), *self.reading.unresponsive))

    @cached_property
    def _approval_step(self) -> StepRow | None:
        """The sub-step in which the canary is waiting for a decision, even if the task is paused."""
        task = self.task
        if task is None or self.phase not in {Phase.APPROVAL, Phase.PAUSED} or task.approved or task.approval_pending:
            return None
        return next((row for row in task.steps if row.waits and row.waits.kind is WaitKind.APPROVAL), None)

    @property
    def waiting_canary(self) -> str | None:
        return None if self._approval_step is None else self._approval_step.node

    @property
    def can_reject(self) -> bool:
        """Whether the waiting canary was last seen without shards, in a cluster that allows its revert."""
        wait = None if self._approval_step is None else self._approval_step.waits
        if self.task is not None and self.task.approval_pending and not (self.task.aborting or self.task.rejected):
            wait = next((row.waits for row in self.task.steps if row.waits and row.waits.is_for_canary), None)
        return wait is not None and WaitAction.REJECT in wait.actions and wait.evidence.get("copies_held") == 0

    @property
    def held_canary(self) -> HeldCanary | None:
        """The canary that an ended upgrade has left undecided, unless a running task prevents that decision."""
        return self.cluster.held_canary if self.cluster.running_task is None else None

    @property
    def breakages(self) -> tuple[Breakage, ...]:
        return self.cluster.breakages if self.cluster.running_task is None else ()

    @property
    def unrotated_repositories(self) -> tuple[UnrotatedRepository, ...]:
        """The repositories that a rollback has left to an operator, unless a running task prevents their rotation."""
        return list_unrotated(self.cluster.abandoned) if self.cluster.running_task is None else ()

    @property
    def can_approve(self) -> bool:
        return self.waiting_canary is not None or self.held_canary is not None

    @cached_property
    def canary_problem(self) -> CanaryProblem | None:
        """What has happened to the waiting canary. A reading takes priority, because no process may be watching it."""
        row = self._approval_step
        if row is None or row.waits is None:
            return None
        recorded = row.waits.canary_problem
        if self.reading.health is None or self.reading.at < _get_rejoin_change_time(row):
            return recorded
        canary = next((node for node in self.reading.nodes if node.name == row.node), None)
        if canary is None:
            return CanaryProblem.UNRESPONSIVE if row.node in self.reading.unresponsive else CanaryProblem.DOWN
        if row.progress.get(CANARY_PROCESS, canary.ephemeral_id) != canary.ephemeral_id:
            return CanaryProblem.RESTARTED
        return CanaryProblem.REJOINED if CANARY_INCIDENTS in row.progress else None

    @property
    def is_canary_unavailable(self) -> bool:
        return self.canary_problem is not None and self.canary_problem.is_ongoing

    @cached_property
    def unresponsive_nodes(self) -> tuple[str, ...]:
        """The members that do not respond although no task is working on them."""
        return tuple(name for name in self.reading.unresponsive if name not in self.expected_down_nodes)

    @cached_property
    def is_in_downtime(self) -> bool:
        """Whether the cluster is down for a full-cluster restart, during which it is not queried."""
        return is_in_downtime(self.task)

    @property
    def is_serving_without_data(self) -> bool:
        """Whether the task is waiting because a node has formed a new, empty cluster."""
        wait = self.task.waits if self.task else None
        return wait is not None and WITHOUT_DATA in wait.evidence

    @property
    def has_recent_auto_rollback(self) -> bool:
        """Whether a failed upgrade was rolled back automatically within the last day."""
        task = self.task
        ended = task.ended_at if task is not None and task.plan.automatic and self.phase is Phase.DONE else None
        return ended is not None and self.now - ended < _RECENT_PERIOD

    @property
    def has_mixed_versions(self) -> bool:
        return len({node.release for node in self.reading.nodes}) > 1

    @cached_property
    def expected_down_nodes(self) -> frozenset[str]:
        """The nodes that the running task has stopped or is going to repair."""
        task = self.task
        if task is None or task.status is not TaskStatus.RUNNING:
            return frozenset()
        absent = task.total if self._is_rolling_back and find_downtime_end(task) is None else get_absent_nodes(task)
        return frozenset(name for name in absent if not (name == self.waiting_canary and self.is_canary_unavailable))

    @property
    def _is_rolling_back(self) -> bool:
        """Whether a rollback is running.

        If so, any problem that the upgrade caused is already being addressed.
        """
        task = self.task
        return task is not None and task.kind is TaskKind.ROLLING_BACK and task.status is TaskStatus.RUNNING

    @cached_property
    def down_nodes(self) -> tuple[str, ...]:
        """The nodes that are missing from the cluster although no task is working on them."""
        if self.reading.health is None or self.phase is Phase.INCOMPLETE:
            return ()
        missing = (
            node.name
            for node in self.cluster.nodes
            if node.name not in self._member_names and node.name not in self.expected_down_nodes
        )
        if self.superseded and self.cluster.busy_with is not None:
            return ()  # only the newer task knows which nodes it has stopped
        return tuple(name for name in missing if not self._has_rejoined_since_last_poll(name))

    @property
    def systemd_unit(self) -> str | None:
        """The systemd unit of the nodes that are down, or None if it is unknown or differs between them."""
        units = {unit for name, unit in self.units.items() if name in self.down_nodes or not self.down_nodes}
        return _get_single_value(
            units or set(map(find_systemd_unit, self.reading.nodes or self.reading.last_known_nodes))
        )

    @property
    def config_dir(self) -> str | None:
        """The nodes' configuration directory, or None if it is unknown or differs between them."""
        return _get_single_value(set(map(find_config_dir, self.reading.nodes or self.reading.last_known_nodes)))

    def _has_rejoined_since_last_poll(self, node: str) -> bool:
        if self.task is None:
            return False
        rows = self.task.get_node_steps(node)
        rejoin_step = rows[SubStep.CLUSTER_REJOIN] if len(rows) == len(SubStep) else None
        at = (
            self.task.ended_at
            if rejoin_step is None
            else rejoin_step.end
            if rejoin_step.status is StepStatus.SUCCESS
            else None
        )
        return at is not None and self.reading.at < at

    @cached_property
    def eta(self) -> Eta | None:
        return None if self.task is None else compute_eta(self.task, self.now)

    @cached_property
    def failure(self) -> StepRow | None:
        """The task's first failed sub-step, if any."""
        return find_first_failure(self.task)

    @cached_property
    def finished_nodes(self) -> tuple[str, ...]:
        """The nodes on which the task has finished its work.

        This can include the last node, even though the journal does not mark it as completed until the task ends.
        """
        if self.task is None:
            return ()
        if self.task.status is TaskStatus.SUCCESS:
            return self.task.total
        return (*self.task.completed, *(row.node for row in self.task.steps if row.is_work_done))


def get_last_membership_change(task: Task) -> datetime:
    """Return the last time at which the task made a node leave, join or step down as the master.

    A cluster reading from before that time is stale.
    """
    ends = (row.end for row in task.steps if row.order in _MEMBERSHIP_STEPS)
    approval = (_get_rejoin_change_time(row) for row in task.steps if row.order == SubStep.CLUSTER_REJOIN)
    return max(at for at in (task.created_at, task.ended_at, *ends, *approval) if at is not None)


def _get_rejoin_change_time(row: StepRow) -> datetime:
    """Return when a waiting canary last joined or left, or else when the sub-step began."""
    if CANARY_CHANGED_AT in row.progress:
        return datetime.fromisoformat(str(row.progress[CANARY_CHANGED_AT]))
    return row.begin or datetime.min.replace(tzinfo=UTC)


def _get_single_value(values: Collection[str | None]) -> str | None:
    return next(iter(values)) if len(values) == 1 else None
