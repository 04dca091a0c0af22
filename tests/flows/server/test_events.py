"""Tests for the server-sent event streams of tasks and clusters."""

import asyncio
import itertools
import json
from collections.abc import AsyncIterator, Mapping
from pathlib import Path
from typing import Any

import pytest

from shardlift.model import StepStatus, Task, TaskStatus
from shardlift.server.native import events
from tests.support.api.streaming import StreamingApi, open_streaming_api

VIRTUAL_TIME = True


@pytest.fixture
async def api(fast_home: Path) -> AsyncIterator[StreamingApi]:
    async with open_streaming_api(fast_home) as api:
        yield api


def apply_step_events(
    events: list[tuple[str, str, dict[str, Any]]], known: Mapping[tuple[str, int], str]
) -> dict[tuple[str, int], str]:
    """Return the sub-step statuses that a client has after these events, keyed by (node, order)."""
    return dict(known) | {(data["node"], data["order"]): data["status"] for name, _, data in events if name == "step"}


def get_step_statuses(task: Task) -> dict[tuple[str, int], str]:
    return {(row.node, row.order): str(row.status) for row in task.steps}


@pytest.mark.slow
async def test_event_stream_covers_task_from_start_to_finish(api: StreamingApi) -> None:
    """One client reads continuously, one reads only at the end, one never reads, and one is disconnected."""
    task = await api.lab.submit_upgrade()
    path = f"/api/v1/tasks/{task.id}/events"
    client, slow, stalled, dropped = (api.open_stream(path, takes=takes) for takes in (True, False, False, True))
    await client.wait_for_events("task")
    driving = asyncio.create_task(api.lab.run_tasks())
    seen = list(await dropped.wait_for_events("task", 25))
    dropped.gone.set()
    await driving
    stalled.gone.set()
    await client.wait_for_events("end")
    slow.takes.set()
    await slow.wait_for_events("end")
    await api.wait_until_closed()
    assert client.done
    assert (client.status, client.sent["content-type"]) == (200, "text/event-stream; charset=utf-8")
    assert (client.sent["cache-control"], len(client.sent["x-request-id"])) == ("no-cache", 32)
    done = await api.lab.reload_task(task)
    assert apply_step_events(client.events, {}) == apply_step_events(slow.events, {}) == get_step_statuses(done)
    assert len(slow.events) < len(client.events) / 2, "a slow client receives only the latest state"
    revisions = [int(event[1]) for event in client.events if event[0] == "task"]
    assert revisions == sorted(set(revisions))
    assert revisions[-1] == done.revision
    started = {
        (data["node"], data["order"])
        for name, _, data in client.events
        if name == "step" and data["status"] == "RUNNING"
    }
    assert len(started) > 13, "the stream reports running sub-steps"
    assert client.events[-1] == ("end", str(done.revision), {"task_id": task.id, "status": "SUCCESS"})
    assert client.events[-2][2]["eta_s"] == 0
    assert "steps" not in client.events[-2][2]

    # A client that reconnects receives only the events that it missed.
    first = next(at for at, event in enumerate(seen) if event[1])
    for known in (seen[: first + 1], seen):
        last = next(event[1] for event in reversed(known) if event[1])
        reconnected = api.open_stream(path, Last_Event_ID=last)
        await reconnected.wait_for_events("end")
        assert apply_step_events(reconnected.events, apply_step_events(known, {})) == get_step_statuses(done)
        assert all(data["revision"] > int(last) for name, _, data in reconnected.events if name == "step")
    at_end = api.open_stream(path, Last_Event_ID=str(done.revision))
    await at_end.wait_for_events("end")
    assert [event[0] for event in at_end.events] == ["end"]
    await api.wait_until_closed()
    assert not [asyncio_task for asyncio_task in asyncio.all_tasks() if asyncio_task is not asyncio.current_task()]


@pytest.mark.slow
async def test_reconnecting_client_receives_retry_events(api: StreamingApi) -> None:
    task = await api.lab.submit_upgrade()
    path = f"/api/v1/tasks/{task.id}/events"
    api.lab.world.nodes[task.total[0]].starts = False
    assert (await api.lab.run_tasks()).status is TaskStatus.FAILED
    events = await api.open_stream(path).wait_for_events("end")
    known, last = apply_step_events(events, {}), events[-1][1]
    assert StepStatus.FAILED in known.values()
    await api.lab.service.retry(task.id)
    second = api.open_stream(path, Last_Event_ID=last)
    known = apply_step_events(await second.wait_for_events("task"), known)
    assert StepStatus.FAILED not in known.values()
    assert known.items() <= get_step_statuses(await api.lab.reload_task(task)).items()
    second.gone.set()
    await api.wait_until_closed()


async def test_idle_stream_sends_heartbeats_and_times_out(fast_home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(events, "STREAM_MAX_S", 120.0)
    async with open_streaming_api(fast_home) as api:
        task = await api.lab.submit_upgrade()
        client = api.open_stream(f"/api/v1/tasks/{task.id}/events")
        await api.wait_until_closed()
        assert client.done
        assert [event[0] for event in client.events] == ["task"], "a running task has no end event"
        assert client.raw.count(b": ping\n\n") == events.STREAM_MAX_S / events.HEARTBEAT_S
        assert b"retry: 2000\n" in client.raw


async def test_streams_per_project_are_limited(fast_home: Path) -> None:
    async with open_streaming_api(fast_home, project_streams_max=2) as api:
        other = await api.lab.service.create_project("other")
        task = await api.lab.submit_upgrade()
        path = f"/api/v1/tasks/{task.id}/events"
        clients = [api.open_stream(path), api.open_stream(f"/api/v1/clusters/{api.lab.cluster.id}/events")]
        for client in clients:
            await client.wait_for_events("task")
        third = api.open_stream(path)
        await api.open_clients[2]
        assert (third.status, json.loads(third.raw)["error_code"]) == (429, "APIGW.0308")
        assert int(third.sent["retry-after"]) > 0
        assert "2 event streams" in json.loads(third.raw)["error_msg"]
        foreign = api.open_stream(path, who=other)
        await api.open_clients[3]
        assert foreign.status == 404, "another project does not see the task"
        assert api.stream_count == 2
        clients[0].gone.set()
        await api.open_clients[0]
        new_stream = api.open_stream(path)
        await new_stream.wait_for_events("task")
        for client in (clients[1], new_stream):
            client.gone.set()
        await api.wait_until_closed()
        assert not [asyncio_task for asyncio_task in asyncio.all_tasks() if asyncio_task is not asyncio.current_task()]


async def test_invalid_last_event_id_is_rejected(api: StreamingApi) -> None:
    task = await api.lab.submit_upgrade()
    paths = (f"/api/v1/tasks/{task.id}/events", f"/api/v1/clusters/{api.lab.cluster.id}/events")
    for path, value in itertools.product(paths, ["x", "-1", "1.5", "9" * 30, "²", ""]):
        client = api.open_stream(path, Last_Event_ID=value)
        await api.open_clients[-1]
        error = json.loads(client.raw)
        assert (client.status, error["field"]) == (400, "Last-Event-ID")
        assert error["remedy"]
    assert api.stream_count == 0


@pytest.mark.slow
async def test_cluster_stream_includes_all_tasks(api: StreamingApi) -> None:
    path = f"/api/v1/clusters/{api.lab.cluster.id}/events"
    client = api.open_stream(path)
    await client.wait_for_events("cluster")
    first = await api.lab.submit_upgrade()
    await client.wait_for_events("task")
    await api.lab.service.abort(first.id)
    await api.lab.run_tasks()
    second = await api.lab.submit_upgrade()
    last_id = [event[1] for event in await client.wait_for_events("cluster", 2) if event[1]][-1]
    await api.lab.service.abort(second.id)
    await api.lab.run_tasks()
    await api.lab.clock.sleep(10)
    client.gone.set()
    events = client.events
    done = await api.lab.reload_task(second)
    for task in (first, second):
        assert [event[2]["status"] for event in events if event[2].get("task_id") == task.id][-1] == "FAILED"
    assert [event[2]["busy_with"] for event in events if event[0] == "cluster"][-1] is None
    reconnected = api.open_stream(path, Last_Event_ID=last_id)
    await reconnected.wait_for_events("task")
    assert {event[2]["task_id"] for event in reconnected.events if event[0] == "task"} == {second.id}
    at_end = api.open_stream(path, Last_Event_ID=f"{second.id}:{done.revision}")
    await at_end.wait_for_events("cluster")
    for stream in (reconnected, at_end):
        stream.gone.set()
    await api.wait_until_closed()
    assert [event[0] for event in at_end.events] == ["cluster"]


async def test_deleting_cluster_closes_its_streams(api: StreamingApi) -> None:
    task = await api.lab.submit_upgrade()
    clients = [
        api.open_stream(f"/api/v1/tasks/{task.id}/events"),
        api.open_stream(f"/api/v1/clusters/{api.lab.cluster.id}/events"),
    ]
    for client in clients:
        await client.wait_for_events("task")
    await api.lab.service.store.remove_cluster(api.lab.cluster.id)
    await api.wait_until_closed()
    assert all(client.done for client in clients)


async def test_unrelated_changes_do_not_wake_waiting_client(api: StreamingApi) -> None:
    task = await api.lab.submit_upgrade()
    task_changes = api.lab.service.task_changes
    waiting = asyncio.create_task(task_changes.wait_for_task_change(task.id, task.revision, 1000))
    await api.lab.service.create_project("noise")
    await api.lab.clock.sleep(5)
    assert not waiting.done()
    await api.lab.service.pause(task.id)
    changed = await waiting
    assert changed is not None
    assert (changed.paused, changed.steps) == (True, task.steps)
    assert await task_changes.wait_for_task_change(task.id, changed.revision, 1) is None
