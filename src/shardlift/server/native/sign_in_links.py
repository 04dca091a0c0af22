"""The native API route that creates sign-in links for the web UI."""

from fastapi import APIRouter, Request
from pydantic import BaseModel, Field

from shardlift.access.permissions import AccessLevel, authorize_as
from shardlift.access.sessions import OWNER, Role, SessionService, SessionUser, format_user_name
from shardlift.server.bodies import parse_native_body
from shardlift.server.docs import build_body_spec
from shardlift.server.native.access import CallerDep
from shardlift.server.native.schemas.base import RequestBody
from shardlift.server.public_url import get_public_url

router = APIRouter(prefix="/api/v1/page-links", tags=["native"])


class PageLinkBody(RequestBody):
    """A request to create a sign-in link for the web UI."""

    person: str = Field(default="", max_length=64, description="Name of the user; the audit log adds the key")
    shared: bool = Field(default=False, description="Whether it is a read-only link that many users can use for a week")


class PageLink(BaseModel):
    url: str = Field(description="Signs in one user, within ten minutes. A shared link is valid for a week")
    only_here: bool = Field(default=False, description="Whether a shared link works only on the server's own machine")


@router.post(
    "", summary="Creates a sign-in link for the web UI", status_code=201, openapi_extra=build_body_spec(PageLinkBody)
)
@authorize_as(SessionService.create_link)
async def make_page_link(request: Request, caller: CallerDep) -> PageLink:
    """Create a sign-in link for the web UI.

    The link has the permissions of the requesting key. A shared link is read-only.
    """
    body = parse_native_body(PageLinkBody, caller.body)
    project_id = None if caller.level > AccessLevel.PROJECT else caller.project_id
    name = format_user_name(body.person or "someone", caller.ak)
    account = "" if caller.ak else OWNER
    user = SessionUser(name, Role.from_level(caller.level), project_id, caller.token, caller.ak, account)
    link = await caller.service.sessions.create_link(user.guest if body.shared else user, shared=body.shared)
    base, local_only = get_public_url(request)
    if not body.shared:  # a personal link uses the address that the caller connected to
        base, local_only = str(request.base_url).rstrip("/"), False
    return PageLink(url=f"{base}/enter/{link}", only_here=local_only)
