"""Native API routes for groups, which upgrade several clusters in sequence, with optional snapshots."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated

from fastapi import APIRouter, Path
from pydantic import BaseModel, Field

from shardlift.access.rights import Right, may, serves
from shardlift.errors import NotFoundError
from shardlift.model.requests import UpgradeRequest
from shardlift.server.auth.callers import Caller
from shardlift.server.bodies import native_parsed
from shardlift.server.docs import body_of
from shardlift.server.names import is_name
from shardlift.server.native.access import SignedIn, located
from shardlift.server.native.schemas.base import Document, Text
from shardlift.server.native.schemas.checks import FindingDocument, HopReportDocument
from shardlift.server.native.schemas.requests import StartResponse, UpgradePathBody, UpgradeResponse
from shardlift.server.native.schemas.summaries import StateName, SummaryDocument
from shardlift.server.native.schemas.tasks import UpgradePathDocument
from shardlift.server.native.upgrade_paths import path_document
from shardlift.server.native.upgrades import upgrade_request_of
from shardlift.service.tasks.upgrade_resolution import require_group
from shardlift.service.tasks.upgrades import Upgrades
from shardlift.summary import of_group
from shardlift.summary.of_group import Line
from shardlift.summary.way_back import warn_of_missing_snapshots

router = APIRouter(prefix="/api/v1/groups", tags=["native"])

_CLUSTERS_MAX = 1000


class GroupBody(UpgradePathBody):
    """The same upgrade for several clusters of one project. `upgrade_type` has no effect."""

    clusters: list[Annotated[str, Field(min_length=1, max_length=128)]] = Field(
        min_length=1, max_length=_CLUSTERS_MAX, description="Names or IDs, in upgrade order"
    )


class _OfCluster(Document):
    cluster_id: str = Field(description="Cluster ID")
    name: str = Field(description="Name")
    state: StateName
    text: Text = Field(description="Human-readable status line")


class CheckedClusterDocument(_OfCluster):
    """One cluster of a possible group."""

    ok: bool = Field(description="Whether it could start now")
    hops: list[HopReportDocument] = Field(description="In order; empty if Shardlift could not check the cluster")


class GroupCheckDocument(UpgradeResponse):
    """A possible group. Nothing was changed."""

    ok: bool = Field(description="Whether it could start now")
    summary: SummaryDocument = Field(description="The result")
    clusters: list[CheckedClusterDocument] = Field(description="In order")


class MemberDocument(_OfCluster):
    """One cluster of a group."""

    route: UpgradePathDocument = Field(description="Its upgrade path")


class GroupDocument(BaseModel):
    """A group that has started."""

    group_id: str = Field(description="ID of the group")
    status: str = Field(
        description="RUNNING while any upgrade path is running; SUCCESS if all succeeded; otherwise ABORTED"
    )
    summary: SummaryDocument = Field(description="Status summary")
    clusters: list[MemberDocument] = Field(description="In order")


class StartedGroupDocument(GroupDocument, StartResponse):
    """A group that has just started."""

    findings: list[FindingDocument] = Field(description="The warnings of its initial check")


@router.post("/checks", summary="Checks the upgrade of several clusters", openapi_extra=body_of(GroupBody))
@serves(Upgrades.check_group)
async def check_group(caller: SignedIn) -> GroupCheckDocument:
    """Makes no changes."""
    body, requests = await _requests(caller)
    found = await caller.service.upgrades.check_group(requests)
    clusters = [
        _fields(of_group.checked_line(one, snapshot=body.snapshot)) | {"ok": one.ready, "hops": one.hops}
        for one in found
    ]
    verdict = of_group.verdict(found, snapshot=body.snapshot)
    result = {"ok": all(one.ready for one in found), "summary": verdict, "clusters": clusters}
    return body.annotate(GroupCheckDocument.model_validate(result))


@router.post("", summary="Upgrades several clusters in sequence", status_code=202, openapi_extra=body_of(GroupBody))
@serves(Upgrades.start_group)
async def begin_group(caller: SignedIn) -> StartedGroupDocument:
    """Checks all clusters, and starts none if one is blocked. Each starts after the previous one has succeeded."""
    body, requests = await _requests(caller)
    started = await caller.service.upgrades.start_group(requests)
    assert started.group_id is not None, "it is a group"
    document = StartedGroupDocument.model_validate(
        await _describe(caller, started.group_id) | {"findings": started.warnings}
    )
    document.snapshot_warnings = warn_of_missing_snapshots(started.checks, snapshot=body.snapshot)
    return body.annotate(document)


@router.get("/{group_id}", summary="A group and the progress of its clusters")
@serves(Right.READ)
async def show_group(group_id: Annotated[str, Path(description="ID of the group")], caller: SignedIn) -> GroupDocument:
    """To change it, use the upgrade paths and tasks of its clusters."""
    if not is_name(group_id):
        raise NotFoundError("group not found")
    return GroupDocument.model_validate(await _describe(caller, group_id))


async def _requests(caller: Caller) -> tuple[GroupBody, Sequence[UpgradeRequest]]:
    body = native_parsed(GroupBody, caller.body)
    found = {ref: await located(ref, caller) for ref in dict.fromkeys(body.clusters)}
    require_group([found[ref].cluster for ref in body.clusters])
    return body, [upgrade_request_of(one, body) for one in found.values()]


def _fields(line: Line) -> dict[str, object]:
    return {"cluster_id": line.cluster.id, "name": line.cluster.name, "state": line.state, "text": line.text}


async def _describe(caller: Caller, group_id: str) -> dict[str, object]:
    members = await caller.service.groups.members(group_id, caller.scope)
    summary, lines = await of_group.progress(caller.service, members, may_act=may(Right.RUN_TASKS))
    clusters = [
        _fields(line) | {"route": await path_document(caller.service, one.path)}
        for one, line in zip(members, lines, strict=True)
    ]
    return {"group_id": group_id, "status": of_group.status_of(members), "summary": summary, "clusters": clusters}
