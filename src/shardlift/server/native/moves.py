"""Native API routes for zone changes, node replacements and restarts."""

from __future__ import annotations

from typing import Annotated, Literal

from fastapi import APIRouter
from pydantic import BeforeValidator, Field

from shardlift.access.rights import serves
from shardlift.model import InstanceType, Policy
from shardlift.model.requests import MigrateRequest, Move, ReplaceRequest, RestartRequest
from shardlift.model.values import match_keyword, spelled
from shardlift.server.auth.callers import Located
from shardlift.server.bodies import native_parsed
from shardlift.server.css.schemas import Truth
from shardlift.server.docs import body_of
from shardlift.server.native.access import OfCluster
from shardlift.server.native.policies import with_policy
from shardlift.server.native.schemas.base import Body
from shardlift.server.native.schemas.checks import CheckAnswer
from shardlift.server.native.schemas.requests import PolicyBody
from shardlift.server.native.schemas.tasks import TaskDocument
from shardlift.server.native.summaries import refused_as_checked, with_verdict
from shardlift.service.service import Service
from shardlift.summary import summaries

router = APIRouter(prefix="/api/v1/clusters/{cluster}", tags=["native"])
_AS_NODE_TYPE = BeforeValidator(lambda word: str(match_keyword(word, InstanceType)))


class MigrateBody(Body):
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


class ReplaceBody(Body):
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


class RestartBody(Body):
    """The nodes to restart; without a body, all of them."""

    by: Annotated[Literal["role", "node", "az"], BeforeValidator(spelled)] = Field(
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
    reboot: Truth = Field(default=False, description="Reboot each host while its node is stopped")


@router.post("/migrate", summary="Starts a zone change", status_code=202, openapi_extra=body_of(MigrateBody))
@serves(Service.move)
async def migrate(found: OfCluster) -> TaskDocument:
    """Responds after all checks, with the RUNNING task."""
    return await _begin(found, _migration(found))


@router.post(
    "/replace", summary="Starts the replacement of a node", status_code=202, openapi_extra=body_of(ReplaceBody)
)
@serves(Service.move)
async def replace(found: OfCluster) -> TaskDocument:
    """The new node has the same ID, name and address as the old one."""
    return await _begin(found, _replacement(found))


@router.post("/restart", summary="Starts a rolling restart", status_code=202, openapi_extra=body_of(RestartBody))
@serves(Service.move)
async def restart(found: OfCluster) -> TaskDocument:
    """Refused if a shard would lose its last started copy during the restart."""
    return await _begin(found, _restart(found))


@router.post(
    "/migrate/checks", summary="All checks and the dry run of a zone change", openapi_extra=body_of(MigrateBody)
)
@serves(Service.check_move)
async def check_migrate(found: OfCluster) -> CheckAnswer:
    """Makes no changes."""
    return await _check(found, _migration(found))


@router.post(
    "/replace/checks", summary="All checks and the dry run of a replacement", openapi_extra=body_of(ReplaceBody)
)
@serves(Service.check_move)
async def check_replace(found: OfCluster) -> CheckAnswer:
    """Makes no changes."""
    return await _check(found, _replacement(found))


@router.post("/restart/checks", summary="All checks of a restart", openapi_extra=body_of(RestartBody))
@serves(Service.check_move)
async def check_restart(found: OfCluster) -> CheckAnswer:
    """Makes no changes."""
    return await _check(found, _restart(found))


def _migration(found: Located) -> MigrateRequest:
    body = native_parsed(MigrateBody, found.body)
    request = MigrateRequest(found.cluster.id, body.source, body.target, body.inst_type, backup_check=body.backup_check)
    return with_policy(found, request, body.policy)


def _replacement(found: Located) -> ReplaceRequest:
    body = native_parsed(ReplaceBody, found.body)
    request = ReplaceRequest(found.cluster.id, body.node, migrate_data=body.migrate_data, host=body.host)
    return with_policy(found, request, body.policy)


def _restart(found: Located) -> RestartRequest:
    body = native_parsed(RestartBody, found.body)
    request = RestartRequest(found.cluster.id, body.by, body.value, Policy(script=body.script, reboot=body.reboot))
    return with_policy(found, request, body.policy)


async def _begin(found: Located, request: Move) -> TaskDocument:
    with refused_as_checked(found, request):
        return TaskDocument.of(await found.service.move(request, found.scope), found.clock.now())


async def _check(found: Located, request: Move) -> CheckAnswer:
    report = await found.service.check_move(request, found.scope)
    verdict = await summaries.of_move_check(found.service, found.cluster, request, report)
    return with_verdict(CheckAnswer.model_validate(report), verdict)
