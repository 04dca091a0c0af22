"""Tests for event streams and long polls: their shared limit, their query cost, and key revocation."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from sqlalchemy import event

from shardlift.access.keys import Keys
from shardlift.server.native import events
from shardlift.store.encryption import Encryption
from shardlift.store.keys import KeyStore
from shardlift.store.sqlite import connect
from shardlift.store.synchronous import OpenGate, SynchronousConnection
from tests.support.api.streaming import Client, StreamingApi, streaming_api

VIRTUAL_TIME = True


def poll_of(task_id: str) -> str:
    return f"/api/v1/tasks/{task_id}?after_revision=999&wait_s=60"


async def slots_taken(api: StreamingApi, count: int) -> None:
    async with asyncio.timeout(30):
        while api.streams != count:  # noqa: ASYNC110  (the sleep takes no real time)
            await asyncio.sleep(0.1)


async def test_event_streams_and_long_polls_share_one_limit(fast_home: Path) -> None:
    async with streaming_api(fast_home, project_streams_max=2) as api:
        task = await api.lab.submit()
        stream = api.client(f"/api/v1/tasks/{task.id}/events")
        await stream.until("task")
        poll = api.client(poll_of(task.id))
        await slots_taken(api, 2)
        for path in (poll_of(task.id), f"/api/v1/tasks/{task.id}/events"):
            refused = api.client(path)
            await api.open_clients[-1]
            assert (refused.status, json.loads(refused.raw)["error_code"]) == (429, "APIGW.0308")
            assert int(refused.sent["retry-after"]) > 0
        at_once = api.client(f"/api/v1/tasks/{task.id}?after_revision=999&wait_s=0")
        await api.open_clients[-1]
        assert at_once.status == 200, "a request that does not wait needs no slot"
        poll.gone.set()
        await slots_taken(api, 1)
        stream.gone.set()
        await api.all_closed()


@asynccontextmanager
async def keys_of_another_process(home: Path, api: StreamingApi) -> AsyncIterator[Keys]:
    path = home / "shardlift.db"
    database = connect(path, lambda: SynchronousConnection(path, OpenGate()))
    try:
        yield Keys(KeyStore(database, Encryption(api.lab.service.settings.master_key_path)), api.lab.clock)
    finally:
        await database.close()


@pytest.mark.parametrize(("elsewhere", "signed"), [(False, True), (True, False)])
async def test_a_revoked_key_reads_nothing_more(fast_home: Path, elsewhere: bool, signed: bool) -> None:
    async with streaming_api(fast_home) as api, keys_of_another_process(fast_home, api) as other:
        task = await api.lab.submit()
        leaked = await api.lab.service.keys.create(api.mine.project_id)
        paths = (f"/api/v1/tasks/{task.id}/events", f"/api/v1/clusters/{api.lab.cluster.id}/events")
        kept = api.client(paths[0], signed=signed)
        streams = [api.client(path, who=leaked, signed=signed) for path in paths]
        poll = api.client(poll_of(task.id), who=leaked, signed=signed)
        for client in (kept, *streams):
            await client.until("task")
        await slots_taken(api, 4)
        before = [stream.raw for stream in streams]
        await (other if elsewhere else api.lab.service.keys).revoke(leaked.ak)
        await slots_taken(api, 1)
        assert (poll.status, json.loads(poll.raw)["error_code"]) == (401, "APIGW.0301")
        await api.lab.service.pause(task.id)
        await kept.until("task", 2)
        assert [stream.raw for stream in streams] == before
        kept.gone.set()
        await api.all_closed()


@pytest.mark.parametrize("signed", [False, True])
async def test_a_rotated_secret_reads_until_its_overlap_ends(fast_home: Path, signed: bool) -> None:
    async with streaming_api(fast_home) as api:
        task = await api.lab.submit()
        path = f"/api/v1/tasks/{task.id}/events"
        before = api.client(path, signed=signed)
        await before.until("task")
        rotated = await api.lab.service.keys.rotate(api.mine.ak, overlap_s=600)
        within = api.client(path, signed=signed)
        new = api.client(path, who=rotated, signed=signed)
        await new.until("task")
        await api.lab.clock.sleep(500)
        assert api.streams == 3
        await api.lab.clock.sleep(200)
        assert api.streams == 1
        assert within.done
        assert before.done
        new.gone.set()
        await api.all_closed()


async def test_a_change_costs_the_same_with_many_waiting_clients(fast_home: Path) -> None:
    async with streaming_api(fast_home, project_streams_max=100) as api:
        task = await api.lab.submit()
        statements: list[str] = []
        engine = api.lab.service.store.database._engine.sync_engine
        event.listen(engine, "before_cursor_execute", lambda *event: statements.append(event[2]))

        async def cost(clients: list[Client]) -> int:
            """Return the number of database queries needed to notify all clients of one change."""
            for client in clients:
                await client.until("task")
            await api.lab.clock.sleep(events.HEARTBEAT_S / 3)
            counts = [sum(one[0] == "task" for one in client.events) for client in clients]
            statements.clear()
            now = await api.lab.service.task(task.id)
            await (api.lab.service.resume if now.paused else api.lab.service.pause)(task.id)
            for client, count in zip(clients, counts, strict=True):
                await client.until("task", count + 1)
            return len(statements)

        paths = (f"/api/v1/tasks/{task.id}/events", f"/api/v1/clusters/{api.lab.cluster.id}/events")
        few = [api.client(path) for path in paths]
        first = await cost(few)
        many = [*few, *(api.client(path) for path in paths for _ in range(10))]
        assert await cost(many) <= first + 6, "each waiting client reads the database"
        for client in many:
            client.gone.set()
        await api.all_closed()
