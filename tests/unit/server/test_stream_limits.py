"""Tests for event streams and long polls: their shared limit, their query cost, and key revocation."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from sqlalchemy import event

from shardlift.access.keys import KeyService
from shardlift.server.native import events
from shardlift.store.encryption import Encryption
from shardlift.store.keys import KeyStore
from shardlift.store.sqlite import connect
from shardlift.store.sync_connection import NullConnectionHooks, SynchronousConnection
from tests.support.api.streaming import StreamClient, StreamingApi, open_streaming_api

pytestmark = pytest.mark.slow

VIRTUAL_TIME = True


def make_long_poll_path(task_id: str) -> str:
    return f"/api/v1/tasks/{task_id}?after_revision=999&wait_s=60"


async def wait_for_stream_count(api: StreamingApi, count: int) -> None:
    async with asyncio.timeout(30):
        while api.stream_count != count:  # noqa: ASYNC110  (the sleep takes no real time)
            await asyncio.sleep(0.1)


async def test_event_streams_and_long_polls_share_one_limit(fast_home: Path) -> None:
    async with open_streaming_api(fast_home, project_streams_max=2) as api:
        task = await api.lab.submit_upgrade()
        stream = api.open_stream(f"/api/v1/tasks/{task.id}/events")
        await stream.wait_for_events("task")
        poll = api.open_stream(make_long_poll_path(task.id))
        await wait_for_stream_count(api, 2)
        for path in (make_long_poll_path(task.id), f"/api/v1/tasks/{task.id}/events"):
            refused = api.open_stream(path)
            await api.open_clients[-1]
            assert (refused.status, json.loads(refused.raw)["error_code"]) == (429, "APIGW.0308")
            assert int(refused.sent["retry-after"]) > 0
        immediate = api.open_stream(f"/api/v1/tasks/{task.id}?after_revision=999&wait_s=0")
        await api.open_clients[-1]
        assert immediate.status == 200, "a request that does not wait needs no slot"
        poll.gone.set()
        await wait_for_stream_count(api, 1)
        stream.gone.set()
        await api.wait_until_closed()


@asynccontextmanager
async def open_keys_as_other_process(home: Path, api: StreamingApi) -> AsyncIterator[KeyService]:
    path = home / "shardlift.db"
    database = connect(path, lambda: SynchronousConnection(path, NullConnectionHooks()))
    try:
        yield KeyService(KeyStore(database, Encryption(api.lab.service.settings.master_key_path)), api.lab.clock)
    finally:
        await database.close()


@pytest.mark.parametrize(("elsewhere", "signed"), [(False, True), (True, False)])
async def test_revoking_key_closes_its_streams_and_long_polls(fast_home: Path, elsewhere: bool, signed: bool) -> None:
    async with open_streaming_api(fast_home) as api, open_keys_as_other_process(fast_home, api) as other:
        task = await api.lab.submit_upgrade()
        leaked = await api.lab.service.keys.create(api.credentials.project_id)
        paths = (f"/api/v1/tasks/{task.id}/events", f"/api/v1/clusters/{api.lab.cluster.id}/events")
        unaffected = api.open_stream(paths[0], signed=signed)
        streams = [api.open_stream(path, who=leaked, signed=signed) for path in paths]
        poll = api.open_stream(make_long_poll_path(task.id), who=leaked, signed=signed)
        for client in (unaffected, *streams):
            await client.wait_for_events("task")
        await wait_for_stream_count(api, 4)
        before = [stream.raw for stream in streams]
        await (other if elsewhere else api.lab.service.keys).revoke(leaked.ak)
        await wait_for_stream_count(api, 1)
        assert (poll.status, json.loads(poll.raw)["error_code"]) == (401, "APIGW.0301")
        await api.lab.service.pause(task.id)
        await unaffected.wait_for_events("task", 2)
        assert [stream.raw for stream in streams] == before
        unaffected.gone.set()
        await api.wait_until_closed()


@pytest.mark.parametrize("signed", [False, True])
async def test_stream_with_old_secret_closes_when_key_rotation_overlap_ends(fast_home: Path, signed: bool) -> None:
    async with open_streaming_api(fast_home) as api:
        task = await api.lab.submit_upgrade()
        path = f"/api/v1/tasks/{task.id}/events"
        before = api.open_stream(path, signed=signed)
        await before.wait_for_events("task")
        rotated = await api.lab.service.keys.rotate(api.credentials.ak, overlap_s=600)
        within = api.open_stream(path, signed=signed)
        new = api.open_stream(path, who=rotated, signed=signed)
        await new.wait_for_events("task")
        await api.lab.clock.sleep(500)
        assert api.stream_count == 3
        await api.lab.clock.sleep(200)
        assert api.stream_count == 1
        assert within.done
        assert before.done
        new.gone.set()
        await api.wait_until_closed()


async def test_query_count_does_not_grow_with_waiting_clients(fast_home: Path) -> None:
    async with open_streaming_api(fast_home, project_streams_max=100) as api:
        task = await api.lab.submit_upgrade()
        statements: list[str] = []
        engine = api.lab.service.store.database._engine.sync_engine
        event.listen(engine, "before_cursor_execute", lambda *event: statements.append(event[2]))

        async def count_queries(clients: list[StreamClient]) -> int:
            """Return the number of database queries needed to notify all clients of one change."""
            for client in clients:
                await client.wait_for_events("task")
            await api.lab.clock.sleep(events.HEARTBEAT_S / 3)
            counts = [sum(received[0] == "task" for received in client.events) for client in clients]
            statements.clear()
            now = await api.lab.service.load_task(task.id)
            await (api.lab.service.resume if now.paused else api.lab.service.pause)(task.id)
            for client, count in zip(clients, counts, strict=True):
                await client.wait_for_events("task", count + 1)
            return len(statements)

        paths = (f"/api/v1/tasks/{task.id}/events", f"/api/v1/clusters/{api.lab.cluster.id}/events")
        few = [api.open_stream(path) for path in paths]
        first = await count_queries(few)
        many = [*few, *(api.open_stream(path) for path in paths for _ in range(10))]
        assert await count_queries(many) <= first + 6, "waiting clients must share their database queries"
        for client in many:
            client.gone.set()
        await api.wait_until_closed()
