"""Web UI routes for signing in and out, and for static assets."""

from __future__ import annotations

import re
import secrets
from urllib.parse import urlencode

from fastapi import APIRouter, HTTPException, Request
from starlette.responses import HTMLResponse, RedirectResponse, Response

from shardlift.access.rights import Right, identify, serves
from shardlift.access.sessions import Person, Role, Sessions, with_key
from shardlift.server.auth.callers import key_of_token, level_of
from shardlift.server.auth.limits import ThrottledError
from shardlift.server.errors import ApiError
from shardlift.server.web import provider
from shardlift.server.web.render import ASSETS, asset, icon, page, shown
from shardlift.server.web.visitors import (
    Visit,
    Visitor,
    cookie_name,
    csrf_of,
    local,
    read_form,
    require_host,
    service_of,
    set_cookie,
)
from shardlift.summary.data import State

router = APIRouter()

_YEAR_S = 365 * 86_400


@router.get("/assets/{name}")
@serves(Right.SIGN_IN)
async def show_asset(name: str) -> Response:
    if name not in ASSETS:
        raise HTTPException(404)
    return Response(asset(name), media_type=ASSETS[name], headers={"Cache-Control": "no-cache"})


@router.get("/icons/{state}.svg")
@serves(Right.SIGN_IN)
async def show_icon(state: str) -> Response:
    if state not in set(State):
        raise HTTPException(404)
    return Response(icon(State(state)), media_type="image/svg+xml", headers={"Cache-Control": f"max-age={_YEAR_S}"})


@router.get("/sign-in")
@serves(Right.SIGN_IN)
async def ask_to_sign_in(request: Request, next: str = "/") -> HTMLResponse:  # noqa: A002  (the name in the URL)
    require_host(request)
    return _sign_in_page(request, next)


def _sign_in_page(request: Request, there: str, problem: str = "", status: int = 200) -> HTMLResponse:
    """Render the sign-in form. There is no session yet, so its CSRF token is stored in a separate cookie."""
    known = bool(service_of(request).settings.oidc_issuer)
    proof = _proof(request) or secrets.token_hex(32)
    part = shown("sign_in.html", next=local(there), problem=problem, provider=known, proof=proof)
    answer, secure = page(None, part, status=status), request.url.scheme == "https"
    answer.set_cookie(_form_cookie(request), proof, path="/sign-in", httponly=True, samesite="lax", secure=secure)
    return answer


def _form_cookie(request: Request) -> str:
    return f"{cookie_name(request)}-form"


def _proof(request: Request) -> str:
    given = request.cookies.get(_form_cookie(request), "")
    return given if re.fullmatch("[0-9a-f]{64}", given) else ""


@router.post("/sign-in")
@serves(Right.SIGN_IN)
async def sign_in(request: Request) -> Response:
    """Sign in with an access key's token. The session is valid only as long as the key."""
    require_host(request)
    service, form, proof = service_of(request), await read_form(request), _proof(request)
    there = local(form.get("next", ""))
    ours = proof and secrets.compare_digest(form.get("proof", "").encode(), proof.encode())
    if not ours and "origin" in request.headers:  # browsers always send Origin with a form; scripts do not
        return _sign_in_page(
            request, there, "This form has expired, or came from a different site. Paste the token here.", 403
        )
    try:
        key = await key_of_token(service, request, form.get("token", "").strip())
    except ApiError as error:
        if isinstance(error, ThrottledError):
            raise
        problem = "Unknown token. `shardlift credentials` shows the correct one."
        return _sign_in_page(request, there, problem, 401)
    identify(level_of(key))
    named = next((one.name or one.project for one in await service.keys.list(key.project_id) if one.ak == key.ak), "")
    project_id = None if key.administrator else key.project_id
    person = Person(with_key(named, key.ak), Role.of(level_of(key)), project_id, key.token_sha256, key.ak)
    present = await _present(request)
    if present is not None and _must_ask(present.person, person):
        return RedirectResponse(f"/enter/{await service.sessions.link(person)}?{urlencode({'next': there})}", 303)
    answer = RedirectResponse(there, 303)
    set_cookie(request, answer, await service.sessions.begin(person))
    return answer


async def _present(request: Request) -> Visitor | None:
    """Return the visitor who is already signed in with this browser, or None."""
    token = request.cookies.get(cookie_name(request), "")
    person = await service_of(request).sessions.find(token) if token else None
    return None if person is None else Visitor(request, service_of(request), person, csrf_of(token), {})


def _must_ask(present: Person, coming: Person) -> bool:
    """Return whether signing in would switch to a different user or downgrade the user to a guest.

    This requires confirmation, because any site can send a browser to a sign-in link.
    """
    other = coming.maker != present.maker and coming.role is not Role.OWNER
    return other or (coming.is_guest and not present.is_guest)


@router.get("/enter/{link}")
@serves(Sessions.open)
async def enter(request: Request, link: str, next: str = "/") -> Response:  # noqa: A002
    """Sign in with a shared link or one from `shardlift open`, prompting before switching users."""
    require_host(request)
    present, coming = await _present(request), await service_of(request).sessions.behind(link)
    if present is not None and coming is not None and _must_ask(present.person, coming):
        change = f"/enter/{link}?{urlencode({'next': local(next)})}"
        return page(present, shown("stay.html", person=present.person, coming=coming, stay=local(next), change=change))
    return await _entered(request, link, next)


@router.post("/enter/{link}")
@serves(Sessions.end)
async def change_person(visit: Visit, link: str, next: str = "/") -> Response:  # noqa: A002
    return await _entered(visit.request, link, next)


async def _entered(request: Request, link: str, there: str) -> Response:
    answer, opened = RedirectResponse(local(there), 303), await service_of(request).sessions.open(link)
    set_cookie(request, answer, opened.token, lasts=opened.lasts)
    return answer


@router.get("/sign-in/provider")
@serves(Right.SIGN_IN)
async def go_to_provider(request: Request) -> Response:
    require_host(request)
    return await provider.begin(request)


@router.get("/sign-in/return")
@serves(Right.SIGN_IN)
async def return_from_provider(request: Request) -> Response:
    require_host(request)
    return await provider.finish(request)


@router.post("/sign-out")
@serves(Sessions.end)
async def sign_out(visit: Visit) -> Response:
    await visit.service.sessions.end(visit.token)
    answer = RedirectResponse("/sign-in", 303)
    answer.delete_cookie(cookie_name(visit.request))
    return answer
