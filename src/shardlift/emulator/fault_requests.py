"""Requests to add, list and clear faults on simulated clusters."""

import json
import secrets
from collections.abc import Mapping
from typing import Annotated, Any

from pydantic import AfterValidator, BaseModel, ConfigDict, Field

from shardlift.access.permissions import Permission, deny_by_default, needs_permission
from shardlift.backends.composite import CompositeBackend
from shardlift.emulator.calls import validate_operation_name
from shardlift.errors import UsageError
from shardlift.execution.backend import ClusterBackend
from shardlift.hosts.kinds import get_cluster_type
from shardlift.messages.remedy import advise
from shardlift.model import Cluster, Fault, FaultKind
from shardlift.service.service import Service
from shardlift.service.tasks.node_selection import resolve_node
from shardlift.simulator import faults
from shardlift.simulator.clusters import SimulatedCluster, SimulatedClusters

_DEFAULT_STATUS = 500
_BODY_MAX_BYTES = 16_384
_RESPONSE_FIELDS = ("status", "message", "code", "body")
_CONFLICTING_FIELDS = {"cut": _RESPONSE_FIELDS, "body": ("message", "code")}
# Required and optional fields for each kind of fault.
_FIELDS: Mapping[FaultKind, tuple[frozenset[str], frozenset[str]]] = {
    FaultKind.STEP: (frozenset({"order"}), frozenset({"node", "times", "message"})),
    FaultKind.CALL: (frozenset({"call"}), frozenset({*_RESPONSE_FIELDS, "times", "lost", "delay_s", "cut"})),
    FaultKind.SLOW: (frozenset({"node", "factor"}), frozenset()),
    FaultKind.NO_START: (frozenset({"node"}), frozenset({"times"})),
    FaultKind.DIES: (frozenset({"node"}), frozenset()),
    FaultKind.HANGS: (frozenset({"node"}), frozenset()),
    FaultKind.DISK_FULL: (frozenset({"node"}), frozenset()),
}


def _validate_printable(text: str) -> str:
    if not text.isprintable():
        raise ValueError("must contain only printable characters")
    return text


def _validate_body_size(body: object) -> object:
    text = json.dumps(body, allow_nan=False, ensure_ascii=False)
    if len(text.encode()) > _BODY_MAX_BYTES:
        raise ValueError(f"must be at most {_BODY_MAX_BYTES} bytes")
    return body


class FaultRequest(BaseModel):
    """A fault to add. Which fields apply depends on `kind`."""

    model_config = ConfigDict(extra="forbid")

    kind: FaultKind = Field(description="Type of fault")
    node: str | None = Field(
        default=None, min_length=1, max_length=128, description="Node name, ID or position (starting at 1)"
    )
    order: int | None = Field(default=None, ge=0, le=12, strict=True, description="step: the sub-step that fails")
    call: str | None = Field(default=None, max_length=64, description="call: an operation such as `upgrade_detail`")
    status: int | None = Field(
        default=None, ge=400, le=599, strict=True, description="call: the response status, 500 by default"
    )
    code: str | None = Field(
        default=None,
        pattern=r"^[A-Za-z0-9._-]{1,64}$",
        description="call: the error code; by default, derived from the status",
    )
    body: Annotated[Any, AfterValidator(_validate_body_size)] = Field(
        default=None, description="call: a complete replacement response body, as text or any JSON"
    )
    delay_s: float | None = Field(
        default=None,
        gt=0,
        le=600,
        description="call: delay before the response, in real seconds. On its own, it causes no error",
    )
    cut: bool | None = Field(default=None, strict=True, description="call: close the connection without a response")
    factor: float | None = Field(default=None, gt=1, le=1000, description="slow: slowdown factor")
    times: int | None = Field(
        default=None,
        ge=1,
        le=1000,
        strict=True,
        description="Number of occurrences. By default, step and call occur once, and no-start until you clear it",
    )
    message: Annotated[str, Field(min_length=1, max_length=500), AfterValidator(_validate_printable)] | None = Field(
        default=None, description="step, call: the error message"
    )
    lost: bool | None = Field(default=None, strict=True, description="call: execute the request, but drop the response")


@deny_by_default
class FaultService:
    """Service for adding, listing and clearing the faults of a simulated cluster."""

    def __init__(self, service: Service) -> None:
        self._service = service

    @needs_permission(Permission.ADD_FAULTS)
    async def add(self, ref: str, request: FaultRequest, project_id: str | None = None) -> Fault:
        """Inject a fault. Raises UsageError if a field is invalid or the cluster is not simulated."""
        cluster = await self._service.load_cluster(ref, project_id)
        simulated = self._get_simulated_cluster(cluster)
        _validate_request(request)
        defaults_to_once = request.kind in {FaultKind.STEP, FaultKind.CALL}
        fault = Fault(
            id=secrets.token_hex(4),
            kind=request.kind,
            added_at=self._service.clock.now(),
            node=None if request.node is None else _resolve_node_name(cluster, request.node),
            order=request.order,
            call=request.call,
            status=_get_error_status(request),
            factor=request.factor,
            times=1 if request.times is None and defaults_to_once else request.times,
            message=request.message,
            lost=bool(request.lost),
            code=request.code,
            body=request.body,
            delay_s=request.delay_s,
            cut=bool(request.cut),
        )
        faults.add_fault(simulated, fault)
        return fault

    @needs_permission(Permission.READ)
    async def list_active(self, ref: str, project_id: str | None = None) -> tuple[Fault, ...]:
        """Return the active faults, oldest first."""
        return faults.list_faults(self._get_simulated_cluster(await self._service.load_cluster(ref, project_id)))

    @needs_permission(Permission.ADD_FAULTS)
    async def clear(self, ref: str, fault_id: str | None, project_id: str | None = None) -> tuple[Fault, ...]:
        """Clear one fault, or all if `fault_id` is None, and undo their effects.

        Returns the cleared faults. Raises NotFoundError.
        """
        return faults.clear_faults(
            self._get_simulated_cluster(await self._service.load_cluster(ref, project_id)),
            fault_id and fault_id.lower(),
        )

    def _get_simulated_cluster(self, cluster: Cluster) -> SimulatedCluster:
        clusters = get_simulated_clusters(self._service.backend)
        if get_cluster_type(cluster.driver).real or clusters is None:
            raise UsageError(
                f"{cluster.name} runs on real nodes, but only simulated clusters can have faults",
                field="cluster",
                value=cluster.id,
                remedy=advise("create a simulated one with `shardlift cluster create NAME --driver sim --image IMAGE`"),
            )
        return clusters.get(cluster.id)


def get_simulated_clusters(backend: ClusterBackend) -> SimulatedClusters | None:
    """Return the backend's simulated clusters, or None for a test backend."""
    return backend.simulated if isinstance(backend, CompositeBackend) else None


def _get_error_status(request: FaultRequest) -> int | None:
    """Return the HTTP status that a fault causes, or None if it causes no error response."""
    delay_only = (
        request.delay_s and not request.lost and all(getattr(request, name) is None for name in _RESPONSE_FIELDS)
    )
    return (
        None if request.kind is not FaultKind.CALL or request.cut or delay_only else request.status or _DEFAULT_STATUS
    )


def _validate_request(request: FaultRequest) -> None:
    required, optional = _FIELDS[request.kind]
    given = request.model_dump(exclude_none=True, exclude={"kind", "cluster"})
    for name in sorted(required - given.keys()):
        raise UsageError(
            f"a fault of kind {request.kind} requires {name}",
            field=name,
            value=None,
            remedy="see `shardlift docs css#emulator`",
        )
    for name in sorted(given.keys() - required - optional):
        raise UsageError(
            f"a fault of kind {request.kind} does not accept {name}",
            field=name,
            value=given[name],
            remedy=f"it accepts {', '.join(sorted(required | optional))}",
        )
    for name, other in ((name, other) for name, others in _CONFLICTING_FIELDS.items() for other in others):
        if given.get(name) not in (None, False) and other in given:
            raise UsageError(
                f"{other} cannot be combined with {name} in one fault",
                field=other,
                value=given[other],
                remedy="omit one of them",
            )
    validate_operation_name(request.call)


def _resolve_node_name(cluster: Cluster, ref: str) -> str:
    """Resolve a node name, ID or 1-based position to the node's name.

    A position is accepted even if it could be confused with a number in another node's name. Selecting the wrong node
    is harmless here, because faults affect only simulated nodes.
    """
    positions = {str(position): node for position, node in enumerate(cluster.nodes, 1)}
    return (cluster.find_node(ref) or positions.get(ref) or resolve_node(cluster, ref, "node", UsageError)).name
