"""Tests for background operations that continue after their request has returned."""

import asyncio
import threading
from pathlib import Path

from shardlift.access.audit import AuditEntry, use_audit_entry
from shardlift.cli.logging_setup import configure_logs
from shardlift.images.store import ImageStore
from shardlift.operations import OperationStatus, Progress
from shardlift.store.database import StoreError
from tests.support.api.api_client import ApiClient, open_api


async def _start_endless_operation(api: ApiClient) -> str:
    """Start an operation that never finishes, and return its ID."""
    started = asyncio.Event()

    async def wait_forever(_: Progress) -> None:
        started.set()
        await asyncio.Event().wait()

    with use_audit_entry(AuditEntry("native", actor="AK", action="cluster.create", subject="books")):
        operation = api.service.operations.start("cluster.create", "books", wait_forever)
    await started.wait()
    return operation.id


async def test_operations_canceled_at_shutdown_are_audited(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        operation_id = await _start_endless_operation(api)
        await api.service.operations.close()
        assert (await api.service.operations.show(operation_id)).status is OperationStatus.FAILED
        records = (await api.service.audit.list()).items
        assert [(record.action, record.subject, record.outcome) for record in records] == [
            ("cluster.create", "books", "failed")
        ]


async def test_lost_audit_record_is_logged(fast_home: Path, monkeypatch, capfd) -> None:
    configure_logs()  # as a server does
    async with open_api(fast_home) as api:

        async def raise_disk_full(*_: object) -> None:
            raise StoreError("the disk is full")

        await _start_endless_operation(api)
        monkeypatch.setattr(api.service.audit, "record", raise_disk_full)
        await api.service.operations.close()
    assert "audit_record_lost" in "".join(capfd.readouterr())


async def test_downloads_do_not_exhaust_thread_pool(fast_home: Path, monkeypatch) -> None:
    """All host operations share the `asyncio.to_thread` pool, which can have as few as 5 threads."""
    release, started_pulls = threading.Event(), threading.Semaphore(0)

    def fake_pull(*_: object) -> None:
        started_pulls.release()
        release.wait(60)

    monkeypatch.setattr(ImageStore, "pull", fake_pull)
    monkeypatch.setattr(ImageStore, "unpack", lambda *_: None)
    async with open_api(fast_home) as api:
        operations = [api.service.start_image_pull("opensearch:2.19.4") for _ in range(20)]
        try:
            for _ in range(2):
                assert await asyncio.wait_for(asyncio.to_thread(started_pulls.acquire, timeout=10), 20)
            assert not started_pulls.acquire(blocking=False)
        finally:
            release.set()
        for operation in operations:
            assert (await api.service.operations.show(operation.id, 60)).status is OperationStatus.SUCCESS
