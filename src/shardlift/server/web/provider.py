"""Sign in through the company's own provider (OpenID Connect). People keep their names in the audit log."""

from __future__ import annotations

import base64
import hashlib
import json
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from starlette.requests import Request
from starlette.responses import RedirectResponse, Response

from shardlift.errors import UsageError
from shardlift.reading import content_of, secret_of
from shardlift.server.web.visitors import ForbiddenError, service_of, set_cookie
from shardlift.service.sessions import Person, Role
from shardlift.settings import Settings
from shardlift.tls import client_context

if TYPE_CHECKING:
    from authlib.integrations.starlette_client import StarletteOAuth2App

_COOKIE, _PATH, _VALID_S = "shardlift-provider", "/sign-in", 600
_SCOPES = "openid profile email"


async def begin(request: Request) -> Response:
    """Send the browser to the provider. Until it is back, a cookie has what proves that the answer is for it."""
    request.scope["session"] = session = dict[str, Any]()
    provider = _provider(request)
    offered = (await provider.load_server_metadata()).get("scopes_supported") or ()
    # Some providers name a person's groups only if the client asks for them. Others refuse a scope that they lack.
    scope = f"{_SCOPES} groups" if "groups" in offered else _SCOPES
    there: Response = await provider.authorize_redirect(request, request.url_for("return_from_provider"), scope=scope)
    text = base64.urlsafe_b64encode(json.dumps(session).encode()).decode()
    secure = request.url.scheme == "https"
    there.set_cookie(_COOKIE, text, max_age=_VALID_S, path=_PATH, httponly=True, samesite="lax", secure=secure)
    return there


async def finish(request: Request) -> Response:
    """Begin a session for the person whom the provider names."""
    from authlib.integrations.base_client import OAuthError  # noqa: PLC0415  (as in `_provider`)
    from joserfc.errors import JoseError  # noqa: PLC0415  (as in `_provider`)

    try:
        request.scope["session"] = json.loads(base64.urlsafe_b64decode(request.cookies.get(_COOKIE, "")))
        claims = (await _provider(request).authorize_access_token(request))["userinfo"]
    except (OAuthError, JoseError, ValueError, KeyError, TypeError, RecursionError) as error:
        raise ForbiddenError(f"the sign-in failed: {error}", remedy="start again at /sign-in") from None
    service = service_of(request)
    person = _person(claims, service.settings)
    answer = RedirectResponse("/", 303)
    set_cookie(request, answer, await service.sessions.begin(person))
    answer.delete_cookie(_COOKIE, path=_PATH)
    return answer


def _person(claims: Mapping[str, Any], settings: Settings) -> Person:
    """Return the person with the role of their groups. Without one of the groups, they may only look."""
    name = str(claims.get("preferred_username") or claims.get("email") or claims["sub"])
    named = claims.get(settings.oidc_groups_claim) or ()
    groups = {named} if isinstance(named, str) else set(named)
    role = Role.VIEWER
    if groups & settings.names_in("oidc_administrators"):
        role = Role.ADMINISTRATOR
    elif groups & settings.names_in("oidc_operators"):
        role = Role.OPERATOR
    return Person(name, role, None, account=hashlib.sha256(str(claims["sub"]).encode()).hexdigest())


def _provider(request: Request) -> StarletteOAuth2App:
    """Return the client of the provider, which reads its addresses and keys once. Raises UsageError without one."""
    from authlib.integrations.starlette_client import OAuth  # noqa: PLC0415  (slow to import, and few servers need it)

    settings = service_of(request).settings
    if not settings.oidc_issuer:
        raise UsageError("this server has no provider to sign in with", remedy="set SHARDLIFT_OIDC_ISSUER")
    known = request.app.state
    if not hasattr(known, "provider"):
        file, name = settings.oidc_client_secret_file, "SHARDLIFT_OIDC_CLIENT_SECRET_FILE"
        secret = secret_of(content_of(file, name), file, name)
        known.provider = OAuth().register(
            "provider",
            client_id=settings.oidc_client_id,
            client_secret=secret,
            server_metadata_url=f"{settings.oidc_issuer.rstrip('/')}/.well-known/openid-configuration",
            client_kwargs={
                "scope": _SCOPES,
                "code_challenge_method": "S256",
                "verify": client_context(settings),
            },
        )
    return known.provider
