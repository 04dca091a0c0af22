"""Native API routes for rolling back or finalizing an upgrade that used a full-cluster restart."""

from __future__ import annotations

from fastapi import APIRouter
from pydantic import Field

from shardlift.access.rights import serves
from shardlift.errors import UsageError
from shardlift.server.bodies import native_parsed
from shardlift.server.css.schemas import Truth
from shardlift.server.docs import body_of
from shardlift.server.native.access import OfTask, SignedIn
from shardlift.server.native.schemas.base import Body, Document, Text
from shardlift.server.native.schemas.clusters import KeptDocument
from shardlift.server.native.schemas.tasks import TaskDocument
from shardlift.service.tasks.way_back import WayBack
from shardlift.summary.kept_files import losses

router = APIRouter(prefix="/api/v1/tasks/{task_id}", tags=["native"])


class RollbackBody(Body):
    """The confirmation of a rollback."""

    confirm: str = Field(default="", max_length=128, description="Name of the cluster, as confirmation")
    rehearse: Truth | None = Field(
        default=None, description="First start the old version in a sandbox, which can take minutes; false skips it"
    )


class KeptAnswer(Document):
    cluster_id: str = Field(description="Cluster ID")
    cluster_name: str = Field(description="Cluster name")
    kept: KeptDocument = Field(description="The rollback data")


class RollbackCheck(KeptAnswer):
    """What a rollback would do."""

    losses: list[Text] = Field(description="What it loses, in human-readable sentences")


class FinalizeAnswer(KeptAnswer):
    """The rollback data that was deleted."""

    left: list[str] = Field(description="One line for each host that has not deleted it yet; Shardlift will retry")


@router.post("/rollback/checks", summary="What a rollback would lose")
@serves(WayBack.rollback)
async def check_rollback(caller: SignedIn, task: OfTask) -> RollbackCheck:
    """Only for administrators. Contacts neither cluster nor hosts. An error explains why no rollback is possible."""
    kept, cluster = await caller.service.way_back.kept_of(task), await caller.service.cluster(task.cluster_id)
    lost = list(losses(kept, caller.clock.now()))
    return RollbackCheck(cluster_id=cluster.id, cluster_name=cluster.name, kept=kept, losses=lost)


@router.post(
    "/rollback",
    summary="Rolls back all nodes to their old version and data",
    status_code=202,
    openapi_extra=body_of(RollbackBody),
)
@serves(WayBack.rollback)
async def rollback(caller: SignedIn, task: OfTask) -> TaskDocument:
    """Only for administrators. All writes since the upgrade stopped the nodes are lost. Returns a new task."""
    body, cluster = native_parsed(RollbackBody, caller.body), await caller.service.cluster(task.cluster_id)
    if body.confirm != cluster.name:
        lost = losses(await caller.service.way_back.kept_of(task), caller.clock.now())[0]
        raise UsageError(
            f"the request does not confirm the rollback with the cluster name. {lost}",
            field="confirm",
            value=body.confirm or None,
            remedy=f'send {{"confirm": "{cluster.name}"}}',
        )
    back = await caller.service.way_back.rollback(task, rehearse=body.rehearse is not False)
    return TaskDocument.of(back, caller.clock.now())


@router.post("/finalize", summary="Deletes the rollback data")
@serves(WayBack.finalize)
async def finalize(caller: SignedIn, task: OfTask) -> FinalizeAnswer:
    """After this, no rollback is possible, and the cluster can be upgraded again."""
    done, cluster = await caller.service.way_back.finalize(task), await caller.service.cluster(task.cluster_id)
    return FinalizeAnswer(cluster_id=cluster.id, cluster_name=cluster.name, kept=done.kept, left=list(done.left))
