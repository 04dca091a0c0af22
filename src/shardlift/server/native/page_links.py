"""The native API route that creates sign-in links for the web UI."""

from __future__ import annotations

from fastapi import APIRouter, Request
from pydantic import BaseModel, Field

from shardlift.access.rights import Level, serves
from shardlift.access.sessions import OWNER, Person, Role, Sessions, with_key
from shardlift.server.bodies import native_parsed
from shardlift.server.docs import body_of
from shardlift.server.native.access import SignedIn
from shardlift.server.native.schemas.base import Body
from shardlift.server.page_address import page_address

router = APIRouter(prefix="/api/v1/page-links", tags=["native"])


class PageLinkBody(Body):
    """A new link."""

    person: str = Field(default="", max_length=64, description="Name of the user; the audit log adds the key")
    shared: bool = Field(default=False, description="Whether it is a read-only link that many users can use for a week")


class PageLink(BaseModel):
    url: str = Field(description="Signs in one user, within ten minutes. A shared link is valid for a week")
    only_here: bool = Field(default=False, description="Whether a shared link works only on the server's own machine")


@router.post("", summary="Creates a sign-in link for the web UI", status_code=201, openapi_extra=body_of(PageLinkBody))
@serves(Sessions.link)
async def make_page_link(request: Request, caller: SignedIn) -> PageLink:
    """The link has the permissions of the requesting key. A shared link is read-only."""
    body = native_parsed(PageLinkBody, caller.body)
    project_id = None if caller.level > Level.PROJECT else caller.project_id
    name, account = with_key(body.person or "someone", caller.ak), "" if caller.ak else OWNER
    person = Person(name, Role.of(caller.level), project_id, caller.token, caller.ak, account)
    link = await caller.service.sessions.link(person.guest if body.shared else person, shared=body.shared)
    base, only_here = page_address(request)
    if not body.shared:  # a personal link uses the address that the caller connected to
        base, only_here = str(request.base_url).rstrip("/"), False
    return PageLink(url=f"{base}/enter/{link}", only_here=only_here)
