"""Progress pages for work that takes too long for a single page load. They redirect on success.

Like an operation, a job exists only in the server process that started it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from typing import cast

from fastapi import APIRouter
from starlette.responses import Response

from shardlift.access.audit import ACCEPTED, current_act, note
from shardlift.access.rights import serves
from shardlift.errors import NotFoundError, RefusedError
from shardlift.model import Cluster, Task
from shardlift.server.web.live import live_page, live_route
from shardlift.server.web.render import Shown, shown
from shardlift.server.web.visitors import Visit, Visitor, done
from shardlift.service.operations import Operation, Operations, OperationStatus, Progress
from shardlift.system.cache import Cache

router = APIRouter()

_QUICK_S = 2.0


@dataclass(frozen=True, slots=True)
class Job:
    """A background operation that has a progress page.

    `back`: the URL of the form that started it.
    `then`: returns the URL to redirect to on success.
    `result`: data for the page at that URL.
    """

    title: str
    back: str
    then: Callable[[Operation], str]
    cluster_id: str = ""
    result: object = None
    project_id: str | None = None


async def follow(visit: Visitor, operation: Operation, job: Job) -> Response:
    """Register a job and redirect to its progress page, or straight to its result if it succeeds quickly."""
    _jobs(visit).put(operation.id, replace(job, project_id=visit.person.project_id))
    operation = await visit.service.operations.show_own(operation.id, _QUICK_S)
    return done(visit, job.then(operation) if operation.status is OperationStatus.SUCCESS else f"/jobs/{operation.id}")


async def start_task(visit: Visitor, cluster: Cluster, back: str, start: Callable[[], Awaitable[Task]]) -> Response:
    """Start a task and redirect to its page.

    Over SSH, this runs as a job, because the hosts first download the release and run the rehearsal.
    """
    service, started = visit.service, list[Task]()
    if not service.backend.hosts(cluster).inspects:
        return done(visit, f"/tasks/{(await start()).id}")

    async def work(progress: Progress) -> None:
        progress.stage("Preparing the hosts. No node stops until all of them are ready")
        started.append(await start())
        if (act := current_act()) is not None:  # the response was sent before the task existed
            await service.audit.record(act, ACCEPTED)

    note("hosts.prepare", project_id=cluster.project_id, cluster_id=cluster.id)
    job = Job(f"Preparing {cluster.name}", back, lambda _: f"/tasks/{started[0].id}", cluster.id)
    return await follow(visit, service.operations.begin("hosts.prepare", cluster.name, work), job)


def job_of(visit: Visitor, operation_id: str) -> Job:
    """Return a job by operation ID. Raises NotFoundError if it is missing or not visible to the user."""
    job = _jobs(visit).get(operation_id)
    if job is None or visit.person.project_id not in {None, job.project_id}:
        raise NotFoundError(
            "this operation is no longer available on this server",
            remedy="check the cluster, and start again if necessary",
        )
    return job


def _jobs(visit: Visitor) -> Cache[str, Job]:
    return cast("Cache[str, Job]", visit.request.app.state.jobs)


@live_route(router, "/jobs/{operation_id}")
@serves(Operations.show_own)
async def show_job(visit: Visit, operation_id: str) -> Response:
    job, service = job_of(visit, operation_id), visit.service

    async def render() -> Shown:
        operation = await service.operations.show_own(operation_id)
        findings = operation.error.findings if isinstance(operation.error, RefusedError) else ()
        activities = service.activities.of(job.cluster_id)
        part = shown(
            "job.html", job=job, operation=operation, findings=findings, activities=activities, now=service.clock.now()
        )
        return replace(part, go=job.then(operation)) if operation.status is OperationStatus.SUCCESS else part

    return await live_page(visit, render)


@router.post("/jobs/{operation_id}/abort")
@serves(Operations.abort_own)
async def abort_job(visit: Visit, operation_id: str) -> Response:
    job = job_of(visit, operation_id)
    note("operation.abort", cluster_id=job.cluster_id)
    await visit.service.operations.abort_own(operation_id)
    return done(visit, f"/jobs/{operation_id}")
