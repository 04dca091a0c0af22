"""Web UI routes for index rebuilds: the old indices of a cluster, and the page of each stored rebuild."""

from collections.abc import Mapping
from typing import Any
from urllib.parse import urlencode

from fastapi import APIRouter
from starlette.responses import HTMLResponse, RedirectResponse, Response

from shardlift.access.audit import set_audit_action
from shardlift.access.permissions import Permission, authorize_as
from shardlift.errors import RefusedError, ShardliftError
from shardlift.model import Cluster, Image
from shardlift.model.job import Job, JobKind, JobStatus
from shardlift.model.requests import Control
from shardlift.server.web.forms import Form
from shardlift.server.web.live import register_live_route, serve_live_page
from shardlift.server.web.rendering import PageContent, render_content
from shardlift.server.web.views.buttons import Button
from shardlift.server.web.visitors import Visitor, VisitorDep, redirect_after_change
from shardlift.service.service import Service
from shardlift.service.tasks.rebuilds import Rebuilds
from shardlift.summary import state_loader, summaries
from shardlift.summary.cluster_state import ClusterState

router = APIRouter()

_OPTION_FIELDS = ("system_indices", "no_snapshot", "repository")


@router.get("/clusters/{name}/rebuild")
@authorize_as(Permission.OPEN_PAGE)
async def plan_rebuilds(visit: VisitorDep, name: str, image: str = "") -> Response:
    """Show the old indices and those that have been rebuilt, or else the rebuild that is running."""
    cluster = await visit.load_cluster(name)
    for job in await visit.service.rebuilds.list_for_cluster(cluster):
        if job.status is JobStatus.RUNNING and job.rebuilds:
            return RedirectResponse(_get_url(job), 303)
    return await _render_old_indices(visit, cluster, image)


def _get_url(job: Job) -> str:
    """Return the page that shows a job's rebuilds. For those of an upgrade path, that is the page of the upgrade."""
    if job.kind is JobKind.REINDEX:
        return f"/clusters/{job.cluster_id}/rebuilds/{job.id}"
    has_ended = job.task_id and job.status is not JobStatus.RUNNING
    return f"/tasks/{job.task_id}" if has_ended else f"/clusters/{job.cluster_id}"


async def _render_old_indices(
    visit: Visitor, cluster: Cluster, image: str, refusal: RefusedError | None = None
) -> HTMLResponse:
    service = visit.service
    plan = None
    offered = state_loader.list_reachable_releases(service, cluster)
    form = Form({"image": image or (offered[0][0].reference if offered else "")})
    if refusal is not None:
        form.add_error(visit, refusal)
    try:
        if form["image"]:
            target = service.backend.get_target_image(cluster, form["image"])
            given = visit.request.query_params
            form.values = {"image": target.reference} | {key: given[key] for key in _OPTION_FIELDS if given.get(key)}
            plan = await service.reindexing.plan(cluster, target, **_parse_options(given))
    except ShardliftError as error:
        form.add_error(visit, error, "image")
    return form.render_page(
        visit,
        "old_indices.html",
        cluster=cluster,
        releases=offered,
        plan=plan,
        earlier=[(job, _get_url(job)) for job in await service.rebuilds.list_for_cluster(cluster) if job.results],
        may_rebuild=visit.has_permission(Permission.REBUILD_INDICES),
        now=service.clock.now(),
    )


def _parse_options(given: Mapping[str, str]) -> dict[str, Any]:
    system_indices, no_snapshot, repository = (given.get(key, "") for key in _OPTION_FIELDS)
    return {"system_indices": system_indices == "yes", "snapshot": no_snapshot != "yes", "repository": repository}


@router.post("/clusters/{name}/rebuild")
@authorize_as(Permission.OPEN_PAGE)  # operators can see the form, but the service denies them
async def rebuild(visit: VisitorDep, name: str, image: str = "") -> Response:
    cluster = await visit.load_cluster(name)
    target = visit.service.backend.get_target_image(cluster, image)
    # Set the action first, so that a denial is audited with it too.
    set_audit_action("cluster.reindex", project_id=cluster.project_id, cluster_id=cluster.id, subject=target.reference)
    options = _parse_options(visit.request.query_params)
    try:
        started = await visit.service.reindexing.start(
            cluster, target, **options, confirmed_indices=Form(visit.form).confirmed_indices
        )
    except RefusedError as error:
        return await _render_old_indices(visit, cluster, image, error)
    return redirect_after_change(visit, _get_url(await visit.service.rebuilds.load(cluster, started.id)))


@register_live_route(router, "/clusters/{name}/rebuilds/{rebuild_id}")
@authorize_as(Rebuilds.load)
async def show_rebuild(visit: VisitorDep, name: str, rebuild_id: str) -> Response:
    """Show a rebuild from the database, so that every server can show it, also after a restart."""
    service = visit.service

    async def render() -> PageContent:
        cluster = await visit.load_cluster(name)
        job = await service.rebuilds.load(cluster, rebuild_id)
        state = await state_loader.load_cluster_state(service, cluster)
        target = state_loader.find_target_image(service, cluster, job.request.image) if job.request.image else None
        return render_content(
            "rebuild.html",
            cluster=cluster,
            job=job,
            summary=await summaries.summarize_rebuild(service, state, job, may_act=visit.can_run_tasks),
            links=_list_next_steps(state, job, target) if visit.can_run_tasks else (),
            may_act=visit.can_run_tasks,
        )

    return await serve_live_page(visit, render)


def _list_next_steps(state: ClusterState, job: Job, target: Image | None) -> list[Button]:
    if job.status is JobStatus.RUNNING:
        return []
    url, query = f"/clusters/{job.cluster_id}", urlencode({"image": target.reference if target else ""})
    is_latest = state.rebuild is not None and state.rebuild.id == job.id
    if is_latest and job.status is not JobStatus.SUCCESS:
        return [Button("Show the remaining indices", f"{url}/rebuild?{query}", main=True)]
    if is_latest and state.is_idle:
        return [Button("Plan the upgrade", f"{url}/upgrade?{query}", main=True)]
    return [Button("Open the cluster", url, main=True)]


@router.post("/clusters/{name}/rebuild/stop")
@authorize_as(Service.control)
async def stop_rebuild(visit: VisitorDep, name: str) -> Response:
    job = await visit.service.rebuilds.load_running(await visit.load_cluster(name))
    await visit.service.control(Control.ABORT, job.id)
    return redirect_after_change(visit, _get_url(job))
