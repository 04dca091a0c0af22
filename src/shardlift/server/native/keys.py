"""Native API routes for access keys, agencies and the audit log.

A project can read its own, but only administrators can change them.
"""

from datetime import datetime
from typing import Annotated

from fastapi import APIRouter, Path, Query, Request, Response
from pydantic import Field

from shardlift.access.agencies import AgencyService
from shardlift.access.audit import AuditLog
from shardlift.access.keys import OVERLAP_DEFAULT_S, KeyService
from shardlift.access.permissions import Permission, authorize_as
from shardlift.server.auth.callers import Caller
from shardlift.server.bodies import parse_native_body
from shardlift.server.docs import build_body_spec
from shardlift.server.native.access import CallerDep, Limit, Start, resolve_target_project
from shardlift.server.native.projects import CredentialsDocument, build_credentials_response
from shardlift.server.native.schemas.base import Document, RequestBody

router = APIRouter(prefix="/api/v1", tags=["native"])

Ak = Annotated[str, Path(description="The access key's ID")]


class KeyBody(RequestBody):
    """A request to create an access key for a project."""

    name: str = Field(default="", description="Purpose of the key; at most 64 printable characters")
    administrator: bool = Field(default=False, strict=True, description="Whether it is an administrator key")
    viewer: bool = Field(default=False, strict=True, description="Whether it is read-only")


class RotateBody(RequestBody):
    """A request to generate a new secret and token for an access key."""

    overlap_s: int = Field(
        default=OVERLAP_DEFAULT_S,
        strict=True,
        description="Seconds for which the old secret and token stay valid; 0 revokes them",
    )


class AgencyBody(RequestBody):
    """A new agency."""

    name: str = Field(description="1 to 64 letters, digits, - or _")
    actions: list[str] = Field(max_length=20, description="What it allows: upgrade, az_migrate, replace, restart")


class KeyDocument(Document):
    """An access key, without its secrets."""

    ak: str = Field(description="The access key's ID")
    name: str = Field(description="Purpose of the key")
    administrator: bool = Field(description="Whether it is an administrator key")
    viewer: bool = Field(description="Whether it is read-only")
    project_id: str = Field(description="Project that it belongs to")
    project: str = Field(description="Name of that project")
    created_at: datetime = Field(description="Creation time, UTC")
    last_used_at: datetime | None = Field(description="Last use, to the minute; null if never used")
    previous_until: datetime | None = Field(description="Expiry of the secret from before the last rotation, or null")


class KeyList(Document):
    """The project's keys, oldest first."""

    total: int = Field(description="Total count")
    keys: list[KeyDocument] = Field(description="All items")


class AgencyDocument(Document):
    """A named profile that allows some actions."""

    name: str = Field(description="The name that requests specify")
    actions: list[str] = Field(description="What it allows: upgrade, az_migrate, replace, restart")
    created_at: datetime = Field(description="Creation time, UTC")


class AgencyList(Document):
    """The project's agencies. If there are none, requests can specify any name."""

    total: int = Field(description="Total count")
    agencies: list[AgencyDocument] = Field(description="All items, sorted by name")


class AuditDocument(Document):
    """An audit record of a requested change or a failed sign-in."""

    id: int = Field(description="Increasing record ID")
    at: datetime = Field(description="Time of the response, UTC")
    project_id: str = Field(description="The project, empty without one")
    signin: bool = Field(description="Whether it is a sign-in, or an accepted request of a read-only caller")
    actor: str = Field(description="The access key, user:NAME for the command line, or person:NAME for the web UI")
    address: str = Field(description="Client address")
    door: str = Field(description="css, native, command or page")
    action: str = Field(description="The requested action, or sign_in for a rejected signature or token")
    cluster_id: str = Field(description="The cluster, empty without one")
    task_id: str = Field(description="The task, empty without one")
    subject: str = Field(description="Other subject of the request: a key, an agency or a name")
    outcome: str = Field(description="accepted, refused or failed")
    code: str = Field(description="Error code in the response, empty for none")
    request_id: str = Field(description="X-Request-ID of the response")
    digest: str = Field(
        description="Covers this record and the earlier ones of the same project and kind; empty for old records"
    )


class VerifiedDocument(Document):
    """The result of verifying the audit records against their digests."""

    records: int = Field(description="Number of valid records, excluding those written without digests")
    newest_id: int | None = Field(description="The last valid record, or null")
    problem: str = Field(description="Why the first invalid record does not match; empty if all are valid")
    problem_id: int | None = Field(description="ID of that record, or null")
    undigested: int = Field(description="Number of records that were stored without digests")


class AuditPage(Document):
    """One page of audit records, newest first."""

    total: int = Field(description="Total count")
    records: list[AuditDocument] = Field(description="The items on this page")


@router.get("/keys", summary="The project's keys, without secrets")
@authorize_as(Permission.READ)
async def list_keys(caller: CallerDep) -> KeyList:
    """List the project's access keys without their secrets, oldest first."""
    keys = await caller.service.keys.list(caller.scope)
    return KeyList(total=len(keys), keys=keys)


@router.post("/keys", summary="Creates a key", status_code=201, openapi_extra=build_body_spec(KeyBody))
@authorize_as(KeyService.create)
async def create_key(request: Request, response: Response, caller: CallerDep) -> CredentialsDocument:
    """Create an access key. Only for administrators. The secrets are returned only once."""
    body = parse_native_body(KeyBody, caller.body)
    credentials = await caller.service.keys.create(await resolve_target_project(caller), **body.model_dump())
    return await build_credentials_response(request, response, caller, credentials)


@router.post(
    "/keys/{ak}/rotate", summary="Rotates the secret and token of a key", openapi_extra=build_body_spec(RotateBody)
)
@authorize_as(KeyService.rotate)
async def rotate_key(request: Request, response: Response, caller: CallerDep, ak: Ak) -> CredentialsDocument:
    """Generate a new secret and token for an access key.

    Only for administrators. Secrets from before the previous rotation are revoked immediately.
    """
    body = parse_native_body(RotateBody, caller.body)
    credentials = await caller.service.keys.rotate(ak, body.overlap_s, caller.scope)
    return await build_credentials_response(request, response, caller, credentials)


@router.delete("/keys/{ak}", summary="Revokes a key")
@authorize_as(KeyService.revoke)
async def revoke_key(
    caller: CallerDep,
    ak: Ak,
    last: Annotated[bool, Query(description="Revoke it even if it is the project's last key")] = False,
) -> KeyDocument:
    """Revoke an access key immediately, and close its event streams and long polls. Only for administrators."""
    return KeyDocument.model_validate(await caller.service.keys.revoke(ak, caller.scope, last=last))


@router.get("/agencies", summary="The project's agencies")
@authorize_as(Permission.READ)
async def list_agencies(caller: CallerDep) -> AgencyList:
    """List the project's agencies, sorted by name."""
    return await _load_agency_list(caller, await resolve_target_project(caller))


@router.post("/agencies", summary="Creates an agency", status_code=201, openapi_extra=build_body_spec(AgencyBody))
@authorize_as(AgencyService.create)
async def create_agency(caller: CallerDep) -> AgencyList:
    """Create an agency.

    Only for administrators. Once an agency exists, CSS requests must specify one. Returns all agencies.
    """
    body = parse_native_body(AgencyBody, caller.body)
    project_id = await resolve_target_project(caller)
    await caller.service.agencies.create(project_id, body.name, tuple(body.actions))
    return await _load_agency_list(caller, project_id)


@router.delete("/agencies/{agency}", summary="Deletes an agency")
@authorize_as(AgencyService.delete)
async def delete_agency(
    caller: CallerDep, agency: Annotated[str, Path(description="Name of the agency")]
) -> AgencyList:
    """Delete an agency.

    Only for administrators. Returns the remaining agencies. If there are none, CSS requests can specify any name.
    """
    project_id = await resolve_target_project(caller)
    await caller.service.agencies.delete(project_id, agency)
    return await _load_agency_list(caller, project_id)


@router.get("/audit", summary="The project's audit log")
@authorize_as(Permission.READ)
async def list_audit(caller: CallerDep, start: Start = 1, limit: Limit = 100) -> AuditPage:
    """List the audit records of accepted and rejected changes and of failed sign-ins, newest first."""
    page = await caller.service.audit.list(caller.scope, start=start, limit=limit)
    return AuditPage(total=page.total, records=page.items)


@router.get("/audit/verification", summary="Verifies the audit log")
@authorize_as(AuditLog.verify)
async def verify_audit(caller: CallerDep) -> VerifiedDocument:
    """Verify the audit records of all projects against their digests. Only for administrators."""
    return VerifiedDocument.model_validate(await caller.service.audit.verify())


async def _load_agency_list(caller: Caller, project_id: str) -> AgencyList:
    agencies = await caller.service.agencies.list(project_id)
    return AgencyList(total=len(agencies), agencies=agencies)
