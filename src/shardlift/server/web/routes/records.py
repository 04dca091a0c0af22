"""Web UI routes for the audit log, and for releases and their files."""

from urllib.parse import urlencode

from fastapi import APIRouter
from starlette.responses import HTMLResponse, Response

from shardlift.access.permissions import Permission, authorize_as
from shardlift.errors import ShardliftError
from shardlift.messages.quoting import to_printable
from shardlift.server.web.forms import Form
from shardlift.server.web.rendering import render_content, render_full_page
from shardlift.server.web.routes.operations import OperationPage, track_operation
from shardlift.server.web.views.activity import format_audit_records
from shardlift.server.web.visitors import Visitor, VisitorDep, redirect_after_change
from shardlift.service.home.images import ImageFiles
from shardlift.service.service import Service
from shardlift.store.audit import AuditFilter

router = APIRouter()

_PAGE_SIZE = 100
_START_MAX = 10**9


@router.get("/activity")
@authorize_as(Permission.OPEN_PAGE)
async def show_activity(
    visit: VisitorDep, start: int = 1, cluster: str = "", who: str = "", refused: str = ""
) -> HTMLResponse:
    service, project_id, start = visit.service, visit.user.project_id, min(max(start, 1), _START_MAX)
    clusters = sorted((await service.list_clusters(project_id)).items, key=lambda entry: entry.name)
    chosen = await visit.load_cluster(cluster) if cluster else None
    query = {"cluster": chosen.id if chosen else "", "who": to_printable(who), "refused": refused}
    audit_filter = AuditFilter((chosen.id, chosen.name) if chosen else (), query["who"], bool(refused))
    records = await service.audit.list(project_id, start=start, limit=_PAGE_SIZE, audit_filter=audit_filter)
    keys = await service.audit.load_revoked_key_names(project_id)
    keys |= {key.ak: key.name or key.project for key in await service.keys.list(project_id)}

    def build_link(**changed: object) -> str:
        return f"/activity?{urlencode({name: value for name, value in {**query, **changed}.items() if value})}"

    removed_ids = {row.cluster_id for row in records.items if row.cluster_id} - {entry.id for entry in clusters}
    removed_names = await service.audit.load_cluster_names(project_id, removed_ids)
    shown_lines = list(format_audit_records(records.items, clusters, keys, removed_names))
    content = render_content(
        "activity.html",
        lines=shown_lines,
        clusters=clusters,
        projects=await visit.load_project_names(),
        query=query,
        link=build_link,
        actor_name=shown_lines[0].actor if shown_lines else who,
        start=start,
        total=records.total,
        page_size=_PAGE_SIZE,
        now=service.clock.now(),
    )
    return render_full_page(visit, content)


@router.get("/releases")
@authorize_as(Permission.OPEN_PAGE)
async def show_releases(visit: VisitorDep) -> HTMLResponse:
    return await _render_releases(visit, Form({}))


async def _render_releases(visit: Visitor, form: Form, newer: tuple[str, ...] | None = None) -> HTMLResponse:
    images = visit.service.backend.list_images()
    files = visit.service.image_files
    return form.render_page(
        visit,
        "releases.html",
        images=images,
        pulled=await files.list_pulled_image_ids(images),
        extras=await files.list_packages_and_plugins(images),
        newer=newer,
        is_owner=visit.has_permission(Permission.ADD_IMAGES),
        is_administrator=visit.has_permission(Permission.PULL_IMAGES),
    )


@router.post("/releases")
@authorize_as(ImageFiles.add)
async def add_release_file(visit: VisitorDep) -> Response:
    form = Form(visit.form)
    try:
        await visit.service.image_files.add(form["file"], None)
    except ShardliftError as error:
        form.add_error(visit, error, "file")
        return await _render_releases(visit, form)
    return redirect_after_change(visit, "/releases")


@router.post("/releases/checks")
@authorize_as(ImageFiles.fetch_newer_releases)
async def look_for_releases(visit: VisitorDep) -> HTMLResponse:
    return await _render_releases(
        visit, Form({}), await visit.service.image_files.fetch_newer_releases(visit.service.backend.list_images())
    )


@router.post("/releases/{image}/pull")
@authorize_as(Service.start_image_pull)
async def pull_release(visit: VisitorDep, image: str) -> Response:
    operation = visit.service.start_image_pull(image)
    return await track_operation(
        visit, operation, OperationPage(f"Downloading {operation.subject}", "/releases", lambda _: "/releases")
    )
