"""An error that follows an irreversible step reports that step."""

import pytest

from shardlift.errors import ShardliftError
from shardlift.model import Policy, Strategy
from shardlift.store.database import StoreError
from shardlift.store.snapshot_objects import SnapshotObjectStore

VIRTUAL_TIME = True
pytestmark = pytest.mark.slow


async def fail_write(*_args):
    raise StoreError("the database is locked")


async def test_deleted_snapshot(lab, monkeypatch):
    await lab.service.snapshots.create(lab.cluster, "nightly")
    await lab.clock.sleep(600)
    monkeypatch.setattr(SnapshotObjectStore, "delete", fail_write)
    with pytest.raises(StoreError) as failure:
        await lab.service.snapshots.delete(lab.cluster, "nightly")
    assert failure.value.message == "the snapshot nightly was deleted, but then: the database is locked"


async def test_rotated_master_key(lab, monkeypatch):
    monkeypatch.setattr(lab.service.store.database, "purge", fail_write)
    with pytest.raises(StoreError) as failure:
        await lab.service.keys.rotate_master_key()
    assert failure.value.message.startswith("the master key was rotated")


async def test_finalized_upgrade(lab):
    def fail(*_point):
        raise StoreError("the database is locked")

    await lab.submit_upgrade(Strategy.IN_PLACE, policy=Policy(downtime=True))
    upgrade = await lab.run_tasks()
    lab.fault = fail
    with pytest.raises(ShardliftError) as failure:
        await lab.service.rollbacks.finalize(upgrade)
    assert failure.value.message.startswith("the upgrade was finalized")
