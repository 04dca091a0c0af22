"""Native API routes for clusters and tasks, including node states, progress and long polling."""

from __future__ import annotations

from typing import Annotated

from fastapi import APIRouter, Query, Request
from pydantic import Field

from shardlift.access.rights import Right, serves
from shardlift.model import Cluster, ClusterStatus, Task, TaskKind, TaskStatus
from shardlift.model.requests import PolicyChange, UpgradeRequest
from shardlift.server.auth.callers import Caller
from shardlift.server.bodies import native_parsed
from shardlift.server.docs import body_of
from shardlift.server.errors import UNAUTHENTICATED, ApiError
from shardlift.server.names import UPGRADE_TYPES, Whole
from shardlift.server.native.access import Limit, OfCluster, OfTask, OfUnfinished, SignedIn, Start, ref_of
from shardlift.server.native.schemas.base import ImageDocument, ImagePage, ImageRef, UpgradeType
from shardlift.server.native.schemas.clusters import ClusterDocument, ClusterPage
from shardlift.server.native.schemas.requests import (
    PolicyChangeBody,
    given_gates,
)
from shardlift.server.native.schemas.tasks import ActivityList, ListedTask, TaskDocument, TaskPage
from shardlift.server.native.summaries import (
    live_of,
    now_of,
    summary_of_cluster,
    summary_of_task,
)
from shardlift.server.waiting import unless_gone, waiting_of
from shardlift.service.service import Service
from shardlift.summary import standings
from shardlift.summary.phase import Phase
from shardlift.watching.database_changes import SignedOutError

router = APIRouter(prefix="/api/v1", tags=["native"])

_FRESH_S = 1.0

Revision = Annotated[int, Field(ge=0)]
Wait = Annotated[int, Field(ge=0, le=60)]


@router.get("/clusters", summary="The project's clusters")
@serves(Right.READ)
async def list_clusters(
    caller: SignedIn,
    start: Start = 1,
    limit: Limit = 100,
    *,
    states: Annotated[bool, Query(description="Whether to query the clusters, for `now`")] = False,
) -> ClusterPage:
    """Does not include node states; see `GET /api/v1/clusters/{cluster}`.

    With `states`, the server queries all clusters in parallel. A cluster that takes more than two seconds has an
    unknown state.
    """
    page = await caller.service.clusters(caller.scope, start=start, limit=limit)
    made = [ClusterDocument.of(cluster) for cluster in page.items]
    if states:
        for one, standing in zip(made, await standings.of_clusters(caller.service, page.items, _FRESH_S), strict=True):
            one.now = now_of(standing)
    return ClusterPage(total=page.total, clusters=made)


@router.get("/clusters/{cluster}", summary="A cluster and the state of its nodes")
@serves(Right.READ)
async def show_cluster(
    found: OfCluster,
    states: Annotated[bool, Query(description="Whether to query the nodes; false for a fast response")] = True,
    to: Annotated[
        ImageRef | None, Query(description="An image, to find out whether it requires an upgrade path")
    ] = None,
) -> ClusterDocument:
    """Includes each node's process and reported version, and any spare nodes."""
    service, cluster = found.service, found.cluster
    made = await _with_states(service, cluster) if states else ClusterDocument.of(cluster)
    if to is not None:  # without an upgrade path, the check of a single hop explains why
        made.hops_needed = len((await service.upgrades.resolve(UpgradeRequest(cluster.id, to))).hops) or 1
    return made


async def _with_states(service: Service, cluster: Cluster) -> ClusterDocument:
    spares = await service.store.spares(cluster.id)
    if cluster.status is ClusterStatus.AVAILABLE and cluster.busy_with is None:
        # Start the read in the background, so that an unreachable cluster causes only one timeout. Busy clusters are
        # skipped, because a task may have stopped them on purpose.
        await service.monitor.read(cluster, fresh_s=0, patience_s=0)
    made = ClusterDocument.of(cluster, await service.node_states(cluster, spares), spares)
    standing = await standings.of_cluster(service, cluster)
    made.now, made.summary = now_of(standing), await summary_of_cluster(service, standing)
    return made


@router.get("/clusters/{cluster}/activities", summary="Host activity for a pending request")
@serves(Right.READ)
async def list_activities(found: OfCluster) -> ActivityList:
    """A check or an upgrade over SSH can take minutes. Only the server that handles it has this information."""
    return ActivityList.model_validate({"activities": found.service.activities.of(found.cluster.id)})


@router.get("/clusters/{cluster}/targets", summary="Images that the cluster can be upgraded to")
@serves(Right.READ)
async def list_targets(
    found: OfCluster, upgrade_type: Annotated[UpgradeType, Query(description="Upgrade type")]
) -> ImagePage:
    """The most recommended first."""
    images = await found.service.targets(found.cluster.id, UPGRADE_TYPES[upgrade_type], found.scope)
    return ImagePage(total=len(images), images=[ImageDocument.of(image) for image in images])


@router.get("/clusters/{cluster}/tasks", summary="A cluster's tasks, newest first")
@serves(Right.READ)
async def list_tasks(
    found: OfCluster,
    start: Start = 1,
    limit: Limit = 10,
    kind: Annotated[TaskKind | None, Query(description="Only tasks of this kind")] = None,
) -> TaskPage:
    """Includes all sub-steps of all nodes."""
    page = await found.service.tasks(found.cluster.id, kind=kind, start=start, limit=limit)
    paths = await found.service.upgrade_paths.of_cluster(found.cluster)
    tasks = [ListedTask.on_path(task, paths, found.clock.now()) for task in page.items]
    for one in tasks:
        if one.status == TaskStatus.RUNNING and one.phase not in {Phase.APPROVAL, Phase.PAUSED}:
            one.interrupted = not await found.service.attendance.is_attended(found.cluster)
    return TaskPage(total=page.total, tasks=tasks)


@router.get("/tasks/{task_id}", summary="A task, immediately or at its next change")
@serves(Right.READ)
async def show_task(
    request: Request,
    caller: SignedIn,
    task: OfTask,
    *,
    after_revision: Annotated[
        Revision | None, Whole, Query(description="Wait until the task's revision is greater than this")
    ] = None,
    wait_s: Annotated[Wait, Whole, Query(description="Maximum time to wait, in seconds")] = 30,
    changed_only: Annotated[
        bool, Query(description="Omit the sub-steps that have not changed since `after_revision`")
    ] = False,
    summary: Annotated[bool, Query(description="Whether to query the cluster, for `summary`")] = False,
) -> TaskDocument:
    """Responds immediately, or with `after_revision` at the next change.

    Each project has a combined limit for event streams and waiting requests; further requests get a 429.
    """
    if after_revision is not None and task.revision <= after_revision and wait_s > 0:
        with waiting_of(request).slot(caller.project_id):
            waiting = caller.service.wait_task(task.id, after_revision, float(wait_s), caller.token)
            try:
                task = await unless_gone(request, waiting, otherwise=task)
            except SignedOutError:
                raise ApiError(UNAUTHENTICATED, "The key was revoked while the request was waiting.") from None
    standing = None
    if summary:
        standing = await standings.of_cluster(caller.service, await caller.service.cluster(task.cluster_id), task)
        task = standing.task or task  # it may have advanced, and must match its summary
    if changed_only and after_revision is not None:
        made = TaskDocument.since(task, after_revision, caller.clock.now())
    else:
        made = _task(caller, task)
    if standing is not None:
        made.cluster_name, made.live = standing.cluster.name, live_of(standing)
        made.summary = await summary_of_task(caller.service, standing)
        made.interrupted = standing.is_interrupted
        made.undone_by = None if standing.undone_by is None else standing.undone_by.id
        made.ref = await ref_of(caller, task, made.cluster_name)
    return made


@router.post("/tasks/{task_id}/retry", summary="Retries a failed task")
@serves(Service.retry)
async def retry(caller: SignedIn, task: OfUnfinished) -> TaskDocument:
    """The task continues at the first sub-step that has not succeeded."""
    return _task(caller, await caller.service.retry(task.id, caller.scope))


@router.post("/tasks/{task_id}/pause", summary="Pauses a task")
@serves(Service.pause)
async def pause(caller: SignedIn, task: OfTask) -> TaskDocument:
    """The task finishes its current nodes, then waits until it is resumed."""
    return _task(caller, await caller.service.pause(task.id, caller.scope))


@router.post("/tasks/{task_id}/resume", summary="Resumes a paused task")
@serves(Service.resume)
async def resume(caller: SignedIn, task: OfTask) -> TaskDocument:
    """Its maintenance windows and gates still apply."""
    return _task(caller, await caller.service.resume(task.id, caller.scope))


@router.post("/tasks/{task_id}/approve", summary="Approves a task's canary")
@serves(Service.approve)
async def approve(caller: SignedIn, task: OfTask) -> TaskDocument:
    """The canary starts receiving shards, and the other nodes follow. You can approve it in advance."""
    return _task(caller, await caller.service.approve(task.id, caller.scope))


@router.post("/tasks/{task_id}/reject", summary="Rejects a task's canary")
@serves(Service.reject)
async def reject(caller: SignedIn, task: OfTask) -> TaskDocument:
    """Responds when the old version is available on the canary's host.

    The upgrade then ends as FAILED, and a task of the kind REJECTING starts: see `undone_by`.
    """
    return _task(caller, await caller.service.reject(task.id, caller.scope))


@router.patch("/tasks/{task_id}/policy", summary="Changes a task's policy", openapi_extra=body_of(PolicyChangeBody))
@serves(Service.set_policy)
async def change_policy(caller: SignedIn, task: OfUnfinished) -> TaskDocument:
    """A RUNNING task applies it starting with the next node, and a FAILED task after its retry."""
    body = native_parsed(PolicyChangeBody, caller.body)
    gates = None if body.gates is None else given_gates(body.gates)
    change = PolicyChange(body.canary, gates, body.windows)
    return _task(caller, await caller.service.set_policy(task.id, change, caller.scope))


@router.post("/tasks/{task_id}/abort", summary="Aborts a task")
@serves(Service.abort)
async def abort(caller: SignedIn, task: OfUnfinished) -> TaskDocument:
    """The task ends at the next safe point. Shardlift restores all settings that it has changed."""
    return _task(caller, await caller.service.abort(task.id, caller.scope))


def _task(caller: Caller, task: Task) -> TaskDocument:
    return TaskDocument.of(task, caller.clock.now())
