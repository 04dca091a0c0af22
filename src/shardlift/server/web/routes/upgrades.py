"""Web UI routes for checking, planning and starting an upgrade."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any
from urllib.parse import urlencode

from fastapi import APIRouter
from starlette.responses import HTMLResponse, RedirectResponse, Response

from shardlift.access.rights import Right, serves
from shardlift.errors import ShardliftError, UsageError
from shardlift.hosts.kinds import kind_of
from shardlift.hosts.protocol import Driver, Provisioner
from shardlift.model import Cluster, Strategy, Task
from shardlift.model.requests import RULE_FLAGS, UpgradeRequest
from shardlift.planning.estimates.first_estimate import batches_s
from shardlift.server.http_server import URL_MAX_BYTES
from shardlift.server.web.forms import Form
from shardlift.server.web.render import Shown, as_file, download, page, shown
from shardlift.server.web.routes.jobs import start_task
from shardlift.server.web.slow import checking_page
from shardlift.server.web.views.history import LIMITS, STRATEGIES, planned_rules
from shardlift.server.web.views.nodes import planned
from shardlift.server.web.visitors import Visit, Visitor, done
from shardlift.service.rights import permit_check
from shardlift.service.service import Service
from shardlift.service.tasks.upgrades import Upgrades
from shardlift.summary import of_check, standings, summaries
from shardlift.summary.phase import Phase
from shardlift.summary.standing import Standing
from shardlift.work.checking.earlier_tasks import usual_node_s
from shardlift.work.checking.reports import HopReport

router = APIRouter()

_FLAGS = (*RULE_FLAGS, "snapshot", "reindex")  # checkboxes named after request fields
# `chosen` marks a submitted form, in which a missing checkbox means no.
FIELDS = (
    "image", "chosen", "canary", "window", *LIMITS, "strategy", "batch_size", *_FLAGS, "unrehearsed", "downtime",
)  # fmt: skip
_BATCH_MAX = 1000


def form_of(cluster: Cluster, given: Mapping[str, str]) -> Form:
    """Build the upgrade form from the user's input. As in the API, adopted clusters default to a canary.

    A full-cluster restart clears the canary checkbox, because the default cannot be told from the user's choice.
    """
    values = {name: given[name] for name in FIELDS if given.get(name)}
    usual = {"canary": "yes"} if kind_of(cluster.driver).canary and "chosen" not in values else {}
    values = {**usual, **values, "chosen": "yes"}
    if values.get("downtime") == "yes":
        values.pop("canary", None)
    return Form(values)


def request_of(service: Service, cluster: Cluster, form: Form) -> UpgradeRequest:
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
    by_hand, downtime = not isinstance(service.backend.hosts(cluster), Driver), form["downtime"] == "yes"
    flags: dict[str, Any] = {name: form[name] == "yes" for name in _FLAGS}
    return UpgradeRequest(
        cluster.id,
        form["image"],
        None if downtime and strategy is cluster.strategy else strategy,  # the form always sends a strategy
        **flags,
        batch_size=int(batch),
        policy=replace(form.policy(), by_hand=by_hand, downtime=downtime),
        rehearse=False if form["unrehearsed"] == "yes" else None,
    )


async def _values(visit: Visitor, standing: Standing, form: Form) -> dict[str, Any]:
    """Check the upgrade specified in the form, and return the template context for its page and report."""
    service, cluster = visit.service, standing.cluster
    hosts, offered = service.backend.hosts(cluster), standings.releases_for(service, cluster)
    unfinished = standing.target if standing.phase in {Phase.STOPPED, Phase.FAILED} else None
    usual = (
        unfinished if unfinished and unfinished.reference in {one.reference for one, _ in offered} else standing.newer
    )
    form.values = {"image": (usual or offered[0][0]).reference if offered else "", **form.values}
    hops: tuple[HopReport, ...] = ()
    if form["image"] and not form.errors and (standing.is_idle or standing.phase is Phase.FAILED):
        permit_check(service.backend, cluster)  # takes precedence over form errors
        try:
            hops = (await service.upgrades.check(request_of(service, cluster, form))).hops
        except ShardliftError as error:
            form.refuse(visit, error, *FIELDS)
    strategies = {
        one: words for one, words in STRATEGIES.items() if one is not Strategy.SURGE or isinstance(hosts, Provisioner)
    }
    values = {
        "standing": standing,
        "form": form,
        "releases": offered,
        "hops": hops,
        "may_act": visit.acts,
        "may_rebuild": visit.may(Right.REBUILD_INDICES),
        "may_compare": visit.may(Right.COMPARE),
        "limits": LIMITS,
        "project": await visit.project_of(cluster),
    }
    values["has_flags"] = any(form[name] for name in RULE_FLAGS)
    values |= {"strategies": strategies, "over_ssh": hosts.inspects, "by_hand": not isinstance(hosts, Driver)}
    if not hops:
        return values
    goal, node_s = hops[-1].hop.image, await usual_node_s(service.store, cluster)
    if any(one.id == goal.id for one, _ in offered):
        form.values = {**form.values, "image": goal.reference}
    findings, plan = [one for hop in hops for one in hop.check.findings], hops[0].check.plan
    checks = [hop.check for hop in hops]
    return values | {
        "summary": await summaries.of_upgrade_check(service, cluster, checks, snapshot=form["snapshot"] == "yes"),
        "ready": not any(hop.blocking for hop in hops),
        "to_know": of_check.to_know(cluster, findings),
        "picture": None if plan is None else planned(plan, batches_s(plan, node_s)),
        "timed": node_s is not None,
        "query": urlencode(form.values),
        "rules": list(planned_rules(plan, request_of(service, cluster, form).policy)),
    }


async def _render_check(visit: Visitor, cluster: Cluster, form: Form) -> Shown:
    standing = await standings.of_cluster(visit.service, cluster)
    return shown("check.html", **await _values(visit, standing, form), report=False)


@router.get("/clusters/{name}/upgrade")
@serves(Service.check)
async def plan_upgrade(visit: Visit, name: str) -> Response:
    """Check an upgrade, by default to the latest release, and show its plan. All options are in the URL."""
    cluster = await visit.cluster(name)
    form = form_of(cluster, visit.request.query_params)
    title = f"Upgrade {cluster.name}"
    return await checking_page(visit, cluster, title, form, lambda: _render_check(visit, cluster, form))


@router.post("/clusters/{name}/upgrade/plan")
@serves(Service.check)
async def update_plan(visit: Visit, name: str) -> Response:
    cluster = await visit.cluster(name)
    form = form_of(cluster, visit.form)
    if len(address := _address(cluster, form)) <= URL_MAX_BYTES:
        return RedirectResponse(address, 303)
    return page(visit, await _render_check(visit, cluster, form), status=form.status)


def _address(cluster: Cluster, form: Form) -> str:
    return f"/clusters/{cluster.id}/upgrade?{urlencode(form.values)}"


@router.get("/clusters/{name}/upgrade/report")
@serves(Service.check)
async def download_plan(visit: Visit, name: str) -> HTMLResponse:
    standing = await standings.of_cluster(visit.service, await visit.cluster(name))
    values = await _values(visit, standing, form_of(standing.cluster, visit.request.query_params))
    part = shown("check.html", **values | {"may_act": False}, report=True)
    return download(as_file(part), f"{standing.cluster.name}-plan")


@router.get("/clusters/{name}/upgrade/commands")
@serves(Upgrades.runbook)
async def show_commands(visit: Visit, name: str) -> HTMLResponse:
    cluster = await visit.cluster(name)
    form = form_of(cluster, visit.request.query_params)
    request = request_of(visit.service, cluster, form)
    actions = await visit.service.upgrades.runbook(replace(request, snapshot=False))
    values = {"actions": actions, "back": _address(cluster, form), "snapshot": request.snapshot}
    return page(visit, shown("commands.html", cluster=cluster, **values))


@router.post("/clusters/{name}/upgrade")
@serves(Upgrades.start)
async def begin_upgrade(visit: Visit, name: str) -> Response:
    """Start the upgrade in the form. If its release differs from the displayed plan, show the new plan first."""
    service, cluster = visit.service, await visit.cluster(name)
    form = form_of(cluster, visit.form)
    try:
        request = request_of(service, cluster, form)
        if visit.form.get("planned", form["image"]) != form["image"]:
            raise UsageError(
                "this version differs from the one in the plan", field="other", remedy="review its plan, then start"
            )
        if visit.form.get("planned_downtime", "") != form["downtime"]:
            with_it = "without" if request.policy.downtime else "with"
            raise UsageError(
                f"the plan was made {with_it} a full-cluster restart",
                field="other",
                remedy="review the new plan, then start",
            )
        if request.snapshot:  # no host is prepared before the snapshot, so the response is quick
            await service.upgrades.start(request, visit.person.project_id)
            return done(visit, f"/clusters/{cluster.id}")

        async def start() -> Task:
            task = (await service.upgrades.start(request, visit.person.project_id)).task
            assert task is not None, "only a group has none"
            return task

        return await start_task(visit, cluster, _address(cluster, form), start)
    except ShardliftError as error:
        form.refuse(visit, error, *FIELDS)
    return page(visit, await _render_check(visit, await visit.cluster(name), form), status=form.status)
