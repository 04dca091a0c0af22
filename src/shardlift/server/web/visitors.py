"""Web UI authentication: session cookies, roles, allowed host names and CSRF tokens."""

import hashlib
import ipaddress
import secrets
import socket
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cache
from typing import TYPE_CHECKING, Annotated, cast
from urllib.parse import parse_qsl, urlsplit

from fastapi import Depends, Request
from starlette.responses import RedirectResponse, Response

from shardlift.access.audit import SIGN_IN, get_audit_entry, set_audit_action
from shardlift.access.permissions import AccessLevel, Permission, set_access_level
from shardlift.access.sessions import SessionUser
from shardlift.errors import NotPermittedError, ShardliftError, UsageError
from shardlift.messages.remedy import advise
from shardlift.model import Cluster, Task
from shardlift.server.auth.callers import get_rate_limits, read_body
from shardlift.server.auth.limits import ThrottledError

if TYPE_CHECKING:
    from shardlift.service.service import Service

WEB_DOOR = "page"
"""The interface in the audit records of the web UI."""
_FIELDS_MAX = 5000  # a group form has fields for each cluster
_YEAR_S = 365 * 86_400


class PageError(ShardliftError):
    """An error specific to the web UI. `status` is the HTTP status of the response."""

    status = 403


class SignInNeededError(PageError):
    """Raised when the user is not signed in, to redirect them to the sign-in page."""

    code = "sign_in"
    status = 401


class ForbiddenError(PageError, NotPermittedError):
    """Raised when the user lacks a permission, or the request did not originate from the web UI."""


@dataclass(frozen=True, slots=True)
class Visitor:
    """An authenticated web UI request. `form` holds the POST fields, and `csrf` is the session's CSRF token."""

    request: Request
    service: Service
    user: SessionUser
    csrf: str
    form: Mapping[str, str]

    def has_permission(self, permission: Permission) -> bool:
        """Return whether the user has the given permission.

        Pages use this to decide which controls to show.
        """
        return self.user.level.has_permission(permission)

    @property
    def token(self) -> str:
        """The session token from the request's cookie."""
        return self.request.cookies[get_cookie_name(self.request)]

    @property
    def can_run_tasks(self) -> bool:
        """Whether the user has more than read-only access."""
        return self.has_permission(Permission.RUN_TASKS)

    @property
    def can_share(self) -> bool:
        """Whether the user can create shared links. A read-only key can, but a guest cannot."""
        return self.has_permission(Permission.SHARE)

    async def load_cluster(self, ref: str) -> Cluster:
        """Load a cluster that is visible to the user. Raises NotFoundError."""
        return await self.service.load_cluster(ref, self.user.project_id)

    async def load_project_names(self) -> Mapping[str, str]:
        """Return the project names by ID.

        The mapping is empty if the user can see only one project.
        """
        names = {} if self.user.project_id else dict(await self.service.store.list_projects())
        return names if len(names) > 1 else {}

    async def load_project_name(self, cluster: Cluster) -> str:
        return (await self.load_project_names()).get(cluster.project_id, "")

    async def load_task(self, task_id: str) -> Task:
        return await self.service.load_task(task_id, self.user.project_id)


def get_cookie_name(request: Request) -> str:
    """Return the name of the session cookie, which includes the server's port.

    Browsers send a cookie to all ports of a host, so Shardlift servers on the same host need different cookie names.
    """
    return f"shardlift-{request.url.port or request.url.scheme}"


async def switch_session(request: Request, response: Response, token: str, *, persistent: bool = False) -> None:
    """Set the session cookie, and end the session that it replaces.

    If `persistent` is true, the cookie is kept for a year. Otherwise, it expires when the browser closes.
    """
    if previous := request.cookies.get(get_cookie_name(request)):
        await get_app_service(request).sessions.end_replaced_session(previous)
    if user := await get_app_service(request).sessions.find_user(token):
        _audit_as(user)
        set_audit_action(SIGN_IN)
    secure = request.url.scheme == "https"
    age_s = _YEAR_S if persistent else None
    response.set_cookie(get_cookie_name(request), token, age_s, httponly=True, samesite="lax", secure=secure, path="/")


def sanitize_redirect_path(path: str) -> str:
    """Return the path if it is local to this server, or `/` otherwise.

    This prevents open redirects, which could send the user to a look-alike site.
    """
    usable = path.startswith("/") and not path.startswith(("//", "/\\")) and path.isprintable()  # browsers strip tabs
    return path if usable else "/"


def redirect_after_change(visit: Visitor, url: str) -> Response:
    """Invalidate cached pages and redirect, so that the user sees the change they just made."""
    visit.request.app.state.renderings.invalidate()
    return RedirectResponse(url, 303)


def require_allowed_host(request: Request) -> None:
    """Raise ForbiddenError if the request's host name is not allowed.

    This prevents DNS rebinding, in which another site points its own name at this server to read the responses. The
    attack requires a name, so any IP address is allowed.
    """
    name = request.headers.get("host", "")
    try:
        name = (request.url.hostname or "").lower()
        ipaddress.ip_address(name)
    except ValueError:  # not an IP address, or malformed
        settings = get_app_service(request).settings
        configured = {settings.host.lower(), urlsplit(settings.page_url).hostname or "localhost"}
        if name not in _get_local_hostnames() | configured | settings.get_names("page_hosts"):
            raise ForbiddenError(
                f"the host name {name!r} is not allowed on this server",
                remedy="add it to SHARDLIFT_PAGE_HOSTS, or use the server's address",
            ) from None


@cache
def _get_local_hostnames() -> frozenset[str]:
    hostname = socket.gethostname().lower()
    return frozenset({"localhost", hostname, hostname.partition(".")[0], socket.getfqdn().lower()})


def get_app_service(request: Request) -> Service:
    return cast("Service", request.app.state.service)


async def authenticate_visitor(request: Request) -> Visitor:
    """Return the signed-in visitor. Raises SignInNeededError, or ForbiddenError for an invalid CSRF token."""
    require_allowed_host(request)
    service = get_app_service(request)
    token = request.cookies.get(get_cookie_name(request), "")
    user = await service.sessions.find_user(token) if token else None
    if user is None:
        raise SignInNeededError("you are not signed in", remedy=advise("run `shardlift open`, or paste a token"))
    wait_s = get_rate_limits(request).keys.take_token(user.rate_limit_key)
    if wait_s:
        raise ThrottledError(wait_s, "You have exceeded the rate limit.")
    _audit_as(user)
    set_access_level(user.level)
    csrf = derive_csrf_token(token)
    form = await read_form(request, owner=user.level is AccessLevel.OWNER) if request.method == "POST" else {}
    if request.method == "POST" and not secrets.compare_digest(form.get("csrf", "").encode(), csrf.encode()):
        raise ForbiddenError("this form has expired", remedy="go back, reload the page, and submit it again")
    return Visitor(request, service, user, csrf, form)


def _audit_as(user: SessionUser) -> None:
    if (entry := get_audit_entry()) is not None:
        entry.door, entry.actor, entry.project_id = WEB_DOOR, f"person:{user.name}", user.project_id or ""


def derive_csrf_token(token: str) -> str:
    """Return the CSRF token that every form in this session must submit."""
    return hashlib.sha256(f"form {token}".encode()).hexdigest()


async def read_form(request: Request, *, owner: bool = False) -> dict[str, str]:
    """Parse a URL-encoded form body. If a field name is repeated, the last value wins."""
    body = (await read_body(request, owner=owner)).decode("utf-8", "replace")
    try:
        return dict(parse_qsl(body, keep_blank_values=True, max_num_fields=_FIELDS_MAX))
    except ValueError:
        raise UsageError(f"the form has more than {_FIELDS_MAX} fields", remedy="choose fewer clusters") from None


VisitorDep = Annotated[Visitor, Depends(authenticate_visitor)]
