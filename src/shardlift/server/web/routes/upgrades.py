"""Web UI routes for checking, planning and starting an upgrade."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any
from urllib.parse import parse_qsl, urlencode

from fastapi import APIRouter
from starlette.responses import HTMLResponse, RedirectResponse, Response

from shardlift.access.permissions import Permission, authorize_as
from shardlift.admission.checks.reports import HopReport
from shardlift.admission.checks.task_history import estimate_node_duration_s
from shardlift.errors import ShardliftError, UsageError
from shardlift.hosts.kinds import get_cluster_type
from shardlift.hosts.protocol import Driver, Provisioner
from shardlift.model import Cluster, Strategy, Task
from shardlift.model.policy import POLICY_OPTIONS
from shardlift.model.requests import RULE_FLAGS, UpgradeRequest
from shardlift.planning.estimates.initial_estimate import estimate_batch_durations_s
from shardlift.server.http_server import URL_MAX_BYTES
from shardlift.server.web.forms import POLICY_CHECKBOXES, Form
from shardlift.server.web.rendering import (
    PageContent,
    make_download_response,
    render_content,
    render_full_page,
    render_standalone_html,
)
from shardlift.server.web.routes.operations import start_task
from shardlift.server.web.slow_pages import serve_check_page
from shardlift.server.web.views.history import LIMITS, STRATEGIES, describe_planned_options
from shardlift.server.web.views.nodes import build_plan_chart
from shardlift.server.web.visitors import Visitor, VisitorDep, redirect_after_change
from shardlift.service.permissions import authorize_check
from shardlift.service.service import Service
from shardlift.service.tasks.upgrades import Upgrades
from shardlift.summary import check_loader, check_summary, state_loader
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.phase import Phase

router = APIRouter()

_FLAGS = (*RULE_FLAGS, "reindex", "system_indices")  # checkboxes named after request fields
_POLICY_FLAGS = tuple(name for name in POLICY_CHECKBOXES if not POLICY_OPTIONS[name].is_restart_only)
# `chosen` marks a submitted form, in which a missing checkbox means no.
FIELDS = (
    "image", "chosen", *_POLICY_FLAGS, "window", *LIMITS, "strategy", "batch_size", *_FLAGS, "unrehearsed",
    "ignore_rules", "no_snapshot", "repository",
)  # fmt: skip
_BATCH_MAX = 1000


def build_upgrade_form(cluster: Cluster, given: Mapping[str, str]) -> Form:
    """Build the upgrade form from the user's input.

    As in the API, the canary is enabled by default for adopted clusters. Choosing a full-cluster restart clears the
    canary checkbox, because there is no way to tell whether the user selected it or just left the default.
    """
    values = {name: given[name] for name in FIELDS if given.get(name)}
    defaults = (
        {"canary": "yes"} if get_cluster_type(cluster.driver).has_canary_by_default and "chosen" not in values else {}
    )
    values = {**defaults, **values, "chosen": "yes"}
    if values.get("downtime") == "yes":
        values.pop("canary", None)
    return Form(values)


def parse_upgrade_form(service: Service, cluster: Cluster, form: Form) -> UpgradeRequest:
    """Convert a submitted form to an upgrade request. Raises UsageError."""
    try:
        strategy = Strategy(form["strategy"] or cluster.strategy)
    except ValueError:
        remedy = f"choose one of {', '.join(Strategy)}"
        raise UsageError(f"unknown strategy {form['strategy']!r}", field="strategy", remedy=remedy) from None
    batch = form["batch_size"] or "1"
    if not (batch.isdecimal() and len(batch) <= len(str(_BATCH_MAX)) and 1 <= int(batch) <= _BATCH_MAX):
        raise UsageError(
            f"{batch!r} is not a valid number of nodes", field="batch_size", remedy=f"enter 1 to {_BATCH_MAX}"
        )
    by_hand = not isinstance(service.backend.get_cluster_driver(cluster), Driver)
    downtime = form["downtime"] == "yes"
    flags: dict[str, Any] = {name: form[name] == "yes" for name in _FLAGS}
    return UpgradeRequest(
        cluster.id,
        form["image"],
        None if downtime and strategy is cluster.strategy else strategy,  # the form always sends a strategy
        **flags,
        snapshot=False if form["no_snapshot"] == "yes" else None,
        repository=form["repository"],
        batch_size=int(batch),
        ignore_rules=form.ignored_rules,
        policy=replace(form.parse_policy(_POLICY_FLAGS), by_hand=by_hand),
        rehearse=False if form["unrehearsed"] == "yes" else None,
    )


async def _build_check_context(visit: Visitor, state: ClusterState, form: Form) -> dict[str, Any]:
    """Check the upgrade specified in the form, and return the template context for its page and report."""
    service = visit.service
    cluster = state.cluster
    hosts = service.backend.get_cluster_driver(cluster)
    offered = state_loader.list_reachable_releases(service, cluster)
    unfinished = state.target if state.phase in {Phase.STOPPED, Phase.FAILED} else None
    default = (
        unfinished
        if unfinished and unfinished.reference in {image.reference for image, _ in offered}
        else state.newer_image
    )
    form.values = {"image": (default or offered[0][0]).reference if offered else "", **form.values}
    hops: tuple[HopReport, ...] = ()
    if form["image"] and not form.errors and (state.is_idle or state.phase is Phase.FAILED):
        authorize_check(service.backend, cluster)  # takes precedence over form errors
        try:
            hops = (await service.upgrades.check(parse_upgrade_form(service, cluster, form))).hops
        except ShardliftError as error:
            form.add_error(visit, error, *FIELDS)
    strategies = {
        strategy: labels
        for strategy, labels in STRATEGIES.items()
        if strategy is not Strategy.SURGE or isinstance(hosts, Provisioner)
    }
    values = {
        "cluster_state": state,
        "form": form,
        "releases": offered,
        "hops": hops,
        "may_act": visit.can_run_tasks,
        "may_rebuild": visit.has_permission(Permission.REBUILD_INDICES),
        "may_ignore": visit.has_permission(Permission.IGNORE_RULES),
        "may_compare": visit.has_permission(Permission.COMPARE),
        "gate_labels": LIMITS,
        "project": await visit.load_project_name(cluster),
    }
    values["has_flags"] = any(form[name] for name in RULE_FLAGS)
    values |= {"strategies": strategies, "over_ssh": hosts.inspects, "by_hand": not isinstance(hosts, Driver)}
    if not hops:
        return values
    target = hops[-1].hop.image
    node_s = await estimate_node_duration_s(service.store, cluster)
    if any(image.id == target.id for image, _ in offered):
        form.values = {**form.values, "image": target.reference}
    findings = [finding for hop in hops for finding in hop.check.findings]
    plan = hops[0].check.plan
    checks = [hop.check for hop in hops]
    return values | {
        "summary": await check_loader.summarize_upgrade_check(service, cluster, checks),
        "repository": checks[0].repository,
        "ready": not any(hop.blocking for hop in hops),
        "warnings": check_summary.list_other_warnings(cluster, findings),
        "chart": None if plan is None else build_plan_chart(plan, estimate_batch_durations_s(plan, node_s)),
        "old_indices": list(dict.fromkeys(name for hop in hops for name in hop.hop.rebuild)),
        "has_estimate": node_s is not None,
        "query": urlencode(form.values),
        "task_options": list(describe_planned_options(plan, parse_upgrade_form(service, cluster, form).policy)),
    }


async def _render_check(visit: Visitor, cluster: Cluster, form: Form) -> PageContent:
    state = await state_loader.load_cluster_state(visit.service, cluster)
    return render_content("check.html", **await _build_check_context(visit, state, form), report=False)


@router.get("/clusters/{name}/upgrade")
@authorize_as(Service.check)
async def plan_upgrade(visit: VisitorDep, name: str) -> Response:
    """Check an upgrade, by default to the latest release, and show its plan. All options are in the URL."""
    cluster = await visit.load_cluster(name)
    form = build_upgrade_form(cluster, visit.request.query_params)
    title = f"Upgrade {cluster.name}"
    return await serve_check_page(visit, cluster, title, form, lambda: _render_check(visit, cluster, form))


@router.post("/clusters/{name}/upgrade/plan")
@authorize_as(Service.check)
async def update_plan(visit: VisitorDep, name: str) -> Response:
    cluster = await visit.load_cluster(name)
    form = build_upgrade_form(cluster, visit.form)
    if len(url := _build_plan_url(cluster, form)) <= URL_MAX_BYTES:
        return RedirectResponse(url, 303)
    return render_full_page(visit, await _render_check(visit, cluster, form), status=form.status)


def _build_plan_url(cluster: Cluster, form: Form) -> str:
    return f"/clusters/{cluster.id}/upgrade?{urlencode(form.values)}"


@router.get("/clusters/{name}/upgrade/report")
@authorize_as(Service.check)
async def download_plan(visit: VisitorDep, name: str) -> HTMLResponse:
    state = await state_loader.load_cluster_state(visit.service, await visit.load_cluster(name))
    values = await _build_check_context(visit, state, build_upgrade_form(state.cluster, visit.request.query_params))
    content = render_content("check.html", **values | {"may_act": False}, report=True)
    return make_download_response(render_standalone_html(content), f"{state.cluster.name}-plan")


@router.get("/clusters/{name}/upgrade/commands")
@authorize_as(Upgrades.build_runbook)
async def show_commands(visit: VisitorDep, name: str) -> HTMLResponse:
    cluster = await visit.load_cluster(name)
    form = build_upgrade_form(cluster, visit.request.query_params)
    request = parse_upgrade_form(visit.service, cluster, form)
    actions = await visit.service.upgrades.build_runbook(request)
    values = {"actions": actions, "back_url": _build_plan_url(cluster, form)}
    return render_full_page(visit, render_content("commands.html", cluster=cluster, **values))


@router.post("/clusters/{name}/upgrade")
@authorize_as(Upgrades.start)
async def begin_upgrade(visit: VisitorDep, name: str) -> Response:
    """Start the upgrade specified in the form.

    If the options are not those of the plan that the user saw, show the new plan instead.
    """
    service = visit.service
    cluster = await visit.load_cluster(name)
    form = build_upgrade_form(cluster, visit.form)
    try:
        request = parse_upgrade_form(service, cluster, form)
        planned = dict(parse_qsl(visit.form["planned"])) if "planned" in visit.form else visit.form
        if parse_upgrade_form(service, cluster, build_upgrade_form(cluster, planned)) != request:
            raise UsageError("your choices no longer match the plan", remedy="review the new plan, then start")
        request = replace(request, confirmed_indices=Form(visit.form).confirmed_indices if request.reindex else None)
        # The job prepares the hosts itself, so the response is quick unless the request ignores the rehearsal's rule.
        if (await service.upgrades.resolve(request, visit.user.project_id)).old_indices:
            await service.upgrades.start(request, visit.user.project_id)
            return redirect_after_change(visit, f"/clusters/{cluster.id}")

        async def start() -> Task:
            task = (await service.upgrades.start(request, visit.user.project_id)).task
            assert task is not None, "only a rebuild precedes the first task"
            return task

        return await start_task(visit, cluster, _build_plan_url(cluster, form), start)
    except ShardliftError as error:
        form.add_error(visit, error, *FIELDS)
    return render_full_page(visit, await _render_check(visit, await visit.load_cluster(name), form), status=form.status)
