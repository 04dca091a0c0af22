"""Tests that the check of a later hop allows for the replicas that the first hop assigns."""

import pytest

from shardlift.model import Strategy, UpgradePathStatus
from shardlift.model.requests import UpgradeRequest
from shardlift.simulator.builder import make_sim_image
from shardlift.simulator.entities import IndexSpec
from tests.support.clusters.worlds import SimulationLab

VIRTUAL_TIME = True
IMAGES = FIRST, MIDDLE, LAST = tuple(map(make_sim_image, ("1.3.20", "2.19.4", "3.4.0")))
pytestmark = [pytest.mark.slow, pytest.mark.lab(images=IMAGES, runs=FIRST)]


async def leave_replicas_unassigned(lab: SimulationLab, *, is_pinned: bool = False) -> UpgradeRequest:
    """Upgrade one of three nodes, and put a primary on it. Return the request for the whole path."""
    task = await lab.service.upgrade(UpgradeRequest(lab.cluster.id, MIDDLE.id, Strategy.IN_PLACE))
    async with lab.run_tasks_in_background() as running:
        while not (await lab.reload_task(task)).current:
            await lab.clock.sleep(1)
        await lab.service.pause(task.id)
        await running
    await lab.service.abort(task.id)
    await lab.run_tasks()
    settings = {"index.routing.allocation.require._name": task.total[0]} if is_pinned else {}
    lab.world.create_index(IndexSpec("restored", 6, 1, settings=settings))
    await lab.clock.sleep(600)
    lab.world.advance()
    assert any(copy.node is None for copy in lab.world.copies)
    return UpgradeRequest(lab.cluster.id, LAST.id, Strategy.IN_PLACE, reindex=True)


async def test_path_is_accepted_with_replicas_that_wait_for_its_first_hop(lab: SimulationLab) -> None:
    request = await leave_replicas_unassigned(lab)
    assert not (await lab.service.upgrades.check(request)).blocking
    await lab.service.upgrades.start(request)
    while (path := await lab.service.upgrade_paths.load_latest(lab.cluster)).status is UpgradePathStatus.RUNNING:
        assert path.waits is None or not path.waits.rules, path.waits
        await lab.advance_jobs()
        await lab.clock.sleep(10)
    assert lab.get_versions() == {"3.4.0"}


async def test_replicas_that_no_node_can_take_still_block_the_later_hop(lab: SimulationLab) -> None:
    report = await lab.service.upgrades.check(await leave_replicas_unassigned(lab, is_pinned=True))
    assert ["cluster_healthy" in {finding.rule for finding in hop.check.blocking} for hop in report.hops] == [
        False,
        True,
    ]
