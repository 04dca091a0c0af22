"""Emulation of the identity service (IAM, Keystone v3) that issues password-based tokens to CSS clients."""

import secrets
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Annotated, Any

from fastapi import APIRouter, Request
from fastapi.responses import JSONResponse
from pydantic import AliasPath, BaseModel, Field

from shardlift.access.permissions import Permission, authorize_as
from shardlift.server.auth.callers import read_body
from shardlift.server.bodies import parse_css_body
from shardlift.server.errors import UNAUTHENTICATED, ApiError

TOKENS_PATH = "/v3/auth/tokens"
TOKEN_OPERATION = "create_token"  # noqa: S105  (an operation ID)
_TOKEN_TTL = timedelta(hours=24)
_USER_PATH = ("auth", "identity", "password", "user")

router = APIRouter(include_in_schema=False)


@dataclass(frozen=True, slots=True)
class Account:
    """The emulator's only user account. Any domain and project name are accepted."""

    user: str
    password: str
    project_id: str
    token: str


class _SignIn(BaseModel):
    user: Annotated[str, Field(validation_alias=AliasPath(*_USER_PATH, "name"))]
    password: Annotated[str, Field(validation_alias=AliasPath(*_USER_PATH, "password"))]
    domain: Annotated[str, Field(validation_alias=AliasPath(*_USER_PATH, "domain", "name"))] = "emulated"
    project: Annotated[str, Field(validation_alias=AliasPath("auth", "scope", "project", "name"))] = "emulated"


@router.get("/v3")
@authorize_as(Permission.SIGN_IN)
async def version(request: Request) -> dict[str, Any]:
    """Return the identity API version document, which OpenStack clients request first."""
    return {"version": {"id": "v3.6", "status": "stable", "links": [{"rel": "self", "href": f"{request.base_url}v3"}]}}


@router.post(TOKENS_PATH)
@authorize_as(Permission.SIGN_IN)
async def create_token(request: Request) -> JSONResponse:
    sign_in = parse_css_body(_SignIn, await read_body(request))
    account: Account | None = request.app.state.emulation.account
    credentials = f"{sign_in.user}\n{sign_in.password}".encode(errors="replace")
    if account is None or not secrets.compare_digest(credentials, f"{account.user}\n{account.password}".encode()):
        message = "The username or password is incorrect."
        raise ApiError(UNAUTHENTICATED, message, {"error": {"code": 401, "title": "Unauthorized", "message": message}})
    now = datetime.now(UTC)
    domain = {"id": account.project_id, "name": sign_in.domain}
    region = sign_in.project.partition("_")[0]  # a project's name is, or starts with, its region
    paths = {"identity": "v3", "css": f"v1.0/{account.project_id}"}
    token = {
        "methods": ["password"],
        "issued_at": f"{now:%Y-%m-%dT%H:%M:%S.%fZ}",
        "expires_at": f"{now + _TOKEN_TTL:%Y-%m-%dT%H:%M:%S.%fZ}",
        "user": {"id": account.project_id, "name": account.user, "domain": domain},
        "project": {"id": account.project_id, "name": sign_in.project, "domain": domain},
        "roles": [],
        "catalog": [_build_catalog_entry(kind, region, f"{request.base_url}{path}") for kind, path in paths.items()],
    }
    return JSONResponse({"token": token}, 201, {"X-Subject-Token": account.token})


def _build_catalog_entry(kind: str, region: str, url: str) -> dict[str, object]:
    endpoint = {"id": kind, "interface": "public", "region": region, "region_id": region, "url": url}
    return {"id": kind, "name": kind, "type": kind, "endpoints": [endpoint]}
