"""Authenticates callers by signature (AK and SK) or by token. The project in the PATH decides, never a header."""

from __future__ import annotations

import asyncio
import secrets
from contextlib import AsyncExitStack
from dataclasses import dataclass, field, fields, replace
from typing import TYPE_CHECKING, Annotated, cast

import structlog
from fastapi import Depends, Path, Request, Security
from fastapi.security import APIKeyHeader

from shardlift.access.audit import SIGN_IN, current_act
from shardlift.access.rights import Level, identify, require, right_of
from shardlift.errors import NotFoundError
from shardlift.model import Cluster
from shardlift.server.auth.limits import Limits, ThrottledError
from shardlift.server.auth.signing import Claim, SignatureError, WireRequest, check_date, parse_authorization, verify
from shardlift.server.errors import (
    BAD_PARAMETER,
    BODY_TOO_LARGE,
    NO_ACCESS,
    NOT_FOUND,
    NOT_PERMITTED,
    UNAUTHENTICATED,
    ApiError,
    sentence,
)
from shardlift.server.names import is_uuid, site_of
from shardlift.store.keys import Key
from shardlift.system.clock import Clock

if TYPE_CHECKING:
    from shardlift.service.service import Service

BODY_MAX_BYTES = 1 << 20
_OWNER_BODY_MAX_BYTES = 8 << 20  # escaping can make a query file six times as large
_SMALL_BODY_BYTES = 64 * 1024
_TOKEN_MAX = 4096
_BODY_HEADERS = {b"content-length", b"transfer-encoding"}  # without them, a request has no body (RFC 9112)
_SHOWN_OF_UNKNOWN = 6
_USER_HEADER = "x-shardlift-user"
_USER_MAX = 64

_log = structlog.get_logger(__name__)

_SIGNATURE_HEADER = APIKeyHeader(
    name="Authorization",
    scheme_name="AK/SK signature",
    description="`SDK-HMAC-SHA256 Access=AK, SignedHeaders=..., Signature=...`, as the CSS SDKs make it.",
    auto_error=False,
)
_TOKEN_HEADER = APIKeyHeader(
    name="X-Auth-Token",
    scheme_name="token",
    description="The project's token; `shardlift credentials` shows it.",
    auto_error=False,
)


@dataclass(frozen=True, slots=True)
class Caller:
    """An authenticated request, with the project of its key and its whole body.

    `scope`: the project that the request may see, or None for all projects. Only administrators can choose it, in the
    native API. `token`: a digest, by which a waiting request notices that its key is no longer valid. `ak`: that
    key. The owner of the home has neither.
    """

    service: Service
    clock: Clock
    project_id: str
    body: bytes
    scope: str | None = field(kw_only=True)
    level: Level = field(kw_only=True)
    token: str = field(default="", kw_only=True)
    ak: str = field(default="", kw_only=True)

    def at(self, cluster: Cluster) -> Located:
        """Return the caller with the cluster that the path names."""
        return Located(**{one.name: getattr(self, one.name) for one in fields(Caller)}, cluster=cluster)


@dataclass(frozen=True, slots=True)
class Located(Caller):
    """A caller, and their cluster that the path names."""

    cluster: Cluster


async def authenticate(
    request: Request,
    signature: Annotated[str | None, Security(_SIGNATURE_HEADER)],
    token: Annotated[str | None, Security(_TOKEN_HEADER)],
) -> Caller:
    """Return the caller, or raise 401. A token cannot replace a wrong signature."""
    service = cast("Service", request.app.state.service)
    body = None
    if signature is not None:
        key, body = await _by_signature(service, request, signature)
    elif token is not None and _is_owner(request, token):
        return await _owner(service, request)
    elif token is not None:
        key = await key_of_token(service, request, token)
    else:
        # Browsers and probes do this. It guesses no key, so it does not count as a refused sign-in.
        raise ApiError(UNAUTHENTICATED, "Neither Authorization nor X-Auth-Token was sent.")
    act, level = current_act(), level_of(key)
    identify(level)
    if act is not None:
        act.actor, act.project_id = key.ak, key.project_id
    wait_s = limits_of(request).keys.take(key.ak)
    if wait_s:
        raise ThrottledError(wait_s, "This key asks too often.")
    service.keys.used(key.ak)
    structlog.contextvars.bind_contextvars(project_id=key.project_id)
    if level is Level.VIEWER and "endpoint" in request.scope:  # do not read a body that it may not send
        permit_route(request)
    if body is None:
        body = await read_body(request)
    clock = cast("Clock", request.app.state.clock)
    return Caller(
        service, clock, key.project_id, body, scope=key.project_id, level=level, token=key.token_sha256, ak=key.ak
    )


def permit_route(request: Request) -> None:
    """Raise NotPermittedError if the service would refuse the caller the request that this route `serves`."""
    require(right_of(request.scope["endpoint"]))


def level_of(key: Key) -> Level:
    return Level.VIEWER if key.viewer else Level.ADMINISTRATOR if key.administrator else Level.PROJECT


def _is_owner(request: Request, token: str) -> bool:
    return secrets.compare_digest(token.encode(), str(request.app.state.owner_token).encode())


async def _owner(service: Service, request: Request) -> Caller:
    """Return the owner of the home. The audit log names their user, as it does for commands."""
    act = current_act()
    if act is not None:
        act.door, act.actor = "command", f"user:{request.headers.get(_USER_HEADER, '')[:_USER_MAX]}"
    identify(Level.OWNER)
    clock = cast("Clock", request.app.state.clock)
    return Caller(service, clock, "", await read_body(request, owner=True), scope=None, level=Level.OWNER)


async def css_caller(
    request: Request,
    project_id: Annotated[str, Path(description="Project ID, as `shardlift credentials` shows it.")],
    caller: Annotated[Caller, Depends(authenticate)],
) -> Caller:
    """Return the caller, if the path names their own project, and they may use this route."""
    if not secrets.compare_digest(project_id.encode(), caller.project_id.encode()):
        raise ApiError(NOT_PERMITTED)
    permit_route(request)
    return caller


async def css_cluster(
    cluster_id: Annotated[str, Path(description="ID of the cluster, a UUID.")],
    caller: Annotated[Caller, Depends(css_caller)],
) -> Located:
    """Return the caller's cluster. A missing cluster and one of another project get the same answer."""
    if not is_uuid(cluster_id):
        # Clients try a cluster's name here. They need the 404 to continue with the list of clusters.
        raise ApiError(NOT_FOUND)
    try:
        cluster = await caller.service.cluster(cluster_id.lower(), caller.project_id)
    except NotFoundError:
        raise ApiError(NO_ACCESS) from None
    if cluster.id != cluster_id.lower():  # the name of another cluster may be this ID
        raise ApiError(NO_ACCESS)
    return caller.at(cluster)


CssCluster = Annotated[Located, Depends(css_cluster)]


async def _by_signature(service: Service, request: Request, header: str) -> tuple[Key, bytes]:
    """Return the key that signed the request, and the body.

    A signature covers the body, so we must read the body first. Before that we check everything except the key.
    Otherwise strangers could learn which keys exist, by whether we read a body.
    """
    clock = cast("Clock", request.app.state.clock)
    ak, project_id = "", ""
    try:
        claim = parse_authorization(header)
        ak = claim.ak
        try:
            check_date(_wire(request, b""), claim, clock.now())
        except SignatureError:
            owner = await service.keys.find(ak, fresh=True)  # for the audit log
            project_id = owner.project_id if owner else ""
            raise
        body = await read_body(request)
        wire = _wire(request, body)
        key = await service.keys.find(ak)
        try:
            return _verified(wire, claim, key, clock), body
        except SignatureError:
            # Check again with the key as the database has it now. So a wrong secret takes as long as an unknown AK:
            # one read and two signatures. Otherwise the time would show strangers which keys exist.
            key = await service.keys.find(ak, fresh=True) if key else None
            project_id = key.project_id if key else ""
            return _verified(wire, claim, key, clock), body
    except SignatureError as error:
        raise _refused(request, str(error), ak, project_id) from None


def _verified(wire: WireRequest, claim: Claim, key: Key | None, clock: Clock) -> Key:
    """Return the key if it signed the request. An unknown AK gets the same error as a wrong SK."""
    now = clock.now()
    checked = key or Key(claim.ak, project_id="", sk=secrets.token_hex())
    if verify(wire, claim, checked.sks(now), now) == checked.sk:
        return checked
    return replace(checked, token_sha256=checked.previous_token_sha256 or "")


async def key_of_token(service: Service, request: Request, token: str) -> Key:
    """Return the key of this token. Raises the error 401, or 429 if this address was refused too often."""
    usable = 0 < len(token) <= _TOKEN_MAX and token.isascii() and token.isprintable()
    key = await service.keys.find_token(token) if usable else None
    if key is None:
        raise _refused(request, "The token is not known", "", "")
    return key


def _refused(request: Request, reason: str, ak: str, project_id: str) -> ApiError:
    """Return 401, or 429 if this address was refused too often. Neither blocks requests with a valid key."""
    limits = limits_of(request)
    address = site_of(request.client.host if request.client else "")
    wait_s = limits.refused.take(address)
    if wait_s:
        return ThrottledError(wait_s, "Too many sign-ins from this address were refused.")
    _log.info("sign_in_refused", reason=reason, address=address)
    act = current_act()
    if act is not None and not limits.records.take(""):
        # An unknown AK may be a secret that someone pasted into the wrong field.
        act.action, act.project_id = SIGN_IN, project_id
        act.actor = ak if project_id else f"{ak[:_SHOWN_OF_UNKNOWN]}..." if ak else "token or header"
    return ApiError(UNAUTHENTICATED, sentence(reason))


def limits_of(request: Request) -> Limits:
    return cast("Limits", request.app.state.limits)


def _wire(request: Request, body: bytes) -> WireRequest:
    return WireRequest(
        method=request.method,
        path=request.scope["raw_path"],
        query=request.scope["query_string"],
        headers=tuple(request.scope["headers"]),
        body=body,
    )


async def read_body(request: Request, *, owner: bool = False) -> bytes:
    """Return the body: within the limits for its size and its time, whatever its Content-Length says.

    Few large bodies are read at once, and others wait for their turn. So strangers cannot fill the memory.
    """
    if not _BODY_HEADERS & {name for name, _ in request.scope["headers"]}:
        return b""
    limit_bytes = _OWNER_BODY_MAX_BYTES if owner else BODY_MAX_BYTES
    too_large = ApiError(BODY_TOO_LARGE, f"The body is larger than {limit_bytes} bytes.")
    announced = request.headers.get("content-length", "")
    if announced.isdecimal() and float(announced) > limit_bytes:  # `int` refuses very many digits
        raise too_large
    timeout_s = cast("Service", request.app.state.service).settings.request_timeout_s
    body = bytearray()
    try:
        async with asyncio.timeout(timeout_s), AsyncExitStack() as turn:
            async for chunk in request.stream():
                if len(body) <= _SMALL_BODY_BYTES < len(body) + len(chunk):
                    await turn.enter_async_context(limits_of(request).large_bodies)
                body += chunk
                if len(body) > limit_bytes:
                    raise too_large
    except TimeoutError:
        raise ApiError(BAD_PARAMETER, f"The body did not arrive within {timeout_s:g} seconds.") from None
    return bytes(body)
