"""Tests that a rebuild loses no documents if its swap is applied late, or if the write block is lifted before it."""

import asyncio

import pytest

from shardlift.engine.outcomes import UnknownOutcomeError
from shardlift.errors import ShardliftError
from shardlift.model import WRITE_BLOCK
from shardlift.reindex.precondition import OutdatedCopyError
from shardlift.reindex.swap import UnfinishedSwapError
from shardlift.simulator.engine import SimEngine
from shardlift.simulator.reindexing import count_documents
from tests.support.clusters.rebuilds import (
    NEW,
    OLD,
    REBUILD,
    assert_unchanged,
    convert_to_earlier_release,
    crash_before,
    create_rebuilder,
    fail_before,
)
from tests.support.clusters.worlds import Crash, SimulationLab

VIRTUAL_TIME = True

UNANSWERED = UnknownOutcomeError("POST /_aliases: n1 did not respond within 120.0 s")


async def apply_swap(lab: SimulationLab) -> None:
    await SimEngine(lab.world).indices.replace(OLD, NEW, {OLD: {}})


def assert_rebuilt(lab: SimulationLab, documents: int) -> None:
    new = lab.world.indices[NEW]
    assert (OLD in lab.world.indices, new.aliases, new.is_writable) == (False, {OLD: {}}, True)
    assert count_documents(lab.world, NEW) == documents


async def test_unanswered_swap_keeps_both_indices_and_the_write_block(lab: SimulationLab, wording) -> None:
    documents = count_documents(lab.world, OLD)
    fail_before(lab, "replace_index", UNANSWERED)
    with pytest.raises(UnfinishedSwapError) as raised:
        await create_rebuilder(lab).rebuild_index(REBUILD)
    assert raised.value.explanation == wording
    with pytest.raises(UnfinishedSwapError):
        await create_rebuilder(lab).cancel_rebuild(REBUILD)
    assert not lab.world.indices[OLD].is_writable
    await apply_swap(lab)
    await create_rebuilder(lab).cancel_rebuild(REBUILD)
    assert_rebuilt(lab, documents)


async def test_abort_completes_a_swap_that_has_begun(lab: SimulationLab) -> None:
    documents = count_documents(lab.world, OLD)
    fail_before(lab, "replace_index", asyncio.CancelledError())
    with pytest.raises(asyncio.CancelledError):
        await create_rebuilder(lab).rebuild_index(REBUILD)
    assert (NEW in lab.world.indices, lab.world.indices[OLD].is_writable) == (True, False)
    lab.fault = lambda *_: None
    await create_rebuilder(lab).cancel_rebuild(REBUILD)
    assert_rebuilt(lab, documents)


@pytest.mark.parametrize("resume", ["rebuild_index", "cancel_rebuild"])
async def test_undo_of_earlier_build_fails_if_its_swap_comes_first(lab: SimulationLab, resume: str) -> None:
    documents = count_documents(lab.world, OLD)
    await crash_before(lab, "replace_index")
    convert_to_earlier_release(lab, "max_seq_nos", "swapping")
    engine = lab.service.backend.open_engine(lab.cluster)
    delete_copy = engine.indices.delete_copy

    async def delete_after_swap(*names: str) -> None:
        await apply_swap(lab)
        await delete_copy(*names)

    engine.indices.delete_copy = delete_after_swap
    await getattr(create_rebuilder(lab, engine), resume)(REBUILD)
    assert_rebuilt(lab, documents)


@pytest.mark.parametrize("is_blocked_again", [False, True])
async def test_swap_is_not_sent_after_a_write_during_the_wait_for_a_snapshot(
    lab: SimulationLab, is_blocked_again: bool
) -> None:
    lab.world.start_snapshot()
    working = asyncio.create_task(create_rebuilder(lab).rebuild_index(REBUILD))
    await lab.clock.sleep(600)
    lab.world.ailments.updates[OLD] += 1  # the counts stay equal
    lab.world.put_index_setting(OLD, WRITE_BLOCK, "true" if is_blocked_again else None)
    lab.world.end_snapshot()
    with pytest.raises(OutdatedCopyError):
        await working
    assert_unchanged(lab)


async def test_interrupted_copy_is_redone_after_an_update(lab: SimulationLab) -> None:
    await crash_before(lab, "replace_index")
    outdated = lab.world.indices[NEW]
    lab.world.ailments.updates[OLD] += 1
    await create_rebuilder(lab).rebuild_index(REBUILD)
    assert lab.world.indices[NEW] is not outdated


@pytest.mark.parametrize("call", ["put_index_settings", "remove_alias"])
@pytest.mark.parametrize("is_blocked", [False, True])
async def test_interrupted_undo_lifts_only_its_own_write_block(lab: SimulationLab, call: str, is_blocked: bool) -> None:
    lab.world.put_index_setting(OLD, WRITE_BLOCK, "true" if is_blocked else None)
    await crash_before(lab, "begin_reindex")
    if not (is_blocked and call == "put_index_settings"):
        fail_before(lab, call, Crash())
        with pytest.raises(Crash):
            await create_rebuilder(lab).cancel_rebuild(REBUILD)
    lab.fault = lambda *_: None
    await create_rebuilder(lab).cancel_rebuild(REBUILD)
    old = lab.world.indices[OLD]
    assert (NEW in lab.world.indices, old.aliases, not old.is_writable) == (
        False,
        {},
        is_blocked,
    )


async def test_abort_allows_writes_while_a_snapshot_prevents_the_deletion_of_the_copy(lab: SimulationLab) -> None:
    await crash_before(lab, "begin_reindex")
    lab.world.start_snapshot()
    with pytest.raises(ShardliftError, match="snapshot_in_progress"):
        await create_rebuilder(lab).cancel_rebuild(REBUILD)
    assert lab.world.indices[OLD].is_writable
    lab.world.end_snapshot()
    await create_rebuilder(lab).cancel_rebuild(REBUILD)
    assert_unchanged(lab)
