"""Web UI routes for checking several clusters together, upgrading them in sequence, and tracking progress.

A group reuses the ID of its check, so one URL shows both.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from fastapi import APIRouter
from starlette.responses import HTMLResponse, Response

from shardlift.access.rights import Right, serves
from shardlift.errors import NotFoundError, ShardliftError, UsageError
from shardlift.hosts.kinds import kind_of
from shardlift.model import Cluster, Image
from shardlift.server.web.forms import Form
from shardlift.server.web.live import live_page, live_route
from shardlift.server.web.render import Shown, shown
from shardlift.server.web.routes.jobs import Job, follow, job_of
from shardlift.server.web.routes.upgrades import FIELDS, form_of, request_of
from shardlift.server.web.views.history import LIMITS
from shardlift.server.web.visitors import Visit, Visitor, done
from shardlift.service.operations import Operations, Progress
from shardlift.service.tasks.groups import Checked
from shardlift.service.tasks.upgrades import Upgrades
from shardlift.summary import of_group

router = APIRouter()

_TICK, _PLACE = "cluster:", "place:"
_DIGITS_MAX = 6


@dataclass(slots=True)
class GroupCheck:
    image: Image
    clusters: Sequence[Checked] = ()


async def _ticked(visit: Visitor) -> list[Cluster]:
    ids = {name.removeprefix(_TICK) for name in visit.form if name.startswith(_TICK)}
    clusters = [one for one in (await visit.service.clusters(visit.person.project_id)).items if one.id in ids]
    if not clusters:
        raise UsageError("no cluster is selected", remedy="select at least one")
    return sorted(clusters, key=lambda one: one.name)


def _in_order(clusters: Sequence[Cluster], form: Form) -> list[Cluster]:
    """Sort clusters by their positions in the form. Raises UsageError for invalid or duplicate positions."""
    if not any(name.startswith(_PLACE) for name in form.values):
        return list(clusters)
    places: dict[int, Cluster] = {}
    for one in clusters:
        typed = form[f"{_PLACE}{one.id}"].removesuffix(".")
        if not typed.isdecimal() or len(typed) > _DIGITS_MAX:
            raise UsageError(f"{typed!r} is not a valid position for {one.name}", remedy="enter a number such as 1")
        if (other := places.setdefault(int(typed), one)) is not one:
            raise UsageError(
                f"both {other.name} and {one.name} have position {typed}",
                remedy="give each a different number; the lowest goes first",
            )
    return [places[place] for place in sorted(places)]


@router.post("/groups/checks")
@serves(Operations.begin)
async def check_group(visit: Visit) -> Response:
    service, clusters = visit.service, await _ticked(visit)
    result = GroupCheck(service.backend.target(clusters[0], visit.form.get("image", "")))
    requests = [request_of(service, one, form_of(one, visit.form)) for one in clusters]

    async def work(progress: Progress) -> None:
        result.clusters = await service.upgrades.check_group(
            requests, lambda number: progress.stage(f"Checked {number} of {len(clusters)}")
        )

    operation = service.operations.begin("group.check", f"{len(clusters)} clusters", work)
    job = Job("Checking these clusters", "/?group=version", lambda one: f"/groups/{one.id}", result=result)
    return await follow(visit, operation, job)


def _result(visit: Visitor, operation_id: str) -> GroupCheck:
    result = job_of(visit, operation_id).result
    if not isinstance(result, GroupCheck) or not result.clusters:
        raise NotFoundError("this is not a completed group check", remedy="check the group again")
    return result


def _page(visit: Visitor, operation_id: str, form: Form | None) -> HTMLResponse:
    result = _result(visit, operation_id)
    ready = [one.cluster for one in result.clusters if one.ready]
    usual = {f"{_TICK}{one.id}": "yes" for one in ready}
    usual |= {f"{_PLACE}{one.id}": str(place) for place, one in enumerate(ready, 1)}
    usual |= {"canary": "yes"} if any(kind_of(one.driver).canary for one in ready) else {}
    return (form or Form(usual)).render_page(
        visit,
        "group.html",
        summary=of_group.verdict(result.clusters),
        rows=[(of_group.checked_line(one), one.ready) for one in sorted(result.clusters, key=lambda one: one.ready)],
        ready=len(ready),
        image=result.image,
        job=operation_id,
        limits=LIMITS,
    )


async def _has_begun(visit: Visitor, group_id: str) -> bool:
    try:
        return bool(await visit.service.groups.members(group_id, visit.person.project_id))
    except NotFoundError:
        return False


@live_route(router, "/groups/{operation_id}")
@serves(Right.OPEN_PAGE)
async def show_group(visit: Visit, operation_id: str) -> Response:
    async def render() -> Shown:
        members = await visit.service.groups.members(operation_id, visit.person.project_id)
        summary, lines = await of_group.progress(visit.service, members, may_act=visit.acts)
        return shown("group_progress.html", summary=summary, rows=list(zip(members, lines, strict=True)))

    return await live_page(visit, render) if await _has_begun(visit, operation_id) else _page(visit, operation_id, None)


@router.post("/groups/{operation_id}")
@serves(Upgrades.queue)
async def begin_group(visit: Visit, operation_id: str) -> Response:
    """Queue the upgrades of the selected clusters to run in sequence."""
    if await _has_begun(visit, operation_id):
        raise UsageError("this group has already started", remedy="go back and reload the page to see its progress")
    result, form = _result(visit, operation_id), Form(visit.form)
    given = {**visit.form, "image": result.image.id, "chosen": "yes", "downtime": ""}
    try:
        requests = [
            request_of(visit.service, one, form_of(one, given)) for one in _in_order(await _ticked(visit), form)
        ]
        await visit.service.upgrades.queue(requests, group_id=operation_id)
    except ShardliftError as error:
        form.refuse(visit, error, *FIELDS)
        return _page(visit, operation_id, form)
    return done(visit, f"/groups/{operation_id}")
