"""Tests that the journal counts each shard recovery's bytes once, even after a failed write or a lease takeover."""

import pytest

from shardlift.errors import FencedError, UsageError
from shardlift.model import Task
from shardlift.store.journal import Journal
from tests.support.clusters.worlds import SimulationLab

pytestmark = pytest.mark.databases

VIRTUAL_TIME = True


async def _open_journal(lab: SimulationLab) -> Journal:
    lease = await lab.service.leases.claim(lab.cluster.id)
    assert lease is not None
    return Journal(lab.service.store.database, lease)


async def _load_bytes_moved(lab: SimulationLab, task: Task) -> int:
    return (await lab.reload_task(task)).bytes_moved


@pytest.mark.slow
async def test_recovery_bytes_are_counted_once(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade()
    first = await _open_journal(lab)
    await first.record_shard_recovery_bytes(task.id, [("a", 5)])
    await first.record_shard_recovery_bytes(task.id, [("a", 5), ("b", 3)])
    assert await _load_bytes_moved(lab, task) == 8
    await first.record_shard_recovery_bytes(task.id, [("a", 9), ("b", 2)])
    assert await _load_bytes_moved(lab, task) == 12, "the larger reading is used"
    await lab.service.leases.release_stale_leases("test:")
    second = await _open_journal(lab)
    await second.record_shard_recovery_bytes(task.id, [("a", 9), ("b", 3), ("c", 1)])
    assert await _load_bytes_moved(lab, task) == 13
    with pytest.raises(FencedError):
        await first.record_shard_recovery_bytes(task.id, [("d", 1000)])
    assert await _load_bytes_moved(lab, task) == 13


async def test_failed_write_does_not_change_byte_count(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade()
    journal = await _open_journal(lab)
    await journal.record_shard_recovery_bytes(task.id, [("a", 5)])
    with pytest.raises((OverflowError, UsageError)):
        await journal.record_shard_recovery_bytes(task.id, [("b", 3), ("c", 2**70)])
    assert await _load_bytes_moved(lab, task) == 5
    await journal.record_shard_recovery_bytes(task.id, [("a", 5), ("b", 3)])
    assert await _load_bytes_moved(lab, task) == 8
