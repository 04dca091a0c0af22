"""FastAPI dependencies that resolve the native API caller and the clusters and tasks they can access."""

from __future__ import annotations

from dataclasses import replace
from typing import Annotated

from fastapi import Depends, Path, Query, Request
from pydantic import Field

from shardlift.access.rights import Level, Right, require
from shardlift.errors import NotFoundError, UsageError
from shardlift.model import Task
from shardlift.server.auth.callers import Caller, Located, authenticate, permit_route
from shardlift.server.names import Counted, Whole, is_name
from shardlift.service.home.profile import default_project
from shardlift.service.rights import permit_check

ALL_PROJECTS = "*"

Start = Annotated[Annotated[int, Field(ge=1)], Whole, Query(description="1-based index of the first item")]
Limit = Annotated[Counted, Whole, Query(description="Items per page")]


async def scoped(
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
    """Return the caller, scoped to the requested project. Raises a 403 error if it or the route is forbidden."""
    if project is not None and not (project and project == caller.project_id):  # the owner has no project
        require(Right.MANAGE_PROJECTS, "access a different project")
        caller = replace(caller, scope=None if project == ALL_PROJECTS else await caller.service.project_id(project))
    permit_route(request)
    return caller


SignedIn = Annotated[Caller, Depends(scoped)]


ClusterRef = Annotated[str, Path(description="Cluster ID or name")]


async def located(cluster: ClusterRef, caller: SignedIn) -> Located:
    """Look up a cluster for the caller. Tenants get the same 404 for missing and other projects' clusters."""
    near = ""
    try:
        if is_name(cluster):
            return caller.at(await caller.service.cluster(cluster, caller.scope))
    except NotFoundError as error:
        near = await caller.service.suggest_cluster(cluster, caller.scope)
        if caller.level >= Level.ADMINISTRATOR:
            error.remedy = near or error.remedy
            raise
    raise NotFoundError("cluster not found", remedy=near or "GET /api/v1/clusters lists your clusters")


async def checkable(cluster: ClusterRef, caller: SignedIn) -> Located:
    """Look up a cluster and authorize checking it, so that a 403 takes precedence over a 400 for the body."""
    found = await located(cluster, caller)
    permit_check(caller.service.backend, found.cluster)
    return found


TaskRef = Annotated[str, Path(description="Task ID or its prefix, or a cluster name")]


async def task_of_caller(task_id: TaskRef, caller: SignedIn) -> Task:
    """Look up a task for the caller. A cluster name resolves to its running task, or else its latest one."""
    return await _task(task_id, caller, unfinished=False)


async def unfinished_task(task_id: TaskRef, caller: SignedIn) -> Task:
    """Look up a task for the caller. A cluster name can also resolve to an older, resumable failed task."""
    return await _task(task_id, caller, unfinished=True)


async def _task(ref: str, caller: Caller, *, unfinished: bool) -> Task:
    """Look up a task by reference. Tenants get the same 404 for missing and other projects' tasks."""
    near = ""
    try:
        if is_name(ref):
            return await caller.service.find_task(ref, caller.scope, unfinished=unfinished)
    except NotFoundError:
        if caller.level >= Level.ADMINISTRATOR:
            raise
        near = await caller.service.suggest_cluster(ref, caller.scope)
    raise NotFoundError("task not found", remedy=near or "GET /api/v1/clusters/{cluster}/tasks lists a cluster's tasks")


async def ref_of(caller: Caller, task: Task, cluster_name: str) -> str:
    """Return a task reference that the caller can use in a command without specifying a project."""
    return await caller.service.task_ref(task, cluster_name, caller.project_id or None)


OfCluster = Annotated[Located, Depends(located)]
ToCheck = Annotated[Located, Depends(checkable)]
OfTask = Annotated[Task, Depends(task_of_caller)]
OfUnfinished = Annotated[Task, Depends(unfinished_task)]


async def one_project(caller: Caller) -> str:
    """Return the ID of the project in which to create a resource.

    The owner of the state directory falls back to the default project. For other callers, raises UsageError if the
    request is scoped to all projects.
    """
    if caller.scope is not None:
        return caller.scope
    if caller.level is Level.OWNER:
        return await default_project(caller.service)
    raise UsageError("the request does not specify a project", field="project", remedy="add `?project=NAME` to the URL")
