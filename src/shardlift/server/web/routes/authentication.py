"""Web UI routes for signing in and out, and for static assets."""

import re
import secrets
from urllib.parse import urlencode

from fastapi import APIRouter, HTTPException, Request
from starlette.responses import HTMLResponse, RedirectResponse, Response

from shardlift.access.audit import get_audit_entry
from shardlift.access.permissions import Permission, authorize_as, set_access_level
from shardlift.access.sessions import Role, SessionService, SessionUser, format_user_name
from shardlift.server.auth.callers import authenticate_token, get_access_level
from shardlift.server.auth.limits import ThrottledError
from shardlift.server.errors import ApiError
from shardlift.server.web import oidc
from shardlift.server.web.rendering import ASSETS, load_asset, render_content, render_full_page, render_icon
from shardlift.server.web.visitors import (
    WEB_DOOR,
    Visitor,
    VisitorDep,
    derive_csrf_token,
    get_app_service,
    get_cookie_name,
    read_form,
    require_allowed_host,
    sanitize_redirect_path,
    switch_session,
)
from shardlift.summary.data import SummaryState

router = APIRouter()

_YEAR_S = 365 * 86_400


@router.get("/assets/{name}")
@authorize_as(Permission.SIGN_IN)
async def show_asset(name: str) -> Response:
    if name not in ASSETS:
        raise HTTPException(404)
    return Response(load_asset(name), media_type=ASSETS[name], headers={"Cache-Control": "no-cache"})


@router.get("/icons/{state}.svg")
@authorize_as(Permission.SIGN_IN)
async def show_icon(state: str) -> Response:
    if state not in set(SummaryState):
        raise HTTPException(404)
    return Response(
        render_icon(SummaryState(state)), media_type="image/svg+xml", headers={"Cache-Control": f"max-age={_YEAR_S}"}
    )


@router.get("/sign-in")
@authorize_as(Permission.SIGN_IN)
async def ask_to_sign_in(request: Request, next: str = "/") -> HTMLResponse:  # noqa: A002  (the name in the URL)
    require_allowed_host(request)
    return _render_sign_in_page(request, next)


def _render_sign_in_page(request: Request, next_url: str, problem: str = "", status: int = 200) -> HTMLResponse:
    """Render the sign-in form. There is no session yet, so its CSRF token is stored in a separate cookie."""
    has_provider = bool(get_app_service(request).settings.oidc_issuer)
    csrf = _read_csrf_cookie(request) or secrets.token_hex(32)
    content = render_content(
        "sign_in.html",
        next=sanitize_redirect_path(next_url),
        problem=problem,
        has_provider=has_provider,
        csrf_token=csrf,
    )
    response = render_full_page(None, content, status=status)
    secure = request.url.scheme == "https"
    response.set_cookie(
        _get_csrf_cookie_name(request), csrf, path="/sign-in", httponly=True, samesite="lax", secure=secure
    )
    return response


def _get_csrf_cookie_name(request: Request) -> str:
    return f"{get_cookie_name(request)}-form"


def _read_csrf_cookie(request: Request) -> str:
    token = request.cookies.get(_get_csrf_cookie_name(request), "")
    return token if re.fullmatch("[0-9a-f]{64}", token) else ""


@router.post("/sign-in")
@authorize_as(Permission.SIGN_IN)
async def sign_in(request: Request) -> Response:
    """Sign in with an access key's token. The session is valid only as long as the key."""
    require_allowed_host(request)
    service = get_app_service(request)
    form = await read_form(request)
    csrf = _read_csrf_cookie(request)
    next_url = sanitize_redirect_path(form.get("next", ""))
    is_valid = csrf and secrets.compare_digest(form.get("proof", "").encode(), csrf.encode())
    if not is_valid and "origin" in request.headers:  # browsers always send Origin with a form; scripts do not
        return _render_sign_in_page(
            request, next_url, "This form has expired, or came from a different site. Paste the token here.", 403
        )
    if (entry := get_audit_entry()) is not None:
        entry.door = WEB_DOOR
    try:
        key = await authenticate_token(service, request, form.get("token", "").strip())
    except ApiError as error:
        if isinstance(error, ThrottledError):
            raise
        problem = "Unknown token. `shardlift credentials` shows the correct one."
        return _render_sign_in_page(request, next_url, problem, 401)
    set_access_level(get_access_level(key))
    key_name = next(
        (
            candidate.name or candidate.project
            for candidate in await service.keys.list(key.project_id)
            if candidate.ak == key.ak
        ),
        "",
    )
    project_id = None if key.administrator else key.project_id
    user = SessionUser(
        format_user_name(key_name, key.ak), Role.from_level(get_access_level(key)), project_id, key.token_sha256, key.ak
    )
    current = await _find_current_visitor(request)
    if current is not None and _needs_user_switch_confirmation(current.user, user):
        return RedirectResponse(
            f"/enter/{await service.sessions.create_link(user)}?{urlencode({'next': next_url})}", 303
        )
    response = RedirectResponse(next_url, 303)
    await switch_session(request, response, await service.sessions.create_session(user))
    return response


async def _find_current_visitor(request: Request) -> Visitor | None:
    """Return the visitor who is already signed in with this browser, or None."""
    token = request.cookies.get(get_cookie_name(request), "")
    user = await get_app_service(request).sessions.find_user(token) if token else None
    return None if user is None else Visitor(request, get_app_service(request), user, derive_csrf_token(token), {})


def _needs_user_switch_confirmation(current: SessionUser, incoming: SessionUser) -> bool:
    """Return whether signing in would switch to a different user or downgrade the user to a guest.

    This requires confirmation, because any site can send a browser to a sign-in link.
    """
    other = incoming.principal != current.principal and incoming.role is not Role.OWNER
    return other or (incoming.is_guest and not current.is_guest)


@router.get("/enter/{link}")
@authorize_as(SessionService.redeem_link)
async def enter(request: Request, link: str, next: str = "/") -> Response:  # noqa: A002
    """Sign in with a shared link or a link created by `shardlift open`.

    If this would switch the browser to a different user, prompt for confirmation first.
    """
    require_allowed_host(request)
    if request.method == "HEAD":  # a link scanner must not use up the link
        return Response()
    current = await _find_current_visitor(request)
    if current is not None and await current.service.sessions.is_from_link(current.token, link):
        return RedirectResponse(sanitize_redirect_path(next), 303)  # a wall display outlives its link
    incoming = await get_app_service(request).sessions.find_user_by_sign_in_link(link)
    if current is not None and incoming is not None and _needs_user_switch_confirmation(current.user, incoming):
        change = f"/enter/{link}?{urlencode({'next': sanitize_redirect_path(next)})}"
        return render_full_page(
            current,
            render_content(
                "switch_user.html",
                user=current.user,
                new_user=incoming,
                cancel_url=sanitize_redirect_path(next),
                switch_url=change,
            ),
        )
    return await _sign_in_with_link(request, link, next)


@router.post("/enter/{link}")
@authorize_as(SessionService.end_session)
async def change_person(visit: VisitorDep, link: str, next: str = "/") -> Response:  # noqa: A002
    return await _sign_in_with_link(visit.request, link, next)


async def _sign_in_with_link(request: Request, link: str, next_url: str) -> Response:
    response = RedirectResponse(sanitize_redirect_path(next_url), 303)
    session = await get_app_service(request).sessions.redeem_link(link)
    await switch_session(request, response, session.token, persistent=session.is_persistent)
    return response


@router.get("/sign-in/provider")
@authorize_as(Permission.SIGN_IN)
async def go_to_provider(request: Request) -> Response:
    require_allowed_host(request)
    return await oidc.start_sign_in(request)


@router.get("/sign-in/return")
@authorize_as(Permission.SIGN_IN)
async def return_from_provider(request: Request) -> Response:
    require_allowed_host(request)
    return await oidc.complete_sign_in(request)


@router.post("/sign-out")
@authorize_as(SessionService.end_session)
async def sign_out(visit: VisitorDep) -> Response:
    await visit.service.sessions.end_session(visit.token)
    response = RedirectResponse("/sign-in", 303)
    response.delete_cookie(get_cookie_name(visit.request))
    return response
