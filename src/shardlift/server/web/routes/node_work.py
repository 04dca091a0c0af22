"""Web UI routes for restarts, node replacements and zone changes. Each has a form, a check and a start."""

from __future__ import annotations

import hmac
from collections.abc import Mapping
from dataclasses import replace
from enum import StrEnum
from typing import Any
from urllib.parse import urlencode

from fastapi import APIRouter
from starlette.responses import RedirectResponse, Response

from shardlift.access.rights import Right, serves
from shardlift.errors import ShardliftError, UsageError
from shardlift.hosts.protocol import Driver, Machines, Provisioner
from shardlift.model import Cluster
from shardlift.model.requests import MigrateRequest, Move, ReplaceRequest, RestartRequest
from shardlift.planning.estimates.first_estimate import batches_s
from shardlift.server.http_server import URL_MAX_BYTES
from shardlift.server.web.forms import Form
from shardlift.server.web.render import Shown, page, shown
from shardlift.server.web.routes.jobs import start_task
from shardlift.server.web.slow import checking_page
from shardlift.server.web.views.nodes import planned
from shardlift.server.web.visitors import Visit, Visitor
from shardlift.service.rights import permit_values
from shardlift.service.service import Service
from shardlift.summary import of_check, standings, summaries
from shardlift.work.checking.earlier_tasks import usual_node_s

router = APIRouter()

_FIELDS = ("node", "zone", "target", "host", "dead", "reboot", "window", "downtime")
_THEIR_NAMES = {"value": "node", "source_az": "zone", "target_az": "target"}


class Kind(StrEnum):
    RESTART = "restart"
    REPLACE = "replace"
    MOVE = "move"


def _request(visit: Visitor, cluster: Cluster, kind: Kind, form: Form) -> Move:
    policy = replace(form.policy(), by_hand=not isinstance(visit.service.backend.hosts(cluster), Driver))
    if kind is Kind.RESTART:
        policy = replace(policy, reboot=form["reboot"] == "yes", downtime=form["downtime"] == "yes")
        return RestartRequest(cluster.id, "node" if form["node"] else "role", form["node"] or "all", policy)
    if kind is Kind.MOVE:
        return MigrateRequest(cluster.id, form["zone"], form["target"], policy=policy)
    return ReplaceRequest(cluster.id, form["node"], form["dead"] != "yes", host=form["host"], policy=policy)


def _chosen(form: Form) -> str:
    """Join the form's values into one string, used to verify that a task matches the plan that the user saw."""
    return "|".join(form[name] for name in _FIELDS)


def _seal(visit: Visitor, form: Form) -> str:
    """Return an HMAC that proves this session submitted the form's values.

    It prevents a link on another site from making the server contact a host.
    """
    return hmac.digest(visit.csrf.encode(), _chosen(form).encode(), "sha256")[:16].hex()


async def _shown(visit: Visitor, cluster: Cluster, kind: Kind, form: Form, *, check: bool) -> Shown:
    service, hosts = visit.service, visit.service.backend.hosts(cluster)
    standing = await standings.of_cluster(service, cluster)
    values: Mapping[str, Any] = {"summary": None}
    try:
        if check and not form.errors:
            request = _request(visit, cluster, kind, form)
            report = await service.check_move(request)
            node_s = await usual_node_s(service.store, cluster)
            values = {
                "summary": await summaries.of_move_check(service, cluster, request, report),
                "to_know": of_check.to_know(cluster, report.findings),
                "picture": None if report.plan is None else planned(report.plan, batches_s(report.plan, node_s)),
                "timed": node_s is not None,
            }
    except ShardliftError as error:
        form.refuse(visit, error, *_FIELDS, **_THEIR_NAMES)
    return shown(
        "node_work.html", **values, standing=standing, kind=kind, form=form, planned=_chosen(form),
        reboots=isinstance(hosts, Machines) or not isinstance(hosts, Driver),
        has_hosts=not isinstance(hosts, Provisioner), project=await visit.project_of(cluster),
    )  # fmt: skip


@router.get("/clusters/{name}/nodes/{kind}")
@serves(Right.OPEN_PAGE)
async def ask_for_work(visit: Visit, name: str, kind: Kind, seal: str = "") -> Response:
    """Show the form, and the plan once it has been checked. Using GET lets the back button return to the plan."""
    cluster, form = await visit.cluster(name), Form(visit.request.query_params)
    check = hmac.compare_digest(seal.encode(), _seal(visit, form).encode())
    title = f"Plan for {cluster.name}" if check else cluster.name
    return await checking_page(visit, cluster, title, form, lambda: _shown(visit, cluster, kind, form, check=check))


@router.post("/clusters/{name}/nodes/{kind}/checks")
@serves(Service.check_move)
async def check_work(visit: Visit, name: str, kind: Kind) -> Response:
    cluster, form = await visit.cluster(name), Form(visit.form)
    chosen = {**{name: form[name] for name in _FIELDS if form[name]}, "seal": _seal(visit, form)}
    address = f"/clusters/{cluster.id}/nodes/{kind}?{urlencode(chosen)}"
    try:
        permit_values(visit.service.spare_hosts, cluster, _request(visit, cluster, kind, form))
    except ShardliftError as error:
        form.refuse(visit, error, *_FIELDS, **_THEIR_NAMES)
    refused = bool(form.errors or form.problem)
    if not refused and len(address) <= URL_MAX_BYTES:
        return RedirectResponse(address, 303)
    part = await _shown(visit, cluster, kind, form, check=not refused)
    return page(visit, part, status=form.status)


@router.post("/clusters/{name}/nodes/{kind}")
@serves(Service.move)
async def begin_work(visit: Visit, name: str, kind: Kind) -> Response:
    cluster, form = await visit.cluster(name), Form(visit.form)
    try:
        request = _request(visit, cluster, kind, form)
        permit_values(visit.service.spare_hosts, cluster, request)  # the task may start after the response
        if form.values.get("planned") != _chosen(form):
            raise UsageError("your choices no longer match the plan", remedy="review the new plan, then start")
        back = f"/clusters/{cluster.id}/nodes/{kind}"
        return await start_task(visit, cluster, back, lambda: visit.service.move(request, visit.person.project_id))
    except ShardliftError as error:
        form.refuse(visit, error, *_FIELDS, **_THEIR_NAMES)
    part = await _shown(visit, cluster, kind, form, check=True)
    return page(visit, part, status=form.status)
