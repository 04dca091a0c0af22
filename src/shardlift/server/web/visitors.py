"""Web UI authentication: session cookies, roles, allowed host names and CSRF tokens."""

from __future__ import annotations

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

from shardlift.access.audit import current_act
from shardlift.access.rights import Level, Right, identify
from shardlift.access.sessions import Person
from shardlift.errors import NotPermittedError, ShardliftError, UsageError
from shardlift.model import Cluster, Task
from shardlift.server.auth.callers import limits_of, read_body
from shardlift.server.auth.limits import ThrottledError
from shardlift.text.remedy import advise

if TYPE_CHECKING:
    from shardlift.service.service import Service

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
    person: Person
    csrf: str
    form: Mapping[str, str]

    def may(self, right: Right) -> bool:
        """Return whether the user has the permission, which determines the controls that a page shows."""
        return self.person.level.has(right)

    @property
    def token(self) -> str:
        """The session token from the request's cookie."""
        return self.request.cookies[cookie_name(self.request)]

    @property
    def acts(self) -> bool:
        """Whether the user has more than read-only access."""
        return self.may(Right.RUN_TASKS)

    @property
    def shares(self) -> bool:
        """Whether the user can create shared links. A read-only key can, but a guest cannot."""
        return self.may(Right.SHARE)

    async def cluster(self, ref: str) -> Cluster:
        """Load a cluster that is visible to the user. Raises NotFoundError."""
        return await self.service.cluster(ref, self.person.project_id)

    async def projects(self) -> Mapping[str, str]:
        """Return project names by ID, or an empty mapping unless the user can see several projects."""
        found = {} if self.person.project_id else dict(await self.service.store.projects())
        return found if len(found) > 1 else {}

    async def project_of(self, cluster: Cluster) -> str:
        return (await self.projects()).get(cluster.project_id, "")

    async def task(self, task_id: str) -> Task:
        return await self.service.task(task_id, self.person.project_id)


def cookie_name(request: Request) -> str:
    """Return the name of the session cookie.

    It includes the port, because browsers send cookies to all ports of a host, and each may run its own Shardlift.
    """
    return f"shardlift-{request.url.port or request.url.scheme}"


def set_cookie(request: Request, answer: Response, token: str, *, lasts: bool = False) -> None:
    """Set the session cookie, which expires when the browser closes unless `lasts` is set."""
    secure, age_s = request.url.scheme == "https", _YEAR_S if lasts else None
    answer.set_cookie(cookie_name(request), token, age_s, httponly=True, samesite="lax", secure=secure, path="/")


def local(path: str) -> str:
    """Return the path if it is local to this server, or else `/`, to prevent redirects to look-alike sites."""
    usable = path.startswith("/") and not path.startswith(("//", "/\\")) and path.isprintable()  # browsers strip tabs
    return path if usable else "/"


def done(visit: Visitor, there: str) -> Response:
    """Invalidate cached pages and redirect, so that the user sees the change they just made."""
    visit.request.app.state.renderings.changed()
    return RedirectResponse(there, 303)


def require_host(request: Request) -> None:
    """Raise ForbiddenError if the request's host name is not allowed.

    This prevents DNS rebinding, in which another site points its own name at this server to read the responses. The
    attack requires a name, so any IP address is allowed.
    """
    name = request.headers.get("host", "")
    try:
        name = (request.url.hostname or "").lower()
        ipaddress.ip_address(name)
    except ValueError:  # not an IP address, or malformed
        settings = service_of(request).settings
        given = {settings.host.lower(), urlsplit(settings.page_url).hostname or "localhost"}
        if name not in _own_names() | given | settings.names_in("page_hosts"):
            raise ForbiddenError(
                f"the host name {name!r} is not allowed on this server",
                remedy="add it to SHARDLIFT_PAGE_HOSTS, or use the server's address",
            ) from None


@cache
def _own_names() -> frozenset[str]:
    own = socket.gethostname().lower()
    return frozenset({"localhost", own, own.partition(".")[0], socket.getfqdn().lower()})


def service_of(request: Request) -> Service:
    return cast("Service", request.app.state.service)


async def visitor(request: Request) -> Visitor:
    """Return the signed-in visitor. Raises SignInNeededError, or ForbiddenError for an invalid CSRF token."""
    require_host(request)
    service = service_of(request)
    token = request.cookies.get(cookie_name(request), "")
    person = await service.sessions.find(token) if token else None
    if person is None:
        raise SignInNeededError("you are not signed in", remedy=advise("run `shardlift open`, or paste a token"))
    wait_s = limits_of(request).keys.take(person.counted)
    if wait_s:
        raise ThrottledError(wait_s, "You have exceeded the rate limit.")
    act = current_act()
    if act is not None:
        act.door, act.actor, act.project_id = "page", f"person:{person.name}", person.project_id or ""
    identify(person.level)
    csrf = csrf_of(token)
    form = await read_form(request, owner=person.level is Level.OWNER) if request.method == "POST" else {}
    if request.method == "POST" and not secrets.compare_digest(form.get("csrf", "").encode(), csrf.encode()):
        raise ForbiddenError("this form has expired", remedy="go back, reload the page, and submit it again")
    return Visitor(request, service, person, csrf, form)


def csrf_of(token: str) -> str:
    """Return the CSRF token that every form in this session must submit."""
    return hashlib.sha256(f"form {token}".encode()).hexdigest()


async def read_form(request: Request, *, owner: bool = False) -> dict[str, str]:
    """Parse a URL-encoded form body. If a field name is repeated, the last value wins."""
    body = (await read_body(request, owner=owner)).decode("utf-8", "replace")
    try:
        return dict(parse_qsl(body, keep_blank_values=True, max_num_fields=_FIELDS_MAX))
    except ValueError:
        raise UsageError(f"the form has more than {_FIELDS_MAX} fields", remedy="choose fewer clusters") from None


Visit = Annotated[Visitor, Depends(visitor)]
