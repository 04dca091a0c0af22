"""Web UI routes for starting and viewing comparisons. No page shows document or query values."""

from __future__ import annotations

from fastapi import APIRouter
from starlette.responses import HTMLResponse, Response

from shardlift.access.audit import note
from shardlift.access.rights import Right, serves
from shardlift.errors import ShardliftError, wrong_value
from shardlift.model import Cluster
from shardlift.model.values import WrongValueError, listed
from shardlift.model.values.numbers import duration
from shardlift.server.web.forms import Form
from shardlift.server.web.live import live_page, live_route
from shardlift.server.web.render import Shown, download
from shardlift.server.web.reports import comparison_page, comparison_report
from shardlift.server.web.visitors import Visit, Visitor, done
from shardlift.service.tasks.comparisons import CompareRequest, Comparisons
from shardlift.summary import standings

router = APIRouter()


@router.get("/clusters/{name}/compare")
@serves(Comparisons.begin)
async def ask_to_compare(visit: Visit, name: str) -> HTMLResponse:
    return await _form(visit, await visit.cluster(name), Form({"image": visit.request.query_params.get("image", "")}))


@router.post("/clusters/{name}/compare")
@serves(Comparisons.begin)
async def compare(visit: Visit, name: str) -> Response:
    cluster, form = await visit.cluster(name), Form(visit.form)
    try:
        queries = form.values["queries"] if form["queries"] else None
        request = CompareRequest(form["image"], listed(form["indices"]), form["on"], _seconds(form["listen"]), queries)
        job = await visit.service.comparisons.begin(cluster, request)
    except ShardliftError as error:
        form.refuse(visit, error, "image", "indices", "on", "listen", "queries")
        return await _form(visit, cluster, form)
    return done(visit, f"/clusters/{cluster.id}/comparisons/{job.id}")


def _seconds(typed: str) -> float | None:
    try:
        return duration(typed) if typed else None
    except WrongValueError as error:
        raise wrong_value(error, "listen", typed) from None


async def _form(visit: Visitor, cluster: Cluster, form: Form) -> HTMLResponse:
    return form.render_page(
        visit,
        "compare.html",
        cluster=cluster,
        project=await visit.project_of(cluster),
        releases=[(image, hops) for image, hops in standings.releases_for(visit.service, cluster) if hops == 1],
        earlier=await visit.service.comparisons.latest(cluster, 5),
        now=visit.service.clock.now(),
    )


@live_route(router, "/clusters/{name}/comparisons/{comparison}")
@serves(Comparisons.find)
async def show_comparison(visit: Visit, name: str, comparison: str) -> Response:
    cluster, service, may_act = await visit.cluster(name), visit.service, visit.may(Right.COMPARE)
    project = await visit.project_of(cluster)

    async def render() -> Shown:
        job = await service.comparisons.find(cluster, comparison)
        return comparison_page(cluster, job, None, may_act=may_act, project=project, report=False)

    return await live_page(visit, render)


@router.get("/clusters/{name}/comparisons/{comparison}/report")
@serves(Comparisons.find)
async def download_comparison(visit: Visit, name: str, comparison: str) -> HTMLResponse:
    cluster = await visit.cluster(name)
    job = await visit.service.comparisons.find(cluster, comparison)
    return download(comparison_report(cluster, job, None), f"{cluster.name}-answers")


@router.post("/clusters/{name}/comparisons/{comparison}/abort")
@serves(Comparisons.begin)
async def abort_comparison(visit: Visit, name: str, comparison: str) -> Response:
    cluster = await visit.cluster(name)
    job = await visit.service.comparisons.find(cluster, comparison)
    note("operation.abort", project_id=cluster.project_id, cluster_id=cluster.id)
    await visit.service.operations.abort_own(job.id)
    return done(visit, f"/clusters/{cluster.id}/comparisons/{job.id}")
