"""Web UI routes for one task: its status, nodes, history, report and operator actions."""

from __future__ import annotations

import uuid
from contextlib import suppress
from functools import partial
from typing import Any
from urllib.parse import urlencode

from fastapi import APIRouter, HTTPException
from starlette.responses import HTMLResponse, RedirectResponse, Response

from shardlift.access.audit import note
from shardlift.access.rights import Right, serves
from shardlift.errors import NotFoundError, RefusedError, ShardliftError, UsageError
from shardlift.hosts.kinds import kind_of
from shardlift.model import Fault, FaultKind, Task, TaskKind, TaskStatus
from shardlift.model.requests import PolicyChange
from shardlift.server.backends import Backends
from shardlift.server.web.forms import Form
from shardlift.server.web.live import live_page, live_route
from shardlift.server.web.render import Shown, download, page, shown
from shardlift.server.web.reports import account, report_of
from shardlift.server.web.views.buttons import Button
from shardlift.server.web.views.choices import Choice, choices, in_a_terminal, next_node
from shardlift.server.web.views.cluster import compared, marked, worth_reading
from shardlift.server.web.views.history import LIMITS
from shardlift.server.web.visitors import Visit, Visitor, done
from shardlift.service.service import Service
from shardlift.simulator import faults
from shardlift.summary import standings, summaries
from shardlift.summary.of_all import needs_nothing
from shardlift.summary.phase import Phase
from shardlift.summary.standing import Standing
from shardlift.summary.way_back import describe_point_of_no_return, describe_snapshot_gap
from shardlift.summary.wording import NOUNS, at_time
from shardlift.text.printed import command
from shardlift.watching.canary import LOG_LINES, compare
from shardlift.watching.monitor import FRESH_S

router = APIRouter()

_NEXT_MAX = 20  # maximum number of clusters to query when suggesting the next upgrade
_TURN_S = 5.0  # a waiting canary polls for the decision every two seconds
_PLAIN = {"approve", "reject", "pause", "resume", "retry", "abort"}
_CHANGES = {"remove_gates": PolicyChange(gates={}), "remove_windows": PolicyChange(windows=[])}


async def work_values(service: Service, standing: Standing) -> dict[str, Any]:
    """Build the status card's template context, apart from the summary: actions and upgrade path hops."""
    hops = standing.path.hops if standing.path is not None and len(standing.path.hops) > 1 else ()
    return {
        "standing": standing,
        "choices": choices(standing),
        "terminal": in_a_terminal(standing),
        "hops": [(hop, standings.image_of(service, standing.cluster, hop.image_id)) for hop in hops],
        "old": await summaries.old_indices(service, standing),
    }


async def _standing(visit: Visitor, task_id: str) -> tuple[Standing, Task]:
    task = await visit.task(task_id)
    standing = await standings.of_cluster(visit.service, await visit.service.cluster(task.cluster_id), task)
    return standing, standing.task or task


async def _values(visit: Visitor, task_id: str, *, may_act: bool) -> dict[str, Any]:
    """Build the template context shared by the task page and the history page."""
    service = visit.service
    standing, task = await _standing(visit, task_id)
    may_rebuild = may_act and visit.may(Right.REBUILD_INDICES)
    told = await account(service, standing, task, may_act=may_act, may_rebuild=may_rebuild)
    return await work_values(service, standing) | told


@live_route(router, "/tasks/{task_id}")
@serves(Right.SEE)
async def show_task(visit: Visit, task_id: str, fails: str = "") -> Response:
    """Show the task page. `fails` is the simulated node into which the user has just injected a failure."""

    async def render() -> Shown:
        values = await _values(visit, task_id, may_act=visit.acts)
        standing: Standing = values["standing"]
        links = await _next_links(visit, standing) if standing.phase in {Phase.DONE, Phase.STOPPED} else []
        approval = await _approval(visit, standing) if standing.phase is Phase.APPROVAL else None
        coming = not standing.is_idle and standing.failure is None and fails not in standing.done
        values["fails"] = fails if coming and fails in values["task"].total else ""
        values["project"] = await visit.project_of(standing.cluster)
        return shown("task.html", **values, approval=approval, links=links)

    return await live_page(visit, render)


async def _next_links(visit: Visitor, standing: Standing) -> list[Button]:
    """Return the links for a finished task: its report and the suggested next step."""
    task, path, target = standing.task, standing.path, standing.target
    assert task is not None, "it has ended"
    buttons = [Button("Download the report", f"/tasks/{task.id}/report")]
    hop = path.number_of(task.id) if path is not None else None
    if (other := standing.undone_by or standing.undone) is not None:
        goes_on = other.plan.undoes is not None and other.status is not TaskStatus.SUCCESS
        buttons.append(Button(f"Open the {NOUNS[other.kind]}", f"/tasks/{other.id}", main=goes_on))
    elif path is not None and hop is not None and hop < path.begun:
        buttons.append(Button(f"Open hop {hop + 1} of {len(path.hops)}", f"/tasks/{path.hops[hop].task_id}", main=True))
    elif standing.phase is Phase.DONE and standing.trouble is not None:
        buttons.append(Button("Show the problem", f"/clusters/{task.cluster_id}", main=True))
    elif (
        standing.phase is Phase.DONE
        and task.kind is TaskKind.UPGRADING
        and target
        and not standing.superseded
        and visit.acts
    ):
        before = {node.from_version for node in task.plan.nodes}
        others = (await visit.service.clusters(task.project_id)).items
        alike = [
            one for one in others if one.engine is target.engine and str(one.version) in before - {str(target.version)}
        ]
        free = [one for one in alike if one.busy_with is None and one.id != task.cluster_id]
        found = await standings.of_clusters(visit.service, sorted(free, key=lambda one: one.name)[:_NEXT_MAX])
        if well := [one.cluster for one in found if needs_nothing(one) and one.phase is not Phase.STOPPED]:
            url = f"/clusters/{well[0].id}/upgrade?{urlencode({'image': target.reference})}"
            buttons.append(Button(f"Next: {well[0].name}", url, main=True))
    return buttons


async def _approval(visit: Visitor, standing: Standing) -> dict[str, Any]:
    """Collect the metrics and log lines that an operator needs to approve or reject the canary."""
    service, cluster, task = visit.service, standing.cluster, standing.task
    assert task is not None, "it waits"
    node = cluster.node(next(one.name for one in task.plan.nodes if one.canary))
    ask = partial(compare, service.backend, cluster, node.name)
    found = await service.monitor.kept(("canary", task.id), ask, FRESH_S)
    log = found.logs.get(node.name, ()) if found is not None and visit.acts else ()
    login = "" if kind_of(cluster.driver).created else " --user NAME"
    return {
        "node": node,
        "rows": list(compared(standing, node.name, found)),
        "log": worth_reading(log),
        "search": command(f"curl{login} {{}}", f"{node.url}/_search?size=1"),
        "real": kind_of(cluster.driver).real,
    }


@router.get("/tasks/{task_id}/history")
@serves(Right.SEE)
async def show_history(visit: Visit, task_id: str) -> HTMLResponse:
    return page(visit, shown("history.html", **await _values(visit, task_id, may_act=False), report=False))


@router.get("/tasks/{task_id}/report")
@serves(Right.SEE)
async def download_report(visit: Visit, task_id: str) -> HTMLResponse:
    report = await report_of(visit.service, await visit.task(task_id))
    return download(report.html, report.name)


@router.get("/tasks/{task_id}/nodes/{number}")
@serves(Right.SEE)
async def show_node(visit: Visit, task_id: str, number: int) -> HTMLResponse:
    """Show the sub-steps of the node at this position in the plan. Operators also see the tail of its log."""
    standing, task = await _standing(visit, task_id)
    if not 1 <= number <= len(task.total):
        raise NotFoundError(f"this task has no node {number}", remedy=f"choose 1 to {len(task.total)}")
    name, log = task.total[number - 1], tuple[str, ...]()
    if visit.acts:
        with suppress(ShardliftError, KeyError):
            log = await visit.service.backend.hosts(standing.cluster).log_tail(standing.cluster.node(name), LOG_LINES)
    return page(visit, shown("node.html", standing=standing, task=task, name=name, log=marked(log), marked=marked))


@router.get("/tasks/{task_id}/more")
@serves(Right.OPEN_PAGE)
async def show_choices(visit: Visit, task_id: str) -> HTMLResponse:
    """Show the action menu as a separate page.

    Without JavaScript, the task page would reload while the user is typing.
    """
    return choices_page(visit, (await _standing(visit, task_id))[0], Form({}), f"/tasks/{task_id}")


@router.get("/tasks/{task_id}/approve")
@serves(Service.approve)
async def confirm_approval(visit: Visit, task_id: str) -> Response:
    """Prompt for confirmation before an approval that cannot be undone from a snapshot."""
    standing, task = await _standing(visit, task_id)
    if not _needs_confirmation(standing):
        return RedirectResponse(f"/tasks/{task.id}", 303)
    return _render_confirmation(visit, standing, task, Form({}))


@router.post("/tasks/{task_id}/do/approve")
@serves(Service.approve)
async def approve(visit: Visit, task_id: str) -> Response:
    """Approve the canary, enforcing the confirmation even if a stale page did not prompt for it."""
    (standing, task), form = await _standing(visit, task_id), Form(visit.form)
    if form["sure"] == "yes" or not _needs_confirmation(standing):
        return await act(visit, task_id, "approve")
    note("approve", project_id=task.project_id, cluster_id=task.cluster_id, task_id=task.id)
    error = UsageError("this approval cannot be undone", field="sure", remedy="select the checkbox to confirm")
    form.refuse(visit, error, "sure")
    return _render_confirmation(visit, standing, task, form)


def _needs_confirmation(standing: Standing) -> bool:
    is_upgrade = standing.task is not None and standing.task.kind is TaskKind.UPGRADING
    return is_upgrade and standing.phase is Phase.APPROVAL and bool(describe_snapshot_gap(standing.snapshots))


def _render_confirmation(visit: Visitor, standing: Standing, task: Task, form: Form) -> HTMLResponse:
    choice = Choice(
        "approve",
        "Approve the canary without a snapshot",
        describe_point_of_no_return(standing.snapshots, standing.now),
        "Approve the canary",
        f"/tasks/{task.id}/do/approve",
        sure="Yes, although this upgrade can never be undone",
    )
    values = {"choices": [choice], "terminal": in_a_terminal(standing), "back": f"/tasks/{task.id}"}
    return form.render_page(visit, "more.html", standing=standing, **values)


def choices_page(visit: Visitor, standing: Standing, form: Form, back: str, only: str = "") -> HTMLResponse:
    offered = [one for one in choices(standing) if only in {"", one.key}]
    terminal = in_a_terminal(standing, only)
    return form.render_page(visit, "more.html", standing=standing, choices=offered, terminal=terminal, back=back)


@router.post("/tasks/{task_id}/do/{action}")
@serves(Service.pause)
async def act(visit: Visit, task_id: str, action: str) -> Response:
    service, form, task = visit.service, Form(visit.form), await visit.task(task_id)
    note("policy" if action in _CHANGES else action[:64], project_id=task.project_id, cluster_id=task.cluster_id)
    try:
        if action == "abort":
            form.require_name((await service.cluster(task.cluster_id)).name)
        if action in _CHANGES:
            form.require_sure()
    except UsageError as error:
        form.refuse(visit, error, "confirm", "sure")
        return choices_page(visit, (await _standing(visit, task_id))[0], form, f"/tasks/{task.id}", action)
    if action in _CHANGES:
        await service.set_policy(task.id, _CHANGES[action])
    elif action in _PLAIN:
        try:
            await getattr(service, action)(task.id)
        except RefusedError as error:
            raise await _too_late(visit, task.id) or error from None
        if action == "reject":
            return done(visit, f"/tasks/{await _rejection(service, task.id)}")
    elif action == "fail":
        return done(visit, f"/tasks/{task.id}?{urlencode({'fails': await _let_fail(service, task)})}")
    else:
        raise HTTPException(404)
    return done(visit, f"/tasks/{task.id}")


async def _rejection(service: Service, task_id: str) -> str:
    """Return the ID of the task that reverts the canary, or the upgrade's ID if it does not start in time."""
    task, until_s = await service.task(task_id), service.clock.elapsed_s() + _TURN_S
    while task.rejected and task.status is TaskStatus.RUNNING and (left_s := until_s - service.clock.elapsed_s()) > 0:
        task = await service.wait_task(task_id, task.revision, left_s)
    return task.rejection_id if task.rejected and task.status is not TaskStatus.RUNNING else task_id


async def _too_late(visit: Visitor, task_id: str) -> RefusedError | None:
    """Return an error explaining how the task ended since the page was loaded, or None if it is still running."""
    task, now = await visit.task(task_id), visit.service.clock.now()
    noun, at = NOUNS[task.kind], task.ended_at or now
    if task.aborting:
        records = await summaries.records_of(visit.service, task)
        by = next((one for one in reversed(records) if one.action in {"abort", "reject"} and one.accepted), None)
        said = f"this {noun} was aborted by {by.who if by else 'someone'} {at_time(by.at if by else at, now)}"
    elif task.status is not TaskStatus.RUNNING:
        said = f"this {noun} {'finished' if task.status is TaskStatus.SUCCESS else 'failed'} {at_time(at, now)}"
    else:
        return None
    return RefusedError(said, remedy="nothing was changed. Go back to see its current status")


async def _let_fail(service: Service, task: Task) -> str:
    """Make the next node of a simulated cluster fail to start, and return its name."""
    cluster, node = await service.cluster(task.cluster_id), next_node(task)
    if kind_of(cluster.driver).real or not isinstance(service.backend, Backends) or node is None:
        raise UsageError("a failure can only be injected into a simulated node, before the task reaches it")
    note("fault.add", subject=node)
    fault = Fault(uuid.uuid4().hex[:8], FaultKind.NO_START, service.clock.now(), node=node, times=1)
    faults.add(service.backend.simulated.get(cluster.id), fault)
    return node


@router.get("/tasks/{task_id}/rules")
@serves(Right.OPEN_PAGE)
async def show_rules(visit: Visit, task_id: str) -> HTMLResponse:
    standing, task = await _standing(visit, task_id)
    limits = {} if task.policy.gates is None else task.policy.gates.limits
    values = {name: f"{limit:g}" for name, limit in limits.items()} | {
        "window": "; ".join(map(str, task.policy.windows))
    }
    return Form(values).render_page(visit, "rules.html", standing=standing, task=task, limits=LIMITS)


@router.post("/tasks/{task_id}/rules")
@serves(Service.set_policy)
async def change_rules(visit: Visit, task_id: str) -> Response:
    (standing, task), form = await _standing(visit, task_id), Form(visit.form)
    old = task.policy.gates
    kept = {"on_breach": old.on_breach, "wait_timeout_s": old.wait_timeout_s} if old is not None and form.gates else {}
    try:
        await visit.service.set_policy(task.id, PolicyChange(None, {**form.gates, **kept}, form.windows))
    except UsageError as error:
        form.refuse(visit, error, "window", *LIMITS)
        return form.render_page(visit, "rules.html", standing=standing, task=task, limits=LIMITS)
    return done(visit, f"/tasks/{task.id}")
