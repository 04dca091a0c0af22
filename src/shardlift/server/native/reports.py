"""The native API route for task reports."""

from fastapi import APIRouter
from pydantic import Field

from shardlift.access.permissions import Permission, authorize_as
from shardlift.server.native.access import CallerDep, TaskDep
from shardlift.server.native.schemas.base import Document, Timestamp
lazy from shardlift.server.web.reports import build_task_report

router = APIRouter(prefix="/api/v1", tags=["native"])


class InterruptionDocument(Document):
    """An interruption of a task: a failed attempt, or a wait before the next node."""

    kind: str = Field(description="failure, pause, window or gates")
    reason: str = Field(description="The cause of the failure, or what the task waited for")
    at: Timestamp = Field(description="ISO 8601, UTC")
    until: Timestamp | None = Field(description="ISO 8601, UTC; when the task continued, otherwise null")
    node: str | None = Field(description="The node that failed; null for a wait")
    order: int | None = Field(description="The sub-step that failed; null for a wait")


class ReportDocument(Document):
    """The report for a task."""

    task_id: str = Field(description="Task ID")
    interruptions: list[InterruptionDocument] = Field(description="Oldest first; they are kept after a retry")
    html: str = Field(description="The report from the web UI, as a self-contained HTML file")


@router.get("/tasks/{task_id}/report", summary="The report for a task")
@authorize_as(Permission.READ)
async def show_report(caller: CallerDep, task: TaskDep) -> ReportDocument:
    """Return a task report: what has happened so far, who requested it, and the cause of each failed attempt."""
    report = await build_task_report(caller.service, task)
    return ReportDocument.model_validate(
        {"task_id": task.id, "interruptions": report.interruptions, "html": report.html}
    )
