"""Web UI routes for adding a cluster: checking it by URL, adopting it, or creating a simulated one."""

from __future__ import annotations

import asyncio
import base64
import itertools
import json
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import PurePosixPath
from typing import Any, TypeVar, cast

from fastapi import APIRouter
from starlette.responses import HTMLResponse, Response

from shardlift.access.rights import Right, serves
from shardlift.engine.roles import role_of
from shardlift.errors import ShardliftError, UsageError, wrong_value
from shardlift.model import Access, EngineKind, InstanceType, Simulation, SshLogin
from shardlift.model.access import ComposeProject
from shardlift.model.requests import CreateCluster, NodeGroup, UpgradeRequest
from shardlift.model.values import WrongValueError, addresses
from shardlift.planning.allocation.limits import zone_attribute
from shardlift.server.web.forms import Form
from shardlift.server.web.routes.jobs import Job, follow
from shardlift.server.web.visitors import Visit, Visitor, done
from shardlift.service.clusters.adoption import OtherClusterError
from shardlift.service.clusters.discovered import with_hosts
from shardlift.service.clusters.existing import check_existing, cluster_of
from shardlift.service.home.profile import default_project
from shardlift.service.service import Service
from shardlift.summary import of_check, standings
from shardlift.summary.data import State, Summary
from shardlift.summary.wording import joined, release, text
from shardlift.system.cache import Cache
from shardlift.system.pem import pem_of

T = TypeVar("T")

router = APIRouter()

_FIELDS = (
    "url", "name", "user", "password", "token", "ca", "client_cert", "fingerprint", "ssh_user", "sudo_password", "here",
    "compose", "docker_host",
)  # fmt: skip
_SECRETS = ("password", "token", "client_cert", "sudo_password")
_DRAFT_S = 900.0
# Upgrades six nodes in about three minutes.
_TRIAL = Simulation(data_bytes=2**30, indices=6, speed=0.5)
_TRIAL_IMAGE, _TRIAL_NODES = "opensearch:2.19.4", 6


def first_visit(visit: Visitor, form: Form | None = None, **more: Any) -> HTMLResponse:
    form = form or Form({})
    roles = {engine: json.dumps(role_of(engine, upgrades=True), indent=1) for engine in EngineKind}
    rights = {"is_owner": visit.may(Right.ADOPT), "is_administrator": visit.may(Right.CREATE_CLUSTERS)}
    first = visit.request.scope["path"] == "/"
    return form.render_page(visit, "add.html", roles=roles, first=first, **{"summary": None, **rights, **more})


@router.get("/add")
@serves(Right.SEE)
async def ask_for_cluster(visit: Visit, cluster: str = "") -> HTMLResponse:
    """Show the form for adding a cluster.

    With `cluster`, everything but the secrets is prefilled, so that the user can enter new credentials.
    """
    if not cluster or not visit.may(Right.ADOPT):
        return first_visit(visit)
    known = await visit.cluster(cluster)
    values = {"name": known.name, "project": known.project_id}
    with suppress(ShardliftError):  # the user may be here because the credentials are lost
        access = visit.service.adoption.without_secrets(known)
        values |= {"url": access.urls[0], "ca": access.ca_pem or "", "fingerprint": access.fingerprint or ""}
        if access.compose is not None:
            values |= {"url": "", "compose": access.compose.directory, "docker_host": access.compose.host}
        if access.ssh is not None:
            values |= {"here" if access.ssh.machine else "ssh": "yes", "ssh_user": access.ssh.user or ""}
    return first_visit(visit, Form(values))


def _form(visit: Visitor) -> Form:
    """Return the submitted form, with secrets restored from the session's draft.

    Secrets are never sent back to the browser, so the server keeps them between the check and the adoption.
    """
    drafts = cast("Cache[str, dict[str, str]]", visit.request.app.state.drafts)
    kept = drafts.get(visit.csrf) or {}
    same = all(kept.get(name) == visit.form.get(name) for name in ("url", "user", "compose", "docker_host"))
    again = {name: kept.get(name, "") for name in _SECRETS if same and f"{name}_kept" in visit.form}
    values = {**visit.form, **{name: secret for name, secret in again.items() if not visit.form.get(name)}}
    kept.clear()
    drafts.put(visit.csrf, draft := dict(values))
    asyncio.get_running_loop().call_later(_DRAFT_S, draft.clear)
    return Form(values)


def _access(form: Form) -> Access:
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
    urls = _parsed(form, "url", addresses.cluster_urls) or ()
    if not urls and not form["compose"]:
        raise UsageError("the URL is missing", field="url", remedy="enter a URL such as https://node-1:9200")
    access = Access(
        urls,
        authorization=f"Basic {basic}" if form["user"] else token if form["token"] else None,
        client_pem=_parsed(form, "client_cert", lambda pem: pem_of(pem.encode())),
        ca_pem=_parsed(form, "ca", lambda pem: pem_of(pem.encode())),
        fingerprint=_parsed(form, "fingerprint", addresses.fingerprint),
    )
    project = ComposeProject(form["compose"], form["docker_host"]) if form["compose"] else None
    here = form["here"] == "yes" and project is None
    if here and form["ssh"] == "yes":
        raise UsageError("local access and SSH cannot be combined", field="here", remedy="select only one of them")
    login = SshLogin(form["ssh_user"] or None, form.values.get("sudo_password") or None)
    return with_hosts(access, login if project or here or form["ssh"] == "yes" else None, here=here, project=project)


def _parsed(form: Form, name: str, parse: Callable[[str], T]) -> T | None:
    try:
        return parse(form[name]) if form[name] else None
    except WrongValueError as error:
        raise wrong_value(error, name, None) from None
    except ValueError as error:
        raise UsageError(f"the certificate is not usable: {error}", field=name, remedy="provide a PEM file") from None


@router.post("/add/checks")
@serves(check_existing)
async def check_by_url(visit: Visit) -> HTMLResponse:
    """Check whether the cluster can be upgraded to the latest release, without changing or storing anything."""
    from shardlift.engine.rest import enter  # noqa: PLC0415  (slow to import)

    form, service = _form(visit), visit.service
    if form["compose"]:  # only an adopted project can be checked
        form.values = {**form.values, "name": form["name"] or PurePosixPath(form["compose"]).name or "compose"}
        return first_visit(visit, form)
    try:
        access = replace(_access(form), ssh=None)
        engine, name = await enter(access)
        async with engine:
            members = await engine.nodes()
            zone = zone_attribute(await engine.settings(defaults=True), members)
            free = await service.adoption.free_name(visit.person.project_id, name, await engine.cluster_uuid())
        cluster = cluster_of(name, members, zone, service.clock.now(), lambda _: "")
        form.values = {**form.values, "name": form["name"] or free}
        goal = next(
            (
                image
                for image, hops in standings.releases_for(service, cluster)
                if hops == 1 and image.engine is cluster.engine and image.version > cluster.version
            ),
            None,
        )
        if goal is None:
            newest = text("{} runs {}, the latest known release", name, release(cluster.engine, cluster.version))
            return first_visit(visit, form, summary=Summary(State.OK, newest), to_know=())
        report = await check_existing(service.backend, access, UpgradeRequest("", goal.id))
    except ShardliftError as error:
        form.refuse(visit, error, *_FIELDS)
        return first_visit(visit, form)
    summary = of_check.existing_verdict(report)
    summary = replace(summary, detail=joined((summary.detail, "Nothing was stored. To continue, add the cluster.")))
    return first_visit(visit, form, summary=summary, to_know=of_check.to_know(cluster, report.check.findings))


@router.post("/add")
@serves(Service.adopt)
async def adopt(visit: Visit) -> Response:
    form, service = _form(visit), visit.service
    try:
        access = _access(form)
        if not form["name"]:
            raise UsageError("the name is missing", field="name", remedy="enter a name for the cluster")
        meant = form["replace"] == "yes" and form["known"] == form["name"]
        project_id = await _project(visit)
        access = await service.adoption.keep_variables(project_id, form["name"], access)
        adopted = await service.adopt(project_id, form["name"], access, replaces=meant)
    except ShardliftError as error:
        if isinstance(error, OtherClusterError):
            error.remedy = f"choose a different name, such as {error.free}"
            form.values = {**form.values, "known": form["name"], "replace": ""}
        form.refuse(visit, error, *_FIELDS)
        return first_visit(visit, form)
    (visit.request.app.state.drafts.get(visit.csrf) or {}).clear()
    return done(visit, f"/clusters/{adopted.cluster.id}")


async def _project(visit: Visitor) -> str:
    """Return the user's project, else the project of the cluster being re-added, else the default project."""
    if visit.person.project_id:
        return visit.person.project_id
    again = visit.form.get("project")
    return await (visit.service.project_id(again) if again else default_project(visit.service))


@router.post("/simulation")
@serves(Service.begin_create)
async def begin_simulation(visit: Visit) -> Response:
    """Create a simulated cluster and redirect to its upgrade plan."""
    service, project_id = visit.service, await _project(visit)
    taken = {one.name for one in (await service.clusters(project_id)).items}
    name = next(one for at in itertools.count(1) if (one := f"trial-{at}".removesuffix("-1")) not in taken)
    nodes = (NodeGroup(InstanceType.ESS, _TRIAL_NODES),)
    request = CreateCluster(project_id, name, _TRIAL_IMAGE, nodes, ("a", "b", "c"), "sim", simulation=_TRIAL)
    job = Job("Starting a simulated cluster", "/add", lambda one: f"/clusters/{one.cluster_id}/upgrade?canary=yes")
    return await follow(visit, service.begin_create(request), job)
