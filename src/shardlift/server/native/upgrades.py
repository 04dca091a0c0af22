"""Native API routes for single-task upgrades, and for checking whether an upgrade is needed."""

from __future__ import annotations

from typing import Annotated

from fastapi import APIRouter, Query
from pydantic import Field

from shardlift.access.rights import Right, serves
from shardlift.hosts.kinds import kind_of
from shardlift.model.requests import UpgradeKind, UpgradeRequest
from shardlift.server.auth.callers import Located
from shardlift.server.bodies import native_parsed
from shardlift.server.docs import body_of
from shardlift.server.native.access import OfCluster, ToCheck
from shardlift.server.native.policies import with_policy
from shardlift.server.native.schemas.base import Document, ImageRef, Text, read_from
from shardlift.server.native.schemas.checks import ActionDocument, CheckAnswer, RunbookAnswer
from shardlift.server.native.schemas.requests import CheckBody, StartResponse, UpgradeBody, UpgradeResponse
from shardlift.server.native.schemas.tasks import TaskDocument
from shardlift.server.native.summaries import refused_as_checked, with_verdict
from shardlift.service.service import Service
from shardlift.service.tasks.upgrades import Upgrades
from shardlift.summary import summaries
from shardlift.summary.way_back import warn_of_missing_snapshots

router = APIRouter(prefix="/api/v1/clusters/{cluster}", tags=["native"])


class UpgradeCheckAnswer(CheckAnswer, UpgradeResponse):
    """The result of an upgrade check. Nothing was changed."""


class StartedTaskDocument(TaskDocument, StartResponse):
    """An upgrade task that has just started."""


class TargetStateDocument(Document):
    """Whether a cluster still needs the upgrade to a target."""

    cluster_id: str = read_from("cluster.id", "Cluster ID")
    name: str = read_from("cluster.name", "Cluster name")
    target: str = read_from("target.reference", "The target, as engine:version")
    state: Text = Field(
        description="needed; reached (every node reports the target, and no upgrade is unfinished); running (an "
        "upgrade to this target); or refused (an operator must decide: see `reason`)"
    )
    task_id: str | None = Field(description="The task that is running or has ended early; null for none")
    route_id: str | None = Field(description="The upgrade path that is running or has ended early; null for none")
    reason: str = Field(description="For the state refused: why. For reached: a warning, or empty")
    remedy: Text = Field(description="For the state refused: what to do; otherwise empty")
    commands: list[str] = read_from("remedy.commands", "The commands in `remedy`")


@router.post("/checks", summary="All checks and the dry run of an upgrade", openapi_extra=body_of(CheckBody))
@serves(Service.check)
async def check(found: ToCheck) -> UpgradeCheckAnswer:
    """Makes no changes. If a finding blocks, `plan` is null; each finding includes its reason and remedy."""
    service, body = found.service, native_parsed(CheckBody, found.body)
    report, named = await service.check(upgrade_request_of(found, body)), bool(body.image)
    report = report if named else report.unless_up_to_date()
    verdict = await summaries.of_upgrade_check(service, found.cluster, [report], snapshot=body.snapshot, named=named)
    return body.annotate(with_verdict(UpgradeCheckAnswer.model_validate(report), verdict))


@router.post("/runbook", summary="An upgrade as commands for an operator", openapi_extra=body_of(UpgradeBody))
@serves(Upgrades.runbook)
async def write_runbook(found: OfCluster) -> RunbookAnswer:
    """The same requests and commands, in the same order, that an upgrade runs. Makes no changes."""
    body = native_parsed(UpgradeBody, found.body)
    actions = await found.service.upgrades.runbook(upgrade_request_of(found, body))
    return body.annotate(RunbookAnswer(actions=[ActionDocument.model_validate(action) for action in actions]))


@router.post("/upgrade", summary="Starts an upgrade", status_code=202, openapi_extra=body_of(UpgradeBody))
@serves(Upgrades.start)
async def upgrade(found: OfCluster) -> StartedTaskDocument:
    """Responds after all checks, with the RUNNING task."""
    body = native_parsed(UpgradeBody, found.body)
    request = upgrade_request_of(found, body)
    with refused_as_checked(found, request):
        started = await found.service.upgrades.start(request, found.scope, kind=UpgradeKind.TASK)
    assert started.task is not None, "only a group has none"
    document = StartedTaskDocument.of(started.task, found.clock.now())
    document.snapshot_warnings = warn_of_missing_snapshots(started.checks, snapshot=body.snapshot)
    return body.annotate(document)


@router.get("/upgrade", summary="Whether the upgrade to a target is needed")
@serves(Right.READ)
async def show_target_state(
    found: OfCluster, to: Annotated[ImageRef, Query(description="The target image")]
) -> TargetStateDocument:
    """Queries the nodes for their versions. `upgrade --if-needed` starts an upgrade only in the state `needed`."""
    return TargetStateDocument.model_validate(await found.service.upgrades.read_state(found.cluster, to))


def upgrade_request_of(found: Located, body: UpgradeBody) -> UpgradeRequest:
    canary = kind_of(found.cluster.driver).canary
    return with_policy(found, body.build_request(found.cluster.id), body.policy, canary=canary)
