"""Access keys, agencies and the audit log in the native API. Projects see their own; administrators change them."""

# the path parameters are those of the dependencies, which ruff does not follow across modules

from __future__ import annotations

from datetime import datetime
from typing import Annotated

from fastapi import APIRouter, Path, Query, Request, Response
from pydantic import BaseModel, ConfigDict, Field

from shardlift.access.agencies import Agencies
from shardlift.access.audit import Audit
from shardlift.access.keys import OVERLAP_DEFAULT_S, Keys
from shardlift.access.rights import Right, serves
from shardlift.server.auth.callers import Caller
from shardlift.server.bodies import native_parsed
from shardlift.server.docs import body_of
from shardlift.server.native.access import Limit, SignedIn, Start, one_project
from shardlift.server.native.projects import CredentialsDocument, shown_once
from shardlift.server.native.schemas.base import Document

router = APIRouter(prefix="/api/v1", tags=["native"])

Ak = Annotated[str, Path(description="The access key's id")]


class KeyBody(BaseModel):
    """A new key of a project."""

    model_config = ConfigDict(extra="forbid")

    name: str = Field(default="", description="What it is for; at most 64 printable characters")
    administrator: bool = Field(default=False, strict=True, description="Whether it may do what administrators may")
    viewer: bool = Field(default=False, strict=True, description="Whether it may only look")


class RotateBody(BaseModel):
    """A new secret and token for a key."""

    model_config = ConfigDict(extra="forbid")

    overlap_s: int = Field(
        default=OVERLAP_DEFAULT_S,
        strict=True,
        description="Seconds for which the old ones still count; 0 ends them",
    )


class AgencyBody(BaseModel):
    """A new agency."""

    model_config = ConfigDict(extra="forbid")

    name: str = Field(description="1 to 64 letters, digits, - or _")
    actions: list[str] = Field(max_length=20, description="What it allows: upgrade, az_migrate, replace, restart")


class KeyDocument(Document):
    """An access key, without its secrets."""

    ak: str = Field(description="The access key's id")
    name: str = Field(description="What it is for")
    administrator: bool = Field(description="Whether it may do what administrators may")
    viewer: bool = Field(description="Whether it may only look")
    project_id: str = Field(description="Project that it belongs to")
    project: str = Field(description="Name of that project")
    created_at: datetime = Field(description="When it was made, UTC")
    last_used_at: datetime | None = Field(description="Last use, to the minute; null for never")
    previous_until: datetime | None = Field(description="End of the secret from before the rotation, or null")


class KeyList(Document):
    """The project's keys, oldest first."""

    total: int = Field(description="How many there are")
    keys: list[KeyDocument] = Field(description="All of them")


class AgencyDocument(Document):
    """A named profile that allows some actions."""

    name: str = Field(description="The name that requests give")
    actions: list[str] = Field(description="What it allows: upgrade, az_migrate, replace, restart")
    created_at: datetime = Field(description="When it was made, UTC")


class AgencyList(Document):
    """The project's agencies. Without any, requests may name any."""

    total: int = Field(description="How many there are")
    agencies: list[AgencyDocument] = Field(description="All of them, by name")


class AuditDocument(Document):
    """A change that someone requested, or a refused sign-in."""

    id: int = Field(description="Grows with time")
    at: datetime = Field(description="When it was answered, UTC")
    project_id: str = Field(description="The project, empty without one")
    signin: bool = Field(description="Whether it is a sign-in, or an accepted request of a read-only caller")
    actor: str = Field(description="The access key, user:NAME for the command line, or person:NAME for the page")
    address: str = Field(description="Address that the request came from")
    door: str = Field(description="css, native, command or page")
    action: str = Field(description="The requested action, or sign_in for a refused signature or token")
    cluster_id: str = Field(description="The cluster, empty without one")
    task_id: str = Field(description="The task, empty without one")
    subject: str = Field(description="What else it was about: a key, an agency, a name")
    outcome: str = Field(description="accepted, refused or failed")
    code: str = Field(description="The error code of the answer, empty for none")
    request_id: str = Field(description="X-Request-Id of the answer")
    digest: str = Field(description="Covers the record and those before it of the project and kind; empty for old ones")


class VerifiedDocument(Document):
    """Whether the records of the audit log fit their digests."""

    records: int = Field(description="How many records fit; those of versions without digests do not count")
    newest_id: int | None = Field(description="The last record that fits, or null")
    problem: str = Field(description="Why the first other record does not fit, empty if all fit")
    problem_id: int | None = Field(description="Id of that record, or null")
    undigested: int = Field(description="How many records an older server has written without digests")


class AuditPage(Document):
    """Records, newest first."""

    total: int = Field(description="How many there are in all")
    records: list[AuditDocument] = Field(description="Those of this page")


@router.get("/keys", summary="The project's keys, without secrets")
@serves(Right.READ)
async def list_keys(caller: SignedIn) -> KeyList:
    """Oldest first."""
    keys = await caller.service.keys.list(caller.scope)
    return KeyList(total=len(keys), keys=keys)


@router.post("/keys", summary="Makes a key", status_code=201, openapi_extra=body_of(KeyBody))
@serves(Keys.create)
async def create_key(request: Request, response: Response, caller: SignedIn) -> CredentialsDocument:
    """Only for administrators. No later answer has the secrets."""
    body = native_parsed(KeyBody, caller.body)
    made = await caller.service.keys.create(await one_project(caller), **body.model_dump())
    return await shown_once(request, response, caller, made)


@router.post("/keys/{ak}/rotate", summary="Gives a key a new secret and token", openapi_extra=body_of(RotateBody))
@serves(Keys.rotate)
async def rotate_key(request: Request, response: Response, caller: SignedIn, ak: Ak) -> CredentialsDocument:
    """Only for administrators. Secrets from before the last rotation end at once."""
    body = native_parsed(RotateBody, caller.body)
    made = await caller.service.keys.rotate(ak, body.overlap_s, caller.scope)
    return await shown_once(request, response, caller, made)


@router.delete("/keys/{ak}", summary="Revokes a key")
@serves(Keys.revoke)
async def revoke_key(
    caller: SignedIn,
    ak: Ak,
    last: Annotated[bool, Query(description="Also if it is the last key of its project")] = False,
) -> KeyDocument:
    """Only for administrators. The key ends at once, with its event streams and long polls."""
    return KeyDocument.model_validate(await caller.service.keys.revoke(ak, caller.scope, last=last))


@router.get("/agencies", summary="The project's agencies")
@serves(Right.READ)
async def list_agencies(caller: SignedIn) -> AgencyList:
    """By name."""
    return await _agencies(caller, await one_project(caller))


@router.post("/agencies", summary="Makes an agency", status_code=201, openapi_extra=body_of(AgencyBody))
@serves(Agencies.create)
async def create_agency(caller: SignedIn) -> AgencyList:
    """Only for administrators. From the first agency on, CSS requests must name one. Answers all of the project."""
    body = native_parsed(AgencyBody, caller.body)
    project_id = await one_project(caller)
    await caller.service.agencies.create(project_id, body.name, tuple(body.actions))
    return await _agencies(caller, project_id)


@router.delete("/agencies/{agency}", summary="Deletes an agency")
@serves(Agencies.delete)
async def delete_agency(caller: SignedIn, agency: Annotated[str, Path(description="Name of the agency")]) -> AgencyList:
    """Only for administrators. Answers those that are left; without any, CSS requests may name any."""
    project_id = await one_project(caller)
    await caller.service.agencies.delete(project_id, agency)
    return await _agencies(caller, project_id)


@router.get("/audit", summary="Who requested which change in the project")
@serves(Right.READ)
async def list_audit(caller: SignedIn, start: Start = 1, limit: Limit = 100) -> AuditPage:
    """Accepted and refused changes and refused sign-ins, newest first."""
    page = await caller.service.audit.list(caller.scope, start=start, limit=limit)
    return AuditPage(total=page.total, records=page.items)


@router.get("/audit/verification", summary="Whether the audit log is unchanged")
@serves(Audit.verify)
async def verify_audit(caller: SignedIn) -> VerifiedDocument:
    """Only for administrators. Compares all records of all projects with their digests."""
    return VerifiedDocument.model_validate(await caller.service.audit.verify())


async def _agencies(caller: Caller, project_id: str) -> AgencyList:
    agencies = await caller.service.agencies.list(project_id)
    return AgencyList(total=len(agencies), agencies=agencies)
