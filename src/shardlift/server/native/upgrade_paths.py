"""Native API endpoints for upgrade paths, which the API calls `route`."""

from __future__ import annotations

from typing import Annotated, TypeVar

from fastapi import APIRouter, Query

from shardlift.access.rights import Right, serves
from shardlift.model import UpgradePath
from shardlift.model.requests import UpgradeKind
from shardlift.server.bodies import native_parsed
from shardlift.server.docs import body_of
from shardlift.server.native.access import OfCluster, ToCheck
from shardlift.server.native.schemas.checks import UpgradePathReportDocument
from shardlift.server.native.schemas.requests import StartResponse, UpgradePathBody
from shardlift.server.native.schemas.tasks import UpgradePathDocument
from shardlift.server.native.summaries import live_of, summary_of_cluster, with_verdict
from shardlift.server.native.upgrades import upgrade_request_of
from shardlift.service.service import Service
from shardlift.service.tasks.upgrade_paths import UpgradePaths
from shardlift.service.tasks.upgrades import Upgrades
from shardlift.summary import standings, summaries
from shardlift.summary.way_back import warn_of_missing_snapshots

router = APIRouter(prefix="/api/v1/clusters/{cluster}/route", tags=["native"])

_Document = TypeVar("_Document", bound=UpgradePathDocument)


class StartedPathDocument(UpgradePathDocument, StartResponse):
    """An upgrade path that has just started."""


@router.get("", summary="The cluster's upgrade path")
@serves(Right.READ)
async def show_route(
    found: OfCluster,
    *,
    summary: Annotated[bool, Query(description="Whether to query the cluster, for `summary`")] = False,
) -> UpgradePathDocument:
    """The latest one, even if it has ended; 404 if there is none."""
    made = await path_document(found.service, await found.service.upgrade_paths.newest(found.cluster))
    if summary:
        standing = await standings.of_cluster(found.service, found.cluster)
        made.summary, made.live = await summary_of_cluster(found.service, standing), live_of(standing)
    return made


@router.post("/checks", summary="Finds and checks an upgrade path", openapi_extra=body_of(UpgradePathBody))
@serves(Upgrades.check)
async def check_route(found: ToCheck) -> UpgradePathReportDocument:
    """Makes no changes. Returns a single hop if that is enough."""
    body = native_parsed(UpgradePathBody, found.body)
    report = await found.service.upgrades.check(upgrade_request_of(found, body), kind=UpgradeKind.PATH)
    checks = [hop.check for hop in report.hops]
    verdict = await summaries.of_upgrade_check(found.service, found.cluster, checks, snapshot=body.snapshot)
    return body.annotate(with_verdict(UpgradePathReportDocument.model_validate(report), verdict))


@router.post("", summary="Starts an upgrade path", status_code=202, openapi_extra=body_of(UpgradePathBody))
@serves(Upgrades.start)
async def begin_route(found: OfCluster) -> StartedPathDocument:
    """Responds after all checks, while the task of the first hop is RUNNING. The other hops follow automatically.

    With `snapshot`, that task starts only after the snapshot has completed.
    """
    service, body = found.service, native_parsed(UpgradePathBody, found.body)
    started = await service.upgrades.start(upgrade_request_of(found, body), kind=UpgradeKind.PATH)
    document = await _describe(StartedPathDocument, service, await service.upgrade_paths.newest(found.cluster))
    document.snapshot_warnings = warn_of_missing_snapshots(started.checks, snapshot=body.snapshot)
    return body.annotate(document)


@router.post("/resume", summary="Tries the next hop now")
@serves(UpgradePaths.resume)
async def resume_route(found: OfCluster) -> UpgradePathDocument:
    """Otherwise Shardlift retries every 30 seconds."""
    return await path_document(found.service, await found.service.upgrade_paths.resume(found.cluster))


@router.post("/abort", summary="Aborts an upgrade path")
@serves(UpgradePaths.abort)
async def abort_route(found: OfCluster) -> UpgradePathDocument:
    """Aborts the current task, and starts no further hops."""
    return await path_document(found.service, await found.service.upgrade_paths.abort(found.cluster))


async def path_document(service: Service, upgrade_path: UpgradePath) -> UpgradePathDocument:
    return await _describe(UpgradePathDocument, service, upgrade_path)


async def _describe(document: type[_Document], service: Service, upgrade_path: UpgradePath) -> _Document:
    images = {image.id: image for image in service.backend.images()}
    task = None if upgrade_path.task_id is None else await service.task(upgrade_path.task_id)
    return document.of(upgrade_path, images, task)
