"""Server-sent event streams for changes to a task or a cluster.

Events are not queued. Each one is generated from the task's latest state after the client has consumed the previous
one, so a slow client gets fewer, newer events and uses no more memory than a fast one. Clients that follow the same
task share one read of it. Revoking a key closes its streams.
"""

import json
from collections.abc import AsyncIterator
from dataclasses import replace
from datetime import datetime
from typing import Annotated, Any

from fastapi import APIRouter, Depends, Header, Request
from fastapi.sse import ServerSentEvent, format_sse_event
from pydantic import BaseModel
from starlette.responses import StreamingResponse

from shardlift.access.permissions import Permission, authorize_as
from shardlift.errors import NotFoundError, UsageError
from shardlift.model import Task, TaskStatus
from shardlift.polling.database_changes import SignedOutError
from shardlift.server.auth.callers import Caller, ClusterCaller
from shardlift.server.long_requests import get_stream_limiter
from shardlift.server.native.access import CallerDep, ClusterDep, TaskDep
from shardlift.server.native.schemas.clusters import ClusterDocument
from shardlift.server.native.schemas.tasks import StepDocument, TaskHead

router = APIRouter(prefix="/api/v1", tags=["native"])

# The server closes a stream after this time, and the client resumes with `Last-Event-ID`.
STREAM_MAX_S = 3600.0
HEARTBEAT_S = 15.0
_RETRY_MS = 2000
_NO_REVISION = -1
_HEARTBEAT = ServerSentEvent(comment="ping")
# The schema of a single event: OpenAPI tools treat a stream's schema as the schema of its items.
_EVENT_SCHEMA = {
    "type": "object",
    "properties": {
        "event": {"type": "string", "enum": ["cluster", "step", "task", "end"], "description": "Event type"},
        "id": {"type": "string", "description": "Send the last ID as `Last-Event-ID` to resume after it"},
        "data": {
            "type": "string",
            "description": "JSON: the cluster, the sub-step, or the task without `batches` and `steps`",
        },
        "retry": {"type": "integer", "description": "Milliseconds to wait before reconnecting"},
    },
}
_STREAM_RESPONSES: dict[int | str, dict[str, Any]] = {
    200: {
        "description": "Events, until the task ends or the client disconnects",
        "content": {"text/event-stream": {"schema": _EVENT_SCHEMA}},
    }
}


class EventStream(StreamingResponse):
    """A response that streams events until the client disconnects.

    The server closes the connection if the client stops reading.
    """

    # The media type is not a class attribute, because FastAPI would document error responses with it.

    def __init__(self, content: AsyncIterator[bytes], status_code: int = 200) -> None:
        # Proxies must not cache or buffer the stream.
        headers = {"Cache-Control": "no-cache", "X-Accel-Buffering": "no"}
        super().__init__(content, status_code, headers, media_type="text/event-stream")


async def _reserve_stream_slot(request: Request, caller: CallerDep) -> AsyncIterator[None]:
    """Count the stream against the project's limit on open requests until the response ends for any reason."""
    with get_stream_limiter(request).reserve_slot(caller.project_id):
        yield


LastEvent = Annotated[
    str | None,
    Header(alias="Last-Event-ID", description="Resume after this event; browsers send this header automatically"),
]


async def _parse_last_revision(last_event_id: LastEvent = None) -> int:
    """Parse the client's last revision from the Last-Event-ID header, or return `_NO_REVISION` if it is absent."""
    if last_event_id is None:
        return _NO_REVISION
    if not (last_event_id.isascii() and last_event_id.isdigit() and len(last_event_id) <= 18):  # noqa: PLR2004  (int64)
        raise UsageError(
            "Last-Event-ID does not belong to this stream",
            field="Last-Event-ID",
            value=last_event_id,
            remedy="omit it to start from the beginning",
        )
    return int(last_event_id)


async def _parse_last_event_id(last_event_id: LastEvent = None) -> tuple[str, int]:
    """Parse the Last-Event-ID header of a cluster stream into a task ID and a revision."""
    if last_event_id is None:
        return "", _NO_REVISION
    task_id, _, revision = last_event_id.partition(":")
    return task_id, await _parse_last_revision(revision)


@router.get(
    "/tasks/{task_id}/events",
    summary="The changes of a task, as server-sent events",
    response_class=EventStream,
    dependencies=[Depends(_reserve_stream_slot)],
    responses=_STREAM_RESPONSES,
)
@authorize_as(Permission.READ)
async def task_events(
    caller: CallerDep, task: TaskDep, known_revision: Annotated[int, Depends(_parse_last_revision)]
) -> EventStream:
    """Stream a task's changes as server-sent events.

    Each update consists of a `step` event for each changed sub-step, followed by a `task` event that carries the event
    ID. An `end` event follows once the task is no longer RUNNING. After 15 seconds without a change, the server sends a
    comment line.

    After an hour, the stream closes without an `end` event. A client that reconnects with `Last-Event-ID` receives one
    event for each sub-step that has changed in the meantime.
    """
    return EventStream(_encode_events(_iter_task_events(caller, task, known_revision)))


async def _iter_task_events(caller: Caller, task: Task, known_revision: int) -> AsyncIterator[ServerSentEvent]:
    deadline_s = caller.clock.elapsed_s() + STREAM_MAX_S
    known_revision = known_revision if known_revision <= task.revision else _NO_REVISION
    yield ServerSentEvent(comment="events of a task", retry=_RETRY_MS)
    while True:  # until the deadline or the end of the task
        if task.revision > known_revision:
            for event in _build_task_events(task, known_revision, caller.clock.now(), str(task.revision)):
                yield event
            known_revision = task.revision
        if task.status is not TaskStatus.RUNNING:
            yield ServerSentEvent(
                event="end", data={"task_id": task.id, "status": str(task.status)}, id=str(known_revision)
            )
            return
        if caller.clock.elapsed_s() >= deadline_s:
            return
        try:
            changed = await caller.service.task_changes.wait_for_task_change(
                task.id, known_revision, HEARTBEAT_S, caller.token
            )
        except NotFoundError, SignedOutError:
            return  # the cluster was deleted or the key was revoked
        if changed is None:
            yield _HEARTBEAT
        task = changed or task


@router.get(
    "/clusters/{cluster}/events",
    summary="The changes of a cluster, as server-sent events",
    response_class=EventStream,
    dependencies=[Depends(_reserve_stream_slot)],
    responses=_STREAM_RESPONSES,
)
@authorize_as(Permission.READ)
async def cluster_events(
    caller: ClusterDep, last: Annotated[tuple[str, int], Depends(_parse_last_event_id)]
) -> EventStream:
    """Stream a cluster's changes as server-sent events.

    Sends `cluster` first and whenever a task starts or ends, and the `step` and `task` events of its tasks.

    The stream starts with the latest task and continues with later ones. It closes after an hour: reconnect with
    `Last-Event-ID`.
    """
    return EventStream(_encode_events(_iter_cluster_events(caller, last)))


async def _iter_cluster_events(caller: ClusterCaller, last: tuple[str, int]) -> AsyncIterator[ServerSentEvent]:
    deadline_s = caller.clock.elapsed_s() + STREAM_MAX_S
    yield ServerSentEvent(comment="events of a cluster", retry=_RETRY_MS)
    yield _build_cluster_event(caller)
    busy = caller.cluster.busy_with
    revisions = None
    sent: dict[str, int] | None = None
    task_changes = caller.service.task_changes
    try:
        while caller.clock.elapsed_s() < deadline_s:
            before, revisions = (
                revisions,
                await task_changes.wait_for_cluster_tasks(caller.cluster.id, revisions, HEARTBEAT_S, caller.token),
            )
            if revisions == before:
                yield _HEARTBEAT
            sent = _get_seen_revisions(revisions, last) if sent is None else sent
            for task_id, revision in revisions:
                if revision <= sent.get(task_id, _NO_REVISION):
                    continue
                task = await task_changes.load_task(task_id, revision)
                for event in _build_task_events(
                    task, sent.get(task_id, _NO_REVISION), caller.clock.now(), f"{task.id}:{task.revision}"
                ):
                    yield event
                sent[task_id] = task.revision
            now = await task_changes.load_cluster(caller.cluster.id, revisions)
            if now.busy_with != busy:
                busy = now.busy_with
                yield _build_cluster_event(replace(caller, cluster=now))
    except NotFoundError, SignedOutError:
        return  # the cluster was deleted or the key was revoked


def _get_seen_revisions(revisions: tuple[tuple[str, int], ...], last: tuple[str, int]) -> dict[str, int]:
    """Return the revision that the client has already seen for each task.

    Tasks older than the client's last one are treated as fully seen.
    """
    ids = [task_id for task_id, _ in revisions]
    known = last[0] in ids
    older = revisions[: ids.index(last[0]) if known else max(len(ids) - 1, 0)]
    return dict(older) | (dict([last]) if known else {})


async def _encode_events(events: AsyncIterator[ServerSentEvent]) -> AsyncIterator[bytes]:
    async for event in events:
        plain = event.data.model_dump(mode="json") if isinstance(event.data, BaseModel) else event.data
        data = None if plain is None else json.dumps(plain, separators=(",", ":"))
        yield format_sse_event(data_str=data, event=event.event, id=event.id, retry=event.retry, comment=event.comment)


def _build_task_events(task: Task, known_revision: int, now: datetime, event_id: str) -> list[ServerSentEvent]:
    """Return events for the task's changes since revision `known_revision`. Only the last event carries the ID."""
    rows = [
        row for row in task.steps if row.revision > known_revision and (row.begin or known_revision != _NO_REVISION)
    ]
    rows.sort(key=lambda row: row.revision)  # stable sort: simultaneous changes stay in plan order
    steps = [ServerSentEvent(event="step", data=StepDocument.model_validate(row)) for row in rows]
    return [*steps, ServerSentEvent(event="task", data=TaskHead.from_task(task, now), id=event_id)]


def _build_cluster_event(caller: ClusterCaller) -> ServerSentEvent:
    return ServerSentEvent(event="cluster", data=ClusterDocument.from_cluster(caller.cluster))
