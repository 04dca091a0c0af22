"""An upgrade that was blocked after its snapshot takes a new one."""

import pytest

from shardlift.model.requests import UpgradeRequest
from tests.support.clusters.worlds import NEW

VIRTUAL_TIME = True
pytestmark = pytest.mark.slow


async def test_blocked_upgrade_takes_one_new_snapshot_when_it_can_start(lab):
    await lab.service.upgrades.start(UpgradeRequest(lab.cluster.id, NEW.id, snapshot=True))
    await lab.advance_jobs()
    lab.world.persistent["cluster.routing.allocation.enable"] = "none"
    for _ in range(4):
        await lab.advance_jobs()
        await lab.clock.sleep(3600)
    (first,) = lab.world.snapshots
    lab.world.persistent.clear()
    for _ in range(4):
        await lab.advance_jobs()
        await lab.clock.sleep(60)
    assert list(lab.world.snapshots) == [first, f"{first}-2"]
    (task,) = (await lab.service.list_tasks(lab.cluster.id)).items
    assert task.created_at >= lab.world.snapshots[f"{first}-2"].ended_at
