"""Web UI routes for the cluster list and the wall display."""

from functools import partial
from urllib.parse import urlencode

from fastapi import APIRouter
from starlette.responses import Response

from shardlift.access.permissions import Permission, authorize_as
from shardlift.model import Task
from shardlift.server.web.live import register_live_route, serve_live_page
from shardlift.server.web.rendering import PageContent, render_content
from shardlift.server.web.routes.onboarding import render_add_cluster_page
from shardlift.server.web.views.nodes import build_task_chart
from shardlift.server.web.views.overview import FILTERS, build_overview
from shardlift.server.web.visitors import Visitor, VisitorDep
from shardlift.summary import state_loader, summaries
from shardlift.summary.data import SummaryState
from shardlift.summary.facts import describe_client_impact
from shardlift.summary.phase import Phase

router = APIRouter()

_LIST_PARAMS = ("search", "filter", "sort", "group", "page")


@register_live_route(router, "/", "/overview")
@authorize_as(Permission.SEE)
async def show_overview(visit: VisitorDep) -> Response:
    if (
        visit.request.scope["path"] == "/"
        and not (await visit.service.list_clusters(visit.user.project_id, limit=1)).total
    ):
        return render_add_cluster_page(visit)
    query = {name: value for name in _LIST_PARAMS if (value := visit.request.query_params.get(name, ""))}

    def build_link(**changed: object) -> str:
        params = {name: value for name, value in {**query, "page": "", **changed}.items() if value}
        return f"/?{urlencode(params)}".removesuffix("?")

    async def render() -> PageContent:
        states = await state_loader.load_project_states(visit.service, visit.user.project_id)
        projects = await visit.load_project_names()
        view = build_overview(states, query, may_act=visit.can_run_tasks, projects=projects)
        return render_content(
            "overview.html",
            view=view,
            query=query,
            link=build_link,
            list_releases=partial(state_loader.list_reachable_releases, visit.service),
            filters=FILTERS,
            may_act=visit.can_run_tasks,
            projects=projects,
        )

    return await serve_live_page(visit, render, "/overview")


@register_live_route(router, "/wall")
@authorize_as(Permission.SEE)
async def show_wall(visit: VisitorDep) -> Response:
    return await serve_live_page(visit, lambda: _render_wall_display(visit, None))


@register_live_route(router, "/tasks/{task_id}/wall")
@authorize_as(Permission.SEE)
async def show_wall_of_task(visit: VisitorDep, task_id: str) -> Response:
    async def render() -> PageContent:
        return await _render_wall_display(visit, await visit.load_task(task_id))

    return await serve_live_page(visit, render)


async def _render_wall_display(visit: Visitor, task: Task | None) -> PageContent:
    """Render the wall display for a task.

    If `task` is None, the most urgent task is shown. The cluster overview is shown instead if the most urgent problem
    is on a cluster that has no task.
    """
    service = visit.service
    projects = await visit.load_project_names()
    view = build_overview(
        await state_loader.load_project_states(service, visit.user.project_id), {"group": "none"}, may_act=False
    )
    troubled = [row for row in view.rows if row.cluster_state.state is SummaryState.TROUBLE]
    active = (row for row in troubled[:1] or view.rows if row.completed_count is not None)
    task = task or next((row.cluster_state.task for row in active if row.cluster_state.phase is not Phase.WINDOW), None)
    if task is None:
        now = service.clock.now()
        return render_content("wall.html", view=view, filters=FILTERS, cluster_state=None, now=now, projects=projects)
    state = await state_loader.load_cluster_state(service, await service.load_cluster(task.cluster_id), task)
    assert state.task is not None, "the state was loaded with a task"
    others = [row.cluster_state.cluster.name for row in troubled if row.cluster_state.cluster.id != task.cluster_id]
    summary = await summaries.summarize_task_or_upgrade_path(service, state, may_act=False)
    return render_content(
        "wall.html",
        cluster_state=state,
        now=state.now,
        summary=summary,
        client_impact=describe_client_impact(state),
        chart=build_task_chart(state, state.task, squares=True),
        problem_clusters=others,
        projects=projects,
    )
