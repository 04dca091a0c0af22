"""Response models for findings, plans, checks and upgrade paths."""

import operator
from collections.abc import Sequence
from typing import Annotated, Any, Literal

from pydantic import BaseModel, BeforeValidator, Field

from shardlift.model import Finding, NodePlan, Plan
from shardlift.model.finding import FindingTopic, Timing
from shardlift.server.css.schemas import ErrorBody
from shardlift.server.native.schemas.base import Document, Timestamp, make_nested_field
from shardlift.server.native.schemas.summaries import SummaryDocument

_TIMING_DESCRIPTION = "When to act on it: before the task, afterward, or never, because it is only for information"


def list_node_names(batches: Sequence[Sequence[NodePlan]]) -> list[list[str]]:
    return [[node.name for node in batch] for batch in batches]


class ActionDocument(Document):
    """A request or a command in a runbook."""

    node: str = Field(description="The current node; empty before the first and after the last one")
    where: str = Field(description="`cluster` for a request to its REST API, `you`, a host, or the load balancer")
    command: str = Field(description="What to send or run")
    until: str = Field(description="What must be true before the next action; may be empty")
    in_words: bool = Field(description="`command` describes the work, and cannot be run as is")


class RunbookAnswer(BaseModel):
    actions: list[ActionDocument] = Field(description="All actions, in their order")


class BareFindingDocument(Document):
    """A finding reported by a rule. Its commands are listed separately, in the parent's `commands` field."""

    rule: str = Field(description="Name of the rule, the same in logs, docs and overrides")
    severity: Literal["block", "warn"] = Field(description="block stops the operation; warn does not")
    subject: str = Field(description="Node, index or cluster that it is about")
    reason: str = Field(description="The problem")
    evidence: str = Field(description="The evidence")
    remedy: str = Field(description="The remedy")


class FindingDocument(BareFindingDocument):
    """The result of a rule."""

    commands: list[str] = Field(default=[], description="The commands and requests in the remedy")
    details: list[str] = Field(default=[], description="A list that belongs to the evidence, such as log messages")
    timing: Timing = Field(default=Timing.BEFORE, description=_TIMING_DESCRIPTION)
    afterward: str = Field(default="", description="What remains to be done after the task; usually empty")
    topic: FindingTopic | None = Field(default=None, description="The kind of warning, if views treat it specially")
    version: str = Field(default="", description="The version that it is about, usually the target; may be empty")


class NativeErrorBody(ErrorBody):
    """An error from the native API: the keys of a CSS error, plus machine-readable details."""

    error: str | None = Field(default=None, description="Kind of error, such as usage, not_found, refused or busy")
    message: str | None = Field(default=None, description="The problem, without code and remedy")
    field: str | None = Field(default=None, description="Name of the invalid field")
    value: Any = Field(default=None, description="Its parsed value")
    remedy: str | None = Field(default=None, description="The remedy")
    ok: bool | None = Field(default=None, description="false in the response to a check of a busy cluster")
    findings: list[BareFindingDocument] | None = Field(default=None, description="The findings behind a refusal")
    commands: list[str] | None = Field(default=None, description="The commands and requests in all its remedies")


class PlannedNode(Document):
    name: str = Field(description="Node name")
    from_version: str = Field(description="Version before the task")
    fresh_data: bool = Field(description="Whether it starts on an empty data path")
    drained: bool = Field(description="Whether Shardlift evacuates all its copies before it stops")
    rescued: bool = Field(
        validation_alias="moves_last_copies",
        description="Whether only unreplicated shards are relocated before it stops",
    )
    repair: bool = Field(description="Whether it is out of the cluster, and Shardlift repairs it")
    canary: bool = Field(description="Whether it waits for approval, without shards, before the others follow")
    from_zone: str | None = Field(description="Zone that it leaves; null if the zone is unchanged")
    to_zone: str | None = Field(description="Zone that it rejoins in; null if the zone is unchanged")
    spare: str | None = Field(description="Spare node that joins first; null for none")
    takes_over: bool = Field(description="Whether it takes over the spare node's data directory")
    spare_zone: str | None = Field(description="Zone of the temporary master; null if the spare is not one")


class PlanDocument(Document):
    """The nodes in the order of their upgrade. Nodes of one batch are upgraded together."""

    strategy: str = Field(description="The strategy")
    image_id: str = Field(description="Target image")
    batches: list[list[PlannedNode]] = Field(description="Batches, in order")
    downtime: bool = Field(default=False, description="Whether all nodes stop together")
    downtime_s: float | None = Field(default=None, description="Estimated downtime; null for a rolling task")
    keeps: str | None = Field(
        default=None, description="The image that a rollback restores; null if no rollback data is saved"
    )
    warnings: list[str] = Field(default=[], description="The risks in returning to the old version")


class InflowDocument(Document):
    node: str = Field(description="Node name")
    copies: int = Field(description="Shard copies that it takes over")
    size_bytes: int = Field(description="Their size")


class NodeForecastDocument(Document):
    """The dry run's prediction for the shard copies on one node."""

    name: str = Field(description="Node name")
    batch: int = Field(description="Its batch number, starting at 1")
    drained: bool = Field(description="Whether its copies leave it before it stops")
    copies: int = Field(description="Copies that move away")
    size_bytes: int = Field(description="Their size")
    targets: list[InflowDocument] = Field(description="The nodes that receive most of them, at most eight")
    other_targets: int = Field(description="Number of additional nodes that receive some")
    kept: int = Field(description="Copies that cannot be relocated, but have another started copy")
    held: int = Field(
        description="Copies that cannot be relocated and have no other started copy, so the drain cannot finish"
    )
    dropped: int = Field(description="Copies that the engine drops while the node is down (auto_expand_replicas)")
    rebuilt: int = Field(description="Copies that the engine rebuilds after the node rejoins")
    rebuilt_bytes: int = Field(description="Their size")
    waiting: int = Field(description="In place: copies that stay on its disk")
    alone: int = Field(description="Those of them that have no other started copy")
    canary: bool = Field(description="Whether it is the canary; a check without a plan reports it only here")


class DecisionDocument(Document):
    decider: str = Field(description="Name of the allocation decider", examples=["filter"])
    verdict: str = Field(description="NO")
    explanation: str = Field(description="Its explanation, and the number of nodes that it applies to")
    node: str | None = Field(description="One of them")


class StuckDocument(Document):
    """Copies of one index on one node that cannot be relocated."""

    index: str = Field(description="Index name")
    node: str = Field(description="Node name")
    decider: str = Field(description="The main obstacle")
    held: bool = Field(description="Whether they have no other started copy")
    copies: int = Field(description="Count")
    shards: list[int] = Field(description="The first shard numbers")
    decisions: list[DecisionDocument] = Field(description="Each decider's objection")


class DiskPeakDocument(Document):
    node: str = Field(description="Node name")
    used_bytes: int = Field(description="Peak disk usage during the plan")
    total_bytes: int | None = Field(description="Disk size; null if unknown")


class ForecastDocument(Document):
    """The dry run of the whole plan, node by node."""

    ends: bool = Field(description="Whether every evacuation can finish")
    exhaustive: bool = Field(description="False if too many copies could not be allocated to check every node for each")
    copies: int = Field(description="Total number of copies that are relocated or rebuilt")
    size_bytes: int = Field(description="Total bytes copied between nodes")
    waiting: int = Field(description="Copies that remain unassigned at the end")
    nodes: list[NodeForecastDocument] = Field(description="The nodes, in plan order")
    stuck: list[StuckDocument] = Field(
        description="Copies that cannot be relocated, starting with those that block a drain"
    )
    unlisted_held: int = Field(description="Unlisted copies that cannot be relocated and have no other started copy")
    unlisted_kept: int = Field(description="Unlisted copies that cannot be relocated, but have another started copy")
    peaks: list[DiskPeakDocument] = Field(description="Peak use of each node's disk")


class FileChangeDocument(Document):
    """A change that a task would make to one of your configuration files."""

    nodes: list[str] = Field(description="Nodes with this change")
    diff: str = Field(description="The change as a unified diff, without passwords")
    new_host: str | None = Field(
        default=None, description="The host that receives the file, if the node moves; null for its current host"
    )


class LastSnapshotsDocument(Document):
    """A summary of the cluster's latest snapshots.

    Restoring them is the recovery option when neither a canary rejection nor a rollback is possible.
    """

    indices: int = Field(description="Number of indices in the cluster")
    missing: list[str] | None = Field(description="Indices without a complete snapshot; null if unknown")
    oldest: str | None = Field(description="The index whose newest snapshot is the oldest; null if unknown")
    oldest_at: Timestamp | None = Field(description="ISO 8601, UTC; when that snapshot started")
    failed_repositories: list[str] = make_nested_field(
        "failed", "Repositories that failed their latest verification; their snapshots do not count"
    )
    unverified_repositories: list[str] = make_nested_field(
        "unverified", "Repositories with snapshots that count, but that no verification has covered"
    )
    old_version: str = Field(
        default="",
        description="Oldest version of a partly upgraded cluster, otherwise empty. For an upgrade, only the snapshots "
        "that it can restore count",
    )


class CheckAnswer(Document):
    """The result of a check. Nothing was changed."""

    cluster_id: str = Field(description="Cluster ID")
    image_id: str = Field(description="Target image")
    strategy: str = Field(description="The strategy")
    ok: Annotated[bool, BeforeValidator(operator.not_)] = Field(
        validation_alias="blocking", description="Whether nothing blocks"
    )
    findings: list[FindingDocument] = Field(description="The findings of the rules")
    plan: PlanDocument | None = Field(description="The plan; null if a finding blocks")
    forecast: ForecastDocument | None = Field(
        description="The dry run of the plan, also when something blocks; null when there is nothing to do"
    )
    downtime_forecast: ForecastDocument | None = make_nested_field(
        "with_downtime.forecast",
        "The dry run of a full-cluster restart, if the cluster is too small for a rolling upgrade",
        default=None,
    )
    file_changes: list[FileChangeDocument] = Field(
        default=[], description="What the task would change in configuration files; for an upgrade, after a rehearsal"
    )
    snapshots: LastSnapshotsDocument | None = Field(
        default=None, description="Age of the latest snapshots; null for a later hop"
    )
    read_first: str | None = Field(
        default=None, description="The vendor's page about the new major version; null for none"
    )
    rules_held: list[str] = Field(default=[], description="Rules that applied and passed")
    elected_master: str | None = Field(default=None, description="Name of that node; null if there is none")
    downtime: bool = Field(default=False, description="Whether all nodes would stop together")
    summary: SummaryDocument | None = Field(default=None, description="The result")


def _list_commands(findings: Sequence[Finding]) -> list[str]:
    return list(dict.fromkeys(line for finding in findings for line in finding.commands))


def _list_timings(findings: Sequence[Finding]) -> list[Timing]:
    return [finding.timing for finding in findings]


def _count_nodes(plan: Plan | None) -> int | None:
    return None if plan is None else len(plan.nodes)


class HopReportDocument(Document):
    """One hop of a possible upgrade path."""

    source: str = make_nested_field(
        "hop.source", "Version before the hop, as engine:version", serialization_alias="from"
    )
    to: str = make_nested_field("hop.image.reference", "Version after the hop, as engine:version")
    image_id: str = make_nested_field("hop.image.id", "Target image")
    strategy: str = make_nested_field("check.strategy", "The strategy for its nodes")
    nodes: Annotated[int | None, BeforeValidator(_count_nodes)] = make_nested_field(
        "check.plan", "How many nodes it upgrades; null if a finding blocks"
    )
    bytes_to_copy: int | None = make_nested_field(
        "check.forecast.size_bytes", "Shard data to be sent between nodes; null if there is nothing to do", default=None
    )
    download_bytes: int = Field(description="Size of its image; 0 if the server has it")
    rebuild_first: list[str] = make_nested_field(
        "hop.rebuild", "Indices that you must reindex first, because they are too old"
    )
    not_in_snapshot: list[str] | None = Field(
        default=None, description="Those of them that are in no snapshot; null if that is unknown"
    )
    cannot_rebuild: list[str] = Field(default=[], description="Those of them that Shardlift cannot rebuild")
    new_names: list[str] = Field(default=[], description="The names that a rebuild gives the others")
    rollovers: list[str] = Field(default=[], description="The aliases and data streams that it rolls over first")
    findings: list[FindingDocument] = make_nested_field("check.findings", "Findings that no earlier hop has")
    commands: Annotated[list[str], BeforeValidator(_list_commands)] = make_nested_field(
        "check.findings", "The commands and requests in their remedies"
    )
    finding_timings: Annotated[list[Timing], BeforeValidator(_list_timings)] = make_nested_field(
        "check.findings", "The `timing` of each finding, in the same order"
    )
    plan: PlanDocument | None = make_nested_field("check.plan", "The plan; null if a finding blocks")
    forecast: ForecastDocument | None = make_nested_field("check.forecast", "Its dry run", default=None)
    read_first: str | None = make_nested_field("check.read_first", "As in a check", default=None)
    rules_held: list[str] = make_nested_field("check.rules_held", "As in a check", default=[])
    elected_master: str | None = make_nested_field("check.elected_master", "As in a check, today", default=None)
    downtime: bool = make_nested_field("check.downtime", "As in a check", default=False)


class UpgradePathReportDocument(Document):
    """A possible upgrade path. Nothing was changed."""

    cluster_id: str = Field(description="Cluster ID")
    ok: Annotated[bool, BeforeValidator(operator.not_)] = Field(
        validation_alias="blocking", description="Whether it could start now"
    )
    hops: list[HopReportDocument] = Field(description="In order")
    summary: SummaryDocument | None = Field(default=None, description="The result")
