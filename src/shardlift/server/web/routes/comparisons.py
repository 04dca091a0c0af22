"""Web UI routes for starting and viewing comparisons.

These pages never display the values contained in the cluster's documents or queries.
"""

from fastapi import APIRouter
from starlette.responses import HTMLResponse, Response

from shardlift.access.audit import set_audit_action
from shardlift.access.permissions import Permission, authorize_as
from shardlift.errors import ShardliftError, make_usage_error
from shardlift.model import Cluster
from shardlift.model.values import InvalidValueError, parse_comma_list
from shardlift.model.values.numbers import parse_duration
from shardlift.server.web.forms import Form
from shardlift.server.web.live import register_live_route, serve_live_page
from shardlift.server.web.rendering import PageContent, make_download_response
from shardlift.server.web.reports import render_comparison, render_comparison_report
from shardlift.server.web.visitors import Visitor, VisitorDep, redirect_after_change
from shardlift.service.tasks.comparisons import CompareRequest, Comparisons
from shardlift.summary import state_loader

router = APIRouter()


@router.get("/clusters/{name}/compare")
@authorize_as(Comparisons.start)
async def ask_to_compare(visit: VisitorDep, name: str) -> HTMLResponse:
    return await _render_form(
        visit, await visit.load_cluster(name), Form({"image": visit.request.query_params.get("image", "")})
    )


@router.post("/clusters/{name}/compare")
@authorize_as(Comparisons.start)
async def compare(visit: VisitorDep, name: str) -> Response:
    cluster = await visit.load_cluster(name)
    form = Form(visit.form)
    try:
        queries = form.values["queries"] if form["queries"] else None
        request = CompareRequest(
            form["image"],
            parse_comma_list(form["indices"]),
            form["on"],
            _parse_listen_duration(form["listen"]),
            queries,
        )
        job = await visit.service.comparisons.start(cluster, request)
    except ShardliftError as error:
        form.add_error(visit, error, "image", "indices", "on", "listen", "queries")
        return await _render_form(visit, cluster, form)
    return redirect_after_change(visit, f"/clusters/{cluster.id}/comparisons/{job.id}")


def _parse_listen_duration(typed: str) -> float | None:
    try:
        return parse_duration(typed) if typed else None
    except InvalidValueError as error:
        raise make_usage_error(error, "listen", typed) from None


async def _render_form(visit: Visitor, cluster: Cluster, form: Form) -> HTMLResponse:
    return form.render_page(
        visit,
        "compare.html",
        cluster=cluster,
        project=await visit.load_project_name(cluster),
        releases=[
            (image, hops) for image, hops in state_loader.list_reachable_releases(visit.service, cluster) if hops == 1
        ],
        recent_comparisons=await visit.service.comparisons.list_recent(cluster, 5),
        now=visit.service.clock.now(),
    )


@register_live_route(router, "/clusters/{name}/comparisons/{comparison}")
@authorize_as(Comparisons.find)
async def show_comparison(visit: VisitorDep, name: str, comparison: str) -> Response:
    cluster = await visit.load_cluster(name)
    service = visit.service
    may_act = visit.has_permission(Permission.COMPARE)
    project = await visit.load_project_name(cluster)

    async def render() -> PageContent:
        job = await service.comparisons.find(cluster, comparison)
        return render_comparison(cluster, job, None, may_act=may_act, project=project, report=False)

    return await serve_live_page(visit, render)


@router.get("/clusters/{name}/comparisons/{comparison}/report")
@authorize_as(Comparisons.find)
async def download_comparison(visit: VisitorDep, name: str, comparison: str) -> HTMLResponse:
    cluster = await visit.load_cluster(name)
    job = await visit.service.comparisons.find(cluster, comparison)
    return make_download_response(render_comparison_report(cluster, job, None), f"{cluster.name}-answers")


@router.post("/clusters/{name}/comparisons/{comparison}/abort")
@authorize_as(Comparisons.start)
async def abort_comparison(visit: VisitorDep, name: str, comparison: str) -> Response:
    cluster = await visit.load_cluster(name)
    job = await visit.service.comparisons.find(cluster, comparison)
    set_audit_action("operation.abort", project_id=cluster.project_id, cluster_id=cluster.id)
    await visit.service.operations.abort_own_operation(job.id)
    return redirect_after_change(visit, f"/clusters/{cluster.id}/comparisons/{job.id}")
