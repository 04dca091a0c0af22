"""Emulator-only routes for the request journal and for resetting the emulator."""

from typing import Annotated, Protocol, cast

from fastapi import APIRouter, Query, Request
from pydantic import BaseModel, Field

from shardlift.access.permissions import AccessLevel, Permission, authorize_as
from shardlift.emulator.calls import CALLS, validate_operation_name
from shardlift.emulator.identity import TOKEN_OPERATION, Account
from shardlift.emulator.journal import RequestDocument, RequestJournal
from shardlift.server.errors import NOT_PERMITTED, ApiError
from shardlift.server.native.access import CallerDep

router = APIRouter(prefix="/api/v1/emulator", tags=["native"])


class _Emulation(Protocol):
    """The interface of the running emulator that these routes use."""

    account: Account | None
    journal: RequestJournal

    async def reset(self) -> None: ...


class RequestList(BaseModel):
    """Requests to the CSS API since the start or the last reset, oldest first."""

    total: int = Field(description="Number of requests in this list")
    dropped: int = Field(description="Number of older requests that were dropped; the journal keeps 10,000")
    requests: list[RequestDocument] = Field(description="The requests")


async def _get_emulation(request: Request, caller: CallerDep) -> _Emulation:
    """Return the running emulator.

    Raises ApiError unless the caller belongs to the emulator's project or has more than project-level access.
    """
    emulation = cast("_Emulation", request.app.state.emulation)
    if emulation.account is None or (
        caller.level <= AccessLevel.PROJECT and caller.project_id != emulation.account.project_id
    ):
        raise ApiError(NOT_PERMITTED)
    return emulation


@router.get("/requests", summary="List recorded requests")
@authorize_as(Permission.READ)
async def list_requests(
    request: Request,
    caller: CallerDep,
    call: Annotated[str | None, Query(description="Only this operation, such as `upgrade_core`")] = None,
) -> RequestList:
    """List the recorded CSS API requests, with their bodies and response statuses."""
    journal = (await _get_emulation(request, caller)).journal
    validate_operation_name(call, (*CALLS, TOKEN_OPERATION))
    entries = [entry for entry in journal.requests if call in {None, entry.call}]
    return RequestList(total=len(entries), dropped=journal.dropped, requests=entries)


@router.delete("/requests", summary="Clear recorded requests")
@authorize_as(Permission.ADD_FAULTS)
async def clear_requests(request: Request, caller: CallerDep) -> dict[str, str]:
    """Clear the recorded requests. Clusters, tasks and faults are kept."""
    (await _get_emulation(request, caller)).journal.clear()
    return {}


@router.post("/reset", summary="Reset the emulator")
@authorize_as(Permission.ADD_FAULTS)
async def reset(request: Request, caller: CallerDep) -> dict[str, str]:
    """Reset the emulator's clusters, tasks, faults, images, keys and request journal.

    The URL, IDs and secrets are kept.
    """
    await (await _get_emulation(request, caller)).reset()
    return {}
