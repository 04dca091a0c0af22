"""Web UI routes for one task: its status, nodes, history, report and operator actions."""

import uuid
from contextlib import suppress
from functools import partial
from typing import Any
from urllib.parse import urlencode

from fastapi import APIRouter, HTTPException
from starlette.responses import HTMLResponse, RedirectResponse, Response

from shardlift.access.audit import set_audit_action
from shardlift.access.permissions import Permission, authorize_as
from shardlift.backends.composite import CompositeBackend
from shardlift.errors import NotFoundError, RefusedError, ShardliftError, UsageError
from shardlift.hosts.kinds import get_cluster_type
from shardlift.messages.quoting import command
from shardlift.model import Fault, FaultKind, Task, TaskKind, TaskStatus
from shardlift.model.requests import PolicyChange
from shardlift.polling.canary import LOG_LINES, compare_canary
from shardlift.polling.monitor import FRESH_S
from shardlift.server.web.forms import Form
from shardlift.server.web.live import register_live_route, serve_live_page
from shardlift.server.web.rendering import PageContent, make_download_response, render_content, render_full_page
from shardlift.server.web.reports import build_task_context, build_task_report
from shardlift.server.web.views.action_menu import MenuAction, find_next_node, format_cli_equivalent, list_menu_actions
from shardlift.server.web.views.buttons import Button, build_button
from shardlift.server.web.views.cluster import compare_canary_metrics, highlight_log_levels, select_log_excerpt
from shardlift.server.web.views.history import LIMITS
from shardlift.server.web.visitors import Visitor, VisitorDep, redirect_after_change
from shardlift.service.service import Service
from shardlift.service.tasks.control import is_canary_held
from shardlift.simulator import faults
from shardlift.summary import state_loader, summaries
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.data import ActionKind
from shardlift.summary.overview import needs_no_attention
from shardlift.summary.phase import Phase
from shardlift.summary.recovery_options import describe_insufficient_snapshots, describe_point_of_no_return
from shardlift.summary.wording import NOUNS, format_time_phrase

router = APIRouter()

_NEXT_MAX = 20  # maximum number of clusters to query when suggesting the next upgrade
_REJECTION_WAIT_S = 5.0  # a waiting canary polls for the decision every two seconds
_SIMPLE_ACTIONS = {"approve", "reject", "pause", "resume", "retry", "abort"}
_POLICY_CHANGES = {"remove_gates": PolicyChange(gates={}), "remove_windows": PolicyChange(windows=[])}


async def build_card_context(service: Service, state: ClusterState) -> dict[str, Any]:
    """Build the template context for the status card's actions and upgrade path hops.

    The context does not include the card's summary.
    """
    hops = state.path.hops if state.path is not None and len(state.path.hops) > 1 else ()
    return {
        "cluster_state": state,
        "menu_actions": list_menu_actions(state),
        "cli_command": format_cli_equivalent(state),
        "hops": [(hop, state_loader.find_target_image(service, state.cluster, hop.image_id)) for hop in hops],
        "rebuild_plan": await summaries.plan_old_index_rebuild(service, state),
        "group_id": state.path.group_id if state.path is not None and state.path.group_size > 1 else None,
    }


async def _load_task_state(visit: Visitor, task_id: str) -> tuple[ClusterState, Task]:
    task = await visit.load_task(task_id)
    state = await state_loader.load_cluster_state(
        visit.service, await visit.service.load_cluster(task.cluster_id), task
    )
    return state, state.task or task


async def _build_context(visit: Visitor, task_id: str, *, may_act: bool) -> dict[str, Any]:
    """Build the template context shared by the task page and the history page."""
    service = visit.service
    state, task = await _load_task_state(visit, task_id)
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
    state, task = await _load_task_state(visit, task_id)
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
    return render_actions_page(visit, (await _load_task_state(visit, task_id))[0], Form({}), f"/tasks/{task_id}")


@router.get("/tasks/{task_id}/approve")
@authorize_as(Service.approve)
async def confirm_approval(visit: VisitorDep, task_id: str) -> Response:
    """Prompt the user to confirm a canary approval that lacks a fresh snapshot, or a working repository."""
    state, task = await _load_task_state(visit, task_id)
    if not (choices := await _list_confirmation_choices(visit, state, task)):
        return RedirectResponse(f"/tasks/{task.id}", 303)
    return _render_confirmation(visit, state, task, choices, Form({}))


@router.post("/tasks/{task_id}/do/approve")
@authorize_as(Service.approve)
async def approve(visit: VisitorDep, task_id: str) -> Response:
    """Approve the canary, or show the confirmation page if a required confirmation is missing.

    The requirement is checked here too, because the request may come from a stale page that did not prompt for it.
    """
    (state, task), form = await _load_task_state(visit, task_id), Form(visit.form)
    if form["sure"] == "yes" or not (choices := await _list_confirmation_choices(visit, state, task)):
        return await act(visit, task_id, "approve")
    set_audit_action("approve", project_id=task.project_id, cluster_id=task.cluster_id, task_id=task.id)
    error = UsageError("this approval cannot be undone", field="sure", remedy="select the checkbox to confirm")
    form.add_error(visit, error, "sure")
    return _render_confirmation(visit, state, task, choices, form)


async def _list_confirmation_choices(visit: Visitor, state: ClusterState, task: Task) -> list[MenuAction]:
    """Return the summary's offer to take a snapshot, and the approval. Return nothing if that needs no confirmation."""
    if task.kind is not TaskKind.UPGRADING or not state.can_approve:
        return []
    summary = await summaries.summarize_cluster(visit.service, state, may_act=True, may_rebuild=False)
    takes_snapshot = any(row.waits and row.waits.needs_snapshot_for_approval(state.now) for row in task.steps)
    consequence = describe_point_of_no_return(state.snapshots, state.now)
    if describe_insufficient_snapshots(state.snapshots) and not takes_snapshot:
        title, label = "Approve the canary without a snapshot", "Yes, although this upgrade can never be undone"
    elif concern := next((action.confirmation for action in summary.actions if action.confirmation), ""):
        title, label, consequence = "Approve the canary", "Yes, I accept this risk", f"{concern}. {consequence}"
    else:
        return []
    explanation = "The old version can restore a snapshot that ends before the approval takes effect."
    offers = [
        MenuAction("snapshot", "Take a snapshot first", explanation, action.label, build_button(action).url, post=False)
        for action in summary.actions
        if action.kind is ActionKind.TAKE_SNAPSHOT
    ]
    url = f"/tasks/{task.id}/do/approve"
    return [*offers, MenuAction("approve", title, consequence, "Approve the canary", url, confirmation_label=label)]


def _render_confirmation(
    visit: Visitor, state: ClusterState, task: Task, choices: list[MenuAction], form: Form
) -> HTMLResponse:
    values = {"menu_actions": choices, "cli_command": format_cli_equivalent(state), "back_url": f"/tasks/{task.id}"}
    return form.render_page(visit, "actions.html", cluster_state=state, **values)


def render_actions_page(visit: Visitor, state: ClusterState, form: Form, back: str, only: str = "") -> HTMLResponse:
    offered = [action for action in list_menu_actions(state) if only in {"", action.key}]
    terminal = format_cli_equivalent(state, only)
    return form.render_page(
        visit, "actions.html", cluster_state=state, menu_actions=offered, cli_command=terminal, back_url=back
    )


@router.post("/tasks/{task_id}/do/{action}")
@authorize_as(Service.pause)
async def act(visit: VisitorDep, task_id: str, action: str) -> Response:
    service = visit.service
    form = Form(visit.form)
    task = await visit.load_task(task_id)
    set_audit_action(
        "policy" if action in _POLICY_CHANGES else action[:64], project_id=task.project_id, cluster_id=task.cluster_id
    )
    try:
        if action == "abort":
            form.require_name_confirmation((await service.load_cluster(task.cluster_id)).name)
        if action in _POLICY_CHANGES:
            form.require_confirmation()
    except UsageError as error:
        form.add_error(visit, error, "confirm", "sure")
        return render_actions_page(
            visit, (await _load_task_state(visit, task_id))[0], form, f"/tasks/{task.id}", action
        )
    if action in _POLICY_CHANGES:
        await service.set_policy(task.id, _POLICY_CHANGES[action])
    elif action in _SIMPLE_ACTIONS:
        try:
            await getattr(service, action)(task.id)
        except RefusedError as error:
            raise await _make_stale_page_error(visit, task.id) or error from None
        if action == "reject" or (action == "abort" and task.has_undecided_canary):
            return redirect_after_change(visit, f"/tasks/{await _wait_for_rejection_task(service, task.id)}")
    elif action == "fail":
        return redirect_after_change(
            visit, f"/tasks/{task.id}?{urlencode({'fails': await _inject_start_failure(service, task)})}"
        )
    else:
        raise HTTPException(404)
    return redirect_after_change(visit, f"/tasks/{task.id}")


async def _wait_for_rejection_task(service: Service, task_id: str) -> str:
    """Wait for the task that reverts the canary to start, and return its ID.

    If the wait times out, return the ID of the upgrade task instead.
    """
    task = await service.load_task(task_id)
    deadline_s = service.clock.elapsed_s() + _REJECTION_WAIT_S
    while task.status is TaskStatus.RUNNING and (left_s := deadline_s - service.clock.elapsed_s()) > 0:
        task = await service.wait_for_task_change(task_id, task.revision, left_s)
    return task.rejection_id if task.rejected and task.status is not TaskStatus.RUNNING else task_id


async def _make_stale_page_error(visit: Visitor, task_id: str) -> RefusedError | None:
    """Build the error for an action on a task that ended after the user loaded the page.

    The message explains how the task ended. Returns None if the task is still running, or its canary is held.
    """
    task = await visit.load_task(task_id)
    now = visit.service.clock.now()
    noun = NOUNS[task.kind]
    at = task.ended_at or now
    if is_canary_held(await visit.service.load_cluster(task.cluster_id), task):
        return None
    if task.aborting:
        records = await summaries.load_task_audit_records(visit.service, task)
        by = next(
            (record for record in reversed(records) if record.action in {"abort", "reject"} and record.accepted), None
        )
        message = (
            f"this {noun} was aborted by {by.actor if by else 'someone'} {format_time_phrase(by.at if by else at, now)}"
        )
    elif task.status is not TaskStatus.RUNNING:
        message = (
            f"this {noun} {'finished' if task.status is TaskStatus.SUCCESS else 'failed'} {format_time_phrase(at, now)}"
        )
    else:
        return None
    return RefusedError(message, remedy="nothing was changed. Go back to see its current status")


async def _inject_start_failure(service: Service, task: Task) -> str:
    """Make the next node of a simulated cluster fail to start, and return its name."""
    cluster = await service.load_cluster(task.cluster_id)
    node = find_next_node(task)
    if get_cluster_type(cluster.driver).real or not isinstance(service.backend, CompositeBackend) or node is None:
        raise UsageError("a failure can only be injected into a simulated node, before the task reaches it")
    set_audit_action("fault.add", subject=node)
    fault = Fault(uuid.uuid4().hex[:8], FaultKind.NO_START, service.clock.now(), node=node, times=1)
    faults.add_fault(service.backend.simulated.get(cluster.id), fault)
    return node


@router.get("/tasks/{task_id}/rules")
@authorize_as(Permission.OPEN_PAGE)
async def show_rules(visit: VisitorDep, task_id: str) -> HTMLResponse:
    state, task = await _load_task_state(visit, task_id)
    limits = {} if task.policy.gates is None else task.policy.gates.limits
    values = {name: f"{limit:g}" for name, limit in limits.items()} | {
        "window": "; ".join(map(str, task.policy.windows))
    }
    return Form(values).render_page(visit, "task_policy.html", cluster_state=state, task=task, gate_labels=LIMITS)


@router.post("/tasks/{task_id}/rules")
@authorize_as(Service.set_policy)
async def change_rules(visit: VisitorDep, task_id: str) -> Response:
    (state, task), form = await _load_task_state(visit, task_id), Form(visit.form)
    old = task.policy.gates
    kept = {"on_breach": old.on_breach, "wait_timeout_s": old.wait_timeout_s} if old is not None and form.gates else {}
    try:
        await visit.service.set_policy(task.id, PolicyChange(None, {**form.gates, **kept}, form.windows))
    except UsageError as error:
        form.add_error(visit, error, "window", *LIMITS)
        return form.render_page(visit, "task_policy.html", cluster_state=state, task=task, gate_labels=LIMITS)
    return redirect_after_change(visit, f"/tasks/{task.id}")
