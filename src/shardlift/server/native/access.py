"""FastAPI dependencies that resolve the native API caller and the clusters and tasks they can access."""

from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Annotated, cast

from fastapi import Depends, Path, Query, Request
from fastapi.dependencies.utils import get_flat_params
from fastapi.routing import APIRoute
from pydantic import Field

from shardlift.access.permissions import AccessLevel, Permission, require_permission
from shardlift.errors import NotFoundError, UsageError
from shardlift.model import Task, TaskStatus
from shardlift.server.auth.callers import Caller, ClusterCaller, authenticate, authorize_route
from shardlift.server.bodies import make_unknown_field_error, parse_native_body
from shardlift.server.names import IntegerValidator, PageSize, is_valid_ref
from shardlift.server.native.schemas.base import RequestBody
from shardlift.service.home.profile import resolve_default_project
from shardlift.service.permissions import authorize_check
from shardlift.store.references import is_id_prefix

ALL_PROJECTS = "*"

Start = Annotated[Annotated[int, Field(ge=1)], IntegerValidator, Query(description="1-based index of the first item")]
Limit = Annotated[PageSize, IntegerValidator, Query(description="Items per page")]


async def authorize_native_caller(
    request: Request,
    caller: Annotated[Caller, Depends(authenticate)],
    project: Annotated[
        str | None,
        Query(
            description="Project ID or name, or `*` for all. Defaults to the key's project; others require an "
            "administrator"
        ),
    ] = None,
) -> Caller:
    """Return the caller, scoped to the requested project.

    Raises a 403 error if the caller is not allowed to select that project or to use the route.
    """
    if project is not None and not (project and project == caller.project_id):  # the owner has no project
        require_permission(Permission.MANAGE_PROJECTS, "access a different project")
        caller = replace(
            caller, scope=None if project == ALL_PROJECTS else await caller.service.resolve_project_id(project)
        )
    authorize_route(request)
    if request.method != "GET":
        _reject_unread_input(request, caller.body)
    return caller


def _reject_unread_input(request: Request, body: bytes) -> None:
    """Raise UsageError for a parameter that the route does not have, or for a field if it reads no body."""
    route = cast("APIRoute", request.scope["route"])
    if request.query_params:
        known = {parameter.alias for parameter in get_flat_params(route.dependant)}
        if unknown := sorted(request.query_params.keys() - known):
            raise make_unknown_field_error(unknown[0], noun="query parameter")
    if "requestBody" not in (route.openapi_extra or {}):
        parse_native_body(RequestBody, body)


CallerDep = Annotated[Caller, Depends(authorize_native_caller)]


ClusterRef = Annotated[str, Path(description="Cluster ID or name")]


async def resolve_caller_cluster(cluster: ClusterRef, caller: CallerDep) -> ClusterCaller:
    """Look up a cluster for the caller. Tenants get the same 404 for missing and other projects' clusters."""
    hint = ""
    try:
        if is_valid_ref(cluster):
            return caller.bind_cluster(await caller.service.load_cluster(cluster, caller.scope))
    except NotFoundError as error:
        hint = await caller.service.suggest_cluster(cluster, caller.scope)
        if caller.level >= AccessLevel.ADMINISTRATOR:
            error.remedy = hint or error.remedy
            raise
    raise NotFoundError("cluster not found", remedy=hint or "GET /api/v1/clusters lists your clusters")


async def resolve_cluster_for_check(cluster: ClusterRef, caller: CallerDep) -> ClusterCaller:
    """Look up a cluster and verify that the caller is allowed to run checks on it.

    This runs before the body is validated, so an unauthorized caller gets 403 rather than 400.
    """
    cluster_caller = await resolve_caller_cluster(cluster, caller)
    authorize_check(caller.service.backend, cluster_caller.cluster)
    return cluster_caller


TaskRef = Annotated[str, Path(description="Task ID or its prefix, or a cluster name")]


async def resolve_caller_task(task_id: TaskRef, caller: CallerDep) -> Task:
    """Look up a task for the caller. A cluster name resolves to its running task, or else its latest one."""
    return await look_up_reference(task_id, caller, lambda: caller.service.resolve_task(task_id, caller.scope))


async def resolve_canary_task(task_id: TaskRef, caller: CallerDep) -> Task:
    """Look up a task to approve or reject. The name of an idle cluster resolves to the upgrade of its held canary."""
    task = await resolve_caller_task(task_id, caller)
    if task.status is TaskStatus.RUNNING or is_id_prefix(task_id, task.id):
        return task
    held = (await caller.service.load_cluster(task.cluster_id)).held_canary
    return task if held is None else await caller.service.load_task(held.task_id)


async def look_up_reference[T](ref: str, caller: Caller, request: Callable[[], Awaitable[T]]) -> T:
    """Send a request that resolves a task reference. Tenants get the same 404 for missing and other projects' tasks."""
    hint = ""
    try:
        if is_valid_ref(ref):
            return await request()
    except NotFoundError:
        if caller.level >= AccessLevel.ADMINISTRATOR:
            raise
        hint = await caller.service.suggest_cluster(ref, caller.scope)
    raise NotFoundError("task not found", remedy=hint or "GET /api/v1/clusters/{cluster}/tasks lists a cluster's tasks")


async def get_task_ref(caller: Caller, task: Task, cluster_name: str) -> str:
    """Return a task reference that the caller can use in a command without specifying a project."""
    return await caller.service.choose_task_reference(task, cluster_name, caller.project_id or None)


ClusterDep = Annotated[ClusterCaller, Depends(resolve_caller_cluster)]
CheckClusterDep = Annotated[ClusterCaller, Depends(resolve_cluster_for_check)]
TaskDep = Annotated[Task, Depends(resolve_caller_task)]
CanaryTaskDep = Annotated[Task, Depends(resolve_canary_task)]


async def resolve_target_project(caller: Caller) -> str:
    """Return the ID of the project in which to create a resource.

    The owner of the state directory falls back to the default project. For other callers, raises UsageError if the
    request is scoped to all projects.
    """
    if caller.scope is not None:
        return caller.scope
    if caller.level is AccessLevel.OWNER:
        return await resolve_default_project(caller.service)
    raise UsageError("the request does not specify a project", field="project", remedy="add `?project=NAME` to the URL")
