"""Tests that the journal counts each shard recovery's bytes once, even after a failed write or a lease takeover."""

from __future__ import annotations

import pytest

from shardlift.errors import FencedError, UsageError
from shardlift.model import Task
from shardlift.store.journal import Journal
from tests.support.clusters.worlds import Lab

pytestmark = pytest.mark.databases

VIRTUAL_TIME = True


async def _journal(lab: Lab) -> Journal:
    lease = await lab.service.leases.claim(lab.cluster.id)
    assert lease is not None
    return Journal(lab.service.store.database, lease)


async def _moved(lab: Lab, task: Task) -> int:
    return (await lab.task(task)).bytes_moved


async def test_each_recovery_counts_once(lab: Lab) -> None:
    task = await lab.submit()
    first = await _journal(lab)
    await first.add_recoveries(task.id, [("a", 5)])
    await first.add_recoveries(task.id, [("a", 5), ("b", 3)])
    assert await _moved(lab, task) == 8
    await first.add_recoveries(task.id, [("a", 9), ("b", 2)])
    assert await _moved(lab, task) == 12, "the larger reading counts"
    await lab.service.leases.reap("test:")
    second = await _journal(lab)
    await second.add_recoveries(task.id, [("a", 9), ("b", 3), ("c", 1)])
    assert await _moved(lab, task) == 13
    with pytest.raises(FencedError):
        await first.add_recoveries(task.id, [("d", 1000)])
    assert await _moved(lab, task) == 13


async def test_a_failed_write_counts_nothing(lab: Lab) -> None:
    task = await lab.submit()
    journal = await _journal(lab)
    await journal.add_recoveries(task.id, [("a", 5)])
    with pytest.raises((OverflowError, UsageError)):
        await journal.add_recoveries(task.id, [("b", 3), ("c", 2**70)])
    assert await _moved(lab, task) == 5
    await journal.add_recoveries(task.id, [("a", 5), ("b", 3)])
    assert await _moved(lab, task) == 8
