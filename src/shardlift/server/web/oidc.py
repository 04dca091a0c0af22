"""Single sign-on with an OpenID Connect provider. Users appear in the audit log under their own names."""

import base64
import hashlib
import json
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, cast

import structlog
from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
lazy from authlib.integrations.base_client import OAuthError
lazy from authlib.integrations.starlette_client import OAuth
lazy from joserfc.errors import JoseError

from shardlift.access.sessions import Role, SessionUser
from shardlift.config.settings import Settings
from shardlift.config.text_files import parse_secret, read_file_or_stdin
from shardlift.errors import ShardliftError, UsageError
from shardlift.server.web.visitors import ForbiddenError, get_app_service, switch_session
from shardlift.tls.contexts import create_client_tls_context

if TYPE_CHECKING:
    from authlib.integrations.starlette_client import StarletteOAuth2App

_COOKIE = "shardlift-provider"
_PATH = "/sign-in"
_COOKIE_TTL_S = 600
_EVERYBODY = "*"
_SCOPES = "openid profile email"

_log = structlog.get_logger(__name__)


async def start_sign_in(request: Request) -> Response:
    """Redirect the browser to the identity provider, storing the state for the callback in a cookie."""
    request.scope["session"] = session = dict[str, Any]()
    provider = await _get_oidc_client(request)
    scope = _select_scopes(get_app_service(request).settings, await provider.load_server_metadata())
    response: Response = await provider.authorize_redirect(
        request, request.url_for("return_from_provider"), scope=scope
    )
    text = base64.urlsafe_b64encode(json.dumps(session).encode()).decode()
    secure = request.url.scheme == "https"
    response.set_cookie(_COOKIE, text, max_age=_COOKIE_TTL_S, path=_PATH, httponly=True, samesite="lax", secure=secure)
    return response


def _select_scopes(settings: Settings, metadata: Mapping[str, Any]) -> str:
    """Return the OAuth scopes to request.

    Some providers report a user's groups only if the `groups` scope is requested, so the defaults include it if it is
    supported. Other providers reject scopes that are not assigned to the client, so the `oidc_scopes` setting can
    override the defaults.
    """
    defaults = [*_SCOPES.split(), *(["groups"] if "groups" in (metadata.get("scopes_supported") or ()) else [])]
    return " ".join(dict.fromkeys(["openid", *(settings.oidc_scopes.replace(",", " ").split() or defaults)]))


async def complete_sign_in(request: Request) -> Response:
    """Handle the identity provider's callback, and create a session for the authenticated user."""
    service = get_app_service(request)
    provider = await _get_oidc_client(request)
    try:
        request.scope["session"] = json.loads(base64.urlsafe_b64decode(request.cookies.get(_COOKIE, "")))
        tokens = await provider.authorize_access_token(request)
        claims = tokens["userinfo"]  # the ID token's claims
    except (OAuthError, JoseError, ValueError, KeyError, TypeError, RecursionError) as error:
        remedy = "start again at /sign-in"
        if request.query_params.get("error") == "invalid_scope":
            remedy = (
                "set SHARDLIFT_OIDC_SCOPES to the scopes that the provider grants this client, such as profile,email"
            )
        raise ForbiddenError(f"the sign-in failed: {error}", remedy=remedy) from None
    if service.settings.oidc_groups_claim not in claims:
        claims = {**await _fetch_userinfo(provider, tokens), **claims}
    response = RedirectResponse("/", 303)
    await switch_session(
        request, response, await service.sessions.create_session(_build_user(claims, service.settings))
    )
    response.delete_cookie(_COOKIE, path=_PATH)
    return response


async def _fetch_userinfo(provider: StarletteOAuth2App, tokens: Mapping[str, Any]) -> Mapping[str, Any]:
    """Fetch the claims that a provider may omit from the ID token (OpenID Connect Core 5.4).

    Returns an empty mapping if they are unavailable.
    """
    if not (await provider.load_server_metadata()).get("userinfo_endpoint"):
        return {}
    try:
        claims: Mapping[str, Any] = await provider.userinfo(token=tokens)
    except Exception as error:  # noqa: BLE001  (the exception types depend on Authlib's HTTP client)
        _log.warning("userinfo_not_read", error=str(error), effect="the user has no groups")
        return {}
    if claims.get("sub") != tokens["userinfo"]["sub"]:  # Core 5.3.2 forbids using these claims
        _log.warning("userinfo_not_read", error="it refers to a different user", effect="the user has no groups")
        return {}
    return claims


def _build_user(claims: Mapping[str, Any], settings: Settings) -> SessionUser:
    """Build a user whose role is based on their groups. Raises ForbiddenError if they have no access."""
    name = str(claims.get("preferred_username") or claims.get("email") or claims["sub"])
    claimed = claims.get(settings.oidc_groups_claim) or []
    groups = {str(group) for group in claimed} if isinstance(claimed, list) else {str(claimed)}
    viewers = settings.get_names("oidc_viewers")
    role = Role.VIEWER
    if groups & settings.get_names("oidc_administrators"):
        role = Role.ADMINISTRATOR
    elif groups & settings.get_names("oidc_operators"):
        role = Role.OPERATOR
    elif not (_EVERYBODY in viewers or groups & viewers):
        raise ForbiddenError(
            f"{name} is not in any group with access, according to the provider's claim {settings.oidc_groups_claim!r}",
            remedy="ask an administrator to add you to a group in SHARDLIFT_OIDC_VIEWERS",
        )
    return SessionUser(name, role, None, account=hashlib.sha256(str(claims["sub"]).encode()).hexdigest())


async def _get_oidc_client(request: Request) -> StarletteOAuth2App:
    """Return the OIDC client, which loads the provider's endpoints and keys once.

    Raises UsageError if no provider is configured.
    """
    settings = get_app_service(request).settings
    if not settings.oidc_issuer:
        raise UsageError("no identity provider is configured on this server", remedy="set SHARDLIFT_OIDC_ISSUER")
    state = request.app.state
    if not hasattr(state, "provider"):
        file = settings.oidc_client_secret_file
        name = "SHARDLIFT_OIDC_CLIENT_SECRET_FILE"
        secret = parse_secret(read_file_or_stdin(file, name), file, name)
        state.provider = OAuth().register(
            "provider",
            client_id=settings.oidc_client_id,
            client_secret=secret,
            server_metadata_url=f"{settings.oidc_issuer.rstrip('/')}/.well-known/openid-configuration",
            client_kwargs={
                "scope": _SCOPES,
                "code_challenge_method": "S256",
                "verify": create_client_tls_context(settings),
            },
        )
    try:
        await state.provider.load_server_metadata()
    except Exception as error:  # noqa: BLE001  (as in `_fetch_userinfo`)
        raise ShardliftError(
            f"cannot load the configuration of the provider {settings.oidc_issuer}: {error}",
            remedy="check SHARDLIFT_OIDC_ISSUER, and that this server can reach it; you can still sign in with a token",
        ) from None
    return cast("StarletteOAuth2App", state.provider)
