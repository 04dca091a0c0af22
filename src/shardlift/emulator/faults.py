"""The /api/v1/faults routes, which manage faults on simulated clusters."""

from typing import Annotated, Any

from fastapi import APIRouter, FastAPI, Path, Query
from pydantic import BaseModel, Field
from starlette.middleware import Middleware

from shardlift.access.permissions import Permission, authorize_as
from shardlift.emulator.fault_middleware import FaultInjectionMiddleware
from shardlift.emulator.fault_requests import FaultRequest, FaultService, get_simulated_clusters
from shardlift.errors import NotFoundError
from shardlift.model import Fault, FaultKind
from shardlift.server.app import create_app
from shardlift.server.bodies import parse_native_body
from shardlift.server.docs import NATIVE_ERRORS, build_body_spec
from shardlift.server.names import is_valid_ref
from shardlift.server.native.access import CallerDep, resolve_caller_cluster
from shardlift.server.native.schemas.base import format_iso_time
from shardlift.service.service import Service

router = APIRouter(prefix="/api/v1/faults", tags=["native"])


class FaultBody(FaultRequest):
    """A fault to add to a simulated cluster. Which fields apply depends on `kind`."""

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


@router.post(
    "", summary="Add a fault to a simulated cluster", status_code=201, openapi_extra=build_body_spec(FaultBody)
)
@authorize_as(FaultService.add)
async def add_fault(caller: CallerDep) -> FaultDocument:
    """Inject a fault into a simulated cluster. The fault takes effect immediately. Real clusters cannot have faults."""
    body = parse_native_body(FaultBody, caller.body)
    resolved = await resolve_caller_cluster(body.cluster, caller)
    return serialize_fault(await FaultService(caller.service).add(resolved.cluster.id, body, caller.scope))


@router.get("", summary="List the faults of a simulated cluster")
@authorize_as(Permission.READ)
async def list_faults(caller: CallerDep, cluster: ClusterName) -> FaultList:
    """List a simulated cluster's active faults, oldest first."""
    resolved = await resolve_caller_cluster(cluster, caller)
    return serialize_faults(await FaultService(caller.service).list_active(resolved.cluster.id, caller.scope))


@router.delete("", summary="Clear all faults of a simulated cluster")
@authorize_as(FaultService.clear)
async def clear_faults(caller: CallerDep, cluster: ClusterName) -> FaultList:
    """Clear all faults of a simulated cluster, undo their effects, and return the cleared faults."""
    resolved = await resolve_caller_cluster(cluster, caller)
    return serialize_faults(await FaultService(caller.service).clear(resolved.cluster.id, None, caller.scope))


@router.delete("/{fault_id}", summary="Clear one fault")
@authorize_as(FaultService.clear)
async def clear_fault(
    caller: CallerDep, cluster: ClusterName, fault_id: Annotated[str, Path(description="Fault ID")]
) -> FaultList:
    """Clear one fault, undo its effects, and return the cleared fault."""
    resolved = await resolve_caller_cluster(cluster, caller)
    if not is_valid_ref(fault_id):
        raise NotFoundError("fault not found", remedy="GET /api/v1/faults lists them")
    return serialize_faults(await FaultService(caller.service).clear(resolved.cluster.id, fault_id, caller.scope))


def serialize_fault(fault: Fault) -> FaultDocument:
    """Convert a fault to the document used in API responses and `--json` output."""
    copied = {name: getattr(fault, name) for name in FaultDocument.model_fields.keys() - {"fault_id", "added_at"}}
    return FaultDocument(fault_id=fault.id, added_at=format_iso_time(fault.added_at), **copied)


def serialize_faults(faults: tuple[Fault, ...]) -> FaultList:
    return FaultList(total=len(faults), faults=[serialize_fault(fault) for fault in faults])


def create_app_with_faults(service: Service) -> FastAPI:
    """Create the application for `shardlift serve`, with fault injection for simulated clusters."""
    app = create_app(service)
    app.include_router(router, responses=NATIVE_ERRORS)
    clusters = get_simulated_clusters(service.backend)
    if clusters is not None:
        # Insert just outside the innermost middleware, which handles polls, so that injected responses also get a
        # request ID and an audit record.
        app.user_middleware.insert(-1, Middleware(FaultInjectionMiddleware, clusters=clusters))
    return app
