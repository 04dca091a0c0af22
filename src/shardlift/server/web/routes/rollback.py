"""Web UI routes for rolling back or finalizing an upgrade, each with a page that explains the consequences."""

from functools import partial

from fastapi import APIRouter
from starlette.responses import HTMLResponse, Response

from shardlift.access.audit import set_audit_action
from shardlift.access.permissions import authorize_as
from shardlift.errors import ShardliftError
from shardlift.messages.formatting import format_release
from shardlift.model import Task
from shardlift.server.web.forms import Form
from shardlift.server.web.rendering import render_content, render_full_page
from shardlift.server.web.routes.operations import start_task
from shardlift.server.web.visitors import Visitor, VisitorDep, redirect_after_change
from shardlift.service.tasks.rollback import RollbackService
from shardlift.summary.logins import format_login_test_reminder
from shardlift.summary.rollback_data import describe_rollback_losses
from shardlift.summary.summaries import describe_last_way_back

router = APIRouter()


@router.get("/tasks/{task_id}/rollback")
@authorize_as(RollbackService.rollback)
async def ask_to_roll_back(visit: VisitorDep, task_id: str) -> HTMLResponse:
    return await _render_confirmation(visit, await visit.load_task(task_id), "rollback", Form({}))


@router.post("/tasks/{task_id}/rollback")
@authorize_as(RollbackService.rollback)
async def roll_back(visit: VisitorDep, task_id: str) -> Response:
    task = await visit.load_task(task_id)
    form = Form(visit.form)
    set_audit_action("rollback", project_id=task.project_id, cluster_id=task.cluster_id)
    try:
        cluster = await visit.service.load_cluster(task.cluster_id)
        form.require_name_confirmation(cluster.name)
        start = partial(visit.service.rollbacks.rollback, task, rehearse=form["unrehearsed"] != "yes")
        return await start_task(visit, cluster, f"/tasks/{task.id}/rollback", start)
    except ShardliftError as error:
        form.add_error(visit, error, "confirm")
        return await _render_confirmation(visit, task, "rollback", form)


@router.get("/tasks/{task_id}/finalize")
@authorize_as(RollbackService.finalize)
async def ask_to_finalize(visit: VisitorDep, task_id: str) -> HTMLResponse:
    return await _render_confirmation(visit, await visit.load_task(task_id), "finalize", Form({}))


@router.post("/tasks/{task_id}/finalize")
@authorize_as(RollbackService.finalize)
async def finalize(visit: VisitorDep, task_id: str) -> Response:
    task = await visit.load_task(task_id)
    form = Form(visit.form)
    try:
        leftovers = (await visit.service.rollbacks.finalize(task)).host_errors
    except ShardliftError as error:
        form.add_error(visit, error)
        return await _render_confirmation(visit, task, "finalize", form)
    if leftovers:
        cluster = await visit.service.load_cluster(task.cluster_id)
        return render_full_page(
            visit,
            render_content(
                "rollback_data.html",
                cluster=cluster,
                project=await visit.load_project_name(cluster),
                leftovers=leftovers,
            ),
        )
    return redirect_after_change(visit, f"/clusters/{task.cluster_id}")


async def _render_confirmation(visit: Visitor, task: Task, action: str, form: Form) -> HTMLResponse:
    """Render the confirmation page. Raises RefusedError, with the reason, if there is no rollback data."""
    rollback_data = await visit.service.rollbacks.load_rollback_data(task)
    cluster = await visit.service.load_cluster(task.cluster_id)
    upgrade = await visit.load_task(rollback_data.task_id)
    return form.render_page(
        visit,
        "rollback_data.html",
        cluster=cluster,
        project=await visit.load_project_name(cluster),
        leftovers=(),
        action=action,
        over_ssh=visit.service.backend.get_cluster_driver(cluster).inspects,
        rollback_data=rollback_data,
        old_release=format_release(rollback_data.release),
        login_reminder=format_login_test_reminder(upgrade, "first"),
        last_way_back=await describe_last_way_back(visit.service, upgrade) if action == "finalize" else "",
        losses=describe_rollback_losses(rollback_data, visit.service.clock.now()),
    )
