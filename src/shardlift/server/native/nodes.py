"""Native API routes for upgrade plans and the paginated node list of a task."""

from __future__ import annotations

from typing import Annotated

from fastapi import APIRouter, Path

from shardlift.access.rights import Right, serves
from shardlift.errors import NotFoundError, RefusedError
from shardlift.model.cluster import present_name
from shardlift.server.bodies import native_parsed
from shardlift.server.docs import body_of
from shardlift.server.names import is_name
from shardlift.server.native.access import Limit, OfTask, Start, ToCheck
from shardlift.server.native.schemas.checks import PlanDocument
from shardlift.server.native.schemas.requests import UpgradeBody, UpgradeResponse
from shardlift.server.native.schemas.tasks import TaskNodeDocument, TaskNodePage
from shardlift.server.native.upgrades import upgrade_request_of
from shardlift.service.service import Service

router = APIRouter(prefix="/api/v1", tags=["native"])


class ProposedPlanDocument(PlanDocument, UpgradeResponse):
    """The plan of an upgrade that has not started."""


@router.post("/clusters/{cluster}/plan", summary="The plan of an upgrade", openapi_extra=body_of(UpgradeBody))
@serves(Service.check)
async def plan(found: ToCheck) -> ProposedPlanDocument:
    """Makes no changes. Refused with the findings if one blocks; `checks` shows more, and never refuses."""
    body = native_parsed(UpgradeBody, found.body)
    report = await found.service.check(upgrade_request_of(found, body))
    if report.plan is None:
        remedy = "send the same body to `checks` to see the whole dry run"
        raise RefusedError(
            f"cluster {found.cluster.name} cannot be upgraded to this image now", report.blocking, remedy=remedy
        )
    return body.annotate(ProposedPlanDocument.model_validate(report.plan))


@router.get("/tasks/{task_id}/plan", summary="The plan of a task")
@serves(Right.READ)
async def task_plan(task: OfTask) -> PlanDocument:
    """The plan is created with the task, and never changes."""
    return PlanDocument.model_validate(task.plan)


@router.get("/tasks/{task_id}/nodes", summary="A task's nodes and their sub-steps")
@serves(Right.READ)
async def task_nodes(task: OfTask, start: Start = 1, limit: Limit = 10) -> TaskNodePage:
    """In plan order, each with its 13 sub-steps, their evidence and their progress."""
    names = task.total[start - 1 : start - 1 + limit]
    return TaskNodePage(total=len(task.total), nodes=TaskNodeDocument.all_of(task, names))


@router.get("/tasks/{task_id}/nodes/{node}", summary="One node of a task")
@serves(Right.READ)
async def task_node(task: OfTask, node: Annotated[str, Path(description="Name of the node")]) -> TaskNodeDocument:
    """With its 13 sub-steps, their evidence and their progress."""
    node = node if node in task.total else present_name(node)
    if not is_name(node) or node not in task.total:
        remedy = "GET /api/v1/tasks/{task_id}/nodes lists them"
        raise NotFoundError("node not found in this task", remedy=remedy)
    return TaskNodeDocument.all_of(task, [node])[0]
