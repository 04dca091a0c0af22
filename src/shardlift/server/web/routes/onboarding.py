"""Web UI routes for adding a cluster: checking it by URL, adopting it, or creating a simulated one."""

import asyncio
import base64
import itertools
import json
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from http import HTTPStatus
from pathlib import PurePosixPath
from typing import Any, cast

from fastapi import APIRouter
from starlette.responses import HTMLResponse, Response

from shardlift.access.permissions import Permission, authorize_as
from shardlift.cache import Cache
from shardlift.engine.roles import build_role
from shardlift.errors import ShardliftError, UsageError, make_usage_error
from shardlift.model import Access, EngineKind, InstanceType, Simulation, SshAccess
from shardlift.model.access import ComposeProject
from shardlift.model.requests import CreateClusterRequest, NodeGroup, UpgradeRequest
from shardlift.model.values import InvalidValueError, addresses
from shardlift.planning.allocation.limits import detect_zone_attribute
from shardlift.server.web.forms import Form
from shardlift.server.web.routes.operations import OperationPage, track_operation
from shardlift.server.web.visitors import Visitor, VisitorDep, redirect_after_change
from shardlift.service.clusters.adoption import ClusterNameConflictError
from shardlift.service.clusters.discovery import add_host_access, build_observed_cluster
from shardlift.service.clusters.names import convert_to_cluster_name
from shardlift.service.clusters.url_check import check_cluster_by_url
from shardlift.service.home.profile import resolve_default_project
from shardlift.service.service import Service
from shardlift.summary import check_summary, state_loader
from shardlift.summary.data import Summary, SummaryState
from shardlift.summary.wording import format_engine_version, join_text, text
from shardlift.tls.pem import convert_to_pem
lazy from shardlift.engine.clients import connect_to_cluster

router = APIRouter()

_FIELDS = (
    "url", "name", "user", "password", "token", "ca", "client_cert", "fingerprint", "ssh_user", "sudo_password", "here",
    "compose", "docker_host",
)  # fmt: skip
_SECRETS = ("password", "token", "client_cert", "sudo_password")
_DRAFT_TTL_S = 900.0
_ENTER_AGAIN = "Enter this again. It is kept only for 15 minutes, and only for the same host and user."
# Upgrades six nodes in about three minutes.
_TRIAL = Simulation(data_bytes=2**30, indices=6, speed=0.5)
_TRIAL_IMAGE = "opensearch:2.19.4"
_TRIAL_NODES = 6


def render_add_cluster_page(visit: Visitor, form: Form | None = None, **more: Any) -> HTMLResponse:
    form = form or Form({})
    roles = {engine: json.dumps(build_role(engine, upgrades=True), indent=1) for engine in EngineKind}
    permissions = {
        "is_owner": visit.has_permission(Permission.ADOPT),
        "is_administrator": visit.has_permission(Permission.CREATE_CLUSTERS),
    }
    first = visit.request.scope["path"] == "/"
    return form.render_page(
        visit, "add_cluster.html", roles=roles, is_first_cluster=first, **{"summary": None, **permissions, **more}
    )


@router.get("/add")
@authorize_as(Permission.SEE)
async def ask_for_cluster(visit: VisitorDep, cluster: str = "") -> HTMLResponse:
    """Show the form for adding a cluster.

    If `cluster` is given, the form is prefilled with that cluster's settings, except for its secrets. This lets the
    user enter new credentials for an existing cluster.
    """
    if not cluster or not visit.has_permission(Permission.ADOPT):
        return render_add_cluster_page(visit)
    existing = await visit.load_cluster(cluster)
    values = {"name": existing.name, "project": existing.project_id}
    with suppress(ShardliftError):  # the user may be here because the credentials are lost
        access = visit.service.adoption.get_connection_without_secrets(existing)
        values |= {"url": access.urls[0], "ca": access.ca_pem or "", "fingerprint": access.fingerprint or ""}
        if access.compose is not None:
            values |= {"url": "", "compose": access.compose.directory, "docker_host": access.compose.host}
        if access.ssh is not None:
            values |= {"here" if access.ssh.machine else "ssh": "yes", "ssh_user": access.ssh.user or ""}
    return render_add_cluster_page(visit, Form(values))


def _merge_form_with_draft(visit: Visitor) -> Form:
    """Return the submitted form, with secrets restored from the session's previous submission.

    The user submits the form to check the cluster, and again to adopt it. Secrets are never sent back to the browser,
    so the server keeps them in between.
    """
    drafts = cast("Cache[str, dict[str, str]]", visit.request.app.state.drafts)
    previous = drafts.get(visit.csrf) or {}
    same = _identify_recipient(previous) == _identify_recipient(visit.form)
    restored = {name: previous.get(name, "") for name in _SECRETS if same and f"{name}_kept" in visit.form}
    values = {**visit.form, **{name: secret for name, secret in restored.items() if not visit.form.get(name)}}
    previous.clear()
    drafts.put(visit.csrf, draft := dict(values))
    asyncio.get_running_loop().call_later(_DRAFT_TTL_S, draft.clear)
    dropped = (name for name in _SECRETS if f"{name}_kept" in visit.form and not values.get(name))
    return Form(values, dict.fromkeys(dropped, _ENTER_AGAIN))


def _identify_recipient(values: Mapping[str, str]) -> tuple[str, ...]:
    """Return who gets the secrets. A corrected port leads to the same machine."""
    url = re.sub(r":[0-9]{1,5}(?=[/, ]|$)", "", values.get("url", ""))
    return url, *(values.get(name, "") for name in ("user", "compose", "docker_host"))


def _parse_connection_settings(form: Form) -> Access:
    """Build the cluster's connection settings from the form. Raises UsageError with the invalid field."""
    if "@" in form["url"]:
        raise UsageError(
            "the URL contains credentials", field="url", remedy="enter the username and password in their own fields"
        )
    if form["user"] and form["token"]:
        raise UsageError("a username and a key cannot be combined", field="token", remedy="enter only one of them")
    if not (form["token"].isascii() and form["token"].isprintable()):
        raise UsageError("it contains invalid characters", field="token", remedy="paste only the key")
    basic = base64.b64encode(f"{form['user']}:{form.values.get('password', '')}".encode()).decode()
    token = f"{'Bearer' if form['kind'] == 'bearer' else 'ApiKey'} {form['token'].rpartition(' ')[2]}"
    urls = _parse_field(form, "url", addresses.parse_cluster_urls) or ()
    if not urls and not form["compose"]:
        raise UsageError("the URL is missing", field="url", remedy="enter a URL such as https://node-1:9200")
    access = Access(
        urls,
        authorization=f"Basic {basic}" if form["user"] else token if form["token"] else None,
        client_pem=_parse_field(form, "client_cert", lambda pem: convert_to_pem(pem.encode())),
        ca_pem=_parse_field(form, "ca", lambda pem: convert_to_pem(pem.encode())),
        fingerprint=_parse_field(form, "fingerprint", addresses.parse_fingerprint),
    )
    project = ComposeProject(form["compose"], form["docker_host"]) if form["compose"] else None
    here = form["here"] == "yes" and project is None
    if here and form["ssh"] == "yes":
        raise UsageError("local access and SSH cannot be combined", field="here", remedy="select only one of them")
    ssh_access = SshAccess(form["ssh_user"] or None, form.values.get("sudo_password") or None)
    return add_host_access(
        access, ssh_access if project or here or form["ssh"] == "yes" else None, here=here, project=project
    )


def _parse_field[T](form: Form, name: str, parse: Callable[[str], T]) -> T | None:
    try:
        return parse(form[name]) if form[name] else None
    except InvalidValueError as error:
        raise make_usage_error(error, name, None) from None
    except ValueError as error:
        raise UsageError(f"the certificate is not usable: {error}", field=name, remedy="provide a PEM file") from None


@router.post("/add/checks")
@authorize_as(check_cluster_by_url)
async def check_by_url(visit: VisitorDep) -> HTMLResponse:
    """Check whether the cluster can be upgraded to the latest release, without changing or storing anything."""
    form = _merge_form_with_draft(visit)
    service = visit.service
    if form.errors:
        return render_add_cluster_page(visit, replace(form, status=HTTPStatus.BAD_REQUEST))
    if form["compose"]:  # only an adopted project can be checked
        form.values = {**form.values, "name": form["name"] or PurePosixPath(form["compose"]).name or "compose"}
        return render_add_cluster_page(visit, form)
    try:
        access = replace(_parse_connection_settings(form), ssh=None)
        engine, name = await connect_to_cluster(access, timeout_s=service.settings.engine_timeout_s)
        async with engine:
            members = await engine.fetch_nodes()
            zone = detect_zone_attribute(await engine.fetch_settings(defaults=True), members)
            free = await service.adoption.suggest_unused_name(
                visit.user.project_id, convert_to_cluster_name(name), await engine.fetch_cluster_uuid()
            )
        cluster = build_observed_cluster(name, members, zone, service.clock.now(), lambda _: "")
        form.values = {**form.values, "name": form["name"] or free}
        target = next(
            (
                image
                for image, hops in state_loader.list_reachable_releases(service, cluster)
                if hops == 1 and image.engine is cluster.engine and image.version > cluster.version
            ),
            None,
        )
        if target is None:
            newest = text(
                "{} runs {}, the latest known release", name, format_engine_version(cluster.engine, cluster.version)
            )
            return render_add_cluster_page(visit, form, summary=Summary(SummaryState.OK, newest), warnings=())
        report = await check_cluster_by_url(service.backend, service.settings, access, UpgradeRequest("", target.id))
    except ShardliftError as error:
        form.add_error(visit, error, *_FIELDS)
        return render_add_cluster_page(visit, form)
    summary = check_summary.build_url_check_verdict(report)
    summary = replace(summary, detail=join_text((summary.detail, "Nothing was stored. To continue, add the cluster.")))
    return render_add_cluster_page(
        visit, form, summary=summary, warnings=check_summary.list_other_warnings(cluster, report.check.findings)
    )


@router.post("/add")
@authorize_as(Service.adopt)
async def adopt(visit: VisitorDep) -> Response:
    form = _merge_form_with_draft(visit)
    service = visit.service
    if form.errors:
        return render_add_cluster_page(visit, replace(form, status=HTTPStatus.BAD_REQUEST))
    try:
        access = _parse_connection_settings(form)
        if not form["name"]:
            raise UsageError("the name is missing", field="name", remedy="enter a name for the cluster")
        confirmed = form["replace"] == "yes" and form["known"] == form["name"]
        project_id = await _resolve_project_id(visit)
        access = await service.adoption.merge_stored_variables(project_id, form["name"], access)
        adopted = await service.adopt(project_id, form["name"], access, replaces=confirmed)
    except ShardliftError as error:
        if isinstance(error, ClusterNameConflictError):
            error.remedy = f"choose a different name, such as {error.suggested_name}"
            form.values = {**form.values, "known": form["name"], "replace": ""}
        form.add_error(visit, error, *_FIELDS)
        return render_add_cluster_page(visit, form)
    (visit.request.app.state.drafts.get(visit.csrf) or {}).clear()
    return redirect_after_change(visit, f"/clusters/{adopted.cluster.id}")


async def _resolve_project_id(visit: Visitor) -> str:
    """Return the ID of the project to add the cluster to.

    The user's own project takes precedence. If the user has none, a re-added cluster keeps its project, and a new
    cluster goes into the default project.
    """
    if visit.user.project_id:
        return visit.user.project_id
    project = visit.form.get("project")
    return await (visit.service.resolve_project_id(project) if project else resolve_default_project(visit.service))


@router.post("/simulation")
@authorize_as(Service.start_cluster_creation)
async def begin_simulation(visit: VisitorDep) -> Response:
    """Create a simulated cluster and redirect to its upgrade plan."""
    service = visit.service
    project_id = await _resolve_project_id(visit)
    used_names = {cluster.name for cluster in (await service.list_clusters(project_id)).items}
    name = next(
        candidate for at in itertools.count(1) if (candidate := f"trial-{at}".removesuffix("-1")) not in used_names
    )
    nodes = (NodeGroup(InstanceType.ESS, _TRIAL_NODES),)
    request = CreateClusterRequest(project_id, name, _TRIAL_IMAGE, nodes, ("a", "b", "c"), "sim", simulation=_TRIAL)
    page = OperationPage(
        "Starting a simulated cluster", "/add", lambda operation: f"/clusters/{operation.cluster_id}/upgrade?canary=yes"
    )
    return await track_operation(visit, service.start_cluster_creation(request), page)
