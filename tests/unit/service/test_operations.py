"""Tests for background operations that continue after their request has returned."""

from __future__ import annotations

import asyncio
import threading
from pathlib import Path

from shardlift.access.audit import Act, acting
from shardlift.images.store import ImageStore
from shardlift.service.operations import OperationStatus, Progress
from shardlift.store.database import StoreError
from shardlift.text.logs import configure_logs
from tests.support.api.api_client import ApiClient, open_api


async def _begin_endless(api: ApiClient) -> str:
    """Start an operation that never finishes, and return its ID."""
    began = asyncio.Event()

    async def work(_: Progress) -> None:
        began.set()
        await asyncio.Event().wait()

    with acting(Act("native", actor="AK", action="cluster.create", subject="books")):
        operation = api.service.operations.begin("cluster.create", "books", work)
    await began.wait()
    return operation.id


async def test_the_audit_log_has_the_operations_that_a_stopping_server_ends(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        operation_id = await _begin_endless(api)
        await api.service.operations.close()
        assert (await api.service.operations.show(operation_id)).status is OperationStatus.FAILED
        records = (await api.service.audit.list()).items
        assert [(one.action, one.subject, one.outcome) for one in records] == [("cluster.create", "books", "failed")]


async def test_the_log_says_that_the_record_of_an_operation_is_lost(fast_home: Path, monkeypatch, capfd) -> None:
    configure_logs()  # as a server does
    async with open_api(fast_home) as api:

        async def full(*_: object) -> None:
            raise StoreError("the disk is full")

        await _begin_endless(api)
        monkeypatch.setattr(api.service.audit, "record", full)
        await api.service.operations.close()
    assert "audit_record_lost" in "".join(capfd.readouterr())


async def test_downloads_leave_threads_to_the_nodes_of_upgrades(fast_home: Path, monkeypatch) -> None:
    """All host operations share the `asyncio.to_thread` pool, which can have as few as 5 threads."""
    release, begun_pulls = threading.Event(), threading.Semaphore(0)

    def pull(*_: object) -> None:
        begun_pulls.release()
        release.wait(60)

    monkeypatch.setattr(ImageStore, "pull", pull)
    monkeypatch.setattr(ImageStore, "unpack", lambda *_: None)
    async with open_api(fast_home) as api:
        begun = [api.service.begin_pull("opensearch:2.19.4") for _ in range(20)]
        try:
            for _ in range(2):
                assert await asyncio.wait_for(asyncio.to_thread(begun_pulls.acquire, timeout=10), 20)
            assert not begun_pulls.acquire(blocking=False)
        finally:
            release.set()
        for one in begun:
            assert (await api.service.operations.show(one.id, 60)).status is OperationStatus.SUCCESS
