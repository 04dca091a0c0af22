"""Server-sent events: the changes of a task, or of a cluster, as they happen.

The server queues nothing. It makes the next event when the client has taken the last one, from the newest state of the
task. So a slow client gets fewer and newer events, and needs no more memory than a fast one. Clients that follow the
same task share one reading of it. If someone revokes a client's key, its streams end.
"""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from dataclasses import replace
from datetime import datetime
from typing import Annotated, Any

from fastapi import APIRouter, Depends, Header, Request
from fastapi.sse import ServerSentEvent, format_sse_event
from pydantic import BaseModel
from starlette.responses import StreamingResponse

from shardlift.access.rights import Right, serves
from shardlift.errors import NotFoundError, UsageError
from shardlift.model import Task, TaskStatus
from shardlift.server.auth.callers import Caller, Located
from shardlift.server.native.access import OfCluster, OfTask, SignedIn
from shardlift.server.native.schemas.clusters import ClusterDocument
from shardlift.server.native.schemas.tasks import StepDocument, TaskHead
from shardlift.server.waiting import waiting_of
from shardlift.watching.database_changes import SignedOutError

router = APIRouter(prefix="/api/v1", tags=["native"])

# The server ends a stream after this time, and the client continues with `Last-Event-ID`.
STREAM_MAX_S = 3600.0
HEARTBEAT_S = 15.0
_RETRY_MS = 2000
_FRESH = -1
_BEAT = ServerSentEvent(comment="ping")
# One event; readers of OpenAPI take the schema of a stream for that of its items.
_EVENT = {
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
_STREAM: dict[int | str, dict[str, Any]] = {
    200: {
        "description": "Events, until the task ends or the client disconnects",
        "content": {"text/event-stream": {"schema": _EVENT}},
    }
}


class EventStream(StreamingResponse):
    """Send events until the client leaves. The server closes the connection of a client that reads nothing."""

    # Its media type is not a default: FastAPI would document errors under it.

    def __init__(self, content: AsyncIterator[bytes], status_code: int = 200) -> None:
        # Proxies must neither keep nor hold back what they pass on.
        headers = {"Cache-Control": "no-cache", "X-Accel-Buffering": "no"}
        super().__init__(content, status_code, headers, media_type="text/event-stream")


async def _slot(request: Request, caller: SignedIn) -> AsyncIterator[None]:
    """Count the stream among the project's waiting requests until its answer ends, however it ends."""
    with waiting_of(request).slot(caller.project_id):
        yield


LastEvent = Annotated[
    str | None,
    Header(alias="Last-Event-ID", description="Resume after this event; browsers send this header automatically"),
]


async def _revision(last_event_id: LastEvent = None) -> int:
    """The revision that the client has; `_FRESH` when it has none."""
    if last_event_id is None:
        return _FRESH
    if not (last_event_id.isascii() and last_event_id.isdigit() and len(last_event_id) <= 18):  # noqa: PLR2004  (fits)
        raise UsageError(
            "Last-Event-ID does not belong to this stream",
            field="Last-Event-ID",
            value=last_event_id,
            remedy="omit it to start from the beginning",
        )
    return int(last_event_id)


async def _task_and_revision(last_event_id: LastEvent = None) -> tuple[str, int]:
    """Id of the task and its revision that the client has."""
    if last_event_id is None:
        return "", _FRESH
    task_id, _, revision = last_event_id.partition(":")
    return task_id, await _revision(revision)


@router.get(
    "/tasks/{task_id}/events",
    summary="The changes of a task, as server-sent events",
    response_class=EventStream,
    dependencies=[Depends(_slot)],
    responses=_STREAM,
)
@serves(Right.READ)
async def task_events(caller: SignedIn, task: OfTask, seen: Annotated[int, Depends(_revision)]) -> EventStream:
    """Sends `step` for each changed sub-step, then `task` with the ID, and `end` once the task is no longer RUNNING.

    After 15 seconds without a change, the server sends a comment. A client that reconnects with `Last-Event-ID`
    receives each sub-step that has changed since, once. After an hour, the stream closes without `end`.
    """
    return EventStream(_encoded(_task_events(caller, task, seen)))


async def _task_events(caller: Caller, task: Task, seen: int) -> AsyncIterator[ServerSentEvent]:
    end_s = caller.clock.elapsed_s() + STREAM_MAX_S
    seen = seen if seen <= task.revision else _FRESH
    yield ServerSentEvent(comment="events of a task", retry=_RETRY_MS)
    while True:  # ends by the clock, or with the task
        if task.revision > seen:
            for event in _changes(task, seen, caller.clock.now(), str(task.revision)):
                yield event
            seen = task.revision
        if task.status is not TaskStatus.RUNNING:
            yield ServerSentEvent(event="end", data={"task_id": task.id, "status": str(task.status)}, id=str(seen))
            return
        if caller.clock.elapsed_s() >= end_s:
            return
        try:
            changed = await caller.service.follower.past(task.id, seen, HEARTBEAT_S, caller.token)
        except (NotFoundError, SignedOutError):
            return  # its cluster was deleted, or its key revoked
        if changed is None:
            yield _BEAT
        task = changed or task


@router.get(
    "/clusters/{cluster}/events",
    summary="The changes of a cluster, as server-sent events",
    response_class=EventStream,
    dependencies=[Depends(_slot)],
    responses=_STREAM,
)
@serves(Right.READ)
async def cluster_events(
    found: OfCluster, last: Annotated[tuple[str, int], Depends(_task_and_revision)]
) -> EventStream:
    """Sends `cluster` first and whenever a task starts or ends, and the `step` and `task` events of its tasks.

    The stream starts with the latest task and continues with later ones. It closes after an hour: reconnect with
    `Last-Event-ID`.
    """
    return EventStream(_encoded(_cluster_events(found, last)))


async def _cluster_events(found: Located, last: tuple[str, int]) -> AsyncIterator[ServerSentEvent]:
    end_s = found.clock.elapsed_s() + STREAM_MAX_S
    yield ServerSentEvent(comment="events of a cluster", retry=_RETRY_MS)
    yield _cluster(found)
    busy, pages = found.cluster.busy_with, None
    have: dict[str, int] | None = None
    follower = found.service.follower
    try:
        while found.clock.elapsed_s() < end_s:
            before, pages = pages, await follower.tasks_of(found.cluster.id, pages, HEARTBEAT_S, found.token)
            if pages == before:
                yield _BEAT
            have = _had(pages, last) if have is None else have
            for task_id, revision in pages:
                if revision <= have.get(task_id, _FRESH):
                    continue
                task = await follower.task_at(task_id, revision)
                for event in _changes(task, have.get(task_id, _FRESH), found.clock.now(), f"{task.id}:{task.revision}"):
                    yield event
                have[task_id] = task.revision
            now = await follower.cluster_at(found.cluster.id, pages)
            if now.busy_with != busy:
                busy = now.busy_with
                yield _cluster(replace(found, cluster=now))
    except (NotFoundError, SignedOutError):
        return  # it was deleted, or its key revoked


def _had(pages: tuple[tuple[str, int], ...], last: tuple[str, int]) -> dict[str, int]:
    """Return, by task, the revision that the client has. It needs no events of tasks before its last one."""
    ids = [task_id for task_id, _ in pages]
    known = last[0] in ids
    older = pages[: ids.index(last[0]) if known else max(len(ids) - 1, 0)]
    return dict(older) | (dict([last]) if known else {})


async def _encoded(events: AsyncIterator[ServerSentEvent]) -> AsyncIterator[bytes]:
    async for one in events:
        plain = one.data.model_dump(mode="json") if isinstance(one.data, BaseModel) else one.data
        data = None if plain is None else json.dumps(plain, separators=(",", ":"))
        yield format_sse_event(data_str=data, event=one.event, id=one.id, retry=one.retry, comment=one.comment)


def _changes(task: Task, seen: int, now: datetime, event_id: str) -> list[ServerSentEvent]:
    """Return the changes of the task since the revision `seen`. The last event has the id."""
    rows = [row for row in task.steps if row.revision > seen and (row.begin or seen != _FRESH)]
    rows.sort(key=lambda row: row.revision)  # stable: what changed together keeps the order of the plan
    steps = [ServerSentEvent(event="step", data=StepDocument.model_validate(row)) for row in rows]
    return [*steps, ServerSentEvent(event="task", data=TaskHead.of(task, now), id=event_id)]


def _cluster(found: Located) -> ServerSentEvent:
    return ServerSentEvent(event="cluster", data=ClusterDocument.of(found.cluster))
