"""Tasks and their journal, as read back from the store."""

import uuid
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum
from functools import cached_property
from itertools import groupby
from operator import attrgetter, countOf

from shardlift.messages.formatting import format_names, pluralize
from shardlift.model.breakage import BROKEN
from shardlift.model.cluster import Strategy
from shardlift.model.image import Image
from shardlift.model.plan import Plan
from shardlift.model.policy import Policy
from shardlift.model.stages import Stage
from shardlift.model.sub_step import SubStep
from shardlift.model.wait import Wait, WaitKind, make_pause_wait

SCRIPT_MUST_REJECT = (
    "To reject the canary, your script must implement the fetch and reject actions. "
    "Shardlift cannot verify that before it stops the node."
)


class TaskKind(StrEnum):
    """Task types, named as in the CSS `actions` field. The last two undo an upgrade and have no CSS equivalent."""

    UPGRADING = "UPGRADING"
    AZ_MIGRATION = "AZ_MIGRATION"
    REPLACING = "REPLACING"
    REBOOTING = "REBOOTING"
    ROLLING_BACK = "ROLLING_BACK"
    REJECTING = "REJECTING"

    @property
    def completion_phrase(self) -> str:
        """The phrase that follows `1 of 3 nodes` in a progress message."""
        return _COMPLETION_PHRASES[self]


_COMPLETION_PHRASES = {
    TaskKind.UPGRADING: "run {image}",
    TaskKind.AZ_MIGRATION: "are in their new zone",
    TaskKind.REPLACING: "are replaced",
    TaskKind.REBOOTING: "are restarted",
    TaskKind.ROLLING_BACK: "run {image} again",
    TaskKind.REJECTING: "run {image} again",
}
IMAGE_CHANGING_KINDS = (TaskKind.UPGRADING, TaskKind.ROLLING_BACK, TaskKind.REJECTING)
"""The task kinds that change a node's image. Earlier tasks cannot be retried after one of these."""


class Mode(StrEnum):
    """The execution mode of a task. Each mode has its own procedure and messages."""

    ROLLING = "rolling"
    FULL_RESTART = "full_restart"
    ROLLBACK = "rollback"
    REJECTION = "rejection"


_RECOVERY_MODES = {TaskKind.ROLLING_BACK: Mode.ROLLBACK, TaskKind.REJECTING: Mode.REJECTION}


class TaskStatus(StrEnum):
    """Task statuses in the CSS API. A new task is RUNNING immediately."""

    RUNNING = "RUNNING"
    SUCCESS = "SUCCESS"
    FAILED = "FAILED"
    PARTIAL_FAILED = "PARTIAL_FAILED"


class StepStatus(StrEnum):
    WAITING = "WAITING"
    RUNNING = "RUNNING"
    SUCCESS = "SUCCESS"
    FAILED = "FAILED"


class Preparation(StrEnum):
    """The kind of host preparation that a task has yet to perform.

    Both kinds download the target version. REHEARSE also test-starts a copy of each node.
    """

    INSPECT = "inspect"
    REHEARSE = "rehearse"


_NODE = attrgetter("node")
_STATUS = attrgetter("status")
_BEGIN = attrgetter("begin")

WORK_DONE_AT = "work_done_at"
"""The progress and evidence key for the ISO time since which the last sub-step only waits for the task to end."""
INCONCLUSIVE_REHEARSAL = "inconclusive_rehearsal"
"""The evidence key of a moving node's backup, which holds why its rehearsal on the new host was inconclusive."""
UNROTATED = "unrotated_repositories"  # in the evidence of a rollback's first sub-step
UNVERIFIED = "unverified"
"""The evidence key of a rejoin in which the node did not report its version."""
WITHOUT_DATA = "without_data"  # an evidence key of a sub-step or a wait
HAS_JOBS = "has_jobs"
"""The evidence key of a safety check that says whether machine learning jobs or transforms were running."""
APPROVED_AT = "approved_at"
"""The progress and evidence key for the ISO time when a canary's wait for approval ended."""


@dataclass(frozen=True, slots=True)
class StepRow:
    """The journal row for one sub-step of one node.

    `evidence`: JSON-serializable observations, findings and the tail of the engine log.
    `revision`: the task revision at which the row last changed.
    `progress`: details of a RUNNING sub-step. Its keys include `waiting_for`, `shards_left`, `bytes_left`,
    `recovery_limit_bytes_per_s` and `lease_wait_s`. The last is the approximate time that sub-step 4 waits for the
    engine, measured from `begin`.
    """

    task_id: str
    node: str
    order: int
    name: str
    status: StepStatus
    desc: str
    attempts: int
    begin: datetime | None = None
    end: datetime | None = None
    evidence: Mapping[str, object] = field(default_factory=dict)
    progress: Mapping[str, object] = field(default_factory=dict)
    revision: int = 0

    @property
    def is_work_done(self) -> bool:
        """Whether the sub-step has completed its actions, but stays RUNNING until the task ends."""
        return self.status is StepStatus.RUNNING and WORK_DONE_AT in self.progress

    @property
    def waits(self) -> Wait | None:
        """The condition that the sub-step is waiting for, or None if it is not waiting."""
        return Wait.from_progress(self.progress) if self.status is StepStatus.RUNNING else None

    @property
    def done_at(self) -> datetime | None:
        """The time at which the sub-step completed its actions, or None if it has not.

        For a task's last sub-step, this is earlier than `end`, because that sub-step stays RUNNING until the task ends.
        """
        done_at = self.progress.get(WORK_DONE_AT) or self.evidence.get(WORK_DONE_AT)
        return datetime.fromisoformat(str(done_at)) if done_at else self.end

    @property
    def approved_at(self) -> datetime | None:
        """The time when the wait for approval ended, or None if there was no such wait or it is ongoing."""
        approved_at = self.progress.get(APPROVED_AT) or self.evidence.get(APPROVED_AT)
        return datetime.fromisoformat(str(approved_at)) if approved_at else None


@dataclass(frozen=True)
class Task:
    """An accepted request to operate on a cluster, with its plan and progress.

    `steps`: the journal rows, sorted in plan order and then in sub-step order.
    `current`: the nodes being worked on.
    `completed`: the nodes whose 13 sub-steps all succeeded.
    `execute_times`: the number of attempts, which is 1 plus the number of retries.
    `revision`: a counter that increases with every journal write, so that readers can wait for the next change.
    `at_rest`: whether the task is idle, rather than working on a node.
    `paused`: whether an operator or the policy has paused the RUNNING task. The task finishes its current node, and
    then stays idle without a timeout.
    `hold_until`: the start of the maintenance window that the task is waiting for.
    `between_nodes`: the condition that delays the next node. It is also set while the cluster is unreachable.
    `approved`: whether the canary may receive shards.
    `approval_pending`: whether an operator has approved it, but a new snapshot must be complete first.
    `snapshot_stages`: the results of the task's snapshots.
    `rejected`: whether an operator has requested that the canary be reverted to its old version.
    `resumed_at`: when its latest wait ended, for example through an approval or a retry.
    `to_prepare`: the pending host preparation, or None once the hosts are prepared. Until then, `at_rest` is true.
    `queue_position`: the position in the queue, where 1 is next, or None if the task is not queued. It is computed when
    the task is read.
    """

    id: str
    cluster_id: str
    project_id: str
    kind: TaskKind
    status: TaskStatus
    image_id: str
    strategy: Strategy
    plan: Plan
    agency: str
    created_at: datetime
    ended_at: datetime | None
    execute_times: int
    revision: int
    bytes_moved: int
    aborting: bool = False
    fail_message: str | None = None
    policy: Policy = field(default_factory=Policy)
    paused: bool = False
    approved: bool = False
    approval_pending: bool = False
    snapshot_stages: tuple[Stage, ...] = ()
    rejected: bool = False
    at_rest: bool = False
    hold_until: datetime | None = None
    between_nodes: Wait | None = None
    queue_position: int | None = None
    bytes_moved_at: datetime | None = None
    resumed_at: datetime | None = None
    to_prepare: Preparation | None = None
    steps: tuple[StepRow, ...] = ()

    @property
    def mode(self) -> Mode:
        return _RECOVERY_MODES.get(self.kind, Mode.FULL_RESTART if self.plan.downtime else Mode.ROLLING)

    @property
    def stages(self) -> tuple[Stage, ...]:
        """The finished stages, such as the rehearsal and the snapshots."""
        return *self.plan.stages, *self.snapshot_stages

    @cached_property
    def total(self) -> tuple[str, ...]:
        return tuple(node.name for node in self.plan.nodes)

    @cached_property
    def completed(self) -> tuple[str, ...]:
        done = self._node_states
        return tuple(name for name in self.total if done.get(name, (False, False))[0])

    @cached_property
    def current(self) -> tuple[str, ...]:
        """The nodes that are in progress or, for a failed task, the node where it failed."""
        states = self._node_states
        return tuple(name for name in self.total if states.get(name) == (False, True))

    @cached_property
    def displayed_node(self) -> str | None:
        """The node to display. In order of preference: the failed, current, next or last completed node."""
        failed = next((row.node for row in self.steps if row.status is StepStatus.FAILED), None)
        if failed is not None:
            return failed
        states = self._node_states
        total = self.total
        at = [states.get(name, (False, False)) for name in total]
        current = next((name for name, state in zip(total, at, strict=True) if state == (False, True)), None)
        if current is not None:
            return current
        waiting = next((name for name, (done, _) in zip(total, at, strict=True) if not done), None)
        if self.ended_at is not None or waiting is None:
            last = next((name for name, (done, _) in zip(reversed(total), reversed(at), strict=True) if done), None)
            return last or waiting
        return waiting

    @cached_property
    def waits(self) -> Wait | None:
        """The condition that the task is waiting for, either in its running sub-step or between nodes."""
        if self.status is not TaskStatus.RUNNING:
            return None
        if self.at_rest and self.paused:
            return self.between_nodes or make_pause_wait(self.id)
        running = (row for row in self.steps if row.status is StepStatus.RUNNING)
        wait = self.between_nodes or next((wait for row in running if (wait := row.waits)), None)
        # The runner only notices a decision or a new policy at its next poll.
        if wait and wait.kind is WaitKind.APPROVAL and self.approval_pending and not self.rejected:
            return Wait(WaitKind.SNAPSHOT, "a new snapshot, before the approval takes effect", wait.evidence)
        is_decided = self.approved or self.rejected
        is_over = {WaitKind.APPROVAL: is_decided, WaitKind.GATES: self.policy.gates is None}
        return None if wait and is_over.get(wait.kind) else wait

    @property
    def warnings(self) -> tuple[str, ...]:
        """Warnings about irregular stops and rejoins, and about risks in returning to the old version."""
        rejoins = (row for row in self.steps if row.order == SubStep.CLUSTER_REJOIN)
        emptied = (
            f"{row.node} rejoined without its data: its node ID has changed. Check path.data and its volume."
            for row in rejoins
            if WITHOUT_DATA in row.evidence or WITHOUT_DATA in row.progress
        )
        return *emptied, *self._iter_node_incidents(), *self._recovery_risks

    def _iter_node_incidents(self) -> Iterator[str]:
        for row in self.steps:
            if row.order == SubStep.NODE_SHUTDOWN and row.evidence.get("killed"):
                yield f"{row.node} did not exit in time after SIGTERM, and was killed. Check its log."
            elif row.order == SubStep.CLUSTER_REJOIN and UNVERIFIED in row.evidence:
                yield f"{row.node} rejoined, but did not respond. Check its version and its log."
            elif cause := row.evidence.get(INCONCLUSIVE_REHEARSAL):
                yield f"The rehearsal of {row.node} on its new host was inconclusive: {cause}"

    @property
    def _recovery_risks(self) -> tuple[str, ...]:
        """Warnings about the risks in returning to the old version.

        They apply to a full-cluster restart, to a canary rejection, and to an upgrade whose canary can still be
        rejected.
        """
        running = self.status is TaskStatus.RUNNING
        undecided = running and self.kind is TaskKind.UPGRADING and self.policy.canary and not self.approved
        if self.policy.host_command and (undecided or (running and self.kind is TaskKind.REJECTING)):
            return *self.plan.warnings, SCRIPT_MUST_REJECT
        return self.plan.warnings if undecided or self.plan.undoes or self.plan.downtime else ()

    @property
    def can_continue(self) -> bool:
        """Whether the task is running or can be retried, and so still needs its files on the hosts."""
        return self.status is TaskStatus.RUNNING or (self.status is TaskStatus.FAILED and not self.aborting)

    @property
    def has_unrotated_repositories(self) -> bool:
        """Whether this is a rollback that has left a snapshot repository for an operator to deal with."""
        return any(row.evidence.get(UNROTATED) for row in self.steps[:1])

    @property
    def broken(self) -> tuple[str, ...]:
        """The descriptions of what worked before the task, and did not at its successful end."""
        found = (row.evidence.get(BROKEN) for row in self.steps if row.order == SubStep.TASK_STATUS_UPDATE)
        return tuple(str(problem) for problems in found if isinstance(problems, list) for problem in problems)

    @property
    def has_undecided_canary(self) -> bool:
        """Whether this is an upgrade that has begun to replace its canary, and whose abort would reject it."""
        canary = self.plan.canary
        if self.kind is not TaskKind.UPGRADING or canary is None or canary.spare is not None or self.approved:
            return False
        return canary.name in self.current and self.get_node_steps(canary.name)[SubStep.NODE_SHUTDOWN].begin is not None

    @property
    def rejection_id(self) -> str:
        return make_rejection_id(self.id)

    @property
    def canary_wait(self) -> Wait | None:
        """The canary's wait for its approval, or for the snapshot that the approval needs. The task may be paused."""
        return next((wait for row in self.steps if (wait := row.waits) and wait.is_for_canary), None)

    @property
    def can_be_held(self) -> bool:
        """Whether a pause would stop anything: a further node, a canary's wait, or manual work that has not begun."""
        if self.status is not TaskStatus.RUNNING or self.aborting or self.rejected or self.plan.undoes:
            return False
        if self.plan.canary is not None and not self.approved:
            return True
        last = [self.get_node_steps(node.name) for node in self.plan.batches[-1]]
        if self.mode is Mode.ROLLING and self.policy.by_hand:
            return all(rows[SubStep.NODE_SHUTDOWN].status is not StepStatus.SUCCESS for rows in last)
        return all(row.status is StepStatus.WAITING for rows in last for row in rows)

    @cached_property
    def successful_steps(self) -> tuple[StepRow, ...]:
        return tuple(row for row in self.steps if row.status is StepStatus.SUCCESS)

    @cached_property
    def begun_at(self) -> datetime | None:
        """The time when work on the first node started, which can be days after `created_at`."""
        return min((row.begin for row in self.steps if row.begin is not None), default=None)

    @property
    def last_progress_at(self) -> datetime:
        """The last time that a sub-step started or ended, or shard data was transferred."""
        times = (self.created_at, self.bytes_moved_at, *(at for row in self.steps for at in (row.begin, row.end)))
        return max(at for at in times if at is not None)

    @property
    def stall_begins_at(self) -> datetime:
        """The time from which a stall is measured. A wait that has ended does not count."""
        return max(self.last_progress_at, self.resumed_at or self.created_at)

    @property
    def blocked_by(self) -> str | None:
        """A description of what the task is waiting for, with the commands that can end the wait."""
        return str(wait) if (wait := self.waits) else None

    @property
    def waiting_for(self) -> str | None:
        """The reason why the next node has not started, with the commands that can end the wait."""
        if self.between_nodes is None:
            return None
        return self.between_nodes.reason if self.aborting else str(self.between_nodes)  # an aborted task refuses them

    def get_node_steps(self, node: str) -> tuple[StepRow, ...]:
        return tuple(self._steps_by_node.get(node, ()))

    @cached_property
    def _steps_by_node(self) -> Mapping[str, list[StepRow]]:
        by_node: dict[str, list[StepRow]] = defaultdict(list)
        for node, rows in groupby(self.steps, _NODE):
            by_node[node] += rows
        return by_node

    @cached_property
    def _node_states(self) -> Mapping[str, tuple[bool, bool]]:
        """A mapping from each node name to the pair (all sub-steps succeeded, any sub-step started)."""
        return {
            node: (countOf(map(_STATUS, rows), StepStatus.SUCCESS) == len(rows), any(map(_BEGIN, rows)))
            for node, rows in self._steps_by_node.items()
        }


def make_rejection_id(upgrade_id: str) -> str:
    """Return the ID of the task that would revert the upgrade's canary, which is known before that task exists."""
    return str(uuid.uuid5(uuid.NAMESPACE_URL, f"shardlift:rejection:{upgrade_id}"))


def get_failure_cause(desc: str, evidence: Mapping[str, object]) -> str:
    """Return the cause of a sub-step's failure, preferring the engine log over Shardlift's error message."""
    return str(evidence.get("cause") or evidence.get("error") or desc)


def describe_partial_progress(task: Task, done: Sequence[str], image: Image | None) -> str:
    """Describe the progress of a task that ended early: `1 of 3 nodes run opensearch:3.4.0 (a); remaining: b, c`.

    `image` is the task's target, or None if it has been removed from the catalog.
    """
    remaining = [name for name in task.total if name not in done]
    named = f" ({format_names(done)})" if done else ""
    before = f"; remaining: {format_names(remaining)}" if remaining else ""
    target = task.image_id if image is None else _format_target_name(task.plan, image)
    nodes = pluralize(len(task.total), "node")
    return f"{len(done)} of {nodes} {task.kind.completion_phrase.format(image=target)}{named}{before}"


def _format_target_name(plan: Plan, image: Image) -> str:
    """Return the name of the target image for use in messages.

    This is normally `engine:version`. If a node already runs the same version, the image's display name is used
    instead.
    """
    same = str(image.version) in {node.from_version for node in plan.nodes}
    return image.display_name if same else image.reference


def describe_failure(node: str, order: int, step_name: str, error: object) -> str:
    """Format the description of a failed sub-step that begins a task's `fail_message`.

    The format must match that of stored tasks, because views strip this prefix to show only the notes that follow it.
    """
    return f"{node}, sub-step {order} ({step_name}): {error}"
