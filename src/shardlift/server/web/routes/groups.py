"""Many clusters at once: one check for all of them, and their upgrades one after the other."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field, replace

from fastapi import APIRouter
from starlette.responses import HTMLResponse, Response

from shardlift.access.audit import ACCEPTED, current_act
from shardlift.access.rights import Right, serves
from shardlift.errors import NotFoundError, ShardliftError, UsageError
from shardlift.hosts.kinds import kind_of
from shardlift.model import Cluster, Image
from shardlift.server.web.forms import Form
from shardlift.server.web.render import page, shown
from shardlift.server.web.routes.jobs import Job, follow, job_of
from shardlift.server.web.routes.upgrades import FIELDS, checked, form_of, request_of
from shardlift.server.web.views.history import LIMITS
from shardlift.server.web.visitors import Visit, Visitor, done
from shardlift.service.operations import Operations, Progress
from shardlift.service.tasks.upgrade_paths import UpgradePaths
from shardlift.summary.of_check import Found, sorted_out

router = APIRouter()

_TICK = "cluster:"
_AT_ONCE = 4


@dataclass(frozen=True, slots=True)
class Checked:
    """One cluster of a group. `problem`: why Shardlift could not check it."""

    cluster: Cluster
    blocks: tuple[Found, ...] = ()
    to_mind: tuple[Found, ...] = ()
    to_know: int = 0
    problem: str = ""


@dataclass(frozen=True, slots=True)
class GroupCheck:
    image: Image
    clusters: list[Checked] = field(default_factory=list)


async def _ticked(visit: Visitor) -> list[Cluster]:
    ids = {name.removeprefix(_TICK) for name in visit.form if name.startswith(_TICK)}
    clusters = [one for one in (await visit.service.clusters(visit.person.project_id)).items if one.id in ids]
    if not clusters:
        raise UsageError("no cluster is ticked", remedy="tick at least one")
    return sorted(clusters, key=lambda one: one.name)


@router.post("/groups/checks")
@serves(Operations.begin)
async def check_group(visit: Visit) -> Response:
    service, clusters, turns = visit.service, await _ticked(visit), asyncio.Semaphore(_AT_ONCE)
    result = GroupCheck(service.backend.target(clusters[0], visit.form.get("image", "")))

    async def check(cluster: Cluster, progress: Progress) -> None:
        async with turns:
            try:
                hops = await checked(service, cluster, request_of(service, cluster, form_of(cluster, visit.form)))
                blocks, to_mind, to_know = sorted_out(cluster, (one for hop in hops for one in hop.check.findings))
                result.clusters.append(Checked(cluster, tuple(blocks), tuple(to_mind), len(to_know)))
            except ShardliftError as error:
                result.clusters.append(Checked(cluster, problem=error.message))
        progress.stage(f"{len(result.clusters)} of {len(clusters)} are checked")

    async def work(progress: Progress) -> None:
        await asyncio.gather(*(check(one, progress) for one in clusters))

    operation = service.operations.begin("group.check", f"{len(clusters)} clusters", work)
    job = Job("Shardlift checks these clusters", "/?group=version", lambda one: f"/groups/{one.id}", result=result)
    return await follow(visit, operation, job)


def _result(visit: Visitor, operation_id: str) -> GroupCheck:
    result = job_of(visit, operation_id).result
    if not isinstance(result, GroupCheck):
        raise NotFoundError("this is no check of a group", remedy="check the group again")
    return result


def _page(visit: Visitor, operation_id: str, form: Form | None) -> HTMLResponse:
    result = _result(visit, operation_id)
    rows = sorted(result.clusters, key=lambda one: (not (one.blocks or one.problem), one.cluster.name))
    ready = [one.cluster for one in rows if not (one.blocks or one.problem)]
    usual = {f"{_TICK}{one.id}": "yes" for one in ready}
    usual |= {"canary": "yes"} if any(kind_of(one.driver).canary for one in ready) else {}
    form = form or Form(usual)
    part = shown(
        "group.html", rows=rows, ready=len(ready), image=result.image, form=form, job=operation_id, limits=LIMITS
    )
    return page(visit, part, status=form.status)


@router.get("/groups/{operation_id}")
@serves(Right.OPEN_PAGE)
async def show_group(visit: Visit, operation_id: str) -> HTMLResponse:
    return _page(visit, operation_id, None)


@router.post("/groups/{operation_id}")
@serves(UpgradePaths.queue)
async def begin_group(visit: Visit, operation_id: str) -> Response:
    """Let the ticked clusters begin one after the other, by their names."""
    result, form = _result(visit, operation_id), Form(visit.form)
    given = {**visit.form, "image": result.image.id, "chosen": "yes"}
    try:
        clusters = await _ticked(visit)
        requests = [request_of(visit.service, one, form_of(one, given)) for one in clusters]
        await visit.service.upgrade_paths.queue(requests, snapshot=form["snapshot"] == "yes")
    except ShardliftError as error:
        form.refuse(visit, error, *FIELDS)
        return _page(visit, operation_id, form)
    if (act := current_act()) is not None:
        for one in clusters[:-1]:  # the record of the request itself names the last one
            await visit.service.audit.record(replace(act, project_id=one.project_id, cluster_id=one.id), ACCEPTED)
    return done(visit, "/")
