"""Response models for tasks, their sub-steps, and running upgrade paths."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from typing import Annotated, Any, Literal, Self

from pydantic import BaseModel, BeforeValidator, Field

from shardlift.model import (
    Gates,
    Image,
    StepRow,
    StepStatus,
    Task,
    TaskKind,
    UpgradePath,
    UpgradePathStatus,
    WaitAction,
    WaitKind,
)
from shardlift.model.host_report import RehearsalResult
from shardlift.planning.estimates.eta import compute_eta
from shardlift.releases.references import parse_release_reference
from shardlift.server.native.schemas.base import Count, Document, Text, Timestamp, make_nested_field
from shardlift.server.native.schemas.checks import FindingDocument, list_node_names
from shardlift.server.native.schemas.summaries import (
    INTERRUPTED_DESCRIPTION,
    PHASE_DESCRIPTION,
    LiveDocument,
    SummaryDocument,
)
from shardlift.summary.phase import get_absent_nodes, get_task_phase


def _serialize_gates(gates: Gates | None) -> dict[str, object] | None:
    if gates is None:
        return None
    return {**gates.limits, "on_breach": str(gates.on_breach), "wait_timeout_s": gates.wait_timeout_s}


def _get_node_status(rows: Sequence[StepRow]) -> StepStatus:
    """Derive a node's status from its sub-steps.

    The node is WAITING until the first one starts, RUNNING until the last one ends, and FAILED if any has failed.
    """
    statuses = {row.status for row in rows}
    if StepStatus.FAILED in statuses:
        return StepStatus.FAILED
    if statuses == {StepStatus.SUCCESS}:
        return StepStatus.SUCCESS
    return StepStatus.RUNNING if any(row.begin for row in rows) else StepStatus.WAITING


class ActivityDocument(Document):
    """An activity on a node's host, such as a download."""

    node: str = Field(description="Node name")
    what: str = Field(description="What the host is doing", examples=["downloading opensearch:3.4.0"])
    took_s: float = Field(description="Elapsed seconds")
    ended: bool = Field(description="Whether it has ended, successfully or not")


class StageDocument(Document):
    """A stage that has finished before a task's first node."""

    name: str = Field(description="Its name", examples=["Rehearsal"])
    text: str = Field(description="What it has done")
    result: RehearsalResult = Field(
        description="The worst result of any node; only a rehearsal can end without passing"
    )


class ActivityList(Document):
    activities: list[ActivityDocument] = Field(description="In start order")
    stages: list[Text] = Field(default=[], description="One line for each stage of the request that has finished")
    stage_results: list[StageDocument] = make_nested_field("stages", "The same, as fields", default=[])
    findings: list[FindingDocument] = Field(default=[], description="The warnings that are known so far")


class PolicyDocument(Document):
    """A task's policy, including its canary, gates and maintenance windows."""

    canary: bool = Field(description="Whether its first node waits for approval")
    gates: Annotated[dict[str, int | float | str] | None, BeforeValidator(_serialize_gates)] = Field(
        description="Limits by name, `on_breach` and `wait_timeout_s`; null for none"
    )
    windows: list[Text] = Field(description="When Shardlift may start on a node; empty for any time")
    by_hand: bool = Field(description="Whether an operator does the work on the hosts")
    host_command: list[str] = Field(
        description="Script that does the work on the hosts; empty for none. Its arguments are `***`, except when the "
        "owner starts, shows or lists tasks"
    )
    script: str = Field(default="", description="Script that each host runs while its node is stopped; empty for none")
    reboot: bool = Field(default=False, description="Whether each host reboots while its node is stopped")
    downtime: bool = Field(default=False, description="Whether all nodes stop together")


class StepDocument(Document):
    """One sub-step of one node."""

    node: str = Field(description="Node name")
    order: int = Field(description="0 to 12")
    name: str = Field(description="Name of the sub-step")
    status: Literal["WAITING", "RUNNING", "SUCCESS", "FAILED"] = Field(description="State of the sub-step")
    begin: Timestamp | None = Field(description="ISO 8601, UTC; null until it starts")
    end: Timestamp | None = Field(description="ISO 8601, UTC; null before it ends")
    desc: str = Field(description="What it does, or did")
    attempts: int = Field(description="Number of attempts")
    evidence: dict[str, Any] = Field(
        description="Evidence: findings, the last lines of the engine's log; for the owner, a program's `output`"
    )
    progress: dict[str, Any] = Field(
        description="While it runs: what it waits for (waiting_for, kind), shards_left, bytes_left, "
        "recovery_limit_bytes_per_s, lease_wait_s"
    )
    revision: int = Field(description="Revision of its task at which it last changed")


class WaitDocument(Document):
    """The reason that a task or an upgrade path is waiting, and the actions that can end the wait."""

    kind: str = Field(description=f"One of {', '.join(WaitKind)}")
    reason: str = Field(description='What it is waiting for; continues the sentence "Waiting for ..."')
    until: Timestamp | None = Field(
        description="ISO 8601, UTC; when the wait ends automatically, or Shardlift retries; null if unknown"
    )
    evidence: dict[str, Any] = Field(description="The evidence, and the names that the actions need")
    actions: list[str] = Field(description=f"What an operator can do to end the wait: {', '.join(WaitAction)}")
    commands: list[str] = Field(description="The commands that can end the wait, including those for `actions`")


class TaskHead(Document):
    """A task without its per-node details."""

    task_id: str = Field(validation_alias="id", description="Task ID")
    cluster_id: str = Field(description="Cluster that it acts on")
    kind: str = Field(description=f"One of {', '.join(TaskKind)}")
    undoes: str | None = make_nested_field(
        "plan.undoes", "The upgrade that this rollback or rejection undoes; null for other kinds", default=None
    )
    automatic: bool = make_nested_field(
        "plan.automatic",
        "Whether Shardlift started this rollback automatically, because it loses no writes",
        default=False,
    )
    status: Literal["RUNNING", "SUCCESS", "FAILED", "PARTIAL_FAILED"] = Field(description="Task status")
    aborting: bool = Field(description="Whether an operator has aborted it")
    image_id: str = Field(description="Target image")
    strategy: str = Field(description="The strategy")
    created_at: Timestamp = Field(description="ISO 8601, UTC")
    ended_at: Timestamp | None = Field(description="ISO 8601, UTC; null while it is running")
    execute_times: int = Field(description="Number of executions: 1, plus one for each retry")
    revision: int = Field(description="Increases with each change; use it for `after_revision`")
    nodes_total: Count = Field(validation_alias="total", description="Number of nodes in the task")
    nodes_completed: Count = Field(validation_alias="completed", description="Number of completed nodes")
    current_nodes: list[str] = Field(
        validation_alias="current", description="Nodes being worked on, or where it failed"
    )
    phase: str = Field(default="", description=PHASE_DESCRIPTION)
    away_nodes: dict[str, str] = Field(
        default={},
        description="Nodes that have not rejoined yet: repair (down before the task), due (may still be running), "
        "stopped or joining",
    )
    bytes_moved: int = Field(description="Shard data sent between nodes so far")
    eta_s: int | None = Field(
        default=None, description="Estimated seconds remaining, based on the speed so far; null at first"
    )
    eta_low_s: int | None = Field(default=None, description="Lower end of the 80% range")
    eta_high_s: int | None = Field(default=None, description="Upper end of that range")
    waits: WaitDocument | None = Field(description="What it is waiting for; null if it is not waiting")
    blocked_by: str | None = Field(description="`waits` as a text, with the commands for its actions")
    paused: bool = Field(description="Whether it pauses before the next node")
    at_rest: bool = Field(description="Whether it is idle between two nodes")
    approved: bool = Field(description="Whether its canary can receive shards")
    approval_pending: bool = Field(description="Whether its canary is approved, but a new snapshot must come first")
    snapshot: Annotated[bool, BeforeValidator(lambda option: option is not False)] = make_nested_field(
        "plan.rule_options.snapshot", "false if its request has waived the snapshots"
    )
    repository: str = make_nested_field(
        "plan.snapshot.repository", "Where it takes its snapshots; empty if it takes none", default=""
    )
    warnings: list[Text] = Field(default=[], description="Nodes that lost their data, and risks for a recovery")
    findings: list[FindingDocument] = make_nested_field(
        "plan.findings", "The warnings of its initial check", default=[]
    )
    stages: list[Text] = make_nested_field(
        "stages", "One line for each finished stage, such as its rehearsal and its snapshots", default=[]
    )
    stage_results: list[StageDocument] = make_nested_field("stages", "The same stages, as fields", default=[])
    ignored_rules: list[str] = make_nested_field(
        "plan.rule_options.ignore_rules", "The rules that its request ignored", default=[]
    )
    has_unrotated_repositories: bool = Field(
        default=False, description="Whether this rollback has left a snapshot repository that needs an operator"
    )
    broken: list[Text] = Field(
        default=[], description="The repositories and dependent units that worked before it, but not at its end"
    )
    rejected: bool = Field(description="Whether an operator has rejected its canary")
    waiting_for: str | None = Field(description="Why it is waiting between two nodes, and what to do; otherwise null")
    hold_until: Timestamp | None = Field(description="ISO 8601, UTC; when its maintenance window opens; null for none")
    queue_position: int | None = Field(description="Position in the queue; null if it is not queued")
    policy: PolicyDocument = Field(description="Its canary, gates and maintenance windows")
    fail_message: str | None = Field(description="Why it failed")

    @classmethod
    def from_task(cls, task: Task, now: datetime) -> Self:
        """Build the document for a task, with its ETA as of `now`."""
        document = cls.model_validate(task)
        estimate = compute_eta(task, now)
        document.phase, document.away_nodes = (
            str(get_task_phase(task)),
            {name: str(reason) for name, reason in get_absent_nodes(task).items()},
        )
        if estimate is not None:
            document.eta_s = round(estimate.left_s)
            document.eta_low_s, document.eta_high_s = math.floor(estimate.low_s), math.ceil(estimate.high_s)
        return document


class TaskDocument(TaskHead):
    """A task with the journal of all its nodes."""

    batches: Annotated[list[list[str]], BeforeValidator(list_node_names)] = make_nested_field(
        "plan.batches", "Names of the nodes, batch by batch, in plan order"
    )
    steps: list[StepDocument] = Field(description="13 sub-steps of each node, in plan order")
    summary: SummaryDocument | None = Field(default=None, description="Status summary; null unless requested")
    live: LiveDocument | None = Field(default=None, description="What `--watch` adds; null without `summary`")
    interrupted: bool = Field(default=False, description=f"{INTERRUPTED_DESCRIPTION}, in a list or with `summary`")
    cluster_name: str | None = Field(default=None, description="Name of its cluster; null without `summary`")
    undone_by: str | None = Field(
        default=None, description="The rollback or rejection of this upgrade; null for none, and without `summary`"
    )
    ref: str | None = Field(
        default=None,
        description="How to refer to it in a command: its cluster's name if that selects this task, otherwise its "
        "ID; null without `summary`",
    )

    @classmethod
    def from_task_changes(cls, task: Task, revision: int, now: datetime) -> Self:
        """Build the document for a task, with only the sub-steps that changed after the given revision."""
        document = cls.model_validate(replace(task, steps=tuple(row for row in task.steps if row.revision > revision)))
        return document.model_copy(update=dict(TaskHead.from_task(task, now)))


class HopPlace(BaseModel):
    """A task's position on an upgrade path."""

    route_id: str = Field(description="ID of the upgrade path")
    hop: int = Field(description="Hop number, starting at 1")
    hops_total: int = Field(description="Total count")


class ListedTask(TaskDocument):
    """An entry in a cluster's task list."""

    route: HopPlace | None = Field(default=None, description="Its place on an upgrade path; null for none")

    @classmethod
    def from_task_and_paths(cls, task: Task, paths: Sequence[UpgradePath], now: datetime) -> Self:
        """Build the document for a task, including its position on an upgrade path, if any."""
        document = cls.from_task(task, now)
        for path in paths:
            if number := path.find_hop_number(task.id):
                document.route = HopPlace(route_id=path.id, hop=number, hops_total=len(path.hops))
        return document


class TaskNodeDocument(Document):
    """The progress of one node in a task."""

    name: str = Field(description="Node name")
    batch: int = Field(description="Its batch number, starting at 1")
    status: Literal["WAITING", "RUNNING", "SUCCESS", "FAILED"] = Field(description="Overall status of its sub-steps")
    begin: Timestamp | None = Field(description="ISO 8601, UTC; null until it starts")
    end: Timestamp | None = Field(description="ISO 8601, UTC; null before it is done")
    steps: list[StepDocument] = Field(description="Its 13 sub-steps")

    @classmethod
    def build_for_nodes(cls, task: Task, names: Sequence[str]) -> list[Self]:
        """Build a document for each named node of the task, with the combined status of its 13 sub-steps."""
        rows = {name: task.get_node_steps(name) for name in names}
        batch_numbers = {node.name: number for number, batch in enumerate(task.plan.batches, 1) for node in batch}
        return [
            cls(
                name=name,
                batch=batch_numbers[name],
                status=_get_node_status(rows[name]).value,
                begin=min((row.begin for row in rows[name] if row.begin), default=None),
                end=rows[name][-1].end if rows[name] else None,
                steps=[StepDocument.model_validate(row) for row in rows[name]],
            )
            for name in names
        ]


class TaskNodePage(BaseModel):
    total: int = Field(description="Total count")
    nodes: list[TaskNodeDocument] = Field(description="The items on this page, in plan order")


class TaskPage(BaseModel):
    total: int = Field(description="Total count")
    tasks: list[ListedTask] = Field(description="The items on this page, newest first")


class HopDocument(Document):
    """One hop of an upgrade path."""

    to: str | None = Field(default=None, description="engine:version; null if the image is no longer in the catalog")
    image_id: str = Field(description="Target image")
    task_id: str | None = Field(description="Its task; null until it has started")
    status: str = Field(default="WAITING", description="WAITING, or its task's status")


class UpgradePathDocument(Document):
    """An upgrade path that has started."""

    route_id: str = Field(validation_alias="id", description="ID of the upgrade path")
    cluster_id: str = Field(description="Cluster ID")
    status: str = Field(description="RUNNING (also while waiting), SUCCESS or ABORTED")
    hop: int = Field(validation_alias="begun", description="Number of hops that have started")
    hops_total: Count = make_nested_field("hops", "Total count")
    strategy: str | None = Field(description="The strategy for its nodes; null for that of the cluster")
    reindex: bool = Field(description="Whether Shardlift rebuilds indices that are too old, between two hops")
    snapshot: bool = Field(description="Whether Shardlift takes a snapshot before each hop")
    paused: bool = Field(description="Whether no further node, hop or index starts until it is resumed")
    policy: PolicyDocument = Field(description="The canary, gates and maintenance windows of its remaining hops")
    group_id: str | None = Field(description="ID of its group; null if it started immediately and on its own")
    waits: WaitDocument | None = Field(description="Why it is waiting; null if it is not")
    waiting_for: str | None = Field(description="`waits` as a text, with the commands for its actions")
    created_at: Timestamp = Field(description="ISO 8601, UTC")
    ended_at: Timestamp | None = Field(description="ISO 8601, UTC; null while it is RUNNING")
    hops: list[HopDocument] = Field(description="In order")
    summary: SummaryDocument | None = Field(default=None, description="Cluster status summary; null unless requested")
    live: LiveDocument | None = Field(default=None, description="What `--watch` adds; null without `summary`")

    @classmethod
    def from_upgrade_path(cls, upgrade_path: UpgradePath, images: Mapping[str, Image], task: Task | None) -> Self:
        """Build the document for an upgrade path.

        `images` maps image IDs to images. `task` is the task of the most recently started hop.
        """
        document = cls.model_validate(upgrade_path)
        for number, hop in enumerate(document.hops, 1):
            image = images.get(hop.image_id) or parse_release_reference(hop.image_id)
            hop.to = image.reference if image else None
            if hop.task_id is not None:
                # A hop starts only after all earlier hops have succeeded.
                ended = number < upgrade_path.begun or upgrade_path.status is UpgradePathStatus.SUCCESS
                hop.status = "SUCCESS" if ended or task is None else str(task.status)
        return document
