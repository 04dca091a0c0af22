"""Web UI routes for creating, listing and revoking read-only shared links."""

from collections.abc import Sequence
from dataclasses import asdict, dataclass
from urllib.parse import urlencode

from fastapi import APIRouter
from starlette.responses import HTMLResponse, Response

from shardlift.access.permissions import authorize_as
from shardlift.access.sessions import SessionService
from shardlift.server.public_url import get_public_url
from shardlift.server.web.rendering import render_content, render_full_page
from shardlift.server.web.results import find_result, redirect_to_result
from shardlift.server.web.visitors import VisitorDep, redirect_after_change, sanitize_redirect_path

router = APIRouter()


@dataclass(frozen=True, slots=True)
class _SharingResult:
    back_url: str = "/"
    new_links: Sequence[str] = ()
    revoked: bool = False


@router.get("/share")
@authorize_as(SessionService.list_shared_links)
async def show_shared(visit: VisitorDep) -> HTMLResponse:
    content = render_content(
        "share.html",
        **asdict(find_result(visit, _SharingResult) or _SharingResult()),
        links=await visit.service.sessions.list_shared_links(visit.user),
        is_local_only=get_public_url(visit.request)[1],
        user=visit.user,
        now=visit.service.clock.now(),
    )
    return render_full_page(visit, content)


@router.post("/share")
@authorize_as(SessionService.create_link)
async def share(visit: VisitorDep, next: str = "/") -> Response:  # noqa: A002  (the name in the URL)
    """Create and show two shared links: one to the current page, and one for a wall display."""
    next_url = sanitize_redirect_path(next)
    base = get_public_url(visit.request)[0]
    wall = f"{next_url}/wall" if next_url.startswith("/tasks/") else "/wall"
    new_links = []
    for path, is_wall in ((next_url, False), (wall, True)):
        link = await visit.service.sessions.create_link(visit.user.guest, shared=True, wall=is_wall)
        new_links.append(f"{base}/enter/{link}?{urlencode({'next': path}, safe='/')}")
    return redirect_to_result(visit, "/share", _SharingResult(next_url, new_links))


@router.post("/share/end")
@authorize_as(SessionService.revoke_shared_links)
async def end_sharing(visit: VisitorDep) -> Response:
    await visit.service.sessions.revoke_shared_links(visit.user)
    return redirect_to_result(visit, "/share", _SharingResult(revoked=True))


@router.post("/share/{link_id}/end")
@authorize_as(SessionService.revoke_shared_links)
async def end_link(visit: VisitorDep, link_id: str) -> Response:
    await visit.service.sessions.revoke_shared_links(visit.user, link_id)
    return redirect_after_change(visit, "/share")
