"""Native API routes for creating and deleting clusters, and for their traffic hooks."""

from typing import Annotated

from fastapi import APIRouter
from pydantic import BeforeValidator, Field

from shardlift.access.permissions import authorize_as
from shardlift.errors import UsageError
from shardlift.model import (
    DEFAULT_HOOK_TYPES,
    HookKind,
    InstanceType,
    Leftovers,
    Simulation,
    Strategy,
    TrafficHook,
)
from shardlift.model.requests import CreateClusterRequest, NodeGroup
from shardlift.model.values import normalize_keyword, parse_comma_list
from shardlift.model.values.numbers import parse_duration, parse_size
from shardlift.server.bodies import parse_native_body
from shardlift.server.docs import build_body_spec
from shardlift.server.native.access import CallerDep, ClusterDep, resolve_target_project
from shardlift.server.native.operations import OperationDocument
from shardlift.server.native.owner_secrets import reveal_hook_command
from shardlift.server.native.schemas.base import Document, ImageRef, RequestBody, make_nested_field
from shardlift.server.native.schemas.clusters import TrafficHookDocument
from shardlift.service.service import Service

router = APIRouter(prefix="/api/v1/clusters", tags=["native"])

Seconds = Annotated[float, BeforeValidator(parse_duration)]


class SimulationBody(RequestBody):
    """Data size and speed of a simulated cluster."""

    data_bytes: Annotated[int, BeforeValidator(parse_size)] = Field(
        default=2**30, ge=0, le=2**60, description="Size of all primaries"
    )
    indices: int = Field(default=5, ge=0, le=100_000, description="Number of indices")
    replicas: int | None = Field(default=None, ge=0, le=1000, description="Replicas per shard; null for the default")
    speed: float = Field(default=60, description="Simulated seconds per real second")


class CreateBody(RequestBody):
    """A new cluster."""

    name: str = Field(description="4 to 32 letters, digits, - or _, starting with a letter")
    image: ImageRef = Field(description="Image that its nodes run: `opensearch:3.4.0` or an image ID")
    nodes: dict[InstanceType, int] = Field(
        default={InstanceType.ESS: 3},
        description="Number of nodes of each type",
        examples=[{"ess": 3, "ess-master": 3}],
    )
    zones: Annotated[tuple[str, ...], BeforeValidator(parse_comma_list)] = Field(
        default=("zone-a",), description="Zones, assigned to the nodes in turn"
    )
    driver: Annotated[str, BeforeValidator(normalize_keyword)] = Field(
        default="local", description="`local` for real nodes on the server's machine, or `sim`"
    )
    strategy: Strategy = Field(default=Strategy.AUTO, description="Default upgrade strategy")
    heap_mib: Annotated[int, BeforeValidator(lambda value: parse_size(value, "mib"))] | None = Field(
        default=None, ge=1, le=2**20, description="Heap size of each node; null for the default"
    )
    simulation: SimulationBody | None = Field(default=None, description="Only for `sim`; null for the defaults")


class HookBody(RequestBody):
    """A traffic hook, which removes a node from the load balancer before the node stops.

    The fields that apply depend on `kind`.
    """

    kind: HookKind = Field(description="Type of hook")
    command: tuple[str, ...] = Field(default=(), description="Program and arguments; {action} and {node} or {address}")
    url: str = Field(default="", description="URL, with the same placeholders")
    method: str = Field(default="POST", description="POST, PUT or PATCH")
    headers: list[str] = Field(default=[], description="Headers for http, each as `Name: value`")
    socket: str = Field(default="", description="Runtime socket of HAProxy: its path, or HOST:PORT")
    backends: tuple[str, ...] = Field(default=(), description="Backends of HAProxy")
    types: tuple[InstanceType, ...] = Field(
        default=DEFAULT_HOOK_TYPES, description="Node types that receive client traffic"
    )
    timeout_s: Seconds = Field(default=10, description="Timeout for each call, in seconds")
    in_flight_timeout_s: Seconds = Field(default=60, description="Timeout for in-flight requests, in seconds")
    leftovers: Leftovers = Field(
        default=Leftovers.FAIL, description="What the task does if requests are still in flight after the timeout"
    )


class HookAnswer(Document):
    """The cluster's current traffic hook."""

    cluster_id: str = make_nested_field("cluster.id", "Cluster ID")
    name: str = make_nested_field("cluster.name", "Cluster name")
    traffic_hook: TrafficHookDocument | None = make_nested_field(
        "cluster.traffic_hook", "The hook, without secrets; null for none"
    )
    left_out: list[str] = Field(
        validation_alias="out", description="Nodes that an earlier hook removed from the load balancer"
    )
    tried: bool = Field(description="Whether the load balancer has confirmed every node")


@router.post("", summary="Creates a cluster", status_code=202, openapi_extra=build_body_spec(CreateBody))
@authorize_as(Service.start_cluster_creation)
async def create_cluster(caller: CallerDep) -> OperationDocument:
    """Create a cluster in a background operation.

    Only for administrators. The operation ends when all nodes have joined and the cluster is green.
    """
    body = parse_native_body(CreateBody, caller.body)
    groups = tuple(NodeGroup(instance_type, count) for instance_type, count in body.nodes.items())
    simulation = None if body.simulation is None else Simulation(**body.simulation.model_dump())
    values = body.model_dump(exclude={"nodes", "simulation"})
    request = CreateClusterRequest(
        project_id=await resolve_target_project(caller), groups=groups, simulation=simulation, **values
    )
    return OperationDocument.model_validate(caller.service.start_cluster_creation(request))


@router.delete("/{cluster}", summary="Deletes a cluster", status_code=202)
@authorize_as(Service.start_cluster_deletion)
async def delete_cluster(caller: ClusterDep) -> OperationDocument:
    """Stop all of a cluster's nodes and delete their data. Only for administrators. Refused while a task is running."""
    return OperationDocument.model_validate(await caller.service.start_cluster_deletion(caller.cluster))


@router.put("/{cluster}/hook", summary="Sets the traffic hook of a cluster", openapi_extra=build_body_spec(HookBody))
@authorize_as(Service.set_hook)
async def set_hook(caller: ClusterDep) -> HookAnswer:
    """Set a cluster's traffic hook.

    Only for the owner of the state directory, because the server runs the hook's program or calls its URL.
    """
    body = parse_native_body(HookBody, caller.body)
    values = body.model_dump(exclude={"command"})
    values["headers"] = tuple(_parse_header(header) for header in body.headers)
    hook = TrafficHook(argv=body.command, **values)
    answer = HookAnswer.model_validate(await caller.service.set_hook(caller.cluster.id, hook))
    await reveal_hook_command(caller.service, caller.cluster, answer.traffic_hook)
    return answer


@router.delete("/{cluster}/hook", summary="Removes the traffic hook of a cluster")
@authorize_as(Service.set_hook)
async def remove_hook(caller: ClusterDep) -> HookAnswer:
    """Remove a cluster's traffic hook.

    Tasks then stop nodes without first removing them from the load balancer. Only the owner of the state directory can
    make this request.
    """
    return HookAnswer.model_validate(await caller.service.set_hook(caller.cluster.id, None))


def _parse_header(text: str) -> tuple[str, str]:
    name, colon, value = text.partition(":")
    if not colon:  # the text may be a secret, so keep it out of the error
        raise UsageError("a header has no colon", field="headers", remedy="specify it as `Name: value`")
    return name.strip(), value.strip()
