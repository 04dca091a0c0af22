"""The /api/v1/faults routes, which manage faults on simulated clusters."""

from __future__ import annotations

from typing import Annotated, Any

from fastapi import APIRouter, FastAPI, Path, Query
from pydantic import BaseModel, Field
from starlette.middleware import Middleware

from shardlift.access.rights import Right, serves
from shardlift.emulator.answers import AnswerFaults
from shardlift.emulator.fault_requests import FaultRequest, Faults, simulated_clusters
from shardlift.errors import NotFoundError
from shardlift.model import Fault, FaultKind
from shardlift.server.app import create_app
from shardlift.server.bodies import native_parsed
from shardlift.server.docs import NATIVE_ERRORS, body_of
from shardlift.server.names import is_name
from shardlift.server.native.access import SignedIn, located
from shardlift.server.native.schemas.base import iso_time
from shardlift.service.service import Service

router = APIRouter(prefix="/api/v1/faults", tags=["native"])


class FaultBody(FaultRequest):
    """A fault to add to a simulated cluster. Which fields count depends on `kind`."""

    cluster: str = Field(pattern=r"^[A-Za-z0-9._:-]{1,128}$", description="ID or name of a simulated cluster")


class FaultDocument(BaseModel):
    """An active fault."""

    fault_id: str = Field(description="Fault ID, used to clear it")
    kind: FaultKind = Field(description="Type of fault")
    added_at: str = Field(description="When it was added")
    node: str | None = Field(description="The node")
    order: int | None = Field(description="The sub-step that fails")
    call: str | None = Field(description="The operation that fails")
    status: int | None = Field(description="The response status")
    factor: float | None = Field(description="Slowdown factor")
    times: int | None = Field(description="Remaining occurrences; null if it lasts until you clear it")
    message: str | None = Field(description="The error message")
    lost: bool = Field(description="Whether the request is executed, and only the response is dropped")
    code: str | None = Field(description="The error code in the response")
    body: Any = Field(description="The complete response body")
    delay_s: float | None = Field(description="Delay before the response, in real seconds")
    cut: bool = Field(description="Whether the connection closes without a response")


class FaultList(BaseModel):
    """Faults of one cluster, oldest first."""

    total: int = Field(description="Number of faults")
    faults: list[FaultDocument] = Field(description="The faults")


ClusterName = Annotated[str, Query(description="ID or name of a simulated cluster")]


@router.post("", summary="Add a fault to a simulated cluster", status_code=201, openapi_extra=body_of(FaultBody))
@serves(Faults.add)
async def add_fault(caller: SignedIn) -> FaultDocument:
    """The fault takes effect immediately. Real clusters cannot have faults."""
    body = native_parsed(FaultBody, caller.body)
    found = await located(body.cluster, caller)
    return fault_document(await Faults(caller.service).add(found.cluster.id, body, caller.scope))


@router.get("", summary="List the faults of a simulated cluster")
@serves(Right.READ)
async def list_faults(caller: SignedIn, cluster: ClusterName) -> FaultList:
    """All active faults, oldest first."""
    found = await located(cluster, caller)
    return fault_list(await Faults(caller.service).listed(found.cluster.id, caller.scope))


@router.delete("", summary="Clear all faults of a simulated cluster")
@serves(Faults.clear)
async def clear_faults(caller: SignedIn, cluster: ClusterName) -> FaultList:
    """Repairs their effects, and returns the cleared faults."""
    found = await located(cluster, caller)
    return fault_list(await Faults(caller.service).clear(found.cluster.id, None, caller.scope))


@router.delete("/{fault_id}", summary="Clear one fault")
@serves(Faults.clear)
async def clear_fault(
    caller: SignedIn, cluster: ClusterName, fault_id: Annotated[str, Path(description="Fault ID")]
) -> FaultList:
    """Repairs its effects, and returns the cleared fault."""
    found = await located(cluster, caller)
    if not is_name(fault_id):
        raise NotFoundError("fault not found", remedy="GET /api/v1/faults lists them")
    return fault_list(await Faults(caller.service).clear(found.cluster.id, fault_id, caller.scope))


def fault_document(fault: Fault) -> FaultDocument:
    """Convert a fault to the document used in API responses and `--json` output."""
    same = {name: getattr(fault, name) for name in FaultDocument.model_fields.keys() - {"fault_id", "added_at"}}
    return FaultDocument(fault_id=fault.id, added_at=iso_time(fault.added_at), **same)


def fault_list(found: tuple[Fault, ...]) -> FaultList:
    return FaultList(total=len(found), faults=[fault_document(fault) for fault in found])


def create_app_with_faults(service: Service) -> FastAPI:
    """Create the application for `shardlift serve`, with fault injection for simulated clusters."""
    app = create_app(service)
    app.include_router(router, responses=NATIVE_ERRORS)
    clusters = simulated_clusters(service.backend)
    if clusters is not None:
        # Insert just outside the innermost middleware, which handles polls, so that injected responses also get a
        # request ID and an audit record.
        app.user_middleware.insert(-1, Middleware(AnswerFaults, clusters=clusters))
    return app
