"""CSS API routes for upgrades, which translate between the CSS format and the service layer."""

from dataclasses import replace
from typing import Annotated, Literal

import structlog
from fastapi import APIRouter, Depends, Path, Query, Request, Response
from pydantic import Field

from shardlift.access.permissions import Permission, authorize_as
from shardlift.errors import NotFoundError, RefusedError, UsageError
from shardlift.model import Strategy, Task, TaskKind
from shardlift.model.requests import UpgradeRequest
from shardlift.server.auth.callers import Caller, ClusterCaller, CssCluster, authorize_css_caller
from shardlift.server.bodies import parse_css_body
from shardlift.server.css import schemas, strict
from shardlift.server.css.agencies import resolve_agency
from shardlift.server.css.deadline import create_request_deadline
from shardlift.server.css.documents import ImageInfo, ImageList, UpgradeDetailPage
from shardlift.server.css.pages import UpgradeDetailCache, find_catalog_image
from shardlift.server.css.schemas import Limit, Offset, Start
from shardlift.server.docs import build_body_spec
from shardlift.server.errors import (
    BAD_NODE_TYPE,
    BAD_PARAMETER,
    NO_ACCESS,
    NO_TASK,
    NOT_FOUND,
    NOT_RETRYABLE,
    ApiError,
    to_css_error,
)
from shardlift.server.names import UPGRADE_TYPES, IntegerValidator, PageSize, is_uuid, is_valid_ref
from shardlift.service.service import Service

router = APIRouter(prefix="/v1.0/{project_id}", tags=["CSS"])

_PAGE_MAX = 1000

_log = structlog.get_logger(__name__)


@router.get(
    "/clusters/{cluster_id}/upgrade/detail",
    summary="UpgradeDetail: obtaining upgrade details",
    response_model=UpgradeDetailPage,
)
@authorize_as(Permission.READ)
async def upgrade_detail(
    request: Request,
    cluster_id: Annotated[str, Path(description="ID of the cluster, a UUID.")],
    caller: Annotated[Caller, Depends(authorize_css_caller)],
    *,
    start: Start = None,
    offset: Offset = None,
    limit: Limit = 10,
    action_mode: Annotated[
        Literal["UPGRADING", "AZ_MIGRATION", "REPLACING", "REBOOTING"],
        Query(description="Kind of tasks to show; the last two are specific to Shardlift"),
    ] = "UPGRADING",
) -> Response:
    """List the cluster's tasks, newest first, each with the 13 sub-steps of the node being upgraded."""
    if not is_uuid(cluster_id):
        raise ApiError(NOT_FOUND)
    if strict.is_strict(request):
        strict.check_task_kind(TaskKind(action_mode))
    pages: UpgradeDetailCache = request.app.state.detail_pages
    try:
        # This does its own lookup. `resolve_css_cluster` would load the whole cluster from the database on every poll.
        page = await pages.render_page(
            caller.project_id, cluster_id.lower(), TaskKind(action_mode), start or offset or 1, limit
        )
    except NotFoundError:
        raise ApiError(NO_ACCESS) from None
    return Response(page, media_type="application/json")


@router.get(
    "/clusters/{cluster_id}/target/{upgrade_type}/images",
    summary="ListImages: images that the cluster can be upgraded to",
)
@authorize_as(Permission.READ)
async def list_images(
    request: Request,
    caller: CssCluster,
    upgrade_type: Annotated[str, Path(description="same, cross or cross-engine (also crossEngine)")],
    offset: Annotated[
        Annotated[int, Field(ge=0)], IntegerValidator, Query(description="0-based index of the first image")
    ] = 0,
    limit: Annotated[PageSize, IntegerValidator, Query(description="Images per page")] = _PAGE_MAX,
) -> ImageList:
    """List the images that the cluster can be upgraded to, most recommended first.

    By default, all are on one page, because Terraform reads only the first page.
    """
    if upgrade_type not in UPGRADE_TYPES:
        raise ApiError(BAD_PARAMETER, f"upgrade_type: must be one of {', '.join(UPGRADE_TYPES)}.")
    if upgrade_type == "same" and request.app.state.emulation is not None:
        await request.app.state.emulation.ensure_patch_image(caller.cluster)
    images = await caller.service.list_targets(caller.cluster.id, UPGRADE_TYPES[upgrade_type], caller.project_id)
    listed = [ImageInfo.model_validate(image) for image in images[offset : offset + limit]]
    return ImageList(image_info_list=listed, total_size=len(images))


@router.post(
    "/clusters/{cluster_id}/inst-type/{inst_type}/image/upgrade",
    summary="UpgradeCore: upgrading the engine",
    response_class=Response,
    openapi_extra=build_body_spec(schemas.UpgradeCoreBody),
)
@authorize_as(Service.upgrade)
async def upgrade_core(
    request: Request,
    caller: CssCluster,
    inst_type: Annotated[str, Path(description="`all`: an upgrade covers every node")],
) -> None:
    """Start an engine upgrade.

    When the empty 200 response is sent, the task exists and is RUNNING. If preparing the hosts takes more than 50 s,
    the task completes the preparation.
    """
    if inst_type != "all":
        raise ApiError(BAD_NODE_TYPE, "inst_type must be all: an upgrade covers every node.")
    body = parse_css_body(schemas.UpgradeCoreBody, caller.body)
    try:
        image = caller.service.backend.get_target_image(caller.cluster, body.target_image_id)
    except NotFoundError as error:
        raise ApiError(BAD_PARAMETER, f"target_image_id: {error.message.rstrip('.')}.") from None
    agency = resolve_agency(request, body.agency)
    await caller.service.agencies.authorize_task(caller.project_id, agency, TaskKind.UPGRADING)
    load_check = body.cluster_load_check
    if strict.is_strict(request):
        strict.check_upgrade(caller.cluster)
        load_check = load_check or "cluster_load_check" not in body.model_fields_set
    await _start_upgrade(
        request,
        caller,
        UpgradeRequest(
            cluster_id=caller.cluster.id,
            image=image.id,
            # CSS clients expect `drain`, unless the cluster has its own strategy.
            strategy=Strategy.DRAIN if caller.cluster.strategy is Strategy.AUTO else caller.cluster.strategy,
            agency=agency,
            upgrade_type=UPGRADE_TYPES[body.upgrade_type],
            backup_check=body.indices_backup_check,
            snapshot=None if body.indices_backup_check else False,
            load_check=load_check,
        ),
        body.batch_size,
    )


@router.put(
    "/clusters/{cluster_id}/upgrade/{action_id}/retry",
    summary="RetryUpgradeTask: retrying a failed task, or aborting it",
    response_class=Response,
    openapi_extra=build_body_spec(schemas.RetryBody),
)
@authorize_as(Service.retry)
async def retry_upgrade_task(
    request: Request,
    caller: CssCluster,
    action_id: Annotated[str, Path(description="Task ID, as shown in the upgrade details")],
    retry_mode: Annotated[
        Literal["abort", ""] | None, Query(description="abort: end the task instead; can also be sent in the body")
    ] = None,
) -> None:
    """Retry a failed task, or abort a task if `retry_mode` is `abort`.

    A retry continues at the first sub-step that has not succeeded. You can safely send this request twice.
    """
    task = await _load_cluster_task(caller, action_id)
    aborts = "abort" in (retry_mode, parse_css_body(schemas.RetryBody, caller.body, required=False).retry_mode)
    if strict.is_strict(request):
        strict.check_retry(task)
        if aborts:
            strict.check_abort(task, caller.cluster, find_catalog_image(caller.service, task.image_id))
    try:
        if aborts:
            await caller.service.abort(task.id, caller.project_id)
        else:
            await caller.service.agencies.authorize_task(caller.project_id, task.agency, task.kind)
            await caller.service.retry(task.id, caller.project_id)
    except RefusedError as error:
        raise ApiError(NOT_RETRYABLE, to_css_error(error).detail) from None


async def _start_upgrade(request: Request, caller: ClusterCaller, sequential: UpgradeRequest, batch_size: int) -> None:
    """Start the upgrade in batches if possible. Otherwise, upgrade one node at a time and log the reason."""
    strategy = caller.cluster.strategy
    reason = ""
    deadline = create_request_deadline(request)
    if strategy is Strategy.DRAIN and request.app.state.emulation is not None:
        strategy = Strategy.AUTO  # in the emulator, `drain` is just the default
    if batch_size > 1 and strategy.keeps_data:
        batched = replace(sequential, strategy=strategy, batch_size=batch_size, needs_batches=True)
        try:
            await caller.service.upgrade(batched, caller.project_id, deadline=deadline)
        except UsageError as error:
            if error.field != "batch_size":
                raise
            reason = error.message
        else:
            return
    elif batch_size > 1:
        reason = f"batch_size is {batch_size}, but the cluster's strategy {strategy} stops one node at a time"
    await caller.service.upgrade(sequential, caller.project_id, deadline=deadline)
    if reason:
        remedy = "see `shardlift docs tasks#batches` for when nodes can form a batch"
        _log.warning("no_batches", cluster=caller.cluster.name, reason=reason, remedy=remedy)


async def _load_cluster_task(caller: ClusterCaller, action_id: str) -> Task:
    if not is_valid_ref(action_id):
        raise ApiError(NO_TASK)
    try:
        task = await caller.service.load_task(action_id, caller.project_id)
    except NotFoundError:
        raise ApiError(NO_TASK) from None
    if task.cluster_id != caller.cluster.id:
        raise ApiError(NO_TASK)
    return task
