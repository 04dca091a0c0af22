"""Progress pages for background operations that take too long for a single page load.

A progress page redirects to the result when its operation succeeds. The operation and its page exist only in the
server process that started them. Stored jobs, such as rebuilds and comparisons, have pages of their own.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from typing import cast

from fastapi import APIRouter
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
class OperationPage:
    """The progress page of a background operation.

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


async def track_operation(visit: Visitor, operation: Operation, page: OperationPage) -> Response:
    """Redirect to an operation's progress page, or straight to its result if it succeeds quickly."""
    _get_page_cache(visit).put(operation.id, replace(page, project_id=visit.user.project_id))
    operation = await visit.service.operations.show_own_operation(operation.id, _INLINE_WAIT_S)
    return redirect_after_change(
        visit,
        page.get_result_url(operation)
        if operation.status is OperationStatus.SUCCESS
        else f"/operations/{operation.id}",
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
    page = OperationPage(f"Preparing {cluster.name}", back, lambda _: f"/tasks/{started[0].id}", cluster.id)
    return await track_operation(
        visit, service.operations.start("hosts.prepare", cluster.name, prepare_and_start), page
    )


def get_operation_page(visit: Visitor, operation_id: str) -> OperationPage:
    """Return an operation's page. Raises NotFoundError if it is missing or not visible to the user."""
    page = _get_page_cache(visit).get(operation_id)
    if page is None or visit.user.project_id not in {None, page.project_id}:
        raise NotFoundError(
            "this operation is no longer available on this server",
            remedy="check the cluster, and start again if necessary",
        )
    return page


def _get_page_cache(visit: Visitor) -> Cache[str, OperationPage]:
    return cast("Cache[str, OperationPage]", visit.request.app.state.operation_pages)


@register_live_route(router, "/operations/{operation_id}")
@authorize_as(Operations.show_own_operation)
async def show_operation_page(visit: VisitorDep, operation_id: str) -> Response:
    page = get_operation_page(visit, operation_id)
    service = visit.service

    async def render() -> PageContent:
        operation = await service.operations.show_own_operation(operation_id)
        findings = operation.error.findings if isinstance(operation.error, RefusedError) else ()
        activities = service.activities.list_for_cluster(page.cluster_id)
        content = render_content(
            "operation.html",
            page=page,
            operation=operation,
            findings=findings,
            activities=activities,
            now=service.clock.now(),
        )
        return (
            replace(content, redirect_url=page.get_result_url(operation))
            if operation.status is OperationStatus.SUCCESS
            else content
        )

    return await serve_live_page(visit, render)


@router.post("/operations/{operation_id}/abort")
@authorize_as(Operations.abort_own_operation)
async def abort_operation(visit: VisitorDep, operation_id: str) -> Response:
    page = get_operation_page(visit, operation_id)
    set_audit_action("operation.abort", cluster_id=page.cluster_id)
    await visit.service.operations.abort_own_operation(operation_id)
    return redirect_after_change(visit, f"/operations/{operation_id}")
