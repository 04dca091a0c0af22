"""Web UI routes that control started work: the decision on a canary, and the controls of a task or a cluster."""

import uuid
from urllib.parse import urlencode

from fastapi import APIRouter, HTTPException
from starlette.responses import HTMLResponse, RedirectResponse, Response

from shardlift.access.audit import set_audit_action
from shardlift.access.permissions import Permission, authorize_as
from shardlift.backends.composite import CompositeBackend
from shardlift.errors import RefusedError, UsageError
from shardlift.hosts.kinds import get_cluster_type
from shardlift.messages.quoting import command
from shardlift.model import Cluster, Fault, FaultKind, Policy, Task, TaskKind, TaskStatus
from shardlift.model.requests import Control, PolicyChange
from shardlift.server.web.forms import Form
from shardlift.server.web.routes.tasks import load_task_state, render_actions_page
from shardlift.server.web.views.action_menu import MenuAction, find_next_node
from shardlift.server.web.views.buttons import build_button
from shardlift.server.web.views.history import LIMITS
from shardlift.server.web.visitors import Visitor, VisitorDep, redirect_after_change
from shardlift.service.service import Service
from shardlift.service.tasks.approval import RiskyApprovalError
from shardlift.service.tasks.refusals import is_canary_held
from shardlift.simulator import faults
from shardlift.summary import state_loader, summaries
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.data import ActionKind
from shardlift.summary.recovery_options import describe_insufficient_snapshots, describe_point_of_no_return
from shardlift.summary.wording import NOUNS, format_time_phrase, to_sentence

router = APIRouter()

_REJECTION_WAIT_S = 5.0  # a waiting canary polls for the decision every two seconds
_CONTROLS = {Control.PAUSE, Control.RESUME, Control.RETRY, Control.ABORT}
_POLICY_CHANGES = {"remove_gates": PolicyChange(gates={}), "remove_windows": PolicyChange(windows=[])}


@router.get("/tasks/{task_id}/approve")
@authorize_as(Service.approve)
async def confirm_approval(visit: VisitorDep, task_id: str) -> Response:
    """Prompt the user to confirm a canary approval that lacks a fresh snapshot, or a working repository."""
    state, task = await load_task_state(visit, task_id)
    risk = await visit.service.find_approval_risk(task) if state.can_approve else ""
    is_doubted = state.can_approve and task.canary_wait is not None and task.canary_wait.has_approval_risk
    if not (risk or is_doubted or _lacks_snapshot(state, task)):  # a risk that the page still shows may be gone
        return RedirectResponse(f"/tasks/{task.id}", 303)
    return await _render_confirmation(visit, state, task, risk, Form({}))


@router.post("/tasks/{task_id}/do/approve")
@authorize_as(Service.approve)
async def approve(visit: VisitorDep, task_id: str, force: str = "") -> Response:
    """Approve the canary, or show the confirmation page if a required confirmation is missing.

    The request may come from a stale page that did not prompt for it. Only a page that has shown a risk sets `force`.
    """
    (state, task), form = await load_task_state(visit, task_id), Form(visit.form)
    set_audit_action("approve", project_id=task.project_id, cluster_id=task.cluster_id, task_id=task.id)
    is_sure = form["sure"] == "yes"
    if _lacks_snapshot(state, task) and not is_sure:
        risk = await visit.service.find_approval_risk(task)
    else:
        try:
            await visit.service.approve(task.id, force=is_sure and force == "yes")
        except RiskyApprovalError as refusal:
            risk = refusal.risk
        except RefusedError as refusal:
            raise await _make_stale_page_error(visit, task.id) or refusal from None
        else:
            return redirect_after_change(visit, f"/tasks/{task.id}")
    error = UsageError("this approval cannot be undone", field="sure", remedy="select the checkbox to confirm")
    form.add_error(visit, error, "sure")
    return await _render_confirmation(visit, state, task, risk, form)


def _lacks_snapshot(state: ClusterState, task: Task) -> bool:
    """Return whether an upgrade's approval would leave an index without a snapshot."""
    takes_snapshot = task.canary_wait is not None and task.canary_wait.needs_snapshot_for_approval(state.now)
    is_final = task.kind is TaskKind.UPGRADING and state.can_approve
    return is_final and not takes_snapshot and bool(describe_insufficient_snapshots(state.snapshots))


async def _render_confirmation(visit: Visitor, state: ClusterState, task: Task, risk: str, form: Form) -> HTMLResponse:
    """Show the summary's offer to take a snapshot, and the approval. `risk` is why that must be forced."""
    consequence, url = describe_point_of_no_return(state.snapshots, state.now), f"/tasks/{task.id}/do/approve"
    title, label = "Approve the canary", "Yes, although this cannot be undone"
    if risk:
        title, label, url = "Approve the canary anyway", "Yes, I accept this risk", f"{url}?force=yes"
        consequence = f"{to_sentence(risk)} {consequence}"
    elif _lacks_snapshot(state, task):
        title, label = "Approve the canary without a snapshot", "Yes, although this upgrade can never be undone"
    summary = await summaries.summarize_cluster(visit.service, state, may_act=True, may_rebuild=False)
    explanation = "The old version can restore a snapshot that ends before the approval takes effect."
    choices = [
        MenuAction("snapshot", "Take a snapshot first", explanation, action.label, build_button(action).url, post=False)
        for action in summary.actions
        if action.kind is ActionKind.TAKE_SNAPSHOT
    ]
    choices.append(MenuAction("approve", title, consequence, "Approve the canary", url, confirmation_label=label))
    terminal = command("shardlift task approve {}" + " --force" * bool(risk), task.id)
    values = {"menu_actions": choices, "cli_command": terminal, "back_url": f"/tasks/{task.id}"}
    return form.render_page(visit, "actions.html", cluster_state=state, **values)


@router.post("/tasks/{task_id}/do/reject")
@authorize_as(Service.reject)
async def reject(visit: VisitorDep, task_id: str) -> Response:
    task = await visit.load_task(task_id)
    try:
        await visit.service.reject(task.id)
    except RefusedError as error:
        raise await _make_stale_page_error(visit, task.id) or error from None
    return redirect_after_change(visit, f"/tasks/{task.id}/rejection")


@router.post("/tasks/{task_id}/do/fail")
@authorize_as(Service.control)
async def inject_failure(visit: VisitorDep, task_id: str) -> Response:
    task = await visit.load_task(task_id)
    set_audit_action("fail", project_id=task.project_id, cluster_id=task.cluster_id)
    node = await _inject_start_failure(visit.service, task)
    return redirect_after_change(visit, f"/tasks/{task.id}?{urlencode({'fails': node})}")


@router.post("/tasks/{task_id}/do/{action}")
@authorize_as(Service.control)
async def control_task(visit: VisitorDep, task_id: str, action: str) -> Response:
    task = await visit.load_task(task_id)
    here = f"/tasks/{task.id}"
    try:
        refusal = await _apply_control(visit, await visit.service.load_cluster(task.cluster_id), task, action, here)
    except RefusedError as error:
        raise await _make_stale_page_error(visit, task.id) or error from None
    if refusal is None and action == Control.ABORT and task.has_undecided_canary:
        here = f"/tasks/{task.id}/rejection"
    return refusal or redirect_after_change(visit, here)


@router.post("/clusters/{name}/do/{action}")
@authorize_as(Service.control)
async def control_cluster(visit: VisitorDep, name: str, action: str) -> Response:
    cluster = await visit.load_cluster(name)
    here = f"/clusters/{cluster.id}"
    return await _apply_control(visit, cluster, None, action, here) or redirect_after_change(visit, here)


async def _apply_control(
    visit: Visitor, cluster: Cluster, task: Task | None, action: str, back: str
) -> HTMLResponse | None:
    """Apply the control to the task, or else to the cluster. If its confirmation is missing, return the form again."""
    if action not in {*_CONTROLS, *_POLICY_CHANGES}:
        raise HTTPException(404)
    control, form = Control.POLICY if action in _POLICY_CHANGES else Control(action), Form(visit.form)
    set_audit_action(control, project_id=cluster.project_id, cluster_id=cluster.id)
    try:
        if control is Control.ABORT:
            form.require_name_confirmation(cluster.name)
        if control is Control.POLICY:
            form.require_confirmation()
    except UsageError as error:
        form.add_error(visit, error, "confirm", "sure")
        state = await state_loader.load_cluster_state(visit.service, cluster, task)
        return render_actions_page(visit, state, form, back, action)
    await visit.service.control(control, (task or cluster).id, change=_POLICY_CHANGES.get(action))
    return None


@router.get("/tasks/{task_id}/rejection")
@authorize_as(Service.wait_for_task_change)
async def follow_rejection(visit: VisitorDep, task_id: str) -> Response:
    """Wait briefly for the task that reverts the canary, and open it, or else the upgrade.

    The request that rejects does not wait, because its audit record would then follow the end of the upgrade.
    """
    service, task = visit.service, await visit.load_task(task_id)
    deadline_s = service.clock.elapsed_s() + _REJECTION_WAIT_S
    while task.status is TaskStatus.RUNNING and (left_s := deadline_s - service.clock.elapsed_s()) > 0:
        task = await service.wait_for_task_change(task.id, task.revision, left_s)
    has_started = task.rejected and task.status is not TaskStatus.RUNNING
    return redirect_after_change(visit, f"/tasks/{task.rejection_id if has_started else task.id}")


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
async def show_task_rules(visit: VisitorDep, task_id: str) -> HTMLResponse:
    state, task = await load_task_state(visit, task_id)
    return _render_rules(visit, state, task, _fill_rules_form(task.policy))


@router.post("/tasks/{task_id}/rules")
@authorize_as(Service.control)
async def change_task_rules(visit: VisitorDep, task_id: str) -> Response:
    state, task = await load_task_state(visit, task_id)
    return await _change_rules(visit, state, task, task.policy)


@router.get("/clusters/{name}/rules")
@authorize_as(Permission.OPEN_PAGE)
async def show_path_rules(visit: VisitorDep, name: str) -> HTMLResponse:
    state, policy = await _load_path_policy(visit, name)
    return _render_rules(visit, state, None, _fill_rules_form(policy))


@router.post("/clusters/{name}/rules")
@authorize_as(Service.control)
async def change_path_rules(visit: VisitorDep, name: str) -> Response:
    state, policy = await _load_path_policy(visit, name)
    return await _change_rules(visit, state, None, policy)


async def _load_path_policy(visit: Visitor, name: str) -> tuple[ClusterState, Policy]:
    cluster = await visit.load_cluster(name)
    path = await visit.service.upgrade_paths.load_latest(cluster)
    return await state_loader.load_cluster_state(visit.service, cluster), path.policy


def _fill_rules_form(policy: Policy) -> Form:
    limits = {} if policy.gates is None else policy.gates.limits
    return Form(
        {name: f"{limit:g}" for name, limit in limits.items()} | {"window": "; ".join(map(str, policy.windows))}
    )


def _render_rules(visit: Visitor, state: ClusterState, task: Task | None, form: Form) -> HTMLResponse:
    return form.render_page(visit, "task_policy.html", cluster_state=state, task=task, gate_labels=LIMITS)


async def _change_rules(visit: Visitor, state: ClusterState, task: Task | None, policy: Policy) -> Response:
    form, old = Form(visit.form), policy.gates
    kept = {"on_breach": old.on_breach, "wait_timeout_s": old.wait_timeout_s} if old is not None and form.gates else {}
    change = PolicyChange(None, {**form.gates, **kept}, form.windows)
    try:
        await visit.service.control(Control.POLICY, (task or state.cluster).id, change=change)
    except UsageError as error:
        form.add_error(visit, error, "window", *LIMITS)
        return _render_rules(visit, state, task, form)
    return redirect_after_change(visit, f"/tasks/{task.id}" if task else f"/clusters/{state.cluster.id}")
