"""Web UI routes for the audit log, and for releases and their files."""

from __future__ import annotations

from urllib.parse import urlencode

from fastapi import APIRouter
from starlette.responses import HTMLResponse, Response

from shardlift.access.rights import Right, serves
from shardlift.errors import ShardliftError
from shardlift.server.web.forms import Form
from shardlift.server.web.render import page, shown
from shardlift.server.web.routes.jobs import Job, follow
from shardlift.server.web.views.activity import lines
from shardlift.server.web.visitors import Visit, Visitor, done
from shardlift.service.home.images import ImageFiles
from shardlift.service.service import Service
from shardlift.store.audit import AuditFilter
from shardlift.text.printed import printable

router = APIRouter()

_RECORDS, _START_MAX = 100, 10**9


@router.get("/activity")
@serves(Right.OPEN_PAGE)
async def show_activity(
    visit: Visit, start: int = 1, cluster: str = "", who: str = "", refused: str = ""
) -> HTMLResponse:
    service, project_id, start = visit.service, visit.person.project_id, min(max(start, 1), _START_MAX)
    clusters = sorted((await service.clusters(project_id)).items, key=lambda one: one.name)
    chosen = await visit.cluster(cluster) if cluster else None
    query = {"cluster": chosen.id if chosen else "", "who": printable(who), "refused": refused}
    only = AuditFilter((chosen.id, chosen.name) if chosen else (), query["who"], bool(refused))
    found = await service.audit.list(project_id, start=start, limit=_RECORDS, only=only)
    keys = {one.ak: one.name or one.project for one in await service.keys.list(project_id)}

    def link(**changed: object) -> str:
        return f"/activity?{urlencode({name: value for name, value in {**query, **changed}.items() if value})}"

    shown_lines = list(lines(found.items, clusters, keys))
    part = shown(
        "activity.html", lines=shown_lines, clusters=clusters, projects=await visit.projects(), query=query, link=link,
        who=shown_lines[0].who if shown_lines else who, start=start, total=found.total, each=_RECORDS,
        now=service.clock.now(),
    )  # fmt: skip
    return page(visit, part)


@router.get("/releases")
@serves(Right.OPEN_PAGE)
async def show_releases(visit: Visit) -> HTMLResponse:
    return await _releases(visit, Form({}))


async def _releases(visit: Visitor, form: Form, newer: tuple[str, ...] | None = None) -> HTMLResponse:
    images, files = visit.service.backend.images(), visit.service.image_files
    return form.render_page(
        visit, "releases.html", images=images, pulled=await files.pulled(images), extras=await files.extras(images),
        newer=newer, is_owner=visit.may(Right.ADD_IMAGES), is_administrator=visit.may(Right.PULL_IMAGES),
    )  # fmt: skip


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
    return await follow(visit, operation, Job(f"Downloading {operation.subject}", "/releases", lambda _: "/releases"))
