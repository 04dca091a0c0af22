"""Web UI routes for one task: its status, nodes, history, report and menu."""

from contextlib import suppress
from functools import partial
from typing import Any
from urllib.parse import urlencode

from fastapi import APIRouter
from starlette.responses import HTMLResponse, Response

from shardlift.access.permissions import Permission, authorize_as
from shardlift.errors import NotFoundError, ShardliftError
from shardlift.hosts.kinds import get_cluster_type
from shardlift.messages.quoting import command
from shardlift.model import Task, TaskKind, TaskStatus
from shardlift.polling.canary import LOG_LINES, compare_canary
from shardlift.polling.monitor import FRESH_S
from shardlift.server.web.forms import Form
from shardlift.server.web.live import register_live_route, serve_live_page
from shardlift.server.web.rendering import PageContent, make_download_response, render_content, render_full_page
from shardlift.server.web.reports import build_task_context, build_task_report
from shardlift.server.web.views.action_menu import format_cli_equivalent, list_menu_actions
from shardlift.server.web.views.buttons import Button
from shardlift.server.web.views.cluster import compare_canary_metrics, highlight_log_levels, select_log_excerpt
from shardlift.server.web.views.hops import load_hop_rows
from shardlift.server.web.visitors import Visitor, VisitorDep
from shardlift.service.service import Service
from shardlift.summary import state_loader, summaries
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.overview import needs_no_attention
from shardlift.summary.phase import Phase
from shardlift.summary.wording import NOUNS

router = APIRouter()

_NEXT_MAX = 20  # maximum number of clusters to query when suggesting the next upgrade


async def build_card_context(service: Service, state: ClusterState) -> dict[str, Any]:
    """Build the template context for the status card's actions and upgrade path hops.

    The context does not include the card's summary.
    """
    return {
        "cluster_state": state,
        "menu_actions": list_menu_actions(state),
        "cli_command": format_cli_equivalent(state),
        "hops": await load_hop_rows(service, state),
        "rebuild_plan": await summaries.plan_old_index_rebuild(service, state),
        "group_id": state.path.group_id if state.path is not None and state.path.group_size > 1 else None,
    }


async def load_task_state(visit: Visitor, task_id: str) -> tuple[ClusterState, Task]:
    task = await visit.load_task(task_id)
    state = await state_loader.load_cluster_state(
        visit.service, await visit.service.load_cluster(task.cluster_id), task
    )
    return state, state.task or task


async def _build_context(visit: Visitor, task_id: str, *, may_act: bool) -> dict[str, Any]:
    """Build the template context shared by the task page and the history page."""
    service = visit.service
    state, task = await load_task_state(visit, task_id)
    may_rebuild = may_act and visit.has_permission(Permission.REBUILD_INDICES)
    context = await build_task_context(service, state, task, may_act=may_act, may_rebuild=may_rebuild)
    return await build_card_context(service, state) | context


@register_live_route(router, "/tasks/{task_id}")
@authorize_as(Permission.SEE)
async def show_task(visit: VisitorDep, task_id: str, fails: str = "") -> Response:
    """Show the task page. `fails` is the simulated node into which the user has just injected a failure."""

    async def render() -> PageContent:
        values = await _build_context(visit, task_id, may_act=visit.can_run_tasks)
        state: ClusterState = values["cluster_state"]
        links = await _build_follow_up_links(visit, state) if state.phase in {Phase.DONE, Phase.STOPPED} else []
        if state.canary_problem is not None and state.waiting_canary and visit.can_run_tasks:
            number = values["task"].total.index(state.waiting_canary) + 1
            links = [Button("Show the canary's log", f"/tasks/{task_id}/nodes/{number}")]
        approval = await _build_approval_context(visit, state) if state.phase is Phase.APPROVAL else None
        pending = not state.is_idle and state.failure is None and fails not in state.finished_nodes
        values["failing_node"] = fails if pending and fails in values["task"].total else ""
        values["project"] = await visit.load_project_name(state.cluster)
        return render_content("task.html", **values, approval=approval, links=links)

    return await serve_live_page(visit, render)


async def _build_follow_up_links(visit: Visitor, state: ClusterState) -> list[Button]:
    """Return the links for a finished task: its report and the suggested next step."""
    task = state.task
    path = state.path
    target = state.target
    assert task is not None, "only called for a finished task"
    buttons = [Button("Download the report", f"/tasks/{task.id}/report")]
    hop = path.find_hop_number(task.id) if path is not None else None
    if (other := state.undone_by or state.undone_upgrade) is not None:
        unfinished = other.plan.undoes is not None and other.status is not TaskStatus.SUCCESS
        buttons.append(Button(f"Open the {NOUNS[other.kind]}", f"/tasks/{other.id}", main=unfinished))
    elif path is not None and hop is not None and hop < path.begun:
        buttons.append(Button(f"Open hop {hop + 1} of {len(path.hops)}", f"/tasks/{path.hops[hop].task_id}", main=True))
    elif state.phase is Phase.DONE and state.problem is not None:
        buttons.append(Button("Show the problem", f"/clusters/{task.cluster_id}", main=True))
    elif (
        state.phase is Phase.DONE
        and task.kind is TaskKind.UPGRADING
        and target
        and not state.superseded
        and visit.can_run_tasks
    ):
        before = {node.from_version for node in task.plan.nodes}
        others = (await visit.service.list_clusters(task.project_id)).items
        similar = [
            peer
            for peer in others
            if peer.engine is target.engine and str(peer.version) in before - {str(target.version)}
        ]
        idle = [peer for peer in similar if peer.busy_with is None and peer.id != task.cluster_id]
        cluster_states = await state_loader.load_cluster_states(
            visit.service, sorted(idle, key=lambda peer: peer.name)[:_NEXT_MAX]
        )
        if healthy := [
            cluster_state.cluster
            for cluster_state in cluster_states
            if needs_no_attention(cluster_state) and cluster_state.phase is not Phase.STOPPED
        ]:
            url = f"/clusters/{healthy[0].id}/upgrade?{urlencode({'image': target.reference})}"
            buttons.append(Button(f"Next: {healthy[0].name}", url, main=True))
    return buttons


async def _build_approval_context(visit: Visitor, state: ClusterState) -> dict[str, Any]:
    """Collect the metrics and log lines that an operator needs to approve or reject the canary."""
    service = visit.service
    cluster = state.cluster
    task = state.task
    assert task is not None, "only called for a task that is waiting for approval"
    node = cluster.get_node(next(node_plan.name for node_plan in task.plan.nodes if node_plan.canary))
    fetch = partial(compare_canary, service.backend, cluster, node.name)
    comparison = await service.monitor.fetch_cached(("canary", task.id), fetch, FRESH_S)
    log = comparison.logs.get(node.name, ()) if comparison is not None and visit.can_run_tasks else ()
    user_option = "" if get_cluster_type(cluster.driver).is_provisioned else " --user NAME"
    return {
        "node": node,
        "rows": list(compare_canary_metrics(state, node.name, comparison)),
        "log": select_log_excerpt(log),
        "search": command(f"curl{user_option} {{}}", f"{node.url}/_search?size=1"),
        "real": get_cluster_type(cluster.driver).real,
    }


@router.get("/tasks/{task_id}/history")
@authorize_as(Permission.SEE)
async def show_history(visit: VisitorDep, task_id: str) -> HTMLResponse:
    return render_full_page(
        visit, render_content("history.html", **await _build_context(visit, task_id, may_act=False), report=False)
    )


@router.get("/tasks/{task_id}/report")
@authorize_as(Permission.SEE)
async def download_report(visit: VisitorDep, task_id: str) -> HTMLResponse:
    report = await build_task_report(visit.service, await visit.load_task(task_id))
    return make_download_response(report.html, report.name)


@router.get("/tasks/{task_id}/nodes/{number}")
@authorize_as(Permission.SEE)
async def show_node(visit: VisitorDep, task_id: str, number: int) -> HTMLResponse:
    """Show the sub-steps of the node at this position in the plan. Operators also see the tail of its log."""
    state, task = await load_task_state(visit, task_id)
    if not 1 <= number <= len(task.total):
        raise NotFoundError(f"this task has no node {number}", remedy=f"choose 1 to {len(task.total)}")
    name = task.total[number - 1]
    log = tuple[str, ...]()
    if visit.can_run_tasks:
        with suppress(ShardliftError, KeyError):
            log = await visit.service.backend.get_cluster_driver(state.cluster).read_log_tail(
                state.cluster.get_node(name), LOG_LINES
            )
    return render_full_page(
        visit,
        render_content(
            "node.html",
            cluster_state=state,
            task=task,
            name=name,
            log=highlight_log_levels(log),
            highlight_levels=highlight_log_levels,
        ),
    )


@router.get("/tasks/{task_id}/more")
@authorize_as(Permission.OPEN_PAGE)
async def show_choices(visit: VisitorDep, task_id: str) -> HTMLResponse:
    """Show the action menu as a separate page.

    In browsers without JavaScript, the task page reloads periodically, which would interrupt a user who is typing in
    the menu.
    """
    return render_actions_page(visit, (await load_task_state(visit, task_id))[0], Form({}), f"/tasks/{task_id}")


def render_actions_page(visit: Visitor, state: ClusterState, form: Form, back: str, only: str = "") -> HTMLResponse:
    offered = [action for action in list_menu_actions(state) if only in {"", action.key}]
    terminal = format_cli_equivalent(state, only)
    return form.render_page(
        visit, "actions.html", cluster_state=state, menu_actions=offered, cli_command=terminal, back_url=back
    )
