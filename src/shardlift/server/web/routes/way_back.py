"""Web UI routes for rolling back or finalizing an upgrade, each with a page that explains the consequences."""

from __future__ import annotations

from functools import partial

from fastapi import APIRouter
from starlette.responses import HTMLResponse, Response

from shardlift.access.audit import note
from shardlift.access.rights import serves
from shardlift.errors import ShardliftError
from shardlift.model import Task
from shardlift.server.web.forms import Form
from shardlift.server.web.render import page, shown
from shardlift.server.web.routes.jobs import start_task
from shardlift.server.web.visitors import Visit, Visitor, done
from shardlift.service.tasks.way_back import WayBack
from shardlift.summary.kept_files import losses
from shardlift.summary.logins import remind_of_logins
from shardlift.text.readable import release_name

router = APIRouter()


@router.get("/tasks/{task_id}/rollback")
@serves(WayBack.rollback)
async def ask_to_roll_back(visit: Visit, task_id: str) -> HTMLResponse:
    return await _question(visit, await visit.task(task_id), "rollback", Form({}))


@router.post("/tasks/{task_id}/rollback")
@serves(WayBack.rollback)
async def roll_back(visit: Visit, task_id: str) -> Response:
    task, form = await visit.task(task_id), Form(visit.form)
    note("rollback", project_id=task.project_id, cluster_id=task.cluster_id)
    try:
        cluster = await visit.service.cluster(task.cluster_id)
        form.require_name(cluster.name)
        start = partial(visit.service.way_back.rollback, task, rehearse=form["unrehearsed"] != "yes")
        return await start_task(visit, cluster, f"/tasks/{task.id}/rollback", start)
    except ShardliftError as error:
        form.refuse(visit, error, "confirm")
        return await _question(visit, task, "rollback", form)


@router.get("/tasks/{task_id}/finalize")
@serves(WayBack.finalize)
async def ask_to_finalize(visit: Visit, task_id: str) -> HTMLResponse:
    return await _question(visit, await visit.task(task_id), "finalize", Form({}))


@router.post("/tasks/{task_id}/finalize")
@serves(WayBack.finalize)
async def finalize(visit: Visit, task_id: str) -> Response:
    task, form = await visit.task(task_id), Form(visit.form)
    try:
        left = (await visit.service.way_back.finalize(task)).left
    except ShardliftError as error:
        form.refuse(visit, error)
        return await _question(visit, task, "finalize", form)
    if left:
        cluster = await visit.service.cluster(task.cluster_id)
        return page(visit, shown("way_back.html", cluster=cluster, project=await visit.project_of(cluster), left=left))
    return done(visit, f"/clusters/{task.cluster_id}")


async def _question(visit: Visitor, task: Task, what: str, form: Form) -> HTMLResponse:
    """Render the confirmation page. Raises RefusedError, with the reason, if there is no rollback data."""
    kept, cluster = await visit.service.way_back.kept_of(task), await visit.service.cluster(task.cluster_id)
    return form.render_page(
        visit,
        "way_back.html",
        cluster=cluster,
        project=await visit.project_of(cluster),
        left=(),
        what=what,
        over_ssh=visit.service.backend.hosts(cluster).inspects,
        kept=kept,
        old=release_name(kept.release),
        logins=remind_of_logins(await visit.task(kept.task_id), "first"),
        losses=losses(kept, visit.service.clock.now()),
    )
