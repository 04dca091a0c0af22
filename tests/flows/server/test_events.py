"""Tests for the server-sent event streams of tasks and clusters."""

from __future__ import annotations

import asyncio
import itertools
import json
from collections.abc import AsyncIterator, Mapping
from pathlib import Path
from typing import Any

import pytest

from shardlift.model import StepStatus, Task, TaskStatus
from shardlift.server.native import events
from tests.support.api.streaming import StreamingApi, streaming_api

VIRTUAL_TIME = True


@pytest.fixture
async def api(fast_home: Path) -> AsyncIterator[StreamingApi]:
    async with streaming_api(fast_home) as made:
        yield made


def states(
    events: list[tuple[str, str, dict[str, Any]]], known: Mapping[tuple[str, int], str]
) -> dict[tuple[str, int], str]:
    """Return the sub-step statuses that a client has after these events, keyed by (node, order)."""
    return dict(known) | {(data["node"], data["order"]): data["status"] for name, _, data in events if name == "step"}


def truth(task: Task) -> dict[tuple[str, int], str]:
    return {(row.node, row.order): str(row.status) for row in task.steps}


async def test_clients_follow_a_task_from_its_beginning_to_its_end(api: StreamingApi) -> None:
    """One client reads continuously, one reads only at the end, one never reads, and one is disconnected."""
    task = await api.lab.submit()
    path = f"/api/v1/tasks/{task.id}/events"
    client, slow, silent, cut = (api.client(path, takes=takes) for takes in (True, False, False, True))
    await client.until("task")
    driving = asyncio.create_task(api.lab.drive())
    seen = list(await cut.until("task", 25))
    cut.gone.set()
    await driving
    silent.gone.set()
    await client.until("end")
    slow.takes.set()
    await slow.until("end")
    await api.all_closed()
    assert client.done
    assert (client.status, client.sent["content-type"]) == (200, "text/event-stream; charset=utf-8")
    assert (client.sent["cache-control"], len(client.sent["x-request-id"])) == ("no-cache", 32)
    done = await api.lab.task(task)
    assert states(client.events, {}) == states(slow.events, {}) == truth(done)
    assert len(slow.events) < len(client.events) / 2, "it gets only the newest state"
    revisions = [int(one[1]) for one in client.events if one[0] == "task"]
    assert revisions == sorted(set(revisions))
    assert revisions[-1] == done.revision
    begun = {
        (data["node"], data["order"])
        for name, _, data in client.events
        if name == "step" and data["status"] == "RUNNING"
    }
    assert len(begun) > 13, "the stream has sub-steps while they run"
    assert client.events[-1] == ("end", str(done.revision), {"task_id": task.id, "status": "SUCCESS"})
    assert client.events[-2][2]["eta_s"] == 0
    assert "steps" not in client.events[-2][2]

    # A client that reconnects receives only the events that it missed.
    first = next(at for at, one in enumerate(seen) if one[1])
    for known in (seen[: first + 1], seen):
        last = next(one[1] for one in reversed(known) if one[1])
        again = api.client(path, Last_Event_ID=last)
        await again.until("end")
        assert states(again.events, states(known, {})) == truth(done)
        assert all(data["revision"] > int(last) for name, _, data in again.events if name == "step")
    at_end = api.client(path, Last_Event_ID=str(done.revision))
    await at_end.until("end")
    assert [one[0] for one in at_end.events] == ["end"]
    await api.all_closed()
    assert not [one for one in asyncio.all_tasks() if one is not asyncio.current_task()]


async def test_a_client_that_was_away_learns_of_a_retry(api: StreamingApi) -> None:
    task = await api.lab.submit()
    path = f"/api/v1/tasks/{task.id}/events"
    api.lab.world.nodes[task.total[0]].starts = False
    assert (await api.lab.drive()).status is TaskStatus.FAILED
    events = await api.client(path).until("end")
    known, last = states(events, {}), events[-1][1]
    assert StepStatus.FAILED in known.values()
    await api.lab.service.retry(task.id)
    second = api.client(path, Last_Event_ID=last)
    known = states(await second.until("task"), known)
    assert StepStatus.FAILED not in known.values()
    assert known.items() <= truth(await api.lab.task(task)).items()
    second.gone.set()
    await api.all_closed()


async def test_a_quiet_stream_has_comments_and_a_time_limit(fast_home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(events, "STREAM_MAX_S", 120.0)
    async with streaming_api(fast_home) as api:
        task = await api.lab.submit()
        client = api.client(f"/api/v1/tasks/{task.id}/events")
        await api.all_closed()
        assert client.done
        assert [one[0] for one in client.events] == ["task"], "there is no end event, because the task still runs"
        assert client.raw.count(b": ping\n\n") == events.STREAM_MAX_S / events.HEARTBEAT_S
        assert b"retry: 2000\n" in client.raw


async def test_too_many_streams_of_a_project(fast_home: Path) -> None:
    async with streaming_api(fast_home, project_streams_max=2) as api:
        other = await api.lab.service.create_project("other")
        task = await api.lab.submit()
        path = f"/api/v1/tasks/{task.id}/events"
        two = [api.client(path), api.client(f"/api/v1/clusters/{api.lab.cluster.id}/events")]
        for client in two:
            await client.until("task")
        third = api.client(path)
        await api.open_clients[2]
        assert (third.status, json.loads(third.raw)["error_code"]) == (429, "APIGW.0308")
        assert int(third.sent["retry-after"]) > 0
        assert "2 event streams" in json.loads(third.raw)["error_msg"]
        foreign = api.client(path, who=other)
        await api.open_clients[3]
        assert foreign.status == 404, "another project does not see the task"
        assert api.streams == 2
        two[0].gone.set()
        await api.open_clients[0]
        again = api.client(path)
        await again.until("task")
        for client in (two[1], again):
            client.gone.set()
        await api.all_closed()
        assert not [one for one in asyncio.all_tasks() if one is not asyncio.current_task()]


async def test_a_wrong_last_event_id_is_refused(api: StreamingApi) -> None:
    task = await api.lab.submit()
    paths = (f"/api/v1/tasks/{task.id}/events", f"/api/v1/clusters/{api.lab.cluster.id}/events")
    for path, value in itertools.product(paths, ["x", "-1", "1.5", "9" * 30, "²", ""]):
        client = api.client(path, Last_Event_ID=value)
        await api.open_clients[-1]
        error = json.loads(client.raw)
        assert (client.status, error["field"]) == (400, "Last-Event-ID")
        assert error["remedy"]
    assert api.streams == 0


async def test_the_stream_of_a_cluster_has_all_its_tasks(api: StreamingApi) -> None:
    path = f"/api/v1/clusters/{api.lab.cluster.id}/events"
    client = api.client(path)
    await client.until("cluster")
    first = await api.lab.submit()
    await client.until("task")
    await api.lab.service.abort(first.id)
    await api.lab.drive()
    second = await api.lab.submit()
    away = [one[1] for one in await client.until("cluster", 2) if one[1]][-1]
    await api.lab.service.abort(second.id)
    await api.lab.drive()
    await api.lab.clock.sleep(10)
    client.gone.set()
    events = client.events
    done = await api.lab.task(second)
    for task in (first, second):
        assert [one[2]["status"] for one in events if one[2].get("task_id") == task.id][-1] == "FAILED"
    assert [one[2]["busy_with"] for one in events if one[0] == "cluster"][-1] is None
    back = api.client(path, Last_Event_ID=away)
    await back.until("task")
    assert {one[2]["task_id"] for one in back.events if one[0] == "task"} == {second.id}
    at_end = api.client(path, Last_Event_ID=f"{second.id}:{done.revision}")
    await at_end.until("cluster")
    for one in (back, at_end):
        one.gone.set()
    await api.all_closed()
    assert [one[0] for one in at_end.events] == ["cluster"]


async def test_a_deleted_cluster_ends_its_streams(api: StreamingApi) -> None:
    task = await api.lab.submit()
    two = [
        api.client(f"/api/v1/tasks/{task.id}/events"),
        api.client(f"/api/v1/clusters/{api.lab.cluster.id}/events"),
    ]
    for client in two:
        await client.until("task")
    await api.lab.service.store.remove_cluster(api.lab.cluster.id)
    await api.all_closed()
    assert all(client.done for client in two)


async def test_other_tasks_do_not_wake_a_client(api: StreamingApi) -> None:
    task = await api.lab.submit()
    follower = api.lab.service.follower
    waiting = asyncio.create_task(follower.past(task.id, task.revision, 1000))
    await api.lab.service.create_project("noise")
    await api.lab.clock.sleep(5)
    assert not waiting.done()
    await api.lab.service.pause(task.id)
    changed = await waiting
    assert changed is not None
    assert (changed.paused, changed.steps) == (True, task.steps)
    assert await follower.past(task.id, changed.revision, 1) is None
