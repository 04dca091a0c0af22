"""Native API routes for clusters and tasks, including node states, progress and long polling."""

from typing import Annotated

from fastapi import APIRouter, Query, Request
from pydantic import Field

from shardlift.access.permissions import Permission, authorize_as
from shardlift.model import Cluster, ClusterStatus, TaskKind, TaskStatus
from shardlift.model.requests import UpgradeRequest
from shardlift.polling.database_changes import SignedOutError
from shardlift.server.errors import UNAUTHENTICATED, ApiError
from shardlift.server.long_requests import get_stream_limiter, run_until_disconnect
from shardlift.server.names import UPGRADE_TYPES, IntegerValidator
from shardlift.server.native.access import (
    CallerDep,
    ClusterDep,
    Limit,
    Start,
    TaskDep,
    get_task_ref,
)
from shardlift.server.native.owner_secrets import reveal_hook_command, reveal_task_secrets
from shardlift.server.native.schemas.base import ImageDocument, ImagePage, ImageRef, UpgradeType
from shardlift.server.native.schemas.clusters import ClusterDocument, ClusterPage
from shardlift.server.native.schemas.tasks import ActivityList, ListedTask, TaskDocument, TaskPage
from shardlift.server.native.summaries import (
    build_cluster_summary_document,
    build_live_status_document,
    build_status_line,
    build_task_summary_document,
)
from shardlift.service.service import Service
from shardlift.summary import state_loader
from shardlift.summary.phase import Phase

router = APIRouter(prefix="/api/v1", tags=["native"])

_MAX_AGE_S = 1.0

Revision = Annotated[int, Field(ge=0)]
Wait = Annotated[int, Field(ge=0, le=60)]


@router.get("/clusters", summary="The project's clusters")
@authorize_as(Permission.READ)
async def list_clusters(
    caller: CallerDep,
    start: Start = 1,
    limit: Limit = 100,
    *,
    states: Annotated[bool, Query(description="Whether to query the clusters, for `now`")] = False,
) -> ClusterPage:
    """List the project's clusters.

    The response does not include node states. For those, use `GET /api/v1/clusters/{cluster}`.

    If `states` is true, the server queries all clusters in parallel. The state of a cluster that does not respond
    within two seconds is reported as unknown.
    """
    page = await caller.service.list_clusters(caller.scope, start=start, limit=limit)
    documents = [ClusterDocument.from_cluster(cluster) for cluster in page.items]
    if states:
        for document, state in zip(
            documents, await state_loader.load_cluster_states(caller.service, page.items, _MAX_AGE_S), strict=True
        ):
            document.now = build_status_line(state)
    return ClusterPage(total=page.total, clusters=documents)


@router.get("/clusters/{cluster}", summary="A cluster and the state of its nodes")
@authorize_as(Permission.READ)
async def show_cluster(
    caller: ClusterDep,
    states: Annotated[bool, Query(description="Whether to query the nodes; false for a fast response")] = True,
    to: Annotated[
        ImageRef | None, Query(description="An image, to find out whether it requires an upgrade path")
    ] = None,
    *,
    has_via: Annotated[bool, Query(description="For `upgrade_kind`: whether the upgrade will set `via`")] = False,
    reindex: Annotated[bool, Query(description="For `upgrade_kind`: whether the upgrade will set `reindex`")] = False,
) -> ClusterDocument:
    """Return a cluster, with each node's process and reported version, and any spare nodes."""
    service = caller.service
    cluster = caller.cluster
    document = await _fetch_cluster_document(service, cluster) if states else ClusterDocument.from_cluster(cluster)
    await reveal_hook_command(service, cluster, document.traffic_hook)
    if to is not None:
        upgrade = await service.upgrades.resolve(UpgradeRequest(cluster.id, to, reindex=reindex))
        document.hops_needed = len(upgrade.hops) or 1  # without an upgrade path, the check of a single hop explains why
        document.upgrade_kind = upgrade.choose_kind(has_via=has_via)
    return document


async def _fetch_cluster_document(service: Service, cluster: Cluster) -> ClusterDocument:
    spares = await service.store.list_spare_nodes(cluster.id)
    if cluster.status is ClusterStatus.AVAILABLE and cluster.busy_with is None:
        # Start the read in the background, so that an unreachable cluster causes only one timeout. Busy clusters are
        # skipped, because a task may have stopped them on purpose.
        await service.monitor.read(cluster, fresh_s=0, timeout_s=0)
    document = ClusterDocument.from_cluster(cluster, await service.fetch_node_states(cluster, spares), spares)
    state = await state_loader.load_cluster_state(service, cluster)
    document.now, document.summary = build_status_line(state), await build_cluster_summary_document(service, state)
    return document


@router.get("/clusters/{cluster}/activities", summary="Host activity for a pending request")
@authorize_as(Permission.READ)
async def list_activities(caller: ClusterDep) -> ActivityList:
    """List the activities on a cluster's hosts while a request is in progress.

    A check or upgrade request that uses SSH can take minutes. Its activities are available only from the server that is
    handling the request.
    """
    return ActivityList.model_validate(caller.service.activities.get_progress(caller.cluster.id))


@router.get("/clusters/{cluster}/targets", summary="Images that the cluster can be upgraded to")
@authorize_as(Permission.READ)
async def list_targets(
    caller: ClusterDep, upgrade_type: Annotated[UpgradeType, Query(description="Upgrade type")]
) -> ImagePage:
    """List the images that the cluster can be upgraded to, most recommended first."""
    images = await caller.service.list_targets(caller.cluster.id, UPGRADE_TYPES[upgrade_type], caller.scope)
    return ImagePage(total=len(images), images=[ImageDocument.from_image(image) for image in images])


@router.get("/clusters/{cluster}/tasks", summary="A cluster's tasks, newest first")
@authorize_as(Permission.READ)
async def list_tasks(
    caller: ClusterDep,
    start: Start = 1,
    limit: Limit = 10,
    kind: Annotated[TaskKind | None, Query(description="Only tasks of this kind")] = None,
) -> TaskPage:
    """List a cluster's tasks, newest first, with all sub-steps of all nodes."""
    page = await caller.service.list_tasks(caller.cluster.id, kind=kind, start=start, limit=limit)
    paths = await caller.service.upgrade_paths.list_for_cluster(caller.cluster)
    tasks = [ListedTask.from_task_and_paths(task, paths, caller.clock.now()) for task in page.items]
    for task, document in zip(page.items, tasks, strict=True):
        await reveal_task_secrets(caller.service, task, document)
        if document.status == TaskStatus.RUNNING and document.phase not in {Phase.APPROVAL, Phase.PAUSED}:
            document.interrupted = not await caller.service.runner_detector.has_runner(caller.cluster)
    return TaskPage(total=page.total, tasks=tasks)


@router.get("/tasks/{task_id}", summary="A task, immediately or at its next change")
@authorize_as(Permission.READ)
async def show_task(
    request: Request,
    caller: CallerDep,
    task: TaskDep,
    *,
    after_revision: Annotated[
        Revision | None, IntegerValidator, Query(description="Wait until the task's revision is greater than this")
    ] = None,
    wait_s: Annotated[Wait, IntegerValidator, Query(description="Maximum time to wait, in seconds")] = 30,
    changed_only: Annotated[
        bool, Query(description="Omit the sub-steps that have not changed since `after_revision`")
    ] = False,
    summary: Annotated[bool, Query(description="Whether to query the cluster, for `summary`")] = False,
) -> TaskDocument:
    """Return a task, optionally waiting for it to change.

    If `after_revision` is given, the request waits for a newer revision of the task. Waiting requests and event streams
    count toward the same per-project limit. Requests over that limit receive HTTP 429.
    """
    if after_revision is not None and task.revision <= after_revision and wait_s > 0:
        with get_stream_limiter(request).reserve_slot(caller.project_id):
            waiting = caller.service.wait_for_task_change(task.id, after_revision, float(wait_s), caller.token)
            try:
                task = await run_until_disconnect(request, waiting, otherwise=task)
            except SignedOutError:
                raise ApiError(UNAUTHENTICATED, "The key was revoked while the request was waiting.") from None
    state = None
    if summary:
        state = await state_loader.load_cluster_state(
            caller.service, await caller.service.load_cluster(task.cluster_id), task
        )
        task = state.task or task  # it may have advanced, and must match its summary
    if changed_only and after_revision is not None:
        document = TaskDocument.from_task_changes(task, after_revision, caller.clock.now())
    else:
        document = TaskDocument.from_task(task, caller.clock.now())
    if state is not None:
        document.cluster_name, document.live = state.cluster.name, build_live_status_document(state)
        document.summary = await build_task_summary_document(caller.service, state)
        document.interrupted = state.is_interrupted
        document.undone_by = None if state.undone_by is None else state.undone_by.id
        document.ref = await get_task_ref(caller, task, document.cluster_name)
    return await reveal_task_secrets(caller.service, task, document)
