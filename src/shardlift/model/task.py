"""Tasks and their journal, as read back from the store."""

from __future__ import annotations

import uuid
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum
from functools import cached_property
from itertools import groupby
from operator import attrgetter, countOf

from shardlift.model.cluster import Strategy
from shardlift.model.image import Image
from shardlift.model.plan import Plan
from shardlift.model.policy import Policy
from shardlift.model.sub_step import SubStep
from shardlift.model.wait import Wait, WaitKind, paused
from shardlift.text.readable import some


class TaskKind(StrEnum):
    """The CSS `actions` words. CSS has none for the last two, which undo an upgrade (`Plan.undoes`)."""

    UPGRADING = "UPGRADING"
    AZ_MIGRATION = "AZ_MIGRATION"
    REPLACING = "REPLACING"
    REBOOTING = "REBOOTING"
    ROLLING_BACK = "ROLLING_BACK"
    REJECTING = "REJECTING"

    @property
    def done_word(self) -> str:
        """Return the end of a sentence that starts with `1 of 3 nodes`."""
        return _DONE_WORDS[self]


_DONE_WORDS = {
    TaskKind.UPGRADING: "run {image}",
    TaskKind.AZ_MIGRATION: "are in their new zone",
    TaskKind.REPLACING: "are replaced",
    TaskKind.REBOOTING: "are restarted",
    TaskKind.ROLLING_BACK: "run {image} again",
    TaskKind.REJECTING: "run {image} again",
}
NEW_IMAGE = (TaskKind.UPGRADING, TaskKind.ROLLING_BACK, TaskKind.REJECTING)
"""The kinds that give nodes another image. After one of them, nobody can retry an earlier task."""


class Mode(StrEnum):
    """How a task takes its nodes through the sub-steps. Each mode has one procedure, and one set of phrases."""

    ROLLING = "rolling"
    FULL_RESTART = "full_restart"
    ROLLBACK = "rollback"
    REJECTION = "rejection"


_RECOVERY_MODES = {TaskKind.ROLLING_BACK: Mode.ROLLBACK, TaskKind.REJECTING: Mode.REJECTION}


class TaskStatus(StrEnum):
    """The status words of the CSS API. A new task is RUNNING at once."""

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
    """What the hosts of a task still need. Both include the download; only REHEARSE starts a copy of each node."""

    INSPECT = "inspect"
    REHEARSE = "rehearse"


# For loops over the 13,000 rows of a large task: Python 3.11 needs longer to find a member than to compare it.
_RUNNING, _SUCCESS, _FAILED = StepStatus.RUNNING, StepStatus.SUCCESS, StepStatus.FAILED
_NODE, _STATUS, _BEGIN = attrgetter("node"), attrgetter("status"), attrgetter("begin")

WORK_DONE_AT = "work_done_at"
"""Key in `progress` and `evidence` of the last sub-step: since when it only waits for the task to end (ISO time)."""
WITHOUT_DATA = "without_data"  # in the evidence of a sub-step or a wait
APPROVED_AT = "approved_at"
"""The same for the sub-step in which a canary has waited: when that wait ended."""


@dataclass(frozen=True, slots=True)
class StepRow:
    """The journal row of one (node, order). `evidence` is JSON-ready: what was seen, findings, the engine log's tail.

    `revision` is that of its task at which the row last changed.
    `progress` says, while RUNNING, how far it is and what it waits for: `waiting_for`, `shards_left`, `bytes_left`,
    `recovery_limit_bytes_per_s`, `lease_wait_s` (from `begin` on, sub-step 4 waits about so long for the engine).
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
    def work_done(self) -> bool:
        """Return whether the sub-step is RUNNING only because the task has not ended yet."""
        return self.status is StepStatus.RUNNING and WORK_DONE_AT in self.progress

    @property
    def waits(self) -> Wait | None:
        """Return what the sub-step waits for while it is RUNNING."""
        return Wait.from_progress(self.progress) if self.status is StepStatus.RUNNING else None

    @property
    def done_at(self) -> datetime | None:
        """Return when the work was done, None before that. The last sub-step ends later, together with the task."""
        done_at = self.progress.get(WORK_DONE_AT) or self.evidence.get(WORK_DONE_AT)
        return datetime.fromisoformat(str(done_at)) if done_at else self.end

    @property
    def approved_at(self) -> datetime | None:
        """Return when its wait for an approval ended. None without such a wait, or while it lasts."""
        approved_at = self.progress.get(APPROVED_AT) or self.evidence.get(APPROVED_AT)
        return datetime.fromisoformat(str(approved_at)) if approved_at else None


@dataclass(frozen=True)
class Task:
    """One request to act on a cluster, its plan and how far it has come.

    `steps` are in plan order, then sub-step order. `current` names the nodes being worked on; `completed` those whose
    13 sub-steps are all SUCCESS. `execute_times` counts the runs: 1, and one more for each retry.
    `revision` grows with each journal write, so that a reader can wait for the next change.

    A person or the policy can set a RUNNING task to `paused`. It finishes its current node first; then it is `at_rest`
    and can stay so for any time. While it waits for a maintenance window, `hold_until` is the next opening.
    `between_nodes` says why it does not start the next node, or that nobody reaches the cluster.
    `approved`: its canary may take shards. `rejected`: an operator wants the canary to return to its old version.
    `to_prepare`: None once its hosts are prepared; until then it is `at_rest`.
    `queue_position` (1 is next) is computed when the task is read, and None if the task does not wait for its turn.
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
    rejected: bool = False
    at_rest: bool = False
    hold_until: datetime | None = None
    between_nodes: Wait | None = None
    queue_position: int | None = None
    bytes_moved_at: datetime | None = None
    to_prepare: Preparation | None = None
    steps: tuple[StepRow, ...] = ()

    @property
    def mode(self) -> Mode:
        return _RECOVERY_MODES.get(self.kind, Mode.FULL_RESTART if self.plan.downtime else Mode.ROLLING)

    @cached_property
    def total(self) -> tuple[str, ...]:
        return tuple(node.name for node in self.plan.nodes)

    @cached_property
    def completed(self) -> tuple[str, ...]:
        done = self._states
        return tuple(name for name in self.total if done.get(name, (False, False))[0])

    @cached_property
    def current(self) -> tuple[str, ...]:
        """Nodes that have begun and are not done. For a finished task that failed: the node it failed at."""
        begun = self._states
        return tuple(name for name in self.total if begun.get(name) == (False, True))

    @cached_property
    def shown_node(self) -> str | None:
        """The node to look at: one that failed, else the one being worked on, the next one, or the last one done."""
        failed = next((row.node for row in self.steps if row.status is _FAILED), None)
        if failed is not None:
            return failed
        states, total = self._states, self.total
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
        """Return what the task waits for: the wait of its running sub-step, or the one between two nodes."""
        if self.status is not TaskStatus.RUNNING:
            return None
        if self.at_rest and self.paused:
            return self.between_nodes or paused(self.id)
        running = (row for row in self.steps if row.status is _RUNNING)
        waits = self.between_nodes or next((waits for row in running if (waits := row.waits)), None)
        # The sub-step notices an answer only at its next look.
        return None if waits and waits.kind is WaitKind.APPROVAL and (self.approved or self.rejected) else waits

    @property
    def warnings(self) -> tuple[str, ...]:
        """Return a sentence for each node that has rejoined without its data, and for each risk to a recovery."""
        rejoins = (row for row in self.steps if row.order == SubStep.CLUSTER_REJOIN)
        emptied = (
            f"{row.node} rejoined without its data: its node ID has changed. Check path.data and its volume."
            for row in rejoins
            if WITHOUT_DATA in row.evidence or WITHOUT_DATA in row.progress
        )
        return *emptied, *self._recovery_risks

    @property
    def _recovery_risks(self) -> tuple[str, ...]:
        """The risks of this full-cluster restart or rejection, or of rejecting this upgrade's canary."""
        running = self.status is TaskStatus.RUNNING
        undecided = running and self.kind is TaskKind.UPGRADING and self.policy.canary and not self.approved
        if self.policy.host_command and (undecided or (running and self.kind is TaskKind.REJECTING)):
            script = (
                "To reject the canary, your script must implement the fetch and reject actions. "
                "Shardlift cannot verify that before it stops the node."
            )
            return *self.plan.warnings, script
        return self.plan.warnings if undecided or self.plan.undoes or self.plan.downtime else ()

    @property
    def may_go_on(self) -> bool:
        """Return whether it needs what it has left on hosts. Someone may retry it as soon as it has failed."""
        return self.status is TaskStatus.RUNNING or (self.status is TaskStatus.FAILED and not self.aborting)

    @property
    def rejection_id(self) -> str:
        """Return the id of the task that takes its canary back. It is known before that task exists."""
        return str(uuid.uuid5(uuid.NAMESPACE_URL, f"shardlift:rejection:{self.id}"))

    @cached_property
    def succeeded(self) -> tuple[StepRow, ...]:
        """Return the sub-steps that are SUCCESS."""
        return tuple(row for row in self.steps if row.status is _SUCCESS)

    @cached_property
    def begun_at(self) -> datetime | None:
        """Return when the first node began. That can be days after `created_at`."""
        return min((row.begin for row in self.steps if row.begin is not None), default=None)

    @property
    def moved_at(self) -> datetime:
        """Return when something last moved: a sub-step began or ended, or a copy grew."""
        times = (self.created_at, self.bytes_moved_at, *(at for row in self.steps for at in (row.begin, row.end)))
        return max(at for at in times if at is not None)

    @property
    def blocked_by(self) -> str | None:
        """Return what the task waits for, and the commands that can end the wait."""
        return str(waits) if (waits := self.waits) else None

    @property
    def waiting_for(self) -> str | None:
        """Return why the task does not start the next node, and the commands that can end the wait."""
        return str(self.between_nodes) if self.between_nodes else None

    def steps_of(self, node: str) -> tuple[StepRow, ...]:
        return tuple(self._by_node.get(node, ()))

    @cached_property
    def _by_node(self) -> Mapping[str, list[StepRow]]:
        found: dict[str, list[StepRow]] = defaultdict(list)
        for node, rows in groupby(self.steps, _NODE):
            found[node] += rows
        return found

    @cached_property
    def _states(self) -> Mapping[str, tuple[bool, bool]]:
        """By node: whether all rows are SUCCESS, and whether any has begun."""
        return {
            node: (countOf(map(_STATUS, rows), _SUCCESS) == len(rows), any(map(_BEGIN, rows)))
            for node, rows in self._by_node.items()
        }


def cause_from(desc: str, evidence: Mapping[str, object]) -> str:
    """Return why a sub-step has failed: what the engine's log says, or else Shardlift's error."""
    return str(evidence.get("cause") or evidence.get("error") or desc)


def partial_account(task: Task, done: Sequence[str], image: Image | None) -> str:
    """Say how far a task came that ended early: `1 of 3 nodes run opensearch:3.4.0 (a), b, c as before`.

    `image` is the task's target, None when it has left the catalogue.
    """
    left = [name for name in task.total if name not in done]
    named = f" ({some(done)})" if done else ""
    before = f", {some(left)} unchanged" if left else ""
    target = task.image_id if image is None else _target_name(task.plan, image)
    return f"{len(done)} of {len(task.total)} nodes {task.kind.done_word.format(image=target)}{named}{before}"


def _target_name(plan: Plan, image: Image) -> str:
    """Name the target by its version, or by its display name if the nodes run the same version already."""
    same = str(image.version) in {node.from_version for node in plan.nodes}
    return image.display_name if same else image.reference


def describe_failure(node: str, order: int, step_name: str, error: object) -> str:
    """Return the start of `fail_message`. Stored tasks have this format, and views omit it to show only the notes."""
    return f"{node}, sub-step {order} ({step_name}): {error}"
