"""Faults of simulated clusters: the routes of /api/v1/faults."""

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

    cluster: str = Field(pattern=r"^[A-Za-z0-9._:-]{1,128}$", description="Id of a simulated cluster, or its name")


class FaultDocument(BaseModel):
    """An active fault."""

    fault_id: str = Field(description="Its id, by which you clear it")
    kind: FaultKind = Field(description="What goes wrong")
    added_at: str = Field(description="When it was added")
    node: str | None = Field(description="The node")
    order: int | None = Field(description="The sub-step that fails")
    call: str | None = Field(description="The operation that fails")
    status: int | None = Field(description="The status of its answer")
    factor: float | None = Field(description="How many times slower")
    times: int | None = Field(description="How often it will still happen; null until you clear it")
    message: str | None = Field(description="The error message")
    lost: bool = Field(description="Whether the server carries out the call, and only its answer is lost")
    code: str | None = Field(description="The error code of the answer")
    body: Any = Field(description="The whole body of the answer")
    delay_s: float | None = Field(description="Real seconds until the answer")
    cut: bool = Field(description="Whether the connection ends without an answer")


class FaultList(BaseModel):
    """Faults of one cluster, oldest first."""

    total: int = Field(description="How many")
    faults: list[FaultDocument] = Field(description="All of them")


ClusterName = Annotated[str, Query(description="Id of a simulated cluster, or its name")]


@router.post("", summary="Adds a fault to a simulated cluster", status_code=201, openapi_extra=body_of(FaultBody))
@serves(Faults.add)
async def add_fault(caller: SignedIn) -> FaultDocument:
    """It starts at once. Real clusters cannot have faults."""
    body = native_parsed(FaultBody, caller.body)
    found = await located(body.cluster, caller)
    return fault_document(await Faults(caller.service).add(found.cluster.id, body, caller.scope))


@router.get("", summary="Faults of a simulated cluster")
@serves(Right.READ)
async def list_faults(caller: SignedIn, cluster: ClusterName) -> FaultList:
    """All active faults, oldest first."""
    found = await located(cluster, caller)
    return fault_list(await Faults(caller.service).listed(found.cluster.id, caller.scope))


@router.delete("", summary="Clears all faults of a simulated cluster")
@serves(Faults.clear)
async def clear_faults(caller: SignedIn, cluster: ClusterName) -> FaultList:
    """Repairs what they broke, and returns them."""
    found = await located(cluster, caller)
    return fault_list(await Faults(caller.service).clear(found.cluster.id, None, caller.scope))


@router.delete("/{fault_id}", summary="Clears one fault")
@serves(Faults.clear)
async def clear_fault(
    caller: SignedIn, cluster: ClusterName, fault_id: Annotated[str, Path(description="Id of the fault")]
) -> FaultList:
    """Repairs what it broke, and returns it."""
    found = await located(cluster, caller)
    if not is_name(fault_id):
        raise NotFoundError("no such fault", remedy="GET /api/v1/faults lists them")
    return fault_list(await Faults(caller.service).clear(found.cluster.id, fault_id, caller.scope))


def fault_document(fault: Fault) -> FaultDocument:
    """Return the fault as the API and `--json` show it."""
    same = {name: getattr(fault, name) for name in FaultDocument.model_fields.keys() - {"fault_id", "added_at"}}
    return FaultDocument(fault_id=fault.id, added_at=iso_time(fault.added_at), **same)


def fault_list(found: tuple[Fault, ...]) -> FaultList:
    return FaultList(total=len(found), faults=[fault_document(fault) for fault in found])


def create_app_with_faults(service: Service) -> FastAPI:
    """Return the app of `shardlift serve`, whose simulated clusters can have faults."""
    app = create_app(service)
    app.include_router(router, responses=NATIVE_ERRORS)
    clusters = simulated_clusters(service.backend)
    if clusters is not None:
        # Around the innermost one, which answers polls. So faults also get a request id and a line in the audit log.
        app.user_middleware.insert(-1, Middleware(AnswerFaults, clusters=clusters))
    return app
