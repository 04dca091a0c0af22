"""A task's phase and the nodes that it has stopped, derived from the task record alone."""

from collections.abc import Mapping
from enum import StrEnum, auto

from shardlift.model import StepStatus, SubStep, Task, TaskStatus, WaitKind
from shardlift.model.sub_step import STOPPING


class Absence(StrEnum):
    """The reason why a task's node is, or may be, missing from the cluster.

    REPAIR: it was already down before the task.
    DUE: it is due to stop, but may still be running.
    JOINING: it has restarted.
    """

    REPAIR = auto()
    DUE = auto()
    STOPPED = auto()
    JOINING = auto()


class Phase(StrEnum):
    """The phase of Shardlift's work on a cluster.

    PREPARES: the hosts are being prepared before the first node.
    SNAPSHOT: the task is waiting for a snapshot, before the first node or an approval.
    UNREACHED: the task cannot reach the cluster or a host.
    STOPPED: the task ended early and cannot be retried.
    PATH_WAITS, PATH_BLOCKED: before or between the tasks of an upgrade path.
    """

    NONE = auto()
    INCOMPLETE = auto()
    PREPARES = auto()
    SNAPSHOT = auto()
    RUNS = auto()
    PAUSES = auto()
    ENDS = auto()
    WINDOW = auto()
    LIMITS = auto()
    QUEUE = auto()
    UNREACHED = auto()
    APPROVAL = auto()
    BY_HAND = auto()
    PAUSED = auto()
    FAILED = auto()
    STOPPED = auto()
    DONE = auto()
    PATH_WAITS = auto()
    PATH_BLOCKED = auto()


PHASE_LABELS: Mapping[str, str] = {
    Phase.PREPARES: "preparing the hosts",
    Phase.SNAPSHOT: "waiting for a snapshot",
    Phase.RUNS: "running",
    Phase.PAUSES: "pausing",
    Phase.ENDS: "aborting",
    Phase.WINDOW: "waiting for its maintenance window",
    Phase.LIMITS: "waiting for its gates",
    Phase.QUEUE: "queued",
    Phase.UNREACHED: "cluster or host unreachable",
    Phase.APPROVAL: "waiting for approval",
    Phase.BY_HAND: "waiting for work on a host",
    Phase.PAUSED: "paused",
    Phase.FAILED: "failed",
    Phase.STOPPED: "aborted",
    Phase.DONE: "done",
}
"""The label of each phase in task lists."""

_WAITS = {
    WaitKind.APPROVAL: Phase.APPROVAL,
    WaitKind.HOST: Phase.BY_HAND,
    WaitKind.PAUSE: Phase.PAUSED,
    WaitKind.GATES: Phase.LIMITS,
    WaitKind.WINDOW: Phase.WINDOW,
    WaitKind.QUEUE: Phase.QUEUE,
    WaitKind.PREPARE: Phase.PREPARES,
}


def get_task_phase(task: Task) -> Phase:
    if task.status is TaskStatus.RUNNING:
        return _get_running_phase(task)
    if task.status is TaskStatus.SUCCESS:
        return Phase.DONE
    return Phase.FAILED if task.status is TaskStatus.FAILED and not task.aborting else Phase.STOPPED


def _get_running_phase(task: Task) -> Phase:
    if task.aborting:  # an abort must wait until the operator has restarted a manually stopped node
        return Phase.BY_HAND if task.waits is not None and task.waits.kind is WaitKind.HOST else Phase.ENDS
    if task.paused and task.at_rest:
        return Phase.PAUSED
    if task.waits is not None and task.waits.kind in _WAITS:
        return _WAITS[task.waits.kind]
    if (
        task.waits is not None
        and task.waits.kind is WaitKind.SNAPSHOT
        and (task.between_nodes or task.waits.is_for_canary)
    ):
        return Phase.SNAPSHOT
    if task.between_nodes is not None:
        return Phase.UNREACHED
    return Phase.PAUSES if task.paused else Phase.RUNS


def get_absent_nodes(task: Task) -> dict[str, Absence]:
    """Map each of the task's nodes that has not rejoined the cluster to the reason for its absence.

    This also applies to a failed task.
    """
    if task.status is TaskStatus.SUCCESS:
        return {}
    repaired = {node.name for node in task.plan.nodes if node.repair}
    names = (repaired | {*task.current}) - {*task.completed}
    absences = (
        (name, _find_absence_reason(task, name, repair=name in repaired)) for name in task.total if name in names
    )
    return {name: absence for name, absence in absences if absence is not None}


def _find_absence_reason(task: Task, node: str, *, repair: bool) -> Absence | None:
    rows = {row.order: row for row in task.get_node_steps(node)}
    done = {order for order, row in rows.items() if row.status is StepStatus.SUCCESS}
    if SubStep.CLUSTER_REJOIN in done:
        return None
    if SubStep.NODE_START in done:
        return Absence.JOINING
    stop = rows.get(SubStep.NODE_SHUTDOWN)
    if stop is None or stop.begin is None:
        return Absence.REPAIR if repair else None
    return Absence.STOPPED if stop.order in done or STOPPING in stop.progress else Absence.DUE
