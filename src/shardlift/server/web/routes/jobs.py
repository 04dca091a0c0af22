"""Progress pages for background operations that take too long for a single page load.

A progress page redirects to the result when its operation succeeds. The operation and its `WebJob` exist only in the
server process that started them.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from http import HTTPStatus
from typing import cast

from fastapi import APIRouter
from fastapi.responses import RedirectResponse
from starlette.responses import Response

from shardlift.access.audit import ACCEPTED, get_audit_entry, set_audit_action
from shardlift.access.permissions import authorize_as
from shardlift.cache import Cache
from shardlift.errors import NotFoundError, RefusedError
from shardlift.model import Cluster, Task
from shardlift.operations import Operation, Operations, OperationStatus, Progress
from shardlift.server.web.live import register_live_route, serve_live_page
from shardlift.server.web.rendering import PageContent, render_content
from shardlift.server.web.visitors import Visitor, VisitorDep, redirect_after_change

router = APIRouter()

_INLINE_WAIT_S = 2.0


@dataclass(frozen=True, slots=True)
class WebJob:
    """A background operation that has a progress page.

    `form_url`: the URL of the form that started it.
    `get_result_url`: returns the URL to redirect to on success.
    `result`: data for the page at that URL.
    """

    title: str
    form_url: str
    get_result_url: Callable[[Operation], str]
    cluster_id: str = ""
    result: object = None
    project_id: str | None = None


async def track_job(visit: Visitor, operation: Operation, job: WebJob) -> Response:
    """Register a job and redirect to its progress page, or straight to its result if it succeeds quickly."""
    _get_job_cache(visit).put(operation.id, replace(job, project_id=visit.user.project_id))
    operation = await visit.service.operations.show_own_operation(operation.id, _INLINE_WAIT_S)
    return redirect_after_change(
        visit, job.get_result_url(operation) if operation.status is OperationStatus.SUCCESS else f"/jobs/{operation.id}"
    )


async def start_task(visit: Visitor, cluster: Cluster, back: str, start: Callable[[], Awaitable[Task]]) -> Response:
    """Start a task and redirect to its page.

    Hosts that are managed over SSH must first download the release and run the rehearsal. In that case, the task is
    started in the background and the user sees a progress page.
    """
    service = visit.service
    started = list[Task]()
    if not service.backend.get_cluster_driver(cluster).inspects:
        return redirect_after_change(visit, f"/tasks/{(await start()).id}")

    async def prepare_and_start(progress: Progress) -> None:
        progress.set_stage("Preparing the hosts. No node stops until all of them are ready")
        started.append(await start())
        if (entry := get_audit_entry()) is not None:  # the response was sent before the task existed
            await service.audit.record(entry, ACCEPTED)

    set_audit_action("hosts.prepare", project_id=cluster.project_id, cluster_id=cluster.id)
    job = WebJob(f"Preparing {cluster.name}", back, lambda _: f"/tasks/{started[0].id}", cluster.id)
    return await track_job(visit, service.operations.start("hosts.prepare", cluster.name, prepare_and_start), job)


def get_web_job(visit: Visitor, operation_id: str) -> WebJob:
    """Return a job by operation ID. Raises NotFoundError if it is missing or not visible to the user."""
    job = _get_job_cache(visit).get(operation_id)
    if job is None or visit.user.project_id not in {None, job.project_id}:
        raise NotFoundError(
            "this operation is no longer available on this server",
            remedy="check the cluster, and start again if necessary",
        )
    return job


def _get_job_cache(visit: Visitor) -> Cache[str, WebJob]:
    return cast("Cache[str, WebJob]", visit.request.app.state.jobs)


@register_live_route(router, "/jobs/{operation_id}")
@authorize_as(Operations.show_own_operation)
async def show_job(visit: VisitorDep, operation_id: str) -> Response:
    if _get_job_cache(visit).get(operation_id) is None:
        # A rebuild outlives the server, and shows on its cluster's page.
        cluster_id = await visit.service.rebuilds.find_cluster_id(operation_id, visit.user.project_id)
        if cluster_id is not None:
            return RedirectResponse(f"/clusters/{cluster_id}", HTTPStatus.SEE_OTHER)
    job = get_web_job(visit, operation_id)
    service = visit.service

    async def render() -> PageContent:
        operation = await service.operations.show_own_operation(operation_id)
        findings = operation.error.findings if isinstance(operation.error, RefusedError) else ()
        activities = service.activities.list_for_cluster(job.cluster_id)
        content = render_content(
            "job.html", job=job, operation=operation, findings=findings, activities=activities, now=service.clock.now()
        )
        return (
            replace(content, redirect_url=job.get_result_url(operation))
            if operation.status is OperationStatus.SUCCESS
            else content
        )

    return await serve_live_page(visit, render)


@router.post("/jobs/{operation_id}/abort")
@authorize_as(Operations.abort_own_operation)
async def abort_job(visit: VisitorDep, operation_id: str) -> Response:
    job = get_web_job(visit, operation_id)
    set_audit_action("operation.abort", cluster_id=job.cluster_id)
    await visit.service.operations.abort_own_operation(operation_id)
    return redirect_after_change(visit, f"/jobs/{operation_id}")
