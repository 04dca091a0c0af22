"""Native API routes for zone changes, node replacements and restarts."""

from typing import Annotated, Literal

from fastapi import APIRouter
from pydantic import BeforeValidator, Field

from shardlift.access.permissions import authorize_as
from shardlift.model import InstanceType, Policy
from shardlift.model.requests import MigrateRequest, Move, ReplaceRequest, RestartRequest
from shardlift.model.values import match_keyword, normalize_keyword
from shardlift.server.auth.callers import ClusterCaller
from shardlift.server.bodies import parse_native_body
from shardlift.server.css.schemas import LenientBool
from shardlift.server.docs import build_body_spec
from shardlift.server.native.access import ClusterDep
from shardlift.server.native.check_summaries import attach_summary, summarize_refusal
from shardlift.server.native.owner_secrets import reveal_task_secrets
from shardlift.server.native.policies import apply_request_policy
from shardlift.server.native.schemas.base import RequestBody
from shardlift.server.native.schemas.checks import CheckAnswer
from shardlift.server.native.schemas.requests import IgnoredRules, PolicyBody
from shardlift.server.native.schemas.tasks import TaskDocument
from shardlift.service.service import Service
from shardlift.summary import check_loader

router = APIRouter(prefix="/api/v1/clusters/{cluster}", tags=["native"])
_AS_NODE_TYPE = BeforeValidator(lambda value: str(match_keyword(value, InstanceType)))


class MigrateBody(RequestBody):
    """A zone change."""

    source: str = Field(min_length=1, max_length=1024, description="Current zone of the nodes")
    target: str = Field(
        min_length=1,
        max_length=1024,
        description="New zone, or several separated by commas to spread the nodes across them",
    )
    inst_type: Annotated[Literal["all", "ess", "ess-cold", "ess-client", "ess-master"], _AS_NODE_TYPE] = Field(
        default="all", description="Type of the nodes"
    )
    backup_check: bool = Field(default=False, description="Refuse unless every index is in a successful snapshot")
    policy: PolicyBody = Field(default_factory=PolicyBody, description="Gates, windows, and who does the work")


class ReplaceBody(RequestBody):
    """The replacement of a node."""

    node: str = Field(min_length=1, max_length=128, description="Name or ID of the node")
    migrate_data: bool = Field(
        default=True, description="Whether Shardlift evacuates the node first; false for a dead node"
    )
    host: str = Field(
        default="",
        max_length=255,
        description="New host for the node; by default, it gets an empty data directory on its current host",
    )
    policy: PolicyBody = Field(default_factory=PolicyBody, description="Gates, windows, and who does the work")


class RestartBody(RequestBody):
    """The nodes to restart. If the request has no body, all nodes are restarted."""

    by: Annotated[Literal["role", "node", "az"], BeforeValidator(normalize_keyword)] = Field(
        default="role", description="The type of selector in `value`"
    )
    value: str = Field(
        default="all", min_length=1, max_length=8192, description="Types, names or IDs, or zones, separated by commas"
    )
    policy: PolicyBody = Field(default_factory=PolicyBody, description="Canary, gates, windows, and who does the work")
    script: str = Field(
        default="",
        max_length=4096,
        description="Script on the server that each host runs while its node is stopped; only for the owner of the "
        "state directory",
    )
    reboot: LenientBool = Field(default=False, description="Reboot each host while its node is stopped")
    rehearse: LenientBool | None = Field(
        default=None,
        description="First start a sandboxed copy of each node with its current files, if Shardlift has host access; "
        "by default true for a task, and false for a check",
    )
    ignore_rules: IgnoredRules = ()


@router.post("/migrate", summary="Starts a zone change", status_code=202, openapi_extra=build_body_spec(MigrateBody))
@authorize_as(Service.start_move)
async def migrate(caller: ClusterDep) -> TaskDocument:
    """Start a zone change. Responds after all checks, with the RUNNING task."""
    return await _start_task(caller, _parse_migrate_request(caller))


@router.post(
    "/replace", summary="Starts the replacement of a node", status_code=202, openapi_extra=build_body_spec(ReplaceBody)
)
@authorize_as(Service.start_move)
async def replace(caller: ClusterDep) -> TaskDocument:
    """Start a node replacement. The new node has the same ID, name and address as the old one."""
    return await _start_task(caller, _parse_replace_request(caller))


@router.post(
    "/restart", summary="Starts a rolling restart", status_code=202, openapi_extra=build_body_spec(RestartBody)
)
@authorize_as(Service.start_move)
async def restart(caller: ClusterDep) -> TaskDocument:
    """Start a rolling restart. Refused if a shard would lose its last started copy during the restart."""
    return await _start_task(caller, _parse_restart_request(caller))


@router.post(
    "/migrate/checks", summary="All checks and the dry run of a zone change", openapi_extra=build_body_spec(MigrateBody)
)
@authorize_as(Service.check_move)
async def check_migrate(caller: ClusterDep) -> CheckAnswer:
    """Run all checks and a dry run for a zone change. Makes no changes."""
    return await _run_checks(caller, _parse_migrate_request(caller))


@router.post(
    "/replace/checks", summary="All checks and the dry run of a replacement", openapi_extra=build_body_spec(ReplaceBody)
)
@authorize_as(Service.check_move)
async def check_replace(caller: ClusterDep) -> CheckAnswer:
    """Run all checks and a dry run for a node replacement. Makes no changes."""
    return await _run_checks(caller, _parse_replace_request(caller))


@router.post("/restart/checks", summary="All checks of a restart", openapi_extra=build_body_spec(RestartBody))
@authorize_as(Service.check_move)
async def check_restart(caller: ClusterDep) -> CheckAnswer:
    """Run all checks for a rolling restart. Makes no changes."""
    return await _run_checks(caller, _parse_restart_request(caller))


def _parse_migrate_request(caller: ClusterCaller) -> MigrateRequest:
    body = parse_native_body(MigrateBody, caller.body)
    request = MigrateRequest(
        caller.cluster.id, body.source, body.target, body.inst_type, backup_check=body.backup_check
    )
    return apply_request_policy(caller, request, body.policy)


def _parse_replace_request(caller: ClusterCaller) -> ReplaceRequest:
    body = parse_native_body(ReplaceBody, caller.body)
    request = ReplaceRequest(caller.cluster.id, body.node, migrate_data=body.migrate_data, host=body.host)
    return apply_request_policy(caller, request, body.policy)


def _parse_restart_request(caller: ClusterCaller) -> RestartRequest:
    body = parse_native_body(RestartBody, caller.body)
    policy = Policy(script=body.script, reboot=body.reboot)
    request = RestartRequest(
        caller.cluster.id, body.by, body.value, policy, rehearse=body.rehearse, ignore_rules=body.ignore_rules
    )
    return apply_request_policy(caller, request, body.policy)


async def _start_task(caller: ClusterCaller, request: Move) -> TaskDocument:
    with summarize_refusal(caller, request):
        task = await caller.service.start_move(request, caller.scope)
    return await reveal_task_secrets(caller.service, task, TaskDocument.from_task(task, caller.clock.now()))


async def _run_checks(caller: ClusterCaller, request: Move) -> CheckAnswer:
    report = await caller.service.check_move(request, caller.scope)
    summary = await check_loader.summarize_move_check(caller.service, caller.cluster, request, report)
    return attach_summary(CheckAnswer.model_validate(report), summary)
