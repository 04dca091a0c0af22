"""Adds, lists and clears faults of simulated clusters."""

from __future__ import annotations

import secrets
from collections.abc import Mapping
from typing import Annotated, Literal

from fastapi.routing import APIRoute
from pydantic import AfterValidator, BaseModel, ConfigDict, Field

from shardlift.errors import UsageError
from shardlift.execution.backend import Backend
from shardlift.hosts.kinds import kind_of
from shardlift.model import Cluster, Fault, FaultKind
from shardlift.server.backends import Backends
from shardlift.server.css import moves, snapshots, upgrades
from shardlift.service.service import Service
from shardlift.simulator import faults
from shardlift.simulator.clusters import SimulatedCluster, SimulatedClusters

_STATUS = 500
# By kind: the required fields, and the optional ones.
_FIELDS: Mapping[FaultKind, tuple[frozenset[str], frozenset[str]]] = {
    FaultKind.STEP: (frozenset({"order"}), frozenset({"node", "times", "message"})),
    FaultKind.CALL: (frozenset({"call"}), frozenset({"status", "times", "message", "lost"})),
    FaultKind.SLOW: (frozenset({"node", "factor"}), frozenset()),
    FaultKind.NO_START: (frozenset({"node"}), frozenset({"times"})),
    FaultKind.DIES: (frozenset({"node"}), frozenset()),
    FaultKind.HANGS: (frozenset({"node"}), frozenset()),
    FaultKind.DISK_FULL: (frozenset({"node"}), frozenset()),
}
CSS_ROUTES = tuple(
    route
    for router in (upgrades.router, moves.router, snapshots.router)
    for route in router.routes
    if isinstance(route, APIRoute) and "{cluster_id}" in route.path
)


def _printable(text: str) -> str:
    if not text.isprintable():
        raise ValueError("must have only printable characters")
    return text


class FaultRequest(BaseModel):
    """A fault to add. Which fields count depends on `kind`."""

    model_config = ConfigDict(extra="forbid")

    kind: FaultKind = Field(description="What goes wrong")
    node: str | None = Field(
        default=None, min_length=1, max_length=128, description="A node's name, its id, or its position from 1 on"
    )
    order: int | None = Field(default=None, ge=0, le=12, strict=True, description="step: the sub-step that fails")
    call: str | None = Field(default=None, max_length=64, description="call: an operation such as `upgrade_detail`")
    status: Literal[429, 500, 502, 503, 504] | None = Field(
        default=None, description="call: the status of the answer, 500 by default"
    )
    factor: float | None = Field(default=None, gt=1, le=1000, description="slow: how many times slower")
    times: int | None = Field(
        default=None,
        ge=1,
        le=1000,
        strict=True,
        description="How often it happens. By default, step and call happen once, and no-start until you clear it",
    )
    message: Annotated[str, Field(min_length=1, max_length=500), AfterValidator(_printable)] | None = Field(
        default=None, description="step, call: the error message"
    )
    lost: bool | None = Field(
        default=None, strict=True, description="call: the server carries it out, and only its answer is lost"
    )


class Faults:
    """Adds, lists and clears the faults of one cluster at a time."""

    def __init__(self, service: Service) -> None:
        self._service = service

    async def add(self, ref: str, request: FaultRequest, project_id: str | None = None) -> Fault:
        """Start a fault. Raises UsageError with the wrong field, or for a real cluster."""
        cluster = await self._service.cluster(ref, project_id)
        simulated = self._simulated(cluster)
        _check(request)
        once = request.kind in {FaultKind.STEP, FaultKind.CALL}
        fault = Fault(
            id=secrets.token_hex(4),
            kind=request.kind,
            added_at=self._service.clock.now(),
            node=None if request.node is None else _node_name(cluster, request.node),
            order=request.order,
            call=request.call,
            status=(request.status or _STATUS) if request.kind is FaultKind.CALL else None,
            factor=request.factor,
            times=1 if request.times is None and once else request.times,
            message=request.message,
            lost=bool(request.lost),
        )
        faults.add(simulated, fault)
        return fault

    async def listed(self, ref: str, project_id: str | None = None) -> tuple[Fault, ...]:
        """Return the active faults, oldest first."""
        return faults.listed(self._simulated(await self._service.cluster(ref, project_id)))

    async def clear(self, ref: str, fault_id: str | None, project_id: str | None = None) -> tuple[Fault, ...]:
        """End one fault, or all with None, and repair what they broke. Returns them. Raises NotFoundError."""
        return faults.clear(self._simulated(await self._service.cluster(ref, project_id)), fault_id)

    def _simulated(self, cluster: Cluster) -> SimulatedCluster:
        clusters = simulated_clusters(self._service.backend)
        if kind_of(cluster.driver).real or clusters is None:
            raise UsageError(
                f"{cluster.name} runs on real nodes, but only simulated clusters can have faults",
                field="cluster",
                value=cluster.id,
                remedy="create a simulated one with `shardlift cluster create NAME --driver sim`",
            )
        return clusters.get(cluster.id)


def simulated_clusters(backend: Backend) -> SimulatedClusters | None:
    """Return the simulated clusters of a home. None for the backends of tests."""
    return backend.simulated if isinstance(backend, Backends) else None


def call_name(route: APIRoute) -> str:
    """Return the name by which a fault finds a CSS operation. All versions of a restart have the same name."""
    if route.name.startswith("rolling_"):
        return "rolling_restart"
    return "restart_cluster" if route.name.startswith("restart_") else route.name


def _check(request: FaultRequest) -> None:
    required, optional = _FIELDS[request.kind]
    given = request.model_dump(exclude_none=True, exclude={"kind", "cluster"})
    for name in sorted(required - given.keys()):
        raise UsageError(
            f"a fault of kind {request.kind} needs {name}",
            field=name,
            value=None,
            remedy="see `shardlift docs emulator`",
        )
    for name in sorted(given.keys() - required - optional):
        raise UsageError(
            f"a fault of kind {request.kind} has no {name}",
            field=name,
            value=given[name],
            remedy=f"it can have {', '.join(sorted(required | optional))}",
        )
    calls = {call_name(route) for route in CSS_ROUTES}
    if request.call is not None and request.call not in calls:
        raise UsageError(
            f"no call {request.call!r}",
            field="call",
            value=request.call,
            remedy=f"use one of {', '.join(sorted(calls))}",
        )


def _node_name(cluster: Cluster, ref: str) -> str:
    for position, node in enumerate(cluster.nodes, 1):
        if ref in {node.name, node.id, str(position)}:
            return node.name
    raise UsageError(
        f"{cluster.name} has no node {ref!r}",
        field="node",
        value=ref,
        remedy=f"use a name, an id, or a position from 1 to {len(cluster.nodes)}",
    )
