"""Native API routes for rolling back or finalizing an upgrade that used a full-cluster restart."""

from fastapi import APIRouter
from pydantic import Field

from shardlift.access.permissions import authorize_as
from shardlift.errors import UsageError
from shardlift.server.bodies import parse_native_body
from shardlift.server.css.schemas import LenientBool
from shardlift.server.docs import build_body_spec
from shardlift.server.native.access import CallerDep, TaskDep
from shardlift.server.native.schemas.base import Document, RequestBody, Text
from shardlift.server.native.schemas.clusters import KeptDocument
from shardlift.server.native.schemas.tasks import TaskDocument
from shardlift.service.tasks.rollback import RollbackService
from shardlift.summary.rollback_data import describe_rollback_losses
from shardlift.summary.summaries import describe_last_way_back

router = APIRouter(prefix="/api/v1/tasks/{task_id}", tags=["native"])


class RollbackBody(RequestBody):
    """The confirmation of a rollback."""

    confirm: str = Field(default="", max_length=128, description="Name of the cluster, as confirmation")
    rehearse: LenientBool | None = Field(
        default=None, description="First start the old version in a sandbox, which can take minutes; false skips it"
    )


class KeptAnswer(Document):
    cluster_id: str = Field(description="Cluster ID")
    cluster_name: str = Field(description="Cluster name")
    kept: KeptDocument = Field(description="The rollback data")


class RollbackCheck(KeptAnswer):
    """A preview of a rollback, including the data that would be lost."""

    losses: list[Text] = Field(description="What it loses, in human-readable sentences")


class FinalizeCheck(KeptAnswer):
    """A preview of a finalization."""

    last_way_back: Text = Field(description="A warning unless snapshots can replace the rollback data; otherwise empty")


class FinalizeAnswer(KeptAnswer):
    """The rollback data that was deleted."""

    left: list[str] = Field(description="One line for each host that has not deleted it yet; Shardlift will retry")


@router.post("/rollback/checks", summary="What a rollback would lose")
@authorize_as(RollbackService.rollback)
async def check_rollback(caller: CallerDep, task: TaskDep) -> RollbackCheck:
    """Report what a rollback would lose.

    Only for administrators. Contacts neither the cluster nor its hosts. If no rollback is possible, the error explains
    why.
    """
    rollback_data = await caller.service.rollbacks.load_rollback_data(task)
    cluster = await caller.service.load_cluster(task.cluster_id)
    lost = list(describe_rollback_losses(rollback_data, caller.clock.now()))
    return RollbackCheck(cluster_id=cluster.id, cluster_name=cluster.name, kept=rollback_data, losses=lost)


@router.post(
    "/rollback",
    summary="Rolls back all nodes to their old version and data",
    status_code=202,
    openapi_extra=build_body_spec(RollbackBody),
)
@authorize_as(RollbackService.rollback)
async def rollback(caller: CallerDep, task: TaskDep) -> TaskDocument:
    """Roll back all nodes to their old version and data.

    Only for administrators. All writes since the upgrade stopped the nodes are lost. Returns a new task.
    """
    body = parse_native_body(RollbackBody, caller.body)
    cluster = await caller.service.load_cluster(task.cluster_id)
    if body.confirm != cluster.name:
        lost = describe_rollback_losses(await caller.service.rollbacks.load_rollback_data(task), caller.clock.now())[0]
        raise UsageError(
            f"the request does not confirm the rollback with the cluster name. {lost}",
            field="confirm",
            value=body.confirm or None,
            remedy=f'send {{"confirm": "{cluster.name}"}}',
        )
    rollback_task = await caller.service.rollbacks.rollback(task, rehearse=body.rehearse is not False)
    return TaskDocument.from_task(rollback_task, caller.clock.now())


@router.post("/finalize/checks", summary="Whether finalizing deletes the last way back")
@authorize_as(RollbackService.finalize)
async def check_finalize(caller: CallerDep, task: TaskDep) -> FinalizeCheck:
    """Report whether a snapshot can still undo the upgrade once its rollback data is deleted. Changes nothing."""
    rollback_data = await caller.service.rollbacks.load_rollback_data(task)
    cluster = await caller.service.load_cluster(task.cluster_id)
    warning = await describe_last_way_back(caller.service, await caller.service.load_task(rollback_data.task_id))
    return FinalizeCheck(cluster_id=cluster.id, cluster_name=cluster.name, kept=rollback_data, last_way_back=warning)


@router.post("/finalize", summary="Deletes the rollback data")
@authorize_as(RollbackService.finalize)
async def finalize(caller: CallerDep, task: TaskDep) -> FinalizeAnswer:
    """Delete an upgrade's rollback data. After this, no rollback is possible, and the cluster can be upgraded again."""
    result = await caller.service.rollbacks.finalize(task)
    cluster = await caller.service.load_cluster(task.cluster_id)
    return FinalizeAnswer(
        cluster_id=cluster.id, cluster_name=cluster.name, kept=result.rollback_data, left=list(result.host_errors)
    )
