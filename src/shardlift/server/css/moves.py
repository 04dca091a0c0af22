"""CSS API routes for zone changes, node replacement and rolling restarts."""

from typing import Annotated, Literal

from fastapi import APIRouter, Path, Query, Request, Response

from shardlift.access.permissions import authorize_as
from shardlift.errors import BusyError, DriverError, NotFoundError, UsageError
from shardlift.model import InstanceType, TaskKind, TaskStatus
from shardlift.model.requests import MigrateRequest, ReplaceRequest, RestartRequest
from shardlift.server.auth.callers import ClusterCaller, CssCluster
from shardlift.server.bodies import parse_css_body
from shardlift.server.css import schemas, strict
from shardlift.server.css.agencies import resolve_agency
from shardlift.server.css.deadline import create_request_deadline
from shardlift.server.docs import build_body_spec
from shardlift.server.errors import (
    BAD_AZ,
    BAD_NODE_TYPE,
    BAD_PARAMETER,
    NO_NODE,
    UNKNOWN_AZ,
    UNSUPPORTED,
    ApiError,
    to_css_error,
)
from shardlift.service.service import Service

router = APIRouter(tags=["CSS"])

_ERROR_BY_FIELD = {"inst_type": BAD_NODE_TYPE, "source_az": BAD_AZ, "target_az": BAD_AZ, "cluster": UNSUPPORTED}


@router.post(
    "/v1.0/{project_id}/clusters/{cluster_id}/inst-type/{inst_type}/azmigrate",
    summary="UpdateAzByInstanceType: changing the zones of nodes",
    response_class=Response,
    openapi_extra=build_body_spec(schemas.AzMigrateBody),
)
@authorize_as(Service.start_move)
async def update_az(
    http: Request,
    caller: CssCluster,
    inst_type: Annotated[str, Path(description="all, ess, ess-cold, ess-client or ess-master")],
) -> None:
    """Run all checks, then start a zone change. When the empty 200 response is sent, the task exists and is RUNNING."""
    body = parse_css_body(schemas.AzMigrateBody, caller.body)
    agency = resolve_agency(http, body.agency)
    if inst_type in {*InstanceType} and all(node.instance_type != inst_type for node in caller.cluster.nodes):
        raise ApiError(UNSUPPORTED, f"It has no nodes of type {inst_type}.")
    request = MigrateRequest(
        cluster_id=caller.cluster.id,
        source=body.source_az,
        target=body.target_az,
        inst_type=inst_type,
        migrate_type=body.migrate_type,
        agency=agency,
        backup_check=body.indices_backup_check,
    )
    if strict.is_strict(http):
        strict.check_zones(caller.cluster, request)
    await caller.service.agencies.authorize_task(caller.project_id, agency, TaskKind.AZ_MIGRATION)
    try:
        await caller.service.start_move(request, caller.project_id, deadline=create_request_deadline(http))
    except DriverError as error:
        raise ApiError(UNSUPPORTED, to_css_error(error).detail) from None
    except UsageError as error:
        raise ApiError(_ERROR_BY_FIELD.get(error.field or "", BAD_PARAMETER), to_css_error(error).detail) from None
    except NotFoundError as error:
        if error.field != "target_az":
            raise
        raise ApiError(UNKNOWN_AZ, f"target_az: {error.message}; {error.remedy}.") from None


@router.put(
    "/v1.0/{project_id}/clusters/{cluster_id}/instance/{instance_id}/replace",
    summary="ReplaceNode: replacing a node",
    response_class=Response,
)
@authorize_as(Service.start_move)
async def replace_node(
    http: Request,
    caller: CssCluster,
    instance_id: Annotated[str, Path(description="Node ID, as shown in the cluster details")],
    migrate_data: Annotated[
        Literal["true", "false"],
        Query(alias="migrateData", description="Whether to evacuate the node first; `false` for a dead node"),
    ] = "true",
    agency: Annotated[
        schemas.Agency | None, Query(description="Agency name; must be one of the project's agencies, if it has any")
    ] = None,
) -> None:
    """Start a node replacement.

    The new node has the same ID, name and address. You can safely send this request twice.
    """
    node = next((candidate for candidate in caller.cluster.nodes if candidate.id == instance_id.lower()), None)
    if node is None:
        raise ApiError(NO_NODE)
    if strict.is_strict(http):
        strict.check_replacement(caller.cluster, node)
    await caller.service.agencies.authorize_task(caller.project_id, agency or "", TaskKind.REPLACING)
    request = ReplaceRequest(caller.cluster.id, node.id, migrate_data=migrate_data == "true", agency=agency or "")
    try:
        await _start_task(http, caller, request)
    except BusyError:
        if not await _is_replacing_node(caller, node.name):
            raise


async def _start_task(http: Request, caller: ClusterCaller, request: ReplaceRequest | RestartRequest) -> None:
    """Start a replacement or restart task. Raises CSS.5140 if the cluster does not support it."""
    try:
        await caller.service.start_move(request, caller.project_id, deadline=create_request_deadline(http))
    except (UsageError, DriverError) as error:
        if isinstance(error, UsageError) and error.field != "cluster":
            raise
        raise ApiError(UNSUPPORTED, to_css_error(error).detail) from None


async def _is_replacing_node(caller: ClusterCaller, node: str) -> bool:
    """Return whether the running task is already replacing this node, which indicates a repeated request."""
    newest = (await caller.service.list_tasks(caller.cluster.id, kind=TaskKind.REPLACING, limit=1)).items
    return bool(newest) and newest[0].status is TaskStatus.RUNNING and newest[0].total == (node,)


@authorize_as(Service.start_move)
async def _restart(http: Request, caller: CssCluster) -> None:
    """Start a rolling restart of all nodes, or of the given ones.

    Refused if a shard would lose its last started copy during the restart.
    """
    body = parse_css_body(schemas.CssRestartBody, caller.body, required=False)
    request = RestartRequest(caller.cluster.id, by=body.type, value=body.value)
    await _start_task(http, caller, request)


# Clients use both API versions and all of these spellings. Each one performs a rolling restart.
for _version in ("v1.0", "v2.0"):
    for _word in ("restart", "rolling_restart", "rolling-restart"):
        router.add_api_route(
            f"/{_version}/{{project_id}}/clusters/{{cluster_id}}/{_word}",
            _restart,
            methods=["POST"],
            name=f"{_word.replace('-', '_dash_')}_{_version.replace('.', '_')}",
            summary=f"RestartCluster: restarting nodes one at a time ({_version}, {_word})",
            response_class=Response,
            openapi_extra=build_body_spec(schemas.CssRestartBody),
        )
