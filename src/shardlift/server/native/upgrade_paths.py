"""Native API endpoints for upgrade paths, which the API calls `route`."""

from typing import Annotated

from fastapi import APIRouter, Query
from pydantic import Field

from shardlift.access.permissions import Permission, authorize_as
from shardlift.model import UpgradePath
from shardlift.model.requests import Control, UpgradeKind
from shardlift.server.bodies import parse_native_body
from shardlift.server.docs import build_body_spec
from shardlift.server.native.access import CheckClusterDep, ClusterDep
from shardlift.server.native.check_summaries import attach_summary
from shardlift.server.native.schemas.checks import FindingDocument, UpgradePathReportDocument
from shardlift.server.native.schemas.requests import AbortResponse, StartResponse, UpgradePathBody
from shardlift.server.native.schemas.tasks import UpgradePathDocument
from shardlift.server.native.summaries import build_live_status_document, build_path_summary_document
from shardlift.server.native.upgrades import build_upgrade_request
from shardlift.service.service import Service
from shardlift.service.tasks.upgrades import Upgrades
from shardlift.summary import check_loader, state_loader
from shardlift.summary.recovery_options import list_snapshot_warnings

router = APIRouter(prefix="/api/v1/clusters/{cluster}/route", tags=["native"])


class StartedPathDocument(UpgradePathDocument, StartResponse):
    """An upgrade path that has just started."""

    findings: list[FindingDocument] = Field(default=[], description="Without a task: the warnings of its initial check")


class AbortedPathDocument(UpgradePathDocument, AbortResponse):
    """An upgrade path that has just been aborted."""


@router.get("", summary="The cluster's upgrade path")
@authorize_as(Permission.READ)
async def show_route(
    caller: ClusterDep,
    *,
    summary: Annotated[bool, Query(description="Whether to query the cluster, for `summary`")] = False,
) -> UpgradePathDocument:
    """Return the cluster's latest upgrade path, even if it has ended, or 404 if there is none."""
    service = caller.service
    path = await service.upgrade_paths.load_latest(caller.cluster)
    document = await build_upgrade_path_document(service, path)
    if summary:
        state = await state_loader.load_cluster_state(service, caller.cluster)
        document.summary = await build_path_summary_document(service, state, path)
        document.live = build_live_status_document(state)
    return document


@router.post("/checks", summary="Finds and checks an upgrade path", openapi_extra=build_body_spec(UpgradePathBody))
@authorize_as(Upgrades.check)
async def check_route(caller: CheckClusterDep) -> UpgradePathReportDocument:
    """Find and check an upgrade path without making any changes.

    If the cluster can be upgraded directly to the target, the path has a single hop.
    """
    body = parse_native_body(UpgradePathBody, caller.body)
    report = await caller.service.upgrades.check(build_upgrade_request(caller, body), kind=UpgradeKind.PATH)
    checks = [hop.check for hop in report.hops]
    summary = await check_loader.summarize_upgrade_check(caller.service, caller.cluster, checks)
    return attach_summary(UpgradePathReportDocument.model_validate(report), summary)


@router.post("", summary="Starts an upgrade path", status_code=202, openapi_extra=build_body_spec(UpgradePathBody))
@authorize_as(Upgrades.start)
async def begin_route(caller: ClusterDep) -> StartedPathDocument:
    """Start an upgrade path.

    The response is sent after all checks, while the task of the first hop is RUNNING. The remaining hops start
    automatically. If old indices must be rebuilt first, there is no task yet.
    """
    service = caller.service
    body = parse_native_body(UpgradePathBody, caller.body)
    started = await service.upgrades.start(build_upgrade_request(caller, body), kind=UpgradeKind.PATH)
    document = await build_path_document(
        StartedPathDocument, service, await service.upgrade_paths.load_latest(caller.cluster)
    )
    document.findings = [FindingDocument.model_validate(warning) for warning in started.warnings]
    document.snapshot_warnings = list_snapshot_warnings(started.checks)
    return document


@router.post("/resume", summary="Resumes a path, or tries its next hop now")
@authorize_as(Service.control)
async def resume_route(caller: ClusterDep) -> UpgradePathDocument:
    """End a pause, and retry the next hop of a waiting upgrade path immediately instead of within 30 seconds."""
    service, paths = caller.service, caller.service.upgrade_paths
    await service.control(Control.RESUME, (await paths.load_latest(caller.cluster)).id)
    return await build_upgrade_path_document(service, await paths.load_latest(caller.cluster))


@router.post("/abort", summary="Aborts an upgrade path")
@authorize_as(Service.control)
async def abort_route(caller: ClusterDep) -> AbortedPathDocument:
    """Abort an upgrade path and its current task. No further hops start, and no later upgrades in its group."""
    service, paths = caller.service, caller.service.upgrade_paths
    result = await service.control(Control.ABORT, (await paths.load_latest(caller.cluster)).id)
    document = await build_path_document(AbortedPathDocument, service, await paths.load_latest(caller.cluster))
    document.canceled = list(result.canceled)
    return document


async def build_upgrade_path_document(service: Service, upgrade_path: UpgradePath) -> UpgradePathDocument:
    return await build_path_document(UpgradePathDocument, service, upgrade_path)


async def build_path_document[Document: UpgradePathDocument](
    document: type[Document], service: Service, upgrade_path: UpgradePath
) -> Document:
    images = {image.id: image for image in service.backend.list_images()}
    task = None if upgrade_path.task_id is None else await service.load_task(upgrade_path.task_id)
    return document.from_upgrade_path(upgrade_path, images, task)
