"""Response models for findings, plans, checks and upgrade paths."""

from __future__ import annotations

import operator
from collections.abc import Sequence
from typing import Annotated, Any, Literal

from pydantic import AliasPath, BeforeValidator, Field

from shardlift.model import (
    Finding,
    NodePlan,
    Plan,
)
from shardlift.server.css.schemas import ErrorBody
from shardlift.server.native.schemas.base import Document, Moment
from shardlift.server.native.schemas.requests import UpgradeResponse
from shardlift.server.native.schemas.summaries import SummaryDocument


def list_node_names(batches: Sequence[Sequence[NodePlan]]) -> list[list[str]]:
    return [[node.name for node in batch] for batch in batches]


class ActionDocument(Document):
    """A request or a command of a runbook."""

    node: str = Field(description="The node whose turn it is; empty before the first and after the last one")
    where: str = Field(description="`cluster` for a request to its REST API, `you`, a host, or the load balancer")
    command: str = Field(description="What to send or run")
    until: str = Field(description="What must be true before the next action; may be empty")
    in_words: bool = Field(description="`command` describes the work, and is nothing to copy")


class RunbookAnswer(UpgradeResponse):
    actions: list[ActionDocument] = Field(description="All actions, in their order")


class BareFindingDocument(Document):
    """The result of a rule. Its commands are in the list `commands` next to the findings."""

    rule: str = Field(description="Name of the rule, the same in logs, docs and overrides")
    severity: Literal["block", "warn"] = Field(description="block stops the operation; warn does not")
    subject: str = Field(description="Node, index or cluster that it is about")
    reason: str = Field(description="What is wrong")
    evidence: str = Field(description="What was seen")
    remedy: str = Field(description="What to do about it")


class FindingDocument(BareFindingDocument):
    """The result of a rule."""

    commands: list[str] = Field(default=[], description="The commands and requests in the remedy")


class NativeErrorBody(ErrorBody):
    """Every error of the native API: the keys of a CSS error, and beside them what a program can act on."""

    error: str | None = Field(default=None, description="Kind of error, such as usage, not_found, refused or busy")
    message: str | None = Field(default=None, description="What is wrong, without code and remedy")
    field: str | None = Field(default=None, description="Name of the field that is wrong")
    value: Any = Field(default=None, description="Its value, as it was understood")
    remedy: str | None = Field(default=None, description="What to do about it")
    ok: bool | None = Field(default=None, description="false in the answer to the check of a busy cluster")
    findings: list[BareFindingDocument] | None = Field(default=None, description="The findings behind a refusal")
    commands: list[str] | None = Field(default=None, description="The commands and requests in all its remedies")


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


def _list_commands(findings: Sequence[Finding]) -> list[str]:
    return list(dict.fromkeys(line for one in findings for line in one.commands))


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
    findings: list[BareFindingDocument] = Field(
        validation_alias=AliasPath("check", "findings"), description="Findings that no earlier hop has"
    )
    commands: Annotated[list[str], BeforeValidator(_list_commands)] = Field(
        validation_alias=AliasPath("check", "findings"), description="The commands and requests in their remedies"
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
