"""Native API routes that control started work: a task, an upgrade path with its group, or a rebuild."""

from dataclasses import fields
from typing import Literal

from fastapi import APIRouter
from pydantic import ConfigDict, Field

from shardlift.access.permissions import authorize_as
from shardlift.model import Task
from shardlift.model.job import JobKind
from shardlift.model.requests import Control, PolicyChange
from shardlift.server.auth.callers import Caller
from shardlift.server.bodies import parse_native_body
from shardlift.server.css.schemas import LenientBool
from shardlift.server.docs import build_body_spec
from shardlift.server.native.access import CallerDep, CanaryTaskDep, TaskRef, look_up_reference
from shardlift.server.native.operations import OperationDocument
from shardlift.server.native.schemas.base import RequestBody
from shardlift.server.native.schemas.requests import AbortResponse, PolicyChangeBody, dump_gates
from shardlift.server.native.schemas.tasks import PolicyDocument, TaskDocument, UpgradePathDocument
from shardlift.server.native.upgrade_paths import build_path_document
from shardlift.service.service import Service
from shardlift.service.tasks.control import ControlResult, describe_approval

router = APIRouter(prefix="/api/v1/tasks/{task_id}", tags=["native"])


class ApprovalBody(RequestBody):
    """The options of an approval."""

    force: LenientBool = Field(
        default=False,
        description="Approve even if no fresh snapshot is possible, or the repository fails on the new version",
    )


class ControlResponse(AbortResponse):
    """Base class for responses to an accepted control."""

    model_config = ConfigDict(json_schema_serialization_defaults_required=True)

    message: str = Field(default="", description="What the request has changed")


class ControlledTask(TaskDocument, ControlResponse):
    """The task that a control has acted on."""

    target: Literal["task"] = Field(default="task", description="The kind of this document")


class ControlledPath(UpgradePathDocument, ControlResponse):
    """The upgrade path that a control has acted on, while it has no unfinished task."""

    target: Literal["route"] = Field(default="route", description="The kind of this document")
    cluster_name: str = Field(default="", description="Name of its cluster, which can be another one of the group")


class ControlledRebuild(OperationDocument, ControlResponse):
    """The rebuild that a control has acted on."""

    target: Literal["reindex"] = Field(default="reindex", description="The kind of this document")
    cluster_id: str = Field(description="Cluster ID")
    policy: PolicyDocument = Field(description="Its gates and maintenance windows")


type Controlled = ControlledTask | ControlledPath | ControlledRebuild


@router.post("/pause", summary="Pauses a task, with its path and group")
@authorize_as(Service.control)
async def pause(caller: CallerDep, task_id: TaskRef) -> Controlled:
    """Let the current nodes or index finish, and start no further one until a resume.

    The request is refused if nothing is left to hold.
    """
    return await _apply(caller, Control.PAUSE, task_id)


@router.post("/resume", summary="Ends a pause")
@authorize_as(Service.control)
async def resume(caller: CallerDep, task_id: TaskRef) -> Controlled:
    """End a pause. Maintenance windows and gates still apply."""
    return await _apply(caller, Control.RESUME, task_id)


@router.patch("/policy", summary="Changes gates and windows", openapi_extra=build_body_spec(PolicyChangeBody))
@authorize_as(Service.control)
async def change_policy(caller: CallerDep, task_id: TaskRef) -> Controlled:
    """Change the policy for the remaining nodes, hops and rebuilds of the cluster.

    A FAILED task applies it when the task is retried.
    """
    body = parse_native_body(PolicyChangeBody, caller.body)
    gates = None if body.gates is None else dump_gates(body.gates)
    return await _apply(caller, Control.POLICY, task_id, PolicyChange(body.canary, gates, body.windows))


@router.post("/retry", summary="Retries a failed task")
@authorize_as(Service.control)
async def retry(caller: CallerDep, task_id: TaskRef) -> Controlled:
    """Retry a failed task from the first sub-step that has not succeeded, or check a blocked hop again."""
    return await _apply(caller, Control.RETRY, task_id)


@router.post("/abort", summary="Aborts a task")
@authorize_as(Service.control)
async def abort(caller: CallerDep, task_id: TaskRef) -> Controlled:
    """Abort a task, a rebuild or a pending upgrade at the next safe point, and cancel the later upgrades in its group.

    Shardlift restores the settings that it has changed. The unapproved canary of an upgrade is rejected. If that is
    impossible now, the canary stays excluded from shard allocation. The request is refused while an approval is
    pending.
    """
    return await _apply(caller, Control.ABORT, task_id)


@router.post("/approve", summary="Approves a task's canary", openapi_extra=build_body_spec(ApprovalBody))
@authorize_as(Service.approve)
async def approve(caller: CallerDep, task: CanaryTaskDep) -> ControlledTask:
    """Approve a task's canary. For an upgrade, this cannot be undone.

    The canary starts receiving shards, and the task continues with the other nodes. You can approve the canary before
    the task starts waiting for approval. If the upgrade has ended, this only lifts the canary's allocation exclusion.
    """
    force = parse_native_body(ApprovalBody, caller.body).force
    approved = await caller.service.approve(task.id, caller.scope, force=force)
    document = ControlledTask.from_task(approved, caller.clock.now())
    document.message = describe_approval(approved)
    return document


@router.post("/reject", summary="Rejects a task's canary")
@authorize_as(Service.reject)
async def reject(caller: CallerDep, task: CanaryTaskDep) -> TaskDocument:
    """Reject a task's canary, and revert it to the old version.

    The response is sent once the old version is available on the canary's host. The upgrade task then ends as FAILED,
    and a REJECTING task starts. The upgrade task's `undone_by` field contains the ID of the new task. You can also
    reject the canary of an upgrade that has failed or was aborted.
    """
    return TaskDocument.from_task(await caller.service.reject(task.id, caller.scope), caller.clock.now())


async def _apply(caller: Caller, control: Control, ref: str, change: PolicyChange | None = None) -> Controlled:
    result = await look_up_reference(ref, caller, lambda: caller.service.control(control, ref, caller.scope, change))
    document = await _describe_result(caller, result)
    document.message, document.canceled = result.message, list(result.canceled)
    return document


async def _describe_result(caller: Caller, result: ControlResult) -> Controlled:
    service, work = caller.service, result.work
    if isinstance(work, Task):
        return ControlledTask.from_task(work, caller.clock.now())
    cluster = await service.load_cluster(work.cluster_id)
    if work.kind is JobKind.UPGRADE:
        path = await build_path_document(ControlledPath, service, work.as_path())
        path.cluster_name = cluster.name
        return path
    operation = await service.rebuilds.show_latest(cluster)
    values = {field.name: getattr(operation, field.name) for field in fields(operation)}
    return ControlledRebuild.model_validate(values | {"cluster_id": cluster.id, "policy": work.request.policy})
