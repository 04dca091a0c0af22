"""Native API routes for single-task upgrades, and for checking whether an upgrade is needed."""

from typing import Annotated

from fastapi import APIRouter, Query
from pydantic import Field

from shardlift.access.permissions import Permission, authorize_as
from shardlift.hosts.kinds import get_cluster_type
from shardlift.model.requests import UpgradeKind, UpgradeRequest
from shardlift.server.auth.callers import ClusterCaller
from shardlift.server.bodies import parse_native_body
from shardlift.server.docs import build_body_spec
from shardlift.server.native.access import CheckClusterDep, ClusterDep
from shardlift.server.native.check_summaries import attach_summary, summarize_refusal
from shardlift.server.native.owner_secrets import reveal_task_secrets
from shardlift.server.native.policies import apply_request_policy
from shardlift.server.native.schemas.base import Document, ImageRef, Text, make_nested_field
from shardlift.server.native.schemas.checks import ActionDocument, CheckAnswer, RunbookAnswer
from shardlift.server.native.schemas.requests import CheckBody, StartResponse, UpgradeBody, UpgradeOptionsBody
from shardlift.server.native.schemas.tasks import TaskDocument
from shardlift.service.service import Service
from shardlift.service.tasks.upgrades import Upgrades
from shardlift.summary import check_loader
from shardlift.summary.recovery_options import list_snapshot_warnings

router = APIRouter(prefix="/api/v1/clusters/{cluster}", tags=["native"])


class UpgradeCheckAnswer(CheckAnswer, StartResponse):
    """The result of an upgrade check. Nothing was changed."""


class StartedTaskDocument(TaskDocument, StartResponse):
    """An upgrade task that has just started."""


class TargetStateDocument(Document):
    """The result of checking whether a cluster needs an upgrade to a target version."""

    cluster_id: str = make_nested_field("cluster.id", "Cluster ID")
    name: str = make_nested_field("cluster.name", "Cluster name")
    target: str = make_nested_field("target.reference", "The target, as engine:version")
    state: Text = Field(
        description="needed; reached (every node reports the target, and no upgrade is unfinished); running (an "
        "upgrade to this target); or refused (an operator must decide: see `reason`)"
    )
    task_id: str | None = Field(description="The task that is running or has ended early; null for none")
    route_id: str | None = Field(description="The upgrade path that is running or has ended early; null for none")
    reason: str = Field(description="For the state refused: why. For reached: a warning, or empty")
    remedy: Text = Field(description="For the state refused: what to do; otherwise empty")
    commands: list[str] = make_nested_field("remedy.commands", "The commands in `remedy`")


@router.post("/checks", summary="All checks and the dry run of an upgrade", openapi_extra=build_body_spec(CheckBody))
@authorize_as(Service.check)
async def check(caller: CheckClusterDep) -> UpgradeCheckAnswer:
    """Run all checks and a dry run for an upgrade, without making any changes.

    If any finding blocks the upgrade, `plan` is null. Each finding includes its reason and remedy.
    """
    service = caller.service
    body = parse_native_body(CheckBody, caller.body)
    report = await service.check(build_upgrade_request(caller, body))
    named = bool(body.image)
    report = report if named else report.clear_findings_if_up_to_date()
    summary = await check_loader.summarize_upgrade_check(service, caller.cluster, [report], named=named)
    answer = attach_summary(UpgradeCheckAnswer.model_validate(report), summary)
    if report.plan is not None:
        answer.snapshot_warnings = list_snapshot_warnings({caller.cluster.name: report})
    return answer


@router.post("/runbook", summary="An upgrade as commands for an operator", openapi_extra=build_body_spec(UpgradeBody))
@authorize_as(Upgrades.build_runbook)
async def write_runbook(caller: ClusterDep) -> RunbookAnswer:
    """Return a runbook with the requests and commands that an upgrade runs, in the same order. Makes no changes."""
    body = parse_native_body(UpgradeBody, caller.body)
    actions = await caller.service.upgrades.build_runbook(build_upgrade_request(caller, body))
    return RunbookAnswer(actions=[ActionDocument.model_validate(action) for action in actions])


@router.post("/upgrade", summary="Starts an upgrade", status_code=202, openapi_extra=build_body_spec(UpgradeBody))
@authorize_as(Upgrades.start)
async def upgrade(caller: ClusterDep) -> StartedTaskDocument:
    """Start an upgrade.

    The response is sent after all checks have run, and contains the RUNNING task.
    """
    body = parse_native_body(UpgradeBody, caller.body)
    request = build_upgrade_request(caller, body)
    with summarize_refusal(caller, request):
        started = await caller.service.upgrades.start(request, caller.scope, kind=UpgradeKind.TASK)
    assert started.task is not None, "only a group or a path can start without a task"
    document = StartedTaskDocument.from_task(started.task, caller.clock.now())
    document.snapshot_warnings = list_snapshot_warnings(started.checks)
    return await reveal_task_secrets(caller.service, started.task, document)


@router.get("/upgrade", summary="Whether the upgrade to a target is needed")
@authorize_as(Permission.READ)
async def show_target_state(
    caller: ClusterDep, to: Annotated[ImageRef, Query(description="The target image")]
) -> TargetStateDocument:
    """Report whether a cluster needs an upgrade to the target version.

    The server queries the nodes for their versions. `shardlift upgrade --if-needed` starts an upgrade only if the
    reported state is `needed`.
    """
    return TargetStateDocument.model_validate(await caller.service.upgrades.read_state(caller.cluster, to))


def build_upgrade_request(caller: ClusterCaller, body: UpgradeOptionsBody) -> UpgradeRequest:
    canary = get_cluster_type(caller.cluster.driver).has_canary_by_default
    return apply_request_policy(caller, body.build_request(caller.cluster.id), body.policy, canary=canary)
