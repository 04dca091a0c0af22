"""The files of the page, signing in and out, and links for colleagues."""

from __future__ import annotations

from urllib.parse import urlencode

from fastapi import APIRouter, HTTPException, Request
from starlette.responses import HTMLResponse, RedirectResponse, Response

from shardlift.server.auth.callers import key_of_token
from shardlift.server.auth.limits import ThrottledError
from shardlift.server.errors import ApiError
from shardlift.server.page_address import page_address
from shardlift.server.web import provider
from shardlift.server.web.render import ASSETS, asset, icon, page, shown
from shardlift.server.web.views.standing import State
from shardlift.server.web.visitors import Visit, cookie_name, local, read_form, require_host, service_of, set_cookie
from shardlift.service.sessions import Person, Role

router = APIRouter()

_YEAR_S = 365 * 86_400
_OF_KEY = 8  # characters that tell keys apart


@router.get("/assets/{name}")
async def show_asset(name: str) -> Response:
    if name not in ASSETS:
        raise HTTPException(404)
    return Response(asset(name), media_type=ASSETS[name], headers={"Cache-Control": "no-cache"})


@router.get("/icons/{state}.svg")
async def show_icon(state: str) -> Response:
    if state not in set(State):
        raise HTTPException(404)
    return Response(icon(State(state)), media_type="image/svg+xml", headers={"Cache-Control": f"max-age={_YEAR_S}"})


@router.get("/sign-in")
async def ask_to_sign_in(request: Request, next: str = "/") -> HTMLResponse:  # noqa: A002  (the name in the URL)
    require_host(request)
    return _sign_in_page(request, next)


def _sign_in_page(request: Request, there: str, problem: str = "") -> HTMLResponse:
    known = bool(service_of(request).settings.oidc_issuer)
    part = shown("sign_in.html", next=local(there), problem=problem, provider=known)
    return page(None, part, status=401 if problem else 200)


@router.post("/sign-in")
async def sign_in(request: Request) -> Response:
    """Sign in with the token of an access key. The session ends with the key."""
    require_host(request)
    service, form = service_of(request), await read_form(request)
    try:
        key = await key_of_token(service, request, form.get("token", "").strip())
    except ApiError as error:
        if isinstance(error, ThrottledError):
            raise
        problem = "This token is not known. `shardlift credentials` shows the right one."
        return _sign_in_page(request, form.get("next", ""), problem)
    named = next((one.name or one.project for one in await service.keys.list(key.project_id) if one.ak == key.ak), "")
    role = Role.ADMINISTRATOR if key.administrator else Role.OPERATOR
    name = f"{named[:40]} (key {key.ak[:_OF_KEY]})"
    person = Person(name, role, None if key.administrator else key.project_id, key.token_sha256)
    answer = RedirectResponse(local(form.get("next", "")), 303)
    set_cookie(request, answer, await service.sessions.begin(person))
    return answer


@router.get("/enter/{link}")
async def enter(request: Request, link: str, next: str = "/", guest: str = "") -> Response:  # noqa: A002
    """Sign in by a link of `shardlift open`, or by a shared one. That one asks before it takes a person's rights."""
    require_host(request)
    sessions, token = service_of(request).sessions, request.cookies.get(cookie_name(request), "")
    person = await sessions.find(token) if token and not guest else None
    if person is not None and person.role > Role.VIEWER and await sessions.is_shared(link):
        as_guest = f"/enter/{link}?{urlencode({'next': local(next), 'guest': 'yes'})}"
        return page(None, shown("stay.html", person=person, stay=local(next), as_guest=as_guest))
    answer, opened = RedirectResponse(local(next), 303), await sessions.open(link)
    set_cookie(request, answer, opened.token, lasts=opened.lasts)
    return answer


@router.get("/sign-in/provider")
async def go_to_provider(request: Request) -> Response:
    require_host(request)
    return await provider.begin(request)


@router.get("/sign-in/return")
async def return_from_provider(request: Request) -> Response:
    require_host(request)
    return await provider.finish(request)


@router.post("/sign-out")
async def sign_out(visit: Visit) -> Response:
    await visit.service.sessions.end(visit.token)
    answer = RedirectResponse("/sign-in", 303)
    answer.delete_cookie(cookie_name(visit.request))
    return answer


@router.post("/share")
async def share(visit: Visit, next: str = "/") -> HTMLResponse:  # noqa: A002
    """Show links for people who may only look: one to this page, and one for a wall."""
    visit.require(Role.OPERATOR)
    sessions, there = visit.service.sessions, local(next)
    base, only_here = page_address(visit.request)
    wall = f"{there}/wall" if there.startswith("/tasks/") else "/wall"
    links = []
    for path, lasts in ((there, False), (wall, True)):
        link = await sessions.link(visit.person.guest, shared=True, wall=lasts)
        links.append(f"{base}/enter/{link}?{urlencode({'next': path}, safe='/')}")
    return page(visit, shown("share.html", links=links, only_here=only_here, back=there, person=visit.person))


@router.post("/share/end")
async def end_sharing(visit: Visit) -> HTMLResponse:
    visit.require(Role.OPERATOR)
    await visit.service.sessions.end_shared(visit.person)
    return page(visit, shown("share.html", links=(), only_here=False, back="/", person=visit.person))
