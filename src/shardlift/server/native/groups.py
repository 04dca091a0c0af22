"""Native API routes for groups, which upgrade several clusters in sequence."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Annotated

from fastapi import APIRouter, Path
from pydantic import BaseModel, Field

from shardlift.access.permissions import Permission, authorize_as, has_permission
from shardlift.errors import NotFoundError
from shardlift.model.requests import UpgradeRequest
from shardlift.server.auth.callers import Caller
from shardlift.server.bodies import parse_native_body
from shardlift.server.docs import build_body_spec
from shardlift.server.names import is_valid_ref
from shardlift.server.native.access import CallerDep, resolve_caller_cluster
from shardlift.server.native.schemas.base import Document, Text
from shardlift.server.native.schemas.checks import FindingDocument, HopReportDocument
from shardlift.server.native.schemas.requests import IndexNames, PathOptionsBody, StartResponse
from shardlift.server.native.schemas.summaries import StateName, SummaryDocument
from shardlift.server.native.schemas.tasks import UpgradePathDocument
from shardlift.server.native.upgrade_paths import build_upgrade_path_document
from shardlift.server.native.upgrades import build_upgrade_request
from shardlift.service.tasks.upgrade_resolution import validate_group
from shardlift.service.tasks.upgrades import Upgrades
from shardlift.summary import group_summary
from shardlift.summary.group_summary import GroupMemberLine
from shardlift.summary.recovery_options import list_snapshot_warnings

router = APIRouter(prefix="/api/v1/groups", tags=["native"])

_CLUSTERS_MAX = 1000


class GroupBody(PathOptionsBody):
    """A request to apply the same upgrade to several clusters of one project."""

    clusters: list[Annotated[str, Field(min_length=1, max_length=128)]] = Field(
        min_length=1, max_length=_CLUSTERS_MAX, description="Names or IDs, in upgrade order"
    )
    confirmed_by_cluster: dict[str, IndexNames] | None = Field(
        default=None, description="The `confirmed_indices` of each cluster's upgrade path, by cluster ID"
    )


class _ClusterFields(Document):
    cluster_id: str = Field(description="Cluster ID")
    name: str = Field(description="Name")
    state: StateName
    text: Text = Field(description="Human-readable status line")


class CheckedClusterDocument(_ClusterFields):
    """The check result for one cluster of a proposed upgrade group."""

    ok: bool = Field(description="Whether it could start now")
    hops: list[HopReportDocument] = Field(description="In order; empty if Shardlift could not check the cluster")


class GroupCheckDocument(StartResponse):
    """The check result for a proposed upgrade group. Nothing was changed."""

    ok: bool = Field(description="Whether it could start now")
    summary: SummaryDocument = Field(description="The result")
    clusters: list[CheckedClusterDocument] = Field(description="In order")


class MemberDocument(_ClusterFields):
    """One cluster of a group."""

    route: UpgradePathDocument = Field(description="Its upgrade path")


class GroupDocument(BaseModel):
    """The status of an upgrade group and its clusters."""

    group_id: str = Field(description="ID of the group")
    status: str = Field(
        description="RUNNING while any upgrade path is running; SUCCESS if all succeeded; otherwise ABORTED"
    )
    summary: SummaryDocument = Field(description="Status summary")
    clusters: list[MemberDocument] = Field(description="In order")


class StartedGroupDocument(GroupDocument, StartResponse):
    """A newly started upgrade group, with the warnings from its initial check."""

    findings: list[FindingDocument] = Field(description="The warnings of its initial check")


@router.post("/checks", summary="Checks the upgrade of several clusters", openapi_extra=build_body_spec(GroupBody))
@authorize_as(Upgrades.check_group)
async def check_group(caller: CallerDep) -> GroupCheckDocument:
    """Check the upgrade of several clusters. Makes no changes."""
    requests = await _parse_requests(caller)
    checks = await caller.service.upgrades.check_group(requests)
    clusters = [
        _build_cluster_fields(group_summary.describe_member_check(check)) | {"ok": check.is_ready, "hops": check.hops}
        for check in checks
    ]
    summary = group_summary.build_group_verdict(checks)
    result = {"ok": all(check.is_ready for check in checks), "summary": summary, "clusters": clusters}
    ready = {check.cluster.name: check.hops[0].check for check in checks if check.is_ready}
    result["snapshot_warnings"] = list_snapshot_warnings(ready)
    return GroupCheckDocument.model_validate(result)


@router.post(
    "", summary="Upgrades several clusters in sequence", status_code=202, openapi_extra=build_body_spec(GroupBody)
)
@authorize_as(Upgrades.start_group)
async def begin_group(caller: CallerDep) -> StartedGroupDocument:
    """Start upgrading several clusters in sequence.

    Checks all clusters, and starts none if one is blocked. Each starts after the previous one has succeeded.
    """
    requests = await _parse_requests(caller)
    started = await caller.service.upgrades.start_group(requests)
    assert started.group_id is not None, "a group upgrade has a group ID"
    document = StartedGroupDocument.model_validate(
        await _load_group_fields(caller, started.group_id) | {"findings": started.warnings}
    )
    document.snapshot_warnings = list_snapshot_warnings(started.checks)
    return document


@router.get("/{group_id}", summary="A group and the progress of its clusters")
@authorize_as(Permission.READ)
async def show_group(group_id: Annotated[str, Path(description="ID of the group")], caller: CallerDep) -> GroupDocument:
    """Return an upgrade group and the progress of its clusters.

    To change the group, use the upgrade paths and tasks of its clusters.
    """
    if not is_valid_ref(group_id):
        raise NotFoundError("group not found")
    return GroupDocument.model_validate(await _load_group_fields(caller, group_id))


async def _parse_requests(caller: Caller) -> Sequence[UpgradeRequest]:
    body = parse_native_body(GroupBody, caller.body)
    callers = {ref: await resolve_caller_cluster(ref, caller) for ref in dict.fromkeys(body.clusters)}
    validate_group([callers[ref].cluster for ref in body.clusters])
    requests = [build_upgrade_request(cluster_caller, body) for cluster_caller in callers.values()]
    if (confirmed := body.confirmed_by_cluster) is None:
        return requests
    return [replace(request, confirmed_indices=confirmed.get(request.cluster_id, ())) for request in requests]


def _build_cluster_fields(line: GroupMemberLine) -> dict[str, object]:
    return {"cluster_id": line.cluster.id, "name": line.cluster.name, "state": line.state, "text": line.text}


async def _load_group_fields(caller: Caller, group_id: str) -> dict[str, object]:
    members = await caller.service.groups.list_members(group_id, caller.scope)
    summary, lines = await group_summary.summarize_group_progress(
        caller.service, members, may_act=has_permission(Permission.RUN_TASKS)
    )
    clusters = [
        _build_cluster_fields(line) | {"route": await build_upgrade_path_document(caller.service, member.path)}
        for member, line in zip(members, lines, strict=True)
    ]
    return {
        "group_id": group_id,
        "status": group_summary.get_group_status(members),
        "summary": summary,
        "clusters": clusters,
    }
