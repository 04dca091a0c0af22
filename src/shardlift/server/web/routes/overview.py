"""Web UI routes for the cluster list and the wall display."""

from __future__ import annotations

from urllib.parse import urlencode

from fastapi import APIRouter
from starlette.responses import Response

from shardlift.access.rights import Right, serves
from shardlift.model import Task
from shardlift.server.web.live import live_page, live_route
from shardlift.server.web.render import Shown, shown
from shardlift.server.web.routes.adding import first_visit
from shardlift.server.web.views.nodes import picture
from shardlift.server.web.views.overview import FILTERS, overview
from shardlift.server.web.visitors import Visit, Visitor
from shardlift.summary import standings, summaries
from shardlift.summary.data import State
from shardlift.summary.facts import users
from shardlift.summary.phase import Phase

router = APIRouter()

_OF_LIST = ("search", "filter", "sort", "group", "page")


@live_route(router, "/", "/overview")
@serves(Right.SEE)
async def show_overview(visit: Visit) -> Response:
    if (
        visit.request.scope["path"] == "/"
        and not (await visit.service.clusters(visit.person.project_id, limit=1)).total
    ):
        return first_visit(visit)
    query = {name: value for name in _OF_LIST if (value := visit.request.query_params.get(name, ""))}

    def link(**changed: object) -> str:
        kept = {name: value for name, value in {**query, "page": "", **changed}.items() if value}
        return f"/?{urlencode(kept)}".removesuffix("?")

    async def render() -> Shown:
        everything, projects = await standings.of_all(visit.service, visit.person.project_id), await visit.projects()
        found = overview(everything, query, may_act=visit.acts, projects=projects)
        return shown(
            "overview.html", view=found, query=query, link=link, filters=FILTERS, may_act=visit.acts, projects=projects
        )

    return await live_page(visit, render, "/overview")


@live_route(router, "/wall")
@serves(Right.SEE)
async def show_wall(visit: Visit) -> Response:
    return await live_page(visit, lambda: _wall(visit, None))


@live_route(router, "/tasks/{task_id}/wall")
@serves(Right.SEE)
async def show_wall_of_task(visit: Visit, task_id: str) -> Response:
    async def render() -> Shown:
        return await _wall(visit, await visit.task(task_id))

    return await live_page(visit, render)


async def _wall(visit: Visitor, task: Task | None) -> Shown:
    """Render the wall display for a task.

    By default, show the most urgent task, or the overview if a cluster without a task has a more urgent problem.
    """
    service, projects = visit.service, await visit.projects()
    view = overview(await standings.of_all(service, visit.person.project_id), {"group": "none"}, may_act=False)
    troubled = [row for row in view.rows if row.standing.state is State.TROUBLE]
    in_work = (row for row in troubled[:1] or view.rows if row.done is not None)
    task = task or next((row.standing.task for row in in_work if row.standing.phase is not Phase.WINDOW), None)
    if task is None:
        now = service.clock.now()
        return shown("wall.html", view=view, filters=FILTERS, standing=None, now=now, projects=projects)
    standing = await standings.of_cluster(service, await service.cluster(task.cluster_id), task)
    assert standing.task is not None, "it has got one"
    others = [row.standing.cluster.name for row in troubled if row.standing.cluster.id != task.cluster_id]
    summary = await summaries.of_work(service, standing, may_act=False)
    return shown(
        "wall.html", standing=standing, now=standing.now, summary=summary,
        users=users(standing), picture=picture(standing, standing.task, squares=True), others=others,
        projects=projects,
    )  # fmt: skip
