"""Bodies and answers of the native API. Pydantic checks requests with them, and makes answers from our frozen data."""

from __future__ import annotations

import math
import operator
import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import UTC, date, datetime
from functools import cached_property
from typing import Annotated, Any, Literal, Self, TypeVar

from pydantic import AliasPath, BaseModel, BeforeValidator, ConfigDict, Field, PlainSerializer, model_validator

from shardlift.model import (
    Cluster,
    Gates,
    Image,
    Node,
    NodePlan,
    Plan,
    Policy,
    StepRow,
    StepStatus,
    Strategy,
    Task,
    TaskKind,
    UpgradePath,
    UpgradePathStatus,
    WaitAction,
    WaitKind,
)
from shardlift.model.requests import NodeState
from shardlift.model.values import WrongValueError, short
from shardlift.model.values.gates import gate_name
from shardlift.model.values.releases import release
from shardlift.planning.estimates.eta import eta
from shardlift.releases.dates import released
from shardlift.releases.plain import plain_release
from shardlift.server.css.schemas import IMAGE_REF, ErrorBody, Truth
from shardlift.server.names import upgrade_type_named
from shardlift.server.native.unknown_fields import reject_misplaced
from shardlift.service.tasks.policies import policy_of
from shardlift.summary.data import ActionKind, State
from shardlift.summary.phase import Phase, away_nodes, phase_of


def iso_time(at: datetime | None) -> str | None:
    """ISO 8601 in UTC, to the millisecond: `2023-01-05T02:23:39.120Z`."""
    return at.astimezone(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z") if at else None


Moment = Annotated[datetime, PlainSerializer(iso_time, return_type=str)]


class Document(BaseModel):
    """JSON that pydantic makes from our frozen data: each field is the attribute of the same name, or of its alias."""

    model_config = ConfigDict(from_attributes=True, json_schema_serialization_defaults_required=True, defer_build=True)


def _read_release(value: object) -> object:
    """Leave what can be the name of an image to the catalogue, which prefers such a name to a release."""
    if not isinstance(value, str):
        return value
    for text in (short(value), release(value)):
        if re.fullmatch(IMAGE_REF, text):
            return text
    raise WrongValueError(f"{short(value)!r} is not a release", "write it as 3.4, opensearch:3.4.0 or latest")


# An image as people name it: `OpenSearch 3.4.0`, a display name or an id.
ImageRef = Annotated[str, BeforeValidator(_read_release), Field(pattern=IMAGE_REF)]
# Text of what is no text in our data, such as a version. A count of what our data lists.
UpgradeType = Annotated[Literal["same", "cross", "cross-engine", "crossEngine"], BeforeValidator(upgrade_type_named)]
Text = Annotated[str, BeforeValidator(str)]
Count = Annotated[int, BeforeValidator(len)]


def _gates(gates: Gates | None) -> dict[str, object] | None:
    if gates is None:
        return None
    return {**gates.limits, "on_breach": str(gates.on_breach), "wait_timeout_s": gates.wait_timeout_s}


def _node_names(batches: Sequence[Sequence[NodePlan]]) -> list[list[str]]:
    return [[node.name for node in batch] for batch in batches]


def _node_status(rows: Sequence[StepRow]) -> StepStatus:
    """WAITING until its first sub-step begins, RUNNING until its last one ends, FAILED where one has failed."""
    found = {row.status for row in rows}
    if StepStatus.FAILED in found:
        return StepStatus.FAILED
    if found == {StepStatus.SUCCESS}:
        return StepStatus.SUCCESS
    return StepStatus.RUNNING if any(row.begin for row in rows) else StepStatus.WAITING


def _read_gates(value: object) -> object:
    """Read limits with their units, such as `85%`, and refuse impossible ones. Raises UsageError."""
    if not isinstance(value, dict) or not value:
        return value
    gates = policy_of(False, value, ()).gates
    return {name: getattr(gates, name) for name in map(gate_name, value)}


class GatesBody(BaseModel):
    """Limits that every node must keep before Shardlift begins the next one. A missing limit does not count."""

    model_config = ConfigDict(extra="forbid")

    search_latency_ms: float | None = Field(default=None, ge=0, description="Mean time of a query of one shard")
    write_latency_ms: float | None = Field(default=None, ge=0, description="Mean time of an indexing operation")
    rejections: int | None = Field(
        default=None, ge=0, description="Requests that a node has refused between two readings"
    )
    heap_percent: float | None = Field(default=None, ge=0, le=100, description="Heap used")
    disk_percent: float | None = Field(default=None, ge=0, le=100, description="Disk used")
    on_breach: Literal["wait", "pause", "fail"] = Field(
        default="wait", description="What a closed gate does: wait (and pause after `wait_timeout_s`), pause, or fail"
    )
    wait_timeout_s: float = Field(default=600, ge=0, description="How long `wait` waits before it pauses the task")


CheckedGates = Annotated[GatesBody, BeforeValidator(_read_gates)]


def given_gates(body: GatesBody | None) -> dict[str, object]:
    """Return only the given fields: an empty object removes all gates, and one without limits is an error."""
    given = {} if body is None else body.model_dump(exclude_unset=True, exclude_none=True)
    # The body has read these limits. Without its sign, 0.5% would now look like a mistake for 50.
    return {name: f"{limit}%" if name.endswith("_percent") else limit for name, limit in given.items()}


class PolicyBody(BaseModel):
    """How a task goes from node to node."""

    model_config = ConfigDict(extra="forbid")

    canary: Truth | None = Field(
        default=None,
        description="The first node comes back without shards and waits for approval; by default only on adopted "
        "clusters",
    )
    gates: CheckedGates | None = Field(default=None, description="What must hold before each node; null for no gates")
    windows: list[str] = Field(
        default=[],
        max_length=50,
        description="When Shardlift may begin nodes, such as `mon-fri 01:00-05:00 Europe/Berlin`; none for always",
    )
    by_hand: Truth = Field(default=False, description="A person works on the hosts, and Shardlift does the rest")
    host_command: tuple[str, ...] = Field(
        default=(),
        max_length=50,
        description="Program and arguments that work on the hosts instead; only for the owner of the home",
    )
    downtime: Truth = Field(
        default=False, description="All nodes stop together, without a canary; only for an upgrade or a restart"
    )

    @cached_property
    def limits(self) -> Policy:
        """The parsed gates and windows. Parsing is slow, and a group uses them for each cluster. Raises UsageError."""
        return policy_of(False, given_gates(self.gates), self.windows)


class PolicyChangeBody(BaseModel):
    """A change of a task's policy. Missing and null fields stay as they are."""

    model_config = ConfigDict(extra="forbid")

    canary: Truth | None = Field(
        default=None, description="false approves the canary in advance; true is only possible at the start"
    )
    gates: CheckedGates | None = Field(default=None, description="Replaces all gates; `{}` removes them")
    windows: list[str] | None = Field(
        default=None, max_length=50, description="Replaces all windows; `[]` removes them"
    )


class UpgradeResponse(BaseModel):
    """The part that all responses to an `UpgradeBody` share."""

    ignored_fields: list[str] = Field(
        default=[],
        exclude_if=lambda names: not names,
        description="Unknown fields of the request, which had no effect. Absent if there are none",
    )


Response = TypeVar("Response", bound=UpgradeResponse)


class UpgradeBody(BaseModel):
    """An upgrade, or its check. Unknown fields are ignored, except a misplaced or misspelled safeguard or target."""

    model_config = ConfigDict(extra="allow")

    image: ImageRef = Field(description="Image to go to: `opensearch:3.4.0` or an image id")
    strategy: Strategy | None = Field(default=None, description="The strategy; that of the cluster by default")
    upgrade_type: UpgradeType | None = Field(default=None, description="Refuse an image that is another kind of hop")
    backup_check: Truth = Field(default=False, description="Refuse unless every index is in a successful snapshot")
    load_check: Truth = Field(default=False, description="Refuse while the nodes are under load")
    snapshot: Truth = Field(default=False, description="Take a snapshot first; only `route` and `groups` begin this")
    batch_size: int = Field(
        default=1, ge=1, le=1000, strict=True, description="Nodes that Shardlift upgrades at the same time"
    )
    policy: PolicyBody = Field(default_factory=PolicyBody, description="Canary, gates and maintenance windows")
    rehearse: Truth | None = Field(
        default=None,
        description="First start a copy of each node on its host, with the image. By default, only an upgrade does",
    )

    @model_validator(mode="after")
    def _reject_misplaced(self) -> Self:
        if self.model_extra:
            reject_misplaced(self.model_extra, self.model_dump(include={*type(self).model_fields}, exclude_unset=True))
        return self

    def annotate(self, response: Response) -> Response:
        """Return the response, with the names of the fields that were ignored."""
        response.ignored_fields = sorted(self.model_extra or ())
        return response


class CheckBody(UpgradeBody):
    """The check of an upgrade. Unknown fields are handled as for an upgrade."""

    image: ImageRef = Field(default="", description="Image to go to; by default the newest that one hop reaches")


class ActionDocument(Document):
    """A request or a command of a runbook."""

    node: str = Field(description="The node whose turn it is; empty before the first and after the last one")
    where: str = Field(description="`cluster` for a request to its REST API, `you`, a host, or the load balancer")
    command: str = Field(description="What to send or run")
    until: str = Field(description="What must be true before the next action; may be empty")
    in_words: bool = Field(description="`command` describes the work, and is nothing to copy")


class ActivityDocument(Document):
    """One piece of work on the host of a node."""

    node: str = Field(description="Node name")
    what: str = Field(description="What its host does", examples=["gets opensearch:3.4.0"])
    took_s: float = Field(description="Seconds so far, or in all")
    ended: bool = Field(description="Whether it has ended, well or not")


class ActivityList(Document):
    activities: list[ActivityDocument] = Field(description="In the order in which they began")


class RunbookAnswer(UpgradeResponse):
    actions: list[ActionDocument] = Field(description="All actions, in their order")


class ImageDocument(Document):
    """An engine image."""

    image_id: str = Field(validation_alias="id", description="Its id")
    reference: str = Field(description="Its short name", examples=["opensearch:2.19.4"])
    name: str = Field(validation_alias="display_name", description="`{version}_{release}_{MMDD}`")
    description: str = Field(description="What it holds")
    engine: str = Field(description="elasticsearch or opensearch")
    version: Text = Field(description="Engine version")
    java: str = Field(description="Java releases that it runs on", examples=["11-21"])
    size_bytes: int = Field(description="Size of the archive")
    priority: int = Field(description="The higher, the more recommended")
    released: date | None = Field(default=None, description="When the vendor built this release; null if unknown")

    @classmethod
    def of(cls, image: Image) -> Self:
        made = cls.model_validate(image)
        made.released = released(image.engine, image.version)
        made.java = f"{image.java_min}-{image.java_max}"
        return made


class ImagePage(BaseModel):
    total: int = Field(description="How many there are")
    images: list[ImageDocument] = Field(description="The images, by priority")


class NodeDocument(Document):
    """A node, and its state if the call asks for it."""

    id: str = Field(description="Node id; stays through an upgrade")
    name: str = Field(description="Node name; stays through an upgrade")
    url: str = Field(description="Base URL of its REST API")
    zone: str = Field(description="Zone")
    roles: list[str] = Field(description="The engine's role words; empty for the engine's default")
    type: str = Field(validation_alias="instance_type", description="ess, ess-cold, ess-client or ess-master")
    image_id: str = Field(description="Image that it should run")
    version: str | None = Field(
        default=None, description="Version that the node itself reports; null when it does not answer"
    )
    pid: int | None = Field(default=None, description="Its process; null when it does not run")
    answers: bool | None = Field(default=None, description="Whether its REST API answers; null in lists")

    @classmethod
    def of(cls, node: Node, states: Mapping[str, NodeState] | None) -> Self:
        """Return the node with its state, if that is known."""
        made, state = cls.model_validate(node), (states or {}).get(node.name)
        if state is not None:
            made.version, made.pid, made.answers = state.version, state.pid, state.answers
        return made


class TrafficHookDocument(Document):
    """A traffic hook, without its secrets."""

    kind: Literal["command", "http", "haproxy"] = Field(description="What is called")
    command: list[str] | None = Field(default=None, description="Program and arguments, for command")
    url: str | None = Field(default=None, description="Method, scheme, host and port, for http")
    headers: list[str] | None = Field(default=None, description="Names of headers, for http")
    socket: str | None = Field(default=None, description="Runtime socket, for haproxy")
    backends: list[str] | None = Field(default=None, description="Backends, for haproxy")
    types: list[str] = Field(description="Types of nodes that clients are led to")
    timeout_s: float = Field(description="Bound of one call, seconds")
    in_flight_timeout_s: float = Field(description="Bound of the wait until nothing is in flight, seconds")
    leftovers: Literal["fail", "go-on"] = Field(description="What the task does if requests are still in flight")


StateName = Annotated[
    str,
    BeforeValidator(lambda state: state.name.lower() if isinstance(state, State) else state),
    Field(description=f"The most urgent first: {', '.join(state.name.lower() for state in State)}"),
]
_PHASES = f"Where Shardlift's work is: {', '.join(Phase)}"


class OfferDocument(Document):
    """Something that an operator can request from Shardlift."""

    kind: Text = Field(description=f"One of {', '.join(ActionKind)}")
    label: Text = Field(description="Its name for people")
    command: Text = Field(description="The command that does it; empty if only the page can")
    main: bool = Field(description="Whether it is the next step")


class NextStepDocument(Document):
    title: Text = Field(description="What an operator must do")
    text: Text = Field(description="More about it; may be empty")
    command: Text = Field(description="A command or a request to copy; may be empty")
    actions: list[OfferDocument] = Field(description="What Shardlift can do for it")
    rule: str = Field(description="In the verdict of a check: the rule whose finding it is; else empty")


class FactDocument(Document):
    label: Text = Field(description="The question", examples=["Are users affected?"])
    answer: Text = Field(description="Its answer")
    why: Text = Field(description="The reason; may be empty")


class SummaryDocument(Document):
    """How a cluster, a task or a check stands. Its texts are plain, are for people, and may change."""

    state: StateName
    sentence: Text = Field(description="The result in one sentence, without its full stop")
    detail: Text = Field(description="Further sentences; may be empty")
    facts: list[FactDocument] = Field(description="What people ask first")
    commands: list[Text] = Field(description="What an operator must run on a host now")
    steps: list[NextStepDocument] = Field(description="What an operator must do, in order")
    actions: list[OfferDocument] = Field(description="What an operator can request besides")
    way_back: list[NextStepDocument] = Field(
        default=[], description="While the hosts keep files for a rollback: the ways to end that"
    )


class LiveDocument(Document):
    """What `--watch` shows around a summary. Its texts are for people, may change, and may be empty."""

    title: Text = Field(description="What the task does", examples=["upgrade to OpenSearch 3.8.0"])
    version: Text = Field(description="The version that an upgrade leads to")
    health: Text = Field(description="The health of the cluster, with its reason")
    clients: Text = Field(description="What clients notice")
    releases: Text = Field(description="Which nodes run which version, if they differ")
    result: Text = Field(description="A success in one sentence, without its full stop")
    notes: Text = Field(description="At the end: what `fail_message` says besides the cause")


class NowDocument(Document):
    """A cluster in one line of a list."""

    state: StateName
    urgency: int = Field(description="Its place in a list: the lower, the earlier")
    phase: Text = Field(description=_PHASES)
    text: Text = Field(description="The line for people")
    away_nodes: list[str] = Field(description="Nodes that a running task has taken out of the cluster")
    down_nodes: list[str] = Field(description="Nodes that the cluster misses, although no task has them in work")


class KeptDocument(Document):
    """What the hosts keep after an upgrade with a downtime, until a rollback or `finalize`."""

    task_id: str = Field(description="That upgrade")
    image_id: str = Field(description="Image that a rollback returns to")
    release: str = Field(description="The same as engine:version")
    since: Moment = Field(description="ISO 8601, UTC; a rollback loses all writes after this")
    size_bytes: int = Field(description="Kept data of all nodes; it needs space only as the engine merges its segments")


class ClusterDocument(Document):
    """A cluster."""

    cluster_id: str = Field(validation_alias="id", description="Cluster id")
    project_id: str = Field(description="Project that it belongs to")
    name: str = Field(description="Cluster name")
    status: str = Field(description="200 available, 100 being created, 303 unavailable")
    engine: str = Field(description="elasticsearch or opensearch")
    version: Text = Field(description="Engine version that the cluster should run")
    image_id: str = Field(description="Image that it should run")
    driver: str = Field(description="Where its nodes live")
    strategy: str = Field(description="The strategy for requests without one")
    busy_with: str | None = Field(description="Kind of the running task; null when idle")
    failed_reason: str | None = Field(description="Why it is not available")
    kept: KeptDocument | None = Field(default=None, description="Files for a rollback; null if none is possible")
    traffic_hook: TrafficHookDocument | None = Field(
        description="How clients are led away from a node; null for not at all"
    )
    created_at: Moment = Field(description="ISO 8601, UTC")
    updated_at: Moment = Field(description="ISO 8601, UTC")
    nodes: list[NodeDocument] = Field(description="Its nodes")
    spares: list[NodeDocument] | None = Field(
        default=None,
        description="Spare nodes and temporary masters; null in lists",
    )
    now: NowDocument | None = Field(default=None, description="How it stands, in one line; null without `states`")
    summary: SummaryDocument | None = Field(
        default=None, description="How it stands; null in lists and without `states`"
    )
    hops_needed: int | None = Field(
        default=None, description="How many upgrades lead to the image `to`; null without it"
    )

    @classmethod
    def of(
        cls, cluster: Cluster, states: Mapping[str, NodeState] | None = None, spares: Sequence[Node] | None = None
    ) -> Self:
        """Return the cluster. Without `states`, each node's version, process and answer are null; so is `spares`."""
        made = cls.model_validate(cluster)
        made.nodes = [NodeDocument.of(node, states) for node in cluster.nodes]
        made.spares = None if spares is None else [NodeDocument.of(node, states) for node in spares]
        return made


class ClusterPage(BaseModel):
    total: int = Field(description="How many there are in all")
    clusters: list[ClusterDocument] = Field(description="Those of this page")


class SnapshotDocument(Document):
    """One snapshot."""

    snapshot_id: str = Field(validation_alias="id", description="Snapshot id, the same as in the CSS API")
    name: str = Field(
        validation_alias=AliasPath("seen", "name"), description="Its name, also in the engine's repository `shardlift`"
    )
    state: str = Field(
        validation_alias=AliasPath("seen", "state"),
        description="IN_PROGRESS, SUCCESS, PARTIAL (shards are missing) or FAILED",
    )
    description: str = Field(description="What its request said about it")
    automatic: bool = Field(description="Whether a policy took it")
    skipped: list[str] = Field(
        default=[],
        exclude_if=lambda names: not names,
        description="Only in the response that starts it: objects that Shardlift could not save for a later restore",
    )
    unsafe: bool = Field(
        validation_alias=AliasPath("seen", "unsafe"),
        description="Whether it may contain files from a rolled-back upgrade, and so does not count as a backup",
    )
    indices: list[str] = Field(validation_alias=AliasPath("seen", "indices"), description="Names of the indices in it")
    shards: int = Field(validation_alias=AliasPath("seen", "shards"), description="How many shards it should have")
    failed_shards: int = Field(
        validation_alias=AliasPath("seen", "failed_shards"), description="How many of them it lacks"
    )
    started_at: Moment | None = Field(validation_alias=AliasPath("seen", "started_at"), description="ISO 8601, UTC")
    ended_at: Moment | None = Field(
        validation_alias=AliasPath("seen", "ended_at"), description="ISO 8601, UTC; null while it runs"
    )


class FindingDocument(Document):
    """What a rule has found."""

    rule: str = Field(description="Name of the rule, the same in logs, docs and overrides")
    severity: Literal["block", "warn"] = Field(description="block stops the operation; warn does not")
    subject: str = Field(description="Node, index or cluster that it is about")
    reason: str = Field(description="What is wrong")
    evidence: str = Field(description="What was seen")
    remedy: str = Field(description="What to do about it")


class NativeErrorBody(ErrorBody):
    """Every error of the native API: the keys of a CSS error, and beside them what a program can act on."""

    error: str | None = Field(default=None, description="Kind of error, such as usage, not_found, refused or busy")
    message: str | None = Field(default=None, description="What is wrong, without code and remedy")
    field: str | None = Field(default=None, description="Name of the field that is wrong")
    value: Any = Field(default=None, description="Its value, as it was understood")
    remedy: str | None = Field(default=None, description="What to do about it")
    ok: bool | None = Field(default=None, description="false in the answer to the check of a busy cluster")
    findings: list[FindingDocument] | None = Field(
        default=None, description="Findings of the rules, if they refused the request"
    )


class PlannedNode(Document):
    name: str = Field(description="Node name")
    from_version: str = Field(description="Version before")
    fresh_data: bool = Field(description="Whether it starts on an empty data path")
    drained: bool = Field(description="Whether Shardlift evacuates all its copies before it stops")
    rescued: bool = Field(
        validation_alias="moves_last_copies", description="Whether only last started copies leave it before it stops"
    )
    repair: bool = Field(description="Whether it is outside the cluster, and Shardlift brings it back")
    canary: bool = Field(description="Whether it waits for approval, without shards, before the others follow")
    to_zone: str | None = Field(description="Zone that it comes back in; null for the one it is in")
    spare: str | None = Field(description="Spare node that joins first; null for none")
    takes_over: bool = Field(description="Whether it comes back with the data folder of the spare node")
    spare_zone: str | None = Field(description="Zone of the temporary master; null if the spare is not one")


class PlanDocument(Document):
    """The nodes in the order of their upgrade. Nodes of one batch are upgraded together."""

    strategy: str = Field(description="The strategy")
    image_id: str = Field(description="Image to go to")
    batches: list[list[PlannedNode]] = Field(description="Batches, in order")
    downtime: bool = Field(default=False, description="Whether all nodes stop together")
    downtime_s: float | None = Field(default=None, description="For how long, as an estimate; null without a downtime")
    keeps: str | None = Field(
        default=None, description="The image to which a rollback can return; null if the hosts keep nothing"
    )


class InflowDocument(Document):
    node: str = Field(description="Node name")
    copies: int = Field(description="Shard copies that it takes over")
    size_bytes: int = Field(description="Their size")


class NodeForecastDocument(Document):
    """What happens to the shard copies on one node of the plan."""

    name: str = Field(description="Node name")
    batch: int = Field(description="Which batch it is in, from 1")
    drained: bool = Field(description="Whether its copies leave it before it stops")
    copies: int = Field(description="Copies that move away")
    size_bytes: int = Field(description="Their size")
    targets: list[InflowDocument] = Field(description="The nodes that take most of them, at most eight")
    other_targets: int = Field(description="How many more nodes take some")
    kept: int = Field(description="Copies that can go nowhere, but have another started copy")
    held: int = Field(description="Copies that can go nowhere and are started nowhere else: the drain cannot end")
    dropped: int = Field(description="Copies that the engine gives up meanwhile (auto_expand_replicas)")
    rebuilt: int = Field(description="Copies that the engine builds again once it is back")
    rebuilt_bytes: int = Field(description="Their size")
    waiting: int = Field(description="In place: copies that wait on its disk for its return")
    alone: int = Field(description="Those of them that are started nowhere else")
    canary: bool = Field(description="Whether it is the canary; a check without a plan says it only here")


class DecisionDocument(Document):
    decider: str = Field(description="The engine's word for what objects", examples=["filter"])
    verdict: str = Field(description="NO")
    explanation: str = Field(description="Its reason, and for how many nodes it holds")
    node: str | None = Field(description="One of them")


class StuckDocument(Document):
    """Copies of one index on one node that can go nowhere."""

    index: str = Field(description="Index name")
    node: str = Field(description="Node name")
    decider: str = Field(description="What is mainly in the way")
    held: bool = Field(description="Whether they are started nowhere else")
    copies: int = Field(description="How many")
    shards: list[int] = Field(description="Numbers of the first of them")
    decisions: list[DecisionDocument] = Field(description="Each decider's objection")


class DiskPeakDocument(Document):
    node: str = Field(description="Node name")
    used_bytes: int = Field(description="The most that its disk holds at any time of the plan")
    total_bytes: int | None = Field(description="Size of its disk; null when not known")


class ForecastDocument(Document):
    """The dry run of the whole plan, node by node."""

    ends: bool = Field(description="Whether each evacuation can end")
    exhaustive: bool = Field(description="False when too many copies found no place to try every node for each")
    copies: int = Field(description="Copies that are moved or made again, in all")
    size_bytes: int = Field(description="What is copied between nodes, in all")
    waiting: int = Field(description="Copies without a node in the end")
    nodes: list[NodeForecastDocument] = Field(description="The nodes, in plan order")
    stuck: list[StuckDocument] = Field(description="Copies that can go nowhere, those that hold a drain up first")
    unlisted_held: int = Field(description="Copies not listed that can go nowhere and are started nowhere else")
    unlisted_kept: int = Field(description="Copies not listed that can go nowhere, but have another started copy")
    peaks: list[DiskPeakDocument] = Field(description="Peak use of each node's disk")


class FileChangeDocument(Document):
    """What a task over SSH would change in a configuration file that belongs to people."""

    nodes: list[str] = Field(description="Nodes with this change")
    diff: str = Field(description="The change as a unified diff, without passwords")
    new_host: str | None = Field(
        default=None, description="The host that gets the file, if the node moves there; null for its present host"
    )


class LastSnapshotsDocument(Document):
    """What the cluster could be restored from, once neither a rejection nor a rollback undoes an upgrade."""

    indices: int = Field(description="How many indices the cluster has")
    missing: list[str] | None = Field(description="Those without a complete snapshot; null if nobody knows")
    oldest: str | None = Field(description="The index whose newest snapshot is the oldest; null if unknown")
    oldest_at: Moment | None = Field(description="ISO 8601, UTC; when that snapshot ended")


class CheckAnswer(Document):
    """The result of a check. Nothing was changed."""

    cluster_id: str = Field(description="Cluster id")
    image_id: str = Field(description="Image to go to")
    strategy: str = Field(description="The strategy")
    ok: Annotated[bool, BeforeValidator(operator.not_)] = Field(
        validation_alias="blocking", description="Whether nothing blocks"
    )
    findings: list[FindingDocument] = Field(description="What the rules have found")
    plan: PlanDocument | None = Field(description="The plan; null if a finding blocks")
    forecast: ForecastDocument | None = Field(
        description="The dry run of the plan, also when something blocks; null when there is nothing to do"
    )
    file_changes: list[FileChangeDocument] = Field(
        default=[], description="What the task would change in configuration files; for an upgrade, after a rehearsal"
    )
    snapshots: LastSnapshotsDocument | None = Field(default=None, description="How old they are; null for a later hop")
    read_first: str | None = Field(
        default=None, description="The vendor's page about the new major version; null for none"
    )
    rules_held: list[str] = Field(default=[], description="Rules that had something to judge, and found nothing")
    elected_master: str | None = Field(default=None, description="Name of that node; null if there is none")
    downtime: bool = Field(default=False, description="Whether all nodes would stop together")
    summary: SummaryDocument | None = Field(default=None, description="The verdict")


class PolicyDocument(Document):
    """How a task goes from node to node."""

    canary: bool = Field(description="Whether its first node waits for approval")
    gates: Annotated[dict[str, int | float | str] | None, BeforeValidator(_gates)] = Field(
        description="Limits by name, `on_breach` and `wait_timeout_s`; null for none"
    )
    windows: list[Text] = Field(description="When Shardlift may begin nodes; none for always")
    by_hand: bool = Field(description="Whether an operator works on the hosts")
    host_command: list[str] = Field(description="Program and arguments that work on the hosts; none for no program")
    script: str = Field(default="", description="What each host runs while its node is away; empty for nothing")
    reboot: bool = Field(default=False, description="Whether each host reboots while its node is away")
    downtime: bool = Field(default=False, description="Whether all nodes stop together")


class StepDocument(Document):
    """One sub-step of one node."""

    node: str = Field(description="Node name")
    order: int = Field(description="0 to 12")
    name: str = Field(description="Name of the sub-step")
    status: Literal["WAITING", "RUNNING", "SUCCESS", "FAILED"] = Field(description="State of the sub-step")
    begin: Moment | None = Field(description="ISO 8601, UTC; null before it begins")
    end: Moment | None = Field(description="ISO 8601, UTC; null before it ends")
    desc: str = Field(description="What it does, or did")
    attempts: int = Field(description="How often it has begun")
    evidence: dict[str, Any] = Field(description="Evidence: findings, the last lines of the engine's log")
    progress: dict[str, Any] = Field(
        description="While it runs: what it waits for (waiting_for, kind), shards_left, bytes_left, "
        "recovery_limit_bytes_per_s, lease_wait_s"
    )
    revision: int = Field(description="Revision of its task at which it last changed")


class WaitDocument(Document):
    """Why a task or an upgrade path waits, and what a person can do about it."""

    kind: str = Field(description=f"One of {', '.join(WaitKind)}")
    reason: str = Field(description='What it waits for; continues the sentence "It waits for ..."')
    until: Moment | None = Field(
        description="ISO 8601, UTC; when it ends by itself, or Shardlift tries again; null if unknown"
    )
    evidence: dict[str, Any] = Field(description="What Shardlift saw, and the names that the actions need")
    actions: list[str] = Field(description=f"What an operator can do to end the wait: {', '.join(WaitAction)}")


class TaskHead(Document):
    """A task without what grows with its nodes."""

    task_id: str = Field(validation_alias="id", description="Task id")
    cluster_id: str = Field(description="Cluster that it acts on")
    kind: str = Field(description=f"One of {', '.join(TaskKind)}")
    undoes: str | None = Field(
        default=None,
        validation_alias=AliasPath("plan", "undoes"),
        description="The upgrade that this rollback or rejection undoes; null for other kinds",
    )
    automatic: bool = Field(
        default=False,
        validation_alias=AliasPath("plan", "automatic"),
        description="Whether Shardlift has begun this rollback by itself, because it loses no write",
    )
    status: Literal["RUNNING", "SUCCESS", "FAILED", "PARTIAL_FAILED"] = Field(description="Task status")
    aborting: bool = Field(description="Whether an operator has aborted it")
    image_id: str = Field(description="Image to go to")
    strategy: str = Field(description="The strategy")
    created_at: Moment = Field(description="ISO 8601, UTC")
    ended_at: Moment | None = Field(description="ISO 8601, UTC; null while it runs")
    execute_times: int = Field(description="1, and one more for each retry")
    revision: int = Field(description="Grows with each change; what `after_revision` takes")
    nodes_total: Count = Field(validation_alias="total", description="How many nodes it is about")
    nodes_completed: Count = Field(validation_alias="completed", description="How many of them are done")
    current_nodes: list[str] = Field(
        validation_alias="current", description="Nodes being worked on, or where it failed"
    )
    phase: str = Field(default="", description=_PHASES)
    away_nodes: dict[str, str] = Field(
        default={},
        description="Nodes that it has not brought back yet: repair (down before the task), "
        "due (may still run), stopped or joining",
    )
    bytes_moved: int = Field(description="Shard data sent between nodes so far")
    eta_s: int | None = Field(default=None, description="ETA: seconds of work left, by the speed so far; null at first")
    eta_low_s: int | None = Field(default=None, description="Lower end of the range that holds four times out of five")
    eta_high_s: int | None = Field(default=None, description="Upper end of that range")
    waits: WaitDocument | None = Field(description="What it waits for; null for nothing")
    blocked_by: str | None = Field(description="`waits` as a text, with the commands for its actions")
    paused: bool = Field(description="Whether it pauses before the next node")
    at_rest: bool = Field(description="Whether it is idle between two nodes")
    approved: bool = Field(description="Whether its canary may take shards")
    warnings: list[Text] = Field(default=[], description="Nodes that lost their data, and risks for a recovery")
    findings: list[FindingDocument] = Field(
        default=[], validation_alias=AliasPath("plan", "findings"), description="The warnings of its initial check"
    )
    rejected: bool = Field(description="Whether an operator has rejected its canary")
    waiting_for: str | None = Field(description="Why it waits between two nodes, and what to do; null for no reason")
    hold_until: Moment | None = Field(description="ISO 8601, UTC; when its maintenance window opens; null for none")
    queue_position: int | None = Field(description="Place among tasks that wait for their turn; null when it has it")
    policy: PolicyDocument = Field(description="Its canary, gates and maintenance windows")
    fail_message: str | None = Field(description="Why it failed")

    @classmethod
    def of(cls, task: Task, now: datetime) -> Self:
        """Return the task with the ETA that it has at `now`."""
        made, left = cls.model_validate(task), eta(task, now)
        made.phase, made.away_nodes = str(phase_of(task)), {name: str(why) for name, why in away_nodes(task).items()}
        if left is not None:
            made.eta_s, made.eta_low_s, made.eta_high_s = (
                round(left.left_s),
                math.floor(left.low_s),
                math.ceil(left.high_s),
            )
        return made


class TaskDocument(TaskHead):
    """A task with the journal of all its nodes."""

    batches: Annotated[list[list[str]], BeforeValidator(_node_names)] = Field(
        validation_alias=AliasPath("plan", "batches"),
        description="Names of the nodes, batch by batch, in plan order",
    )
    steps: list[StepDocument] = Field(description="13 sub-steps of each node, in plan order")
    summary: SummaryDocument | None = Field(default=None, description="How it stands; null unless the call asks for it")
    live: LiveDocument | None = Field(default=None, description="What `--watch` adds; null without `summary`")
    cluster_name: str | None = Field(default=None, description="Name of its cluster; null without `summary`")
    undone_by: str | None = Field(
        default=None, description="The rollback or rejection of this upgrade; null for none, and without `summary`"
    )
    ref: str | None = Field(
        default=None,
        description="What names it in a command now: its cluster's name if that means this task, else its id; "
        "null without `summary`",
    )

    @classmethod
    def since(cls, task: Task, revision: int, now: datetime) -> Self:
        """Return the task with only the sub-steps that have changed after this revision."""
        made = cls.model_validate(replace(task, steps=tuple(row for row in task.steps if row.revision > revision)))
        return made.model_copy(update=dict(TaskHead.of(task, now)))


class HopPlace(BaseModel):
    """Where a task is on an upgrade path."""

    route_id: str = Field(description="Id of the upgrade path")
    hop: int = Field(description="Which hop it is, from 1")
    hops_total: int = Field(description="How many there are")


class ListedTask(TaskDocument):
    """A task in the list of its cluster."""

    route: HopPlace | None = Field(default=None, description="Its place on an upgrade path; null for none")

    @classmethod
    def on_path(cls, task: Task, paths: Sequence[UpgradePath], now: datetime) -> Self:
        """Return the task with its place on the path that it belongs to."""
        made = cls.of(task, now)
        for path in paths:
            if number := path.number_of(task.id):
                made.route = HopPlace(route_id=path.id, hop=number, hops_total=len(path.hops))
        return made


class TaskNodeDocument(Document):
    """One node of a task."""

    name: str = Field(description="Node name")
    batch: int = Field(description="Which batch it is in, from 1")
    status: Literal["WAITING", "RUNNING", "SUCCESS", "FAILED"] = Field(description="What its sub-steps add up to")
    begin: Moment | None = Field(description="ISO 8601, UTC; null before it begins")
    end: Moment | None = Field(description="ISO 8601, UTC; null before it is done")
    steps: list[StepDocument] = Field(description="Its 13 sub-steps")

    @classmethod
    def all_of(cls, task: Task, names: Sequence[str]) -> list[Self]:
        """Return these nodes of the task, each with the state that its 13 sub-steps add up to."""
        rows = {name: task.steps_of(name) for name in names}
        batch_of = {node.name: number for number, batch in enumerate(task.plan.batches, 1) for node in batch}
        return [
            cls(
                name=name,
                batch=batch_of[name],
                status=_node_status(rows[name]).value,
                begin=min((row.begin for row in rows[name] if row.begin), default=None),
                end=rows[name][-1].end if rows[name] else None,
                steps=[StepDocument.model_validate(row) for row in rows[name]],
            )
            for name in names
        ]


class TaskNodePage(BaseModel):
    total: int = Field(description="How many there are in all")
    nodes: list[TaskNodeDocument] = Field(description="Those of this page, in plan order")


class TaskPage(BaseModel):
    total: int = Field(description="How many there are in all")
    tasks: list[ListedTask] = Field(description="Those of this page, newest first")


def _node_count(plan: Plan | None) -> int | None:
    return None if plan is None else len(plan.nodes)


class HopReportDocument(Document):
    """One hop of a possible upgrade path."""

    source: str = Field(
        validation_alias=AliasPath("hop", "source"),
        serialization_alias="from",
        description="What runs before it, engine:version",
    )
    to: str = Field(
        validation_alias=AliasPath("hop", "image", "reference"), description="What runs after it, engine:version"
    )
    image_id: str = Field(validation_alias=AliasPath("hop", "image", "id"), description="Image to go to")
    strategy: str = Field(validation_alias=AliasPath("check", "strategy"), description="The strategy for its nodes")
    nodes: Annotated[int | None, BeforeValidator(_node_count)] = Field(
        validation_alias=AliasPath("check", "plan"), description="How many nodes it upgrades; null if a finding blocks"
    )
    bytes_to_copy: int | None = Field(
        default=None,
        validation_alias=AliasPath("check", "forecast", "size_bytes"),
        description="Shard data to be sent between nodes; null if there is nothing to do",
    )
    download_bytes: int = Field(description="Size of its image; 0 if the server has it")
    rebuild_first: list[str] = Field(
        validation_alias=AliasPath("hop", "rebuild"),
        description="Indices that you must reindex first, because they are too old",
    )
    findings: list[FindingDocument] = Field(
        validation_alias=AliasPath("check", "findings"), description="Findings that no earlier hop has"
    )
    plan: PlanDocument | None = Field(
        validation_alias=AliasPath("check", "plan"), description="The plan; null if a finding blocks"
    )
    forecast: ForecastDocument | None = Field(
        default=None, validation_alias=AliasPath("check", "forecast"), description="Its dry run"
    )
    read_first: str | None = Field(
        default=None, validation_alias=AliasPath("check", "read_first"), description="As in a check"
    )
    rules_held: list[str] = Field(
        default=[], validation_alias=AliasPath("check", "rules_held"), description="As in a check"
    )
    elected_master: str | None = Field(
        default=None, validation_alias=AliasPath("check", "elected_master"), description="As in a check, today"
    )
    downtime: bool = Field(default=False, validation_alias=AliasPath("check", "downtime"), description="As in a check")


class UpgradePathReportDocument(Document, UpgradeResponse):
    """A possible upgrade path. Nothing was changed."""

    cluster_id: str = Field(description="Cluster id")
    ok: Annotated[bool, BeforeValidator(operator.not_)] = Field(
        validation_alias="blocking", description="Whether it could begin now"
    )
    hops: list[HopReportDocument] = Field(description="In order")
    summary: SummaryDocument | None = Field(default=None, description="The verdict")


class HopDocument(Document):
    """One hop of an upgrade path."""

    to: str | None = Field(default=None, description="engine:version; null when the image has left the catalogue")
    image_id: str = Field(description="Image to go to")
    task_id: str | None = Field(description="Its task; null before it has begun")
    status: str = Field(default="WAITING", description="WAITING, or its task's status")


class UpgradePathDocument(Document):
    """An upgrade path that has begun."""

    route_id: str = Field(validation_alias="id", description="Id of the upgrade path")
    cluster_id: str = Field(description="Cluster id")
    status: str = Field(description="RUNNING also while it waits; SUCCESS; ABORTED")
    hop: int = Field(validation_alias="begun", description="How many hops have begun")
    hops_total: Count = Field(validation_alias=AliasPath("hops"), description="How many there are")
    strategy: str | None = Field(description="The strategy for its nodes; null for that of the cluster")
    reindex: bool = Field(description="Whether Shardlift rebuilds indices that are too old, between two hops")
    snapshot: bool = Field(description="Whether Shardlift takes a snapshot before the first hop")
    group_id: str | None = Field(description="Id of its group; null if it began at once, and alone")
    waits: WaitDocument | None = Field(description="Why it waits; null while it continues")
    waiting_for: str | None = Field(description="`waits` as a text, with the commands for its actions")
    look_at: Moment | None = Field(description="ISO 8601, UTC; when Shardlift tries the next hop again")
    created_at: Moment = Field(description="ISO 8601, UTC")
    ended_at: Moment | None = Field(description="ISO 8601, UTC; null while it is RUNNING")
    hops: list[HopDocument] = Field(description="In order")
    summary: SummaryDocument | None = Field(default=None, description="How its cluster stands; null unless asked for")
    live: LiveDocument | None = Field(default=None, description="What `--watch` adds; null without `summary`")

    @classmethod
    def of(cls, upgrade_path: UpgradePath, images: Mapping[str, Image], task: Task | None) -> Self:
        """Return the upgrade path. `images`: by id; `task`: that of the newest hop."""
        made = cls.model_validate(upgrade_path)
        for number, hop in enumerate(made.hops, 1):
            image = images.get(hop.image_id) or plain_release(hop.image_id)
            hop.to = image.reference if image else None
            if hop.task_id is not None:
                # A hop begins only once all hops before it are SUCCESS.
                ended = number < upgrade_path.begun or upgrade_path.status is UpgradePathStatus.SUCCESS or task is None
                hop.status = "SUCCESS" if ended or task is None else str(task.status)
        return made
