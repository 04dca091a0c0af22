"""Tests that a rebuild never fills a disk. long/engines/test_rebuild_faults.py uses a real flood stage."""

import pytest

from shardlift.errors import RefusedError, ShardliftError
from shardlift.simulator.entities import MIB
from shardlift.simulator.flood_stage import check_disks
from tests.support.clusters.rebuilds import NEW, OLD, REBUILD, assert_unchanged, crash_before, create_rebuilder
from tests.support.clusters.worlds import SimulationLab

VIRTUAL_TIME = True

pytestmark = pytest.mark.lab(indices=1, shards=1, replicas=0)


def use_disk(lab: SimulationLab, name: str, share: float) -> None:
    """Shrink a node's disk to ten times the size of the index, and fill it to this share."""
    node = lab.world.nodes[name]
    node.disk_bytes = 1000 * MIB
    node.filler_bytes += int(share * node.disk_bytes) - lab.world.get_used_bytes(node)


def pin_index(lab: SimulationLab) -> str:
    node = lab.world.find_primary((OLD, 0)).node
    lab.world.put_index_setting(OLD, "index.routing.allocation.require._name", node)
    return node


async def test_room_on_a_node_that_cannot_hold_the_index_does_not_count(lab: SimulationLab, wording) -> None:
    use_disk(lab, pin_index(lab), 0.8)
    with pytest.raises(RefusedError) as raised:
        await create_rebuilder(lab).rebuild_index(REBUILD)
    assert raised.value.explanation == wording
    assert_unchanged(lab)


async def test_full_node_does_not_matter_if_another_has_room(lab: SimulationLab) -> None:
    use_disk(lab, lab.world.find_primary((OLD, 0)).node, 0.86)
    assert (await create_rebuilder(lab).rebuild_index(REBUILD)).new == NEW


async def test_copy_is_undone_before_its_node_reaches_the_flood_stage(lab: SimulationLab, wording) -> None:
    name = pin_index(lab)
    use_disk(lab, name, 0.7)
    shares = []

    def compete_for_disk(when: str, call: str, _where: str) -> None:
        if (when, call) == ("after", "begin_reindex"):
            use_disk(lab, name, 0.88)
        shares.append(lab.world.get_used_bytes(lab.world.nodes[name]) / (1000 * MIB))

    lab.fault = compete_for_disk
    with pytest.raises(ShardliftError) as raised:
        await create_rebuilder(lab).rebuild_index(REBUILD)
    assert raised.value.explanation == wording
    assert 0.88 < max(shares) < 0.95
    assert_unchanged(lab)


@pytest.mark.parametrize("call", ["begin_reindex", "replace_index"])
async def test_abort_frees_a_disk_that_is_above_the_flood_stage(lab: SimulationLab, call: str) -> None:
    name = pin_index(lab)
    await crash_before(lab, call)
    lab.world.fill_disk(name)
    assert check_disks(lab.world) == [NEW]
    await create_rebuilder(lab).cancel_rebuild(REBUILD)
    assert [index.is_writable for index in lab.world.indices.values()] == [True]
