"""Web UI routes for checking a group of clusters, upgrading them in sequence, and tracking progress.

An upgrade group has the same ID as the check that preceded it, so the same URL shows the check and then the upgrade.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from fastapi import APIRouter
from starlette.responses import HTMLResponse, Response

from shardlift.access.permissions import Permission, authorize_as
from shardlift.errors import NotFoundError, ShardliftError, UsageError
from shardlift.hosts.kinds import get_cluster_type
from shardlift.messages.formatting import pluralize
from shardlift.model import Cluster, Image
from shardlift.operations import Operations, Progress
from shardlift.server.web.forms import Form
from shardlift.server.web.live import register_live_route, serve_live_page
from shardlift.server.web.rendering import PageContent, render_content
from shardlift.server.web.routes.operations import OperationPage, get_operation_page, track_operation
from shardlift.server.web.routes.upgrades import FIELDS, build_upgrade_form, parse_upgrade_form
from shardlift.server.web.views.history import LIMITS
from shardlift.server.web.visitors import Visitor, VisitorDep, redirect_after_change
from shardlift.service.tasks.groups import GroupMemberCheck
from shardlift.service.tasks.upgrades import Upgrades
from shardlift.summary import group_summary

router = APIRouter()

_SELECTED_PREFIX = "cluster:"
_POSITION_PREFIX = "place:"
_DIGITS_MAX = 6


@dataclass(slots=True)
class GroupCheck:
    image: Image
    clusters: Sequence[GroupMemberCheck] = ()
    has_started: bool = False


async def _load_selected_clusters(visit: Visitor) -> list[Cluster]:
    ids = {name.removeprefix(_SELECTED_PREFIX) for name in visit.form if name.startswith(_SELECTED_PREFIX)}
    clusters = [
        cluster for cluster in (await visit.service.list_clusters(visit.user.project_id)).items if cluster.id in ids
    ]
    if not clusters:
        raise UsageError("no cluster is selected", remedy="select at least one")
    return sorted(clusters, key=lambda cluster: cluster.name)


def _sort_by_position(clusters: Sequence[Cluster], form: Form) -> list[Cluster]:
    """Sort clusters by their positions in the form. Raises UsageError for invalid or duplicate positions."""
    if not any(name.startswith(_POSITION_PREFIX) for name in form.values):
        return list(clusters)
    by_position: dict[int, Cluster] = {}
    for cluster in clusters:
        typed = form[f"{_POSITION_PREFIX}{cluster.id}"].removesuffix(".")
        if not typed.isdecimal() or len(typed) > _DIGITS_MAX:
            raise UsageError(f"{typed!r} is not a valid position for {cluster.name}", remedy="enter a number such as 1")
        if (other := by_position.setdefault(int(typed), cluster)) is not cluster:
            raise UsageError(
                f"both {other.name} and {cluster.name} have position {typed}",
                remedy="give each a different number; the lowest goes first",
            )
    return [by_position[position] for position in sorted(by_position)]


@router.post("/groups/checks")
@authorize_as(Operations.start)
async def check_group(visit: VisitorDep) -> Response:
    service = visit.service
    clusters = await _load_selected_clusters(visit)
    result = GroupCheck(service.backend.get_target_image(clusters[0], visit.form.get("image", "")))
    requests = [parse_upgrade_form(service, cluster, build_upgrade_form(cluster, visit.form)) for cluster in clusters]

    async def check_clusters(progress: Progress) -> None:
        result.clusters = await service.upgrades.check_group(
            requests, lambda number: progress.set_stage(f"Checked {number} of {len(clusters)}")
        )

    operation = service.operations.start("group.check", pluralize(len(clusters), "cluster"), check_clusters)
    page = OperationPage("Checking these clusters", "/?group=version", lambda done: f"/groups/{done.id}", result=result)
    return await track_operation(visit, operation, page)


def _get_check_result(visit: Visitor, operation_id: str) -> GroupCheck:
    result = get_operation_page(visit, operation_id).result
    if not isinstance(result, GroupCheck) or not result.clusters:
        raise NotFoundError("this is not a completed group check", remedy="check the group again")
    if result.has_started:
        raise NotFoundError("all clusters of this group have been removed, and their upgrades with them")
    return result


def _render_check_page(visit: Visitor, operation_id: str, form: Form | None) -> HTMLResponse:
    result = _get_check_result(visit, operation_id)
    ready = [member.cluster for member in result.clusters if member.is_ready]
    defaults = {f"{_SELECTED_PREFIX}{cluster.id}": "yes" for cluster in ready}
    defaults |= {f"{_POSITION_PREFIX}{cluster.id}": str(position) for position, cluster in enumerate(ready, 1)}
    defaults |= (
        {"canary": "yes"} if any(get_cluster_type(cluster.driver).has_canary_by_default for cluster in ready) else {}
    )
    return (form or Form(defaults)).render_page(
        visit,
        "group.html",
        summary=group_summary.build_group_verdict(result.clusters),
        rows=[
            (group_summary.describe_member_check(member), member.is_ready)
            for member in sorted(result.clusters, key=lambda member: member.is_ready)
        ],
        ready_count=len(ready) if visit.can_run_tasks else 0,
        image=result.image,
        job=operation_id,
        gate_labels=LIMITS,
    )


async def _has_started(visit: Visitor, group_id: str) -> bool:
    try:
        return bool(await visit.service.groups.list_members(group_id, visit.user.project_id))
    except NotFoundError:
        return False


@register_live_route(router, "/groups/{operation_id}")
@authorize_as(Permission.SEE)
async def show_group(visit: VisitorDep, operation_id: str) -> Response:
    async def render() -> PageContent:
        members = await visit.service.groups.list_members(operation_id, visit.user.project_id)
        summary, lines = await group_summary.summarize_group_progress(
            visit.service, members, may_act=visit.can_run_tasks
        )
        return render_content("group_progress.html", summary=summary, rows=list(zip(members, lines, strict=True)))

    if await _has_started(visit, operation_id):
        return await serve_live_page(visit, render)
    return _render_check_page(visit, operation_id, None)


@router.post("/groups/{operation_id}")
@authorize_as(Upgrades.enqueue)
async def begin_group(visit: VisitorDep, operation_id: str) -> Response:
    """Queue the upgrades of the selected clusters to run in sequence."""
    if await _has_started(visit, operation_id):
        raise UsageError("this group has already started", remedy="go back and reload the page to see its progress")
    result = _get_check_result(visit, operation_id)
    form = Form(visit.form)
    values = {**visit.form, "image": result.image.id, "chosen": "yes", "downtime": ""}
    try:
        requests = [
            parse_upgrade_form(visit.service, cluster, build_upgrade_form(cluster, values))
            for cluster in _sort_by_position(await _load_selected_clusters(visit), form)
        ]
        await visit.service.upgrades.enqueue(requests, group_id=operation_id)
    except ShardliftError as error:
        form.add_error(visit, error, *FIELDS)
        return _render_check_page(visit, operation_id, form)
    result.has_started = True
    return redirect_after_change(visit, f"/groups/{operation_id}")
