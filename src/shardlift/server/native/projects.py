"""Native API routes for projects and the master key."""

from dataclasses import replace

from fastapi import APIRouter, Request, Response
from pydantic import BaseModel, Field

from shardlift.access.keys import KeyService
from shardlift.access.permissions import AccessLevel, authorize_as
from shardlift.model.requests import Credentials
from shardlift.server.auth.callers import Caller
from shardlift.server.bodies import parse_native_body
from shardlift.server.docs import build_body_spec
from shardlift.server.native.access import CallerDep
from shardlift.server.native.schemas.base import Document, RequestBody
from shardlift.service.home.profile import save_profile_secrets
from shardlift.service.service import Service

router = APIRouter(prefix="/api/v1", tags=["native"])


class ProjectBody(RequestBody):
    """A new project."""

    name: str = Field(description="1 to 64 printable characters")


class ProjectDocument(Document):
    """A tenant with its own keys and clusters."""

    project_id: str = Field(validation_alias="id", description="Project ID, as in the paths of the CSS API")
    name: str = Field(description="Project name")


class ProjectList(Document):
    """All projects."""

    total: int = Field(description="Total count")
    projects: list[ProjectDocument] = Field(description="All items, sorted by name")


class CredentialsDocument(Document):
    """A new key with its secrets, which are returned only once."""

    url: str = Field(description="URL of this server, as used in the request")
    project_id: str = Field(description="Project ID")
    project: str = Field(description="Project name")
    ak: str = Field(description="The access key's ID")
    sk: str = Field(description="The secret that signs requests")
    token: str = Field(description="The token, for `X-Auth-Token`")


class MasterKeyDocument(BaseModel):
    """The key that encrypts the secrets in the database."""

    file: str = Field(description="Its file on the server's machine")
    key_ids: list[str] = Field(description="IDs of the keys in the file; the first one encrypts")
    secrets: int = Field(description="Number of access keys that it decrypts")


class RotatedDocument(BaseModel):
    """A new master key."""

    file: str = Field(description="Its file on the server's machine")
    old_id: str = Field(description="ID of the previous key")
    new_id: str = Field(description="ID of the new key")
    secrets: int = Field(description="Number of access keys that it encrypted")


async def build_credentials_response(
    request: Request, response: Response, caller: Caller, credentials: Credentials
) -> CredentialsDocument:
    """Build an uncacheable response with new credentials.

    The local credentials profile is also updated if it uses the same access key. For the owner of the state directory,
    a missing profile is created, unless the key is read-only.
    """
    response.headers["Cache-Control"] = "no-store"
    with_url = replace(credentials, url=str(request.base_url).rstrip("/"))
    key = await caller.service.keys.find(credentials.ak)
    await save_profile_secrets(
        caller.service, with_url, first=caller.level is AccessLevel.OWNER and not (key and key.viewer)
    )
    return CredentialsDocument.model_validate(with_url)


@router.get("/projects", summary="All projects")
@authorize_as(Service.list_projects)
async def list_projects(caller: CallerDep) -> ProjectList:
    """List all projects. Only for administrators."""
    projects = await caller.service.list_projects()
    return ProjectList(total=len(projects), projects=projects)


@router.post(
    "/projects", summary="Creates a project with one key", status_code=201, openapi_extra=build_body_spec(ProjectBody)
)
@authorize_as(Service.create_project)
async def create_project(request: Request, response: Response, caller: CallerDep) -> CredentialsDocument:
    """Create a project and its first access key.

    Only for administrators. The key is a regular key of the new project.
    """
    body = parse_native_body(ProjectBody, caller.body)
    return await build_credentials_response(request, response, caller, await caller.service.create_project(body.name))


@router.get("/masterkey", summary="The master key's file and IDs")
@authorize_as(KeyService.verify_master_key)
async def show_master_key(caller: CallerDep) -> MasterKeyDocument:
    """Return the master key's file path and IDs.

    Only for the owner of the state directory. Decrypts every secret, and fails if one cannot be decrypted.
    """
    keys = caller.service.keys
    secrets = await keys.verify_master_key()
    file = str(caller.service.settings.master_key_path)
    return MasterKeyDocument(file=file, key_ids=list(keys.list_master_key_ids()), secrets=secrets)


@router.post("/masterkey/rotate", summary="Creates a new master key")
@authorize_as(KeyService.rotate_master_key)
async def rotate_master_key(caller: CallerDep) -> RotatedDocument:
    """Generate a new master key and re-encrypt every secret with it. Only for the owner of the state directory."""
    old, new, count = await caller.service.keys.rotate_master_key()
    file = str(caller.service.settings.master_key_path)
    return RotatedDocument(file=file, old_id=old, new_id=new, secrets=count)
