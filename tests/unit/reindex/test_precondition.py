"""Tests that every attempt to delete an original checks its copy again."""

import asyncio
from collections.abc import Callable

import pytest

from shardlift.model import Rebuild
from shardlift.reindex.precondition import DamagedCopyError
from shardlift.simulator.reindexing import count_documents
from shardlift.simulator.world import SimWorld
from tests.support.clusters.rebuilds import (
    BACKING_REBUILD,
    NEW,
    OLD,
    REBUILD,
    assert_unchanged,
    crash_before,
    create_data_stream,
    create_rebuilder,
)
from tests.support.clusters.worlds import SimulationLab

VIRTUAL_TIME = True

Damage = Callable[[SimWorld, str], None]
DAMAGES = pytest.mark.parametrize(
    "damage", [lambda world, name: world.lose_shard(name, 0), SimWorld.empty_index], ids=["red", "empty"]
)


@DAMAGES
async def test_original_stays_if_copy_is_damaged_while_swap_waits(lab: SimulationLab, damage: Damage, wording) -> None:
    lab.world.start_snapshot()
    working = asyncio.create_task(create_rebuilder(lab).rebuild_index(REBUILD))
    await lab.clock.sleep(100)
    damage(lab.world, NEW)
    lab.world.end_snapshot()
    with pytest.raises(DamagedCopyError) as raised:
        await working
    assert raised.value.explanation == wording
    assert_unchanged(lab)


@DAMAGES
async def test_abort_does_not_complete_swap_with_damaged_copy(lab: SimulationLab, damage: Damage) -> None:
    await crash_before(lab, "replace_index")
    damage(lab.world, NEW)
    await create_rebuilder(lab).cancel_rebuild(REBUILD)
    assert_unchanged(lab)


@DAMAGES
async def test_resumed_swap_checks_the_copy(lab: SimulationLab, damage: Damage) -> None:
    await crash_before(lab, "replace_index")
    damage(lab.world, NEW)
    with pytest.raises(DamagedCopyError):
        await create_rebuilder(lab).rebuild_index(REBUILD)
    assert_unchanged(lab)


@DAMAGES
async def test_replaced_backing_index_stays_if_copy_is_damaged(lab: SimulationLab, damage: Damage) -> None:
    await create_data_stream(lab)
    await crash_before(lab, "delete_index", BACKING_REBUILD)
    damage(lab.world, BACKING_REBUILD.new)
    with pytest.raises(DamagedCopyError):
        await create_rebuilder(lab).rebuild_index(BACKING_REBUILD)
    assert count_documents(lab.world, BACKING_REBUILD.index) == 1


@pytest.mark.parametrize("rebuild", [REBUILD, BACKING_REBUILD])
async def test_copy_is_flushed_before_original_is_deleted(lab: SimulationLab, rebuild: Rebuild) -> None:
    unflushed = []

    def record(when: str, what: str, _where: str) -> None:
        if when == "before" and what in {"replace_index", "delete_index"}:
            unflushed.append(set(lab.world.ailments.unflushed))

    await create_data_stream(lab)
    lab.fault = record
    await create_rebuilder(lab).rebuild_index(rebuild)
    assert unflushed == [set()]


async def test_resumed_swap_waits_for_replicas(lab: SimulationLab) -> None:
    await crash_before(lab, "replace_index")
    lab.world.put_cluster_setting("persistent", "cluster.routing.allocation.enable", "primaries")
    for replicas in ("0", "1"):
        lab.world.put_index_setting(NEW, "index.number_of_replicas", replicas)
    working = asyncio.create_task(create_rebuilder(lab).rebuild_index(REBUILD))
    await lab.clock.sleep(600)
    assert OLD in lab.world.indices
    lab.world.put_cluster_setting("persistent", "cluster.routing.allocation.enable", None)
    await working
    assert OLD not in lab.world.indices
