"""Changes of zones, replacements and restarts in the native API."""

from __future__ import annotations

from typing import Annotated, Literal

from fastapi import APIRouter
from pydantic import BaseModel, BeforeValidator, ConfigDict, Field

from shardlift.access.rights import serves
from shardlift.model import Policy
from shardlift.model.requests import MigrateRequest, Move, ReplaceRequest, RestartRequest
from shardlift.model.values import spelled
from shardlift.server.auth.callers import Located
from shardlift.server.bodies import native_parsed
from shardlift.server.css.schemas import Truth
from shardlift.server.docs import body_of
from shardlift.server.native.access import OfCluster
from shardlift.server.native.policies import with_policy
from shardlift.server.native.schemas.checks import CheckAnswer
from shardlift.server.native.schemas.requests import PolicyBody
from shardlift.server.native.schemas.tasks import TaskDocument
from shardlift.server.native.summaries import refused_as_checked, with_verdict
from shardlift.service.service import Service
from shardlift.summary import summaries

router = APIRouter(prefix="/api/v1/clusters/{cluster}", tags=["native"])


class MigrateBody(BaseModel):
    """A change of zones."""

    model_config = ConfigDict(extra="forbid")
    source: str = Field(min_length=1, max_length=1024, description="Zone that the nodes are in")
    target: str = Field(
        min_length=1, max_length=1024, description="New zone, or several joined by commas to spread the nodes over them"
    )
    inst_type: Annotated[Literal["all", "ess", "ess-cold", "ess-client", "ess-master"], BeforeValidator(spelled)] = (
        Field(default="all", description="Type of the nodes")
    )
    backup_check: bool = Field(default=False, description="Refuse unless every index is in a successful snapshot")
    policy: PolicyBody = Field(default_factory=PolicyBody, description="Gates, windows, and who does the work")


class ReplaceBody(BaseModel):
    """The replacement of a node."""

    model_config = ConfigDict(extra="forbid")
    node: str = Field(min_length=1, max_length=128, description="Name or id of the node")
    migrate_data: bool = Field(
        default=True, description="Whether Shardlift evacuates the node first; false for a dead node"
    )
    host: str = Field(
        default="",
        max_length=255,
        description="Another host for the node; by default it gets an empty data folder where it is",
    )
    policy: PolicyBody = Field(default_factory=PolicyBody, description="Gates, windows, and who does the work")


class RestartBody(BaseModel):
    """The nodes to restart; without a body, all of them."""

    model_config = ConfigDict(extra="forbid")
    by: Annotated[Literal["role", "node", "az"], BeforeValidator(spelled)] = Field(
        default="role", description="What `value` names"
    )
    value: str = Field(
        default="all", min_length=1, max_length=8192, description="Types, names or ids, or zones, joined by commas"
    )
    policy: PolicyBody = Field(default_factory=PolicyBody, description="Canary, gates, windows, and who does the work")
    script: str = Field(
        default="",
        max_length=4096,
        description="File of the server that each host runs while its node is away; only for the owner of the home",
    )
    reboot: Truth = Field(default=False, description="Reboot each host while its node is away")


@router.post("/migrate", summary="Starts a change of zones", status_code=202, openapi_extra=body_of(MigrateBody))
@serves(Service.move)
async def migrate(found: OfCluster) -> TaskDocument:
    """Answers after all checks, with the RUNNING task."""
    return await _begin(found, _migration(found))


@router.post(
    "/replace", summary="Starts the replacement of a node", status_code=202, openapi_extra=body_of(ReplaceBody)
)
@serves(Service.move)
async def replace(found: OfCluster) -> TaskDocument:
    """The new node has the id, name and address of the old one."""
    return await _begin(found, _replacement(found))


@router.post(
    "/restart", summary="Starts a restart of nodes one by one", status_code=202, openapi_extra=body_of(RestartBody)
)
@serves(Service.move)
async def restart(found: OfCluster) -> TaskDocument:
    """Refused if a shard would lose its last started copy meanwhile."""
    return await _begin(found, _restart(found))


@router.post(
    "/migrate/checks", summary="All checks and the dry run of a change of zones", openapi_extra=body_of(MigrateBody)
)
@serves(Service.check_move)
async def check_migrate(found: OfCluster) -> CheckAnswer:
    """Changes nothing."""
    return await _check(found, _migration(found))


@router.post(
    "/replace/checks", summary="All checks and the dry run of a replacement", openapi_extra=body_of(ReplaceBody)
)
@serves(Service.check_move)
async def check_replace(found: OfCluster) -> CheckAnswer:
    """Changes nothing."""
    return await _check(found, _replacement(found))


@router.post("/restart/checks", summary="All checks of a restart", openapi_extra=body_of(RestartBody))
@serves(Service.check_move)
async def check_restart(found: OfCluster) -> CheckAnswer:
    """Changes nothing."""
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
