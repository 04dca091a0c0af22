"""The audit log, the releases and their files, and the help."""

from __future__ import annotations

from fastapi import APIRouter
from starlette.responses import HTMLResponse, Response

from shardlift.access.rights import Right, serves
from shardlift.errors import ShardliftError
from shardlift.server.web.forms import Form
from shardlift.server.web.render import page, shown
from shardlift.server.web.routes.jobs import Job, follow
from shardlift.server.web.visitors import Visit, Visitor, done
from shardlift.service.home.images import ImageFiles
from shardlift.service.service import Service
from shardlift.summary.summaries import actor

router = APIRouter()

_RECORDS, _START_MAX = 100, 10**9


@router.get("/activity")
@serves(Right.OPEN_PAGE)
async def show_activity(visit: Visit, start: int = 1) -> HTMLResponse:
    service, start = visit.service, min(max(start, 1), _START_MAX)
    found = await service.audit.list(visit.person.project_id, start=start, limit=_RECORDS)
    names = {one.id: one.name for one in (await service.clusters(visit.person.project_id)).items}
    rows = [(row, actor(row), names.get(row.cluster_id)) for row in found.items]
    return page(
        visit, shown("activity.html", rows=rows, start=start, total=found.total, each=_RECORDS, now=service.clock.now())
    )


@router.get("/releases")
@serves(Right.OPEN_PAGE)
async def show_releases(visit: Visit) -> HTMLResponse:
    return await _releases(visit, Form({}))


async def _releases(visit: Visitor, form: Form, newer: tuple[str, ...] | None = None) -> HTMLResponse:
    images, files = visit.service.backend.images(), visit.service.image_files
    part = shown(
        "releases.html", images=images, pulled=await files.pulled(images), extras=await files.extras(images), form=form,
        newer=newer, is_owner=visit.may(Right.ADD_IMAGES), is_administrator=visit.may(Right.PULL_IMAGES),
    )  # fmt: skip
    return page(visit, part, status=form.status)


@router.post("/releases")
@serves(ImageFiles.add)
async def add_release_file(visit: Visit) -> Response:
    form = Form(visit.form)
    try:
        await visit.service.image_files.add(form["file"], None)
    except ShardliftError as error:
        form.refuse(visit, error, "file")
        return await _releases(visit, form)
    return done(visit, "/releases")


@router.post("/releases/checks")
@serves(ImageFiles.newer)
async def look_for_releases(visit: Visit) -> HTMLResponse:
    return await _releases(visit, Form({}), await visit.service.image_files.newer(visit.service.backend.images()))


@router.post("/releases/{image}/pull")
@serves(Service.begin_pull)
async def pull_release(visit: Visit, image: str) -> Response:
    operation = visit.service.begin_pull(image)
    return await follow(
        visit, operation, Job(f"Shardlift fetches {operation.subject}", "/releases", lambda _: "/releases")
    )


@router.get("/help")
@serves(Right.SEE)
async def show_help(visit: Visit) -> HTMLResponse:
    return page(visit, shown("help.html"))
