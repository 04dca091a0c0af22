"""Native API routes for cluster and task status, as shown by `shardlift status`."""

from typing import Annotated

from fastapi import APIRouter, Query
from pydantic import Field

from shardlift.access.permissions import Permission, authorize_as, has_permission
from shardlift.polling.monitor import STALE_S
from shardlift.server.auth.callers import Caller
from shardlift.server.native.access import CallerDep, ClusterDep, TaskDep, get_task_ref
from shardlift.server.native.schemas.base import Document, Text
from shardlift.server.native.schemas.summaries import (
    INTERRUPTED_DESCRIPTION,
    FactDocument,
    NowDocument,
    ProblemFields,
    StateName,
    SummaryDocument,
)
from shardlift.server.native.summaries import build_status_line
from shardlift.summary import state_loader, summaries
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.comparison_summary import describe_running_comparisons
from shardlift.summary.overview import describe_healthy_clusters, format_overview_headline, needs_no_attention
from shardlift.summary.status import build_node_lines, iter_status_facts

router = APIRouter(prefix="/api/v1", tags=["native"])

_HEALTHY_LISTED_MAX = 5  # more healthy clusters are collapsed into one line
# A few clusters are queried on each request. With many, the server's once-a-minute readings are reused.
_AGE_PER_CLUSTER_S = 0.3
_LIST_MAX_AGE_S = STALE_S - 3
_MAX_AGE_S = 1.0


class ClusterLine(Document):
    """One cluster's entry in the status list."""

    cluster_id: str = Field(description="Cluster ID")
    project_id: str = Field(description="Project that it belongs to")
    name: str = Field(description="Cluster name")
    needs_nothing: bool = Field(description="Whether it is green and idle, and runs one version")
    now: NowDocument = Field(description="One-line status")


class AllStatus(Document):
    """The status of all clusters."""

    sentence: str = Field(description="The result in one human-readable sentence, without the final period")
    total: int = Field(description="How many clusters there are")
    clusters: list[ClusterLine] = Field(description="The most urgent first")
    others: str = Field(description="A human-readable line about the omitted clusters; empty if there are none")


class NodeLineDocument(Document):
    """The current state of a node."""

    name: str = Field(description="Node name")
    zone: str = Field(description="Zone; empty if unknown")
    roles: str = Field(description="Its main roles, human-readable")
    version: str | None = Field(description="Version that it reports; null while it is not in the cluster")
    heap_percent: int | None = Field(description="Heap used; null if unknown")
    disk_percent: int | None = Field(description="Disk used; null if unknown")
    elected: bool = Field(description="Whether it is the elected master")
    state: StateName | None = Field(
        description="As in a summary; null unless a task is working on it or it needs an operator"
    )
    now: Text = Field(description="What it is doing, human-readable; empty if it is running normally")


class Status(ProblemFields):
    """The detailed status of a cluster or a task, including cluster health and node states."""

    cluster_id: str = Field(description="Cluster ID")
    name: str = Field(description="Cluster name")
    task_id: str | None = Field(description="The task; for a cluster, its latest task, or null")
    ref: str | None = Field(description="How to refer to that task in a command: the cluster name, or otherwise its ID")
    summary: SummaryDocument = Field(description="The result, and the next steps")
    facts: list[FactDocument] = Field(description="Health, clients and task, if known")
    nodes: list[NodeLineDocument] = Field(description="The cluster's nodes, and then its other members")
    interrupted: bool = Field(default=False, description=INTERRUPTED_DESCRIPTION)
    broken: list[Text] = Field(default=[], description="What its tasks have left broken, and does not work yet")


@router.get("/status", summary="Status of all clusters")
@authorize_as(Permission.READ)
async def status_of_all(
    caller: CallerDep,
    *,
    everything: Annotated[
        bool, Query(alias="all", description="Whether to list all healthy clusters individually")
    ] = True,
) -> AllStatus:
    """Return the status of all clusters.

    The status may come from a cache. Its maximum age is 0.3 seconds multiplied by the number of clusters, capped at one
    minute.
    """
    clusters = (await caller.service.list_clusters(caller.scope)).items
    states = await state_loader.load_cluster_states(
        caller.service, clusters, min(_AGE_PER_CLUSTER_S * len(clusters), _LIST_MAX_AGE_S)
    )
    healthy = [] if everything else [state for state in states if needs_no_attention(state)]
    collapse = len(healthy) > _HEALTHY_LISTED_MAX
    listed = [state for state in states if not (collapse and needs_no_attention(state))]
    listed.sort(key=lambda state: (needs_no_attention(state), state.urgency, state.cluster.name))
    return AllStatus(
        sentence=format_overview_headline(states, may_act=has_permission(Permission.RUN_TASKS)),
        total=len(states),
        clusters=list(map(_build_cluster_line, listed)),
        others=describe_healthy_clusters(healthy, more=bool(listed)) if collapse else "",
    )


def _build_cluster_line(cluster_state: ClusterState) -> ClusterLine:
    cluster = cluster_state.cluster
    return ClusterLine(
        cluster_id=cluster.id,
        project_id=cluster.project_id,
        name=cluster.name,
        needs_nothing=needs_no_attention(cluster_state),
        now=build_status_line(cluster_state),
    )


@router.get("/clusters/{cluster}/status", summary="Status of a cluster and its nodes")
@authorize_as(Permission.READ)
async def status_of_cluster(caller: ClusterDep) -> Status:
    """Return the status of a cluster and its nodes. Queries a host only about a unit that a task has left stopped."""
    state = await state_loader.load_cluster_state(
        caller.service, caller.cluster, fresh_s=_MAX_AGE_S, wait_for_reading=True
    )
    return await _build_status(caller, state, of_task=False)


@router.get("/tasks/{task_id}/status", summary="Status of a task and its cluster's nodes")
@authorize_as(Permission.READ)
async def status_of_task(caller: CallerDep, task: TaskDep) -> Status:
    """Return the status of a task and its cluster's nodes, even if the task has ended."""
    cluster = await caller.service.load_cluster(task.cluster_id)
    return await _build_status(
        caller,
        await state_loader.load_cluster_state(caller.service, cluster, task, _MAX_AGE_S, wait_for_reading=True),
        of_task=True,
    )


async def _build_status(caller: Caller, state: ClusterState, *, of_task: bool) -> Status:
    service = caller.service
    cluster = state.cluster
    task = state.task
    may_act = has_permission(Permission.RUN_TASKS)
    may_rebuild = has_permission(Permission.REBUILD_INDICES)
    if of_task or not state.is_idle:
        records = [] if task is None else await summaries.load_task_audit_records(service, task)
        summary = await summaries.summarize_task_or_upgrade_path(
            service, state, may_act=may_act, may_rebuild=may_rebuild, records=records
        )
    else:
        state = await state_loader.add_policy_findings(service, state)
        records, summary = (
            [],
            await summaries.summarize_cluster(service, state, may_act=may_act, may_rebuild=may_rebuild),
        )
    nodes = build_node_lines(state, await state_loader.fetch_elected_master(service, state))
    comparison = describe_running_comparisons(await service.comparisons.list_recent(cluster, 1), state.now)
    all_facts = (*iter_status_facts(state, records, of_task=of_task), *comparison)
    return Status(
        cluster_id=cluster.id,
        name=cluster.name,
        task_id=None if task is None else task.id,
        ref=None if task is None else await get_task_ref(caller, task, cluster.name),
        summary=SummaryDocument.model_validate(summary),
        facts=[FactDocument.model_validate(fact) for fact in all_facts],
        nodes=[NodeLineDocument.model_validate(node) for node in nodes],
        interrupted=state.is_interrupted,
        broken=[breakage.problem for breakage in cluster.breakages],
        connection_problem=state.reading.connection_problem,
        unresponsive_nodes=list(state.unresponsive_nodes),
        canary_problem=state.canary_problem,
    )
