"""Native API routes for cluster and task status, as shown by `shardlift status`."""

from __future__ import annotations

from typing import Annotated

from fastapi import APIRouter, Query
from pydantic import Field

from shardlift.access.rights import Right, may, serves
from shardlift.server.auth.callers import Caller
from shardlift.server.native.access import OfCluster, OfTask, SignedIn, ref_of
from shardlift.server.native.schemas.base import Document, Text
from shardlift.server.native.schemas.summaries import INTERRUPTED, FactDocument, NowDocument, StateName, SummaryDocument
from shardlift.server.native.summaries import now_of
from shardlift.summary import standings, summaries
from shardlift.summary.of_all import counted, headline, needs_nothing
from shardlift.summary.of_comparison import running_comparison
from shardlift.summary.standing import Standing
from shardlift.summary.status import facts, node_lines
from shardlift.watching.monitor import OLD_S

router = APIRouter(prefix="/api/v1", tags=["native"])

_NAMED_MAX = 5  # more healthy clusters are collapsed into one line
# A few clusters are queried on each request. With many, the server's once-a-minute readings are reused.
_FRESH_EACH_S, _FRESH_MAX_S, _FRESH_S = 0.3, OLD_S - 3, 1.0


class ClusterLine(Document):
    """A cluster in the list."""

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


class Status(Document):
    """The status of a cluster or a task, with the supporting facts."""

    cluster_id: str = Field(description="Cluster ID")
    name: str = Field(description="Cluster name")
    task_id: str | None = Field(description="The task; for a cluster, its latest task, or null")
    ref: str | None = Field(description="How to refer to that task in a command: the cluster name, or otherwise its ID")
    summary: SummaryDocument = Field(description="The result, and the next steps")
    facts: list[FactDocument] = Field(description="Health, clients and task, if known")
    nodes: list[NodeLineDocument] = Field(description="The cluster's nodes, and then its other members")
    interrupted: bool = Field(default=False, description=INTERRUPTED)


@router.get("/status", summary="Status of all clusters")
@serves(Right.READ)
async def status_of_all(
    caller: SignedIn,
    *,
    everything: Annotated[
        bool, Query(alias="all", description="Whether to list all healthy clusters individually")
    ] = True,
) -> AllStatus:
    """A reading is at most 0.3 seconds old for each cluster in the list, and never older than a minute."""
    clusters = (await caller.service.clusters(caller.scope)).items
    found = await standings.of_clusters(caller.service, clusters, min(_FRESH_EACH_S * len(clusters), _FRESH_MAX_S))
    quiet = [] if everything else [one for one in found if needs_nothing(one)]
    folds = len(quiet) > _NAMED_MAX
    named = [one for one in found if not (folds and needs_nothing(one))]
    named.sort(key=lambda one: (needs_nothing(one), one.urgency, one.cluster.name))
    return AllStatus(
        sentence=headline(found, may_act=may(Right.RUN_TASKS)),
        total=len(found),
        clusters=list(map(_line, named)),
        others=counted(quiet, more=bool(named)) if folds else "",
    )


def _line(one: Standing) -> ClusterLine:
    cluster = one.cluster
    return ClusterLine(
        cluster_id=cluster.id,
        project_id=cluster.project_id,
        name=cluster.name,
        needs_nothing=needs_nothing(one),
        now=now_of(one),
    )


@router.get("/clusters/{cluster}/status", summary="Status of a cluster and its nodes")
@serves(Right.READ)
async def status_of_cluster(found: OfCluster) -> Status:
    """Queries only the cluster, not its hosts."""
    standing = await standings.of_cluster(found.service, found.cluster, fresh_s=_FRESH_S)
    return await _status(found, standing, of_task=False)


@router.get("/tasks/{task_id}/status", summary="Status of a task and its cluster's nodes")
@serves(Right.READ)
async def status_of_task(caller: SignedIn, task: OfTask) -> Status:
    """Also works for a task that has ended."""
    cluster = await caller.service.cluster(task.cluster_id)
    return await _status(caller, await standings.of_cluster(caller.service, cluster, task, _FRESH_S), of_task=True)


async def _status(caller: Caller, standing: Standing, *, of_task: bool) -> Status:
    service, cluster, task = caller.service, standing.cluster, standing.task
    may_act, may_rebuild = may(Right.RUN_TASKS), may(Right.REBUILD_INDICES)
    if of_task or not standing.is_idle:
        records = [] if task is None else await summaries.records_of(service, task)
        summary = await summaries.of_work(service, standing, may_act=may_act, may_rebuild=may_rebuild, records=records)
    else:
        records, summary = [], await summaries.of_cluster(service, standing, may_act=may_act, may_rebuild=may_rebuild)
    nodes = node_lines(standing, await standings.elected(service, standing))
    compares = running_comparison(await service.comparisons.latest(cluster, 1), standing.now)
    known = (*facts(standing, records, of_task=of_task), *compares)
    return Status(
        cluster_id=cluster.id,
        name=cluster.name,
        task_id=None if task is None else task.id,
        ref=None if task is None else await ref_of(caller, task, cluster.name),
        summary=SummaryDocument.model_validate(summary),
        facts=[FactDocument.model_validate(one) for one in known],
        nodes=[NodeLineDocument.model_validate(one) for one in nodes],
        interrupted=standing.is_interrupted,
    )
