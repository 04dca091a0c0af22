"""Native API routes for upgrade plans and the paginated node list of a task."""

from typing import Annotated

from fastapi import APIRouter, Path

from shardlift.access.permissions import Permission, authorize_as
from shardlift.errors import NotFoundError, RefusedError
from shardlift.server.bodies import parse_native_body
from shardlift.server.docs import build_body_spec
from shardlift.server.names import is_valid_ref
from shardlift.server.native.access import CallerDep, CheckClusterDep, Limit, Start, TaskDep
from shardlift.server.native.owner_secrets import reveal_outputs
from shardlift.server.native.schemas.checks import PlanDocument
from shardlift.server.native.schemas.requests import UpgradeBody
from shardlift.server.native.schemas.tasks import TaskNodeDocument, TaskNodePage
from shardlift.server.native.upgrades import build_upgrade_request
from shardlift.service.service import Service

router = APIRouter(prefix="/api/v1", tags=["native"])


@router.post("/clusters/{cluster}/plan", summary="The plan of an upgrade", openapi_extra=build_body_spec(UpgradeBody))
@authorize_as(Service.check)
async def plan(caller: CheckClusterDep) -> PlanDocument:
    """Return the plan for a proposed upgrade, without making changes.

    If any findings block the upgrade, the response is an error that lists them. The `checks` endpoint returns more
    detail, and succeeds even if the upgrade is blocked.
    """
    body = parse_native_body(UpgradeBody, caller.body)
    report = await caller.service.check(build_upgrade_request(caller, body))
    if report.plan is None:
        remedy = "send the same body to `checks` to see the whole dry run"
        raise RefusedError(
            f"cluster {caller.cluster.name} cannot be upgraded to this image now", report.blocking, remedy=remedy
        )
    return PlanDocument.model_validate(report.plan)


@router.get("/tasks/{task_id}/plan", summary="The plan of a task")
@authorize_as(Permission.READ)
async def task_plan(task: TaskDep) -> PlanDocument:
    """Return a task's plan, which is created with the task and never changes."""
    return PlanDocument.model_validate(task.plan)


@router.get("/tasks/{task_id}/nodes", summary="A task's nodes and their sub-steps")
@authorize_as(Permission.READ)
async def task_nodes(caller: CallerDep, task: TaskDep, start: Start = 1, limit: Limit = 10) -> TaskNodePage:
    """List a task's nodes in plan order, each with its 13 sub-steps, their evidence and their progress."""
    names = task.total[start - 1 : start - 1 + limit]
    nodes = TaskNodeDocument.build_for_nodes(task, names)
    await reveal_outputs(caller.service, task, [step for entry in nodes for step in entry.steps])
    return TaskNodePage(total=len(task.total), nodes=nodes)


@router.get("/tasks/{task_id}/nodes/{node}", summary="One node of a task")
@authorize_as(Permission.READ)
async def task_node(
    caller: CallerDep, task: TaskDep, node: Annotated[str, Path(description="Name of the node")]
) -> TaskNodeDocument:
    """Return one node of a task, with its 13 sub-steps, their evidence and their progress."""
    if not is_valid_ref(node) or node not in task.total:
        remedy = "GET /api/v1/tasks/{task_id}/nodes lists them"
        raise NotFoundError("node not found in this task", remedy=remedy)
    (document,) = TaskNodeDocument.build_for_nodes(task, [node])
    await reveal_outputs(caller.service, task, document.steps)
    return document
