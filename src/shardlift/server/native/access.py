"""Who may use a call of the native API, and whose clusters and tasks it sees."""

# the path parameters are those of the dependencies, which ruff does not follow across modules

from __future__ import annotations

from dataclasses import replace
from typing import Annotated

from fastapi import Depends, Path, Query, Request
from pydantic import Field

from shardlift.access.rights import Level
from shardlift.errors import NotFoundError, UsageError
from shardlift.model import Task
from shardlift.server.auth.callers import Caller, Located, authenticate
from shardlift.server.errors import NOT_PERMITTED, ApiError
from shardlift.server.names import Counted, Whole, is_name
from shardlift.service.home.profile import default_project

ALL_PROJECTS = "*"

Start = Annotated[Annotated[int, Field(ge=1)], Whole, Query(description="1-based index of the first item")]
Limit = Annotated[Counted, Whole, Query(description="Items per page")]


async def scoped(
    caller: Annotated[Caller, Depends(authenticate)],
    project: Annotated[
        str | None,
        Query(description="Project by id or name, `*` for all; the key's own by default. Others need an administrator"),
    ] = None,
) -> Caller:
    """Return the caller with the scope of the request. 403 if it is not the caller's to choose."""
    if project is None or (project and project == caller.project_id):  # the owner of the home has no project
        return caller
    if caller.level < Level.ADMINISTRATOR:  # before we look for it: the answer must not show which projects exist
        raise _forbidden("only an administrator's key may name another project", "leave out `project`")
    scope = None if project == ALL_PROJECTS else await caller.service.project_id(project)
    return replace(caller, scope=scope)


SignedIn = Annotated[Caller, Depends(scoped)]


async def administrator(caller: SignedIn) -> Caller:
    """Return the caller, or 403."""
    if caller.level < Level.ADMINISTRATOR:
        remedy = "use an administrator's key; `shardlift credentials` on the server's machine shows one"
        raise _forbidden("only an administrator's key may do this", remedy)
    return caller


async def owner(caller: SignedIn) -> Caller:
    """Return the caller, or 403. An owner may name programs, files and addresses for the server to use."""
    require_owner(caller)
    return caller


def require_owner(caller: Caller) -> None:
    """Raise the error 403 unless the caller owns the home."""
    if caller.level < Level.OWNER:
        remedy = "run the command on the server's machine, as the user that runs the server"
        raise _forbidden("only the owner of the server's home may do this", remedy)


Administrator = Annotated[Caller, Depends(administrator)]
Owner = Annotated[Caller, Depends(owner)]
ClusterRef = Annotated[str, Path(description="Id of the cluster, or its name")]


async def located(cluster: ClusterRef, caller: SignedIn) -> Located:
    """Return the caller's cluster. Tenants get the same 404 for a missing cluster and another project's cluster."""
    try:
        if is_name(cluster):
            return caller.at(await caller.service.cluster(cluster, caller.scope))
    except NotFoundError:
        if caller.level >= Level.ADMINISTRATOR:
            raise
    raise NotFoundError("no such cluster", remedy="GET /api/v1/clusters lists yours")


async def of_cluster(request: Request, cluster: ClusterRef, caller: SignedIn) -> Located:
    """Return the caller's cluster. 403 if a viewer asks for a check that would work on its hosts."""
    found = await located(cluster, caller)
    checks = caller.level is Level.VIEWER and request.method != "GET"
    if checks and caller.service.backend.hosts(found.cluster).inspects:
        message = f"this key may only look, and a check of {found.cluster.name} works on its hosts"
        raise _forbidden(message, "use a key that was created without --viewer")
    return found


async def administered(cluster: ClusterRef, caller: Administrator) -> Located:
    """Return the cluster, for an administrator."""
    return await located(cluster, caller)


async def owned(cluster: ClusterRef, caller: Owner) -> Located:
    """Return the cluster, for the owner of the home."""
    return await located(cluster, caller)


async def task_of_caller(task_id: Annotated[str, Path(description="Id of the task")], caller: SignedIn) -> Task:
    """Return the caller's task. Tenants get the same 404 for a missing task and another project's task."""
    try:
        if is_name(task_id):
            return await caller.service.task(task_id, caller.scope)
    except NotFoundError:
        if caller.level >= Level.ADMINISTRATOR:
            raise
    raise NotFoundError("no such task", remedy="GET /api/v1/clusters/{cluster}/tasks lists a cluster's")


OfCluster = Annotated[Located, Depends(of_cluster)]
AdministeredCluster = Annotated[Located, Depends(administered)]
OwnedCluster = Annotated[Located, Depends(owned)]
OfTask = Annotated[Task, Depends(task_of_caller)]


async def one_project(caller: Caller) -> str:
    """Return the project that a new thing belongs to. The owner of the home need not name it.

    Raises UsageError if the request has named all of them.
    """
    if caller.scope is not None:
        return caller.scope
    if caller.level is Level.OWNER:
        return await default_project(caller.service)
    raise UsageError("the request names no project", field="project", remedy="add `?project=NAME` to the URL")


def _forbidden(message: str, remedy: str) -> ApiError:
    said = {"error": "not_permitted", "message": message, "remedy": remedy}
    return ApiError(NOT_PERMITTED, f"{message[:1].upper()}{message[1:]}.", said)
