"""Emulator-only routes for the request journal and for resetting the emulator."""

from __future__ import annotations

from typing import Annotated, Protocol, cast

from fastapi import APIRouter, Query, Request
from pydantic import BaseModel, Field

from shardlift.access.rights import Level, Right, serves
from shardlift.emulator.calls import CALLS, check_call
from shardlift.emulator.identity import CALL, Account
from shardlift.emulator.journal import Journal, RequestDocument
from shardlift.server.errors import NOT_PERMITTED, ApiError
from shardlift.server.native.access import SignedIn

router = APIRouter(prefix="/api/v1/emulator", tags=["native"])


class _Emulation(Protocol):
    """The interface of the running emulator that these routes use."""

    account: Account | None
    journal: Journal

    async def reset(self) -> None: ...


class RequestList(BaseModel):
    """Requests to the CSS API since the start or the last reset, oldest first."""

    total: int = Field(description="Number of requests in this list")
    dropped: int = Field(description="Number of older requests that were dropped; the journal keeps 10,000")
    requests: list[RequestDocument] = Field(description="The requests")


async def _emulation(request: Request, caller: SignedIn) -> _Emulation:
    """Return the running emulator if the caller is in its project or has a higher access level."""
    found = cast("_Emulation", request.app.state.emulation)
    if found.account is None or (caller.level <= Level.PROJECT and caller.project_id != found.account.project_id):
        raise ApiError(NOT_PERMITTED)
    return found


@router.get("/requests", summary="List recorded requests")
@serves(Right.READ)
async def list_requests(
    request: Request,
    caller: SignedIn,
    call: Annotated[str | None, Query(description="Only this operation, such as `upgrade_core`")] = None,
) -> RequestList:
    """Includes request bodies and response statuses."""
    journal = (await _emulation(request, caller)).journal
    check_call(call, (*CALLS, CALL))
    found = [one for one in journal.requests if call in {None, one.call}]
    return RequestList(total=len(found), dropped=journal.dropped, requests=found)


@router.delete("/requests", summary="Clear recorded requests")
@serves(Right.ADD_FAULTS)
async def clear_requests(request: Request, caller: SignedIn) -> dict[str, str]:
    """Clusters, tasks and faults are kept."""
    (await _emulation(request, caller)).journal.clear()
    return {}


@router.post("/reset", summary="Reset the emulator")
@serves(Right.ADD_FAULTS)
async def reset(request: Request, caller: SignedIn) -> dict[str, str]:
    """Resets clusters, tasks, faults, images, keys and the journal. The URL, IDs and secrets are kept."""
    await (await _emulation(request, caller)).reset()
    return {}
