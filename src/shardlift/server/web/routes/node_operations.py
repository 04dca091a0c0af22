"""Web UI routes for restarts, node replacements and zone changes.

For each operation, the user fills in a form, runs a check, and then starts the task.
"""

import hmac
from collections.abc import Mapping
from dataclasses import replace
from enum import StrEnum
from typing import Any
from urllib.parse import urlencode

from fastapi import APIRouter
from starlette.responses import RedirectResponse, Response

from shardlift.access.permissions import Permission, authorize_as
from shardlift.admission.checks.task_history import estimate_node_duration_s
from shardlift.errors import ShardliftError, UsageError
from shardlift.hosts.protocol import Driver, MachineDriver, Provisioner
from shardlift.model import Cluster
from shardlift.model.requests import MigrateRequest, Move, ReplaceRequest, RestartRequest
from shardlift.planning.estimates.initial_estimate import estimate_batch_durations_s
from shardlift.server.http_server import URL_MAX_BYTES
from shardlift.server.web.forms import POLICY_CHECKBOXES, Form
from shardlift.server.web.rendering import PageContent, render_content, render_full_page
from shardlift.server.web.routes.operations import start_task
from shardlift.server.web.slow_pages import serve_check_page
from shardlift.server.web.views.nodes import build_plan_chart
from shardlift.server.web.visitors import Visitor, VisitorDep
from shardlift.service.permissions import authorize_request_values
from shardlift.service.service import Service
from shardlift.summary import check_loader, check_summary, state_loader

router = APIRouter()

_FIELDS = ("node", "zone", "target", "host", "dead", *POLICY_CHECKBOXES, "window", "unrehearsed", "ignore_rules")
_FIELD_ALIASES = {"value": "node", "source_az": "zone", "target_az": "target"}


class NodeOperation(StrEnum):
    RESTART = "restart"
    REPLACE = "replace"
    MOVE = "move"


def _build_request(visit: Visitor, cluster: Cluster, kind: NodeOperation, form: Form) -> Move:
    by_hand = not isinstance(visit.service.backend.get_cluster_driver(cluster), Driver)
    policy = replace(form.parse_policy(POLICY_CHECKBOXES if kind is NodeOperation.RESTART else ()), by_hand=by_hand)
    if kind is NodeOperation.RESTART:
        return RestartRequest(
            cluster.id,
            "node" if form["node"] else "role",
            form["node"] or "all",
            policy,
            ignore_rules=form.ignored_rules,
        )
    if kind is NodeOperation.MOVE:
        return MigrateRequest(cluster.id, form["zone"], form["target"], policy=policy)
    return ReplaceRequest(cluster.id, form["node"], form["dead"] != "yes", host=form["host"], policy=policy)


def _serialize_form_values(form: Form) -> str:
    """Join the form's values into one string, used to verify that a task matches the plan that the user saw."""
    return "|".join(form[name] for name in _FIELDS)


def _sign_form_values(visit: Visitor, form: Form) -> str:
    """Return an HMAC that proves that this session submitted the form's values.

    This prevents cross-site request forgery: otherwise, a link on another site could make the server contact a host.
    """
    return hmac.digest(visit.csrf.encode(), _serialize_form_values(form).encode(), "sha256")[:16].hex()


def _build_plan_url(visit: Visitor, cluster: Cluster, kind: NodeOperation, form: Form) -> str:
    chosen = {**{name: form[name] for name in _FIELDS if form[name]}, "seal": _sign_form_values(visit, form)}
    return f"/clusters/{cluster.id}/nodes/{kind}?{urlencode(chosen)}"


async def _render_form(
    visit: Visitor, cluster: Cluster, kind: NodeOperation, form: Form, *, check: bool
) -> PageContent:
    service = visit.service
    hosts = visit.service.backend.get_cluster_driver(cluster)
    state = await state_loader.load_cluster_state(service, cluster)
    values: Mapping[str, Any] = {"summary": None}
    try:
        if check and not form.errors:
            request = _build_request(visit, cluster, kind, form)
            report = await service.check_move(request)
            node_s = await estimate_node_duration_s(service.store, cluster)
            values = {
                "summary": await check_loader.summarize_move_check(service, cluster, request, report),
                "warnings": check_summary.list_other_warnings(cluster, report.findings),
                "chart": None
                if report.plan is None
                else build_plan_chart(report.plan, estimate_batch_durations_s(report.plan, node_s)),
                "moving_nodes": [node for node in report.plan.nodes if node.to_zone] if report.plan else [],
                "has_estimate": node_s is not None,
            }
    except ShardliftError as error:
        form.add_error(visit, error, *_FIELDS, **_FIELD_ALIASES)
    return render_content(
        "node_operation.html",
        **values,
        cluster_state=state,
        kind=kind,
        form=form,
        planned=_serialize_form_values(form),
        can_reboot=isinstance(hosts, MachineDriver) or not isinstance(hosts, Driver),
        can_rehearse=hosts.inspects,
        may_ignore=visit.has_permission(Permission.IGNORE_RULES),
        has_hosts=not isinstance(hosts, Provisioner),
        project=await visit.load_project_name(cluster),
    )


@router.get("/clusters/{name}/nodes/{kind}")
@authorize_as(Permission.OPEN_PAGE)
async def ask_for_work(visit: VisitorDep, name: str, kind: NodeOperation, seal: str = "") -> Response:
    """Show the form for a node operation, along with the plan if the user has requested a check.

    This route uses GET so that the browser's back button can return to the plan.
    """
    cluster = await visit.load_cluster(name)
    form = Form(visit.request.query_params)
    check = hmac.compare_digest(seal.encode(), _sign_form_values(visit, form).encode())
    title = f"Plan for {cluster.name}" if check else cluster.name
    return await serve_check_page(
        visit, cluster, title, form, lambda: _render_form(visit, cluster, kind, form, check=check)
    )


@router.post("/clusters/{name}/nodes/{kind}/checks")
@authorize_as(Service.check_move)
async def check_work(visit: VisitorDep, name: str, kind: NodeOperation) -> Response:
    cluster = await visit.load_cluster(name)
    form = Form(visit.form)
    url = _build_plan_url(visit, cluster, kind, form)
    try:
        authorize_request_values(visit.service.spare_hosts, cluster, _build_request(visit, cluster, kind, form))
    except ShardliftError as error:
        form.add_error(visit, error, *_FIELDS, **_FIELD_ALIASES)
    refused = bool(form.errors or form.problem)
    if not refused and len(url) <= URL_MAX_BYTES:
        return RedirectResponse(url, 303)
    content = await _render_form(visit, cluster, kind, form, check=not refused)
    return render_full_page(visit, content, status=form.status)


@router.post("/clusters/{name}/nodes/{kind}")
@authorize_as(Service.start_move)
async def begin_work(visit: VisitorDep, name: str, kind: NodeOperation) -> Response:
    cluster = await visit.load_cluster(name)
    form = Form(visit.form)
    try:
        request = _build_request(visit, cluster, kind, form)
        authorize_request_values(visit.service.spare_hosts, cluster, request)  # the task may start after the response
        if form.values.get("planned") != _serialize_form_values(form):
            raise UsageError("your choices no longer match the plan", remedy="review the new plan, then start")
        if isinstance(request, RestartRequest):  # only now, because a plan changes nothing on the hosts
            request = replace(request, rehearse=form["unrehearsed"] != "yes")
        back_url = _build_plan_url(visit, cluster, kind, form)
        return await start_task(
            visit, cluster, back_url, lambda: visit.service.start_move(request, visit.user.project_id)
        )
    except ShardliftError as error:
        form.add_error(visit, error, *_FIELDS, **_FIELD_ALIASES)
    content = await _render_form(visit, cluster, kind, form, check=True)
    return render_full_page(visit, content, status=form.status)
