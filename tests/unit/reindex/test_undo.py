"""Tests for what remains if someone else deletes or damages one of the two indices during a rebuild."""

import pytest

from shardlift.errors import RefusedError, ShardliftError
from shardlift.model import WRITE_BLOCK
from shardlift.simulator.reindexing import count_documents
from tests.support.clusters.rebuilds import (
    BACKING_REBUILD,
    NEW,
    OLD,
    REBUILD,
    assert_unchanged,
    convert_to_earlier_release,
    crash_before,
    create_data_stream,
    create_rebuilder,
    follow_advice,
)
from tests.support.clusters.worlds import SimulationLab

VIRTUAL_TIME = True


@pytest.mark.parametrize("is_blocked", [False, True])
@pytest.mark.parametrize(("resume", "name"), [("rebuild_index", NEW), ("cancel_rebuild", OLD)])
async def test_only_an_operators_block_remains_after_the_copy_was_deleted_by_hand(
    lab: SimulationLab, resume: str, name: str, is_blocked: bool
) -> None:
    lab.world.put_index_setting(OLD, WRITE_BLOCK, "true" if is_blocked else None)
    await crash_before(lab, "begin_reindex")
    lab.world.delete_index(NEW)
    await getattr(create_rebuilder(lab), resume)(REBUILD)
    assert lab.world.indices[name].settings.keys() - {"index.creation_date"} == ({WRITE_BLOCK} if is_blocked else set())


async def test_block_of_a_backing_index_is_removed_after_the_copy_was_deleted_by_hand(lab: SimulationLab) -> None:
    await create_data_stream(lab)
    await crash_before(lab, "begin_reindex", BACKING_REBUILD)
    lab.world.delete_index(BACKING_REBUILD.new)
    await create_rebuilder(lab).cancel_rebuild(BACKING_REBUILD)
    assert WRITE_BLOCK not in lab.world.indices[BACKING_REBUILD.index].settings


@pytest.mark.parametrize("call", ["begin_reindex", "replace_index"])
@pytest.mark.parametrize(("resume", "name"), [("rebuild_index", NEW), ("cancel_rebuild", OLD)])
async def test_unfinished_rebuild_of_an_earlier_release_ends_with_one_writable_index(
    lab: SimulationLab, call: str, resume: str, name: str
) -> None:
    documents = count_documents(lab.world, OLD)
    await crash_before(lab, call)
    convert_to_earlier_release(lab)
    await getattr(create_rebuilder(lab), resume)(REBUILD)
    assert {OLD, NEW} & lab.world.indices.keys() == {name}
    assert (count_documents(lab.world, name), lab.world.indices[name].is_writable) == (documents, True)


async def test_copy_stays_if_the_original_has_lost_documents(lab: SimulationLab, wording) -> None:
    lab.world.write()
    await crash_before(lab, "replace_index")
    lab.world.empty_index(OLD)
    with pytest.raises(ShardliftError) as raised:
        await create_rebuilder(lab).rebuild_index(REBUILD)
    assert raised.value.explanation == wording
    assert NEW in lab.world.indices
    await follow_advice(lab, raised.value.remedy)
    assert (await create_rebuilder(lab).rebuild_index(REBUILD)).new == NEW


async def test_abort_keeps_the_copy_while_the_original_lacks_a_shard(lab: SimulationLab) -> None:
    await crash_before(lab, "begin_reindex")
    lab.world.lose_shard(OLD, 0)
    await create_rebuilder(lab).cancel_rebuild(REBUILD)
    assert (NEW in lab.world.indices, lab.world.indices[OLD].is_writable) == (True, True)


async def test_copy_stays_and_is_reported_if_an_operator_has_deleted_the_original(lab: SimulationLab, wording) -> None:
    await crash_before(lab, "replace_index")
    lab.world.delete_index(OLD)
    with pytest.raises(ShardliftError) as raised:
        await create_rebuilder(lab).rebuild_index(REBUILD)
    assert raised.value.explanation == wording
    assert lab.world.indices[NEW].mappings == {"_meta": {}}
    await follow_advice(lab, raised.value.remedy)
    assert NEW not in lab.world.indices


@pytest.mark.parametrize("cause", ["damaged copy", "changed original"])
async def test_advice_for_a_backing_index_that_must_stay_lets_the_rebuild_end(lab: SimulationLab, cause: str) -> None:
    old, new = BACKING_REBUILD.index, BACKING_REBUILD.new
    await create_data_stream(lab)
    await crash_before(lab, "delete_index", BACKING_REBUILD)
    if cause == "damaged copy":
        lab.world.empty_index(new)
    else:
        lab.world.ailments.updates[old] += 1
    with pytest.raises(ShardliftError) as raised:
        await create_rebuilder(lab).rebuild_index(BACKING_REBUILD)
    await follow_advice(lab, raised.value.remedy)
    await create_rebuilder(lab).rebuild_index(BACKING_REBUILD)
    assert (old in lab.world.indices, lab.world.indices[new].data_stream) == (False, "logs")
    assert count_documents(lab.world, new) == 1


async def test_index_that_another_cluster_follows_is_refused(lab: SimulationLab, wording) -> None:
    lab.world.surroundings.followed.add(OLD)
    with pytest.raises(RefusedError) as raised:
        await create_rebuilder(lab).rebuild_index(REBUILD)
    assert raised.value.explanation == wording
    assert_unchanged(lab)
