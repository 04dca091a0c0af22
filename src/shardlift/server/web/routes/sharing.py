"""Web UI routes for creating, listing and revoking read-only shared links."""

from __future__ import annotations

from collections.abc import Sequence
from urllib.parse import urlencode

from fastapi import APIRouter
from starlette.responses import HTMLResponse, Response

from shardlift.access.rights import serves
from shardlift.access.sessions import Sessions
from shardlift.server.page_address import page_address
from shardlift.server.web.render import page, shown
from shardlift.server.web.visitors import Visit, Visitor, done, local

router = APIRouter()


async def _page(visit: Visitor, back: str = "/", made: Sequence[str] = (), *, ended: bool = False) -> HTMLResponse:
    part = shown(
        "share.html", made=made, ended=ended, links=await visit.service.sessions.shared(visit.person), back=back,
        only_here=page_address(visit.request)[1], person=visit.person, now=visit.service.clock.now(),
    )  # fmt: skip
    return page(visit, part)


@router.get("/share")
@serves(Sessions.shared)
async def show_shared(visit: Visit) -> HTMLResponse:
    return await _page(visit)


@router.post("/share")
@serves(Sessions.link)
async def share(visit: Visit, next: str = "/") -> HTMLResponse:  # noqa: A002  (the name in the URL)
    """Create and show two shared links: one to the current page, and one for a wall display."""
    there, base = local(next), page_address(visit.request)[0]
    wall = f"{there}/wall" if there.startswith("/tasks/") else "/wall"
    made = []
    for path, lasts in ((there, False), (wall, True)):
        link = await visit.service.sessions.link(visit.person.guest, shared=True, wall=lasts)
        made.append(f"{base}/enter/{link}?{urlencode({'next': path}, safe='/')}")
    return await _page(visit, there, made)


@router.post("/share/end")
@serves(Sessions.end_shared)
async def end_sharing(visit: Visit) -> HTMLResponse:
    await visit.service.sessions.end_shared(visit.person)
    return await _page(visit, ended=True)


@router.post("/share/{link_id}/end")
@serves(Sessions.end_shared)
async def end_link(visit: Visit, link_id: str) -> Response:
    await visit.service.sessions.end_shared(visit.person, link_id)
    return done(visit, "/share")
