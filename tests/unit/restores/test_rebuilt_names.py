"""Tests that snapshots, restores and backup checks treat a rebuilt index like its original."""

import pytest

from shardlift.errors import RefusedError
from shardlift.model import WRITE_BLOCK, Version
from shardlift.model.restore import RestoreOptions
from shardlift.model.values.renaming import RenamePattern
from shardlift.planning.restore.patterns import add_rebuilt_indices
from shardlift.simulator import snapshots
from shardlift.simulator.entities import IndexSpec
from tests.support.clusters.rebuilds import NEW, OLD, REBUILD, crash_before, create_rebuilder, follow_advice

VIRTUAL_TIME = True


async def take_snapshot(lab, indices: str = "*") -> None:
    lab.world.advance()
    snapshots.start_snapshot(lab.world, "saved", indices)
    await lab.clock.sleep(600)


async def take_snapshot_during_rebuild(lab, indices: str = "*") -> None:
    await crash_before(lab, "begin_reindex")
    await lab.clock.sleep(5)
    await take_snapshot(lab, indices)
    await create_rebuilder(lab).rebuild_index(REBUILD)


async def restore(lab, indices: str, rename: str = "", *, replace: bool = False):
    options = RestoreOptions(replace=replace, confirm=lab.cluster.name)
    renaming = RenamePattern.from_template(rename)
    return await lab.service.restores.start_restore(
        lab.cluster, "saved", indices=indices, renaming=renaming, options=options
    )


async def observe_backups(lab):
    return await lab.service.backend.open_engine(lab.cluster).observe(backups=True)


@pytest.mark.parametrize(
    ("indices", "expected"),
    [("index-*", {NEW, "index-1"}), (OLD, {NEW}), ("*,-index-0", {"index-1"}), ("*,-*-1", {NEW})],
)
async def test_restore_selects_a_rebuilt_index_by_its_original_name(lab, indices: str, expected: set[str]) -> None:
    await create_rebuilder(lab).rebuild_index(REBUILD)
    await take_snapshot(lab)
    assert (await restore(lab, indices, "restored-*")).plan.indices.keys() == expected


async def test_restore_selects_an_original_by_its_new_name(lab) -> None:
    await take_snapshot(lab)
    assert list((await restore(lab, NEW, "restored-*")).plan.indices) == [OLD]


@pytest.mark.parametrize(
    ("patterns", "extended"),
    [
        ("logs-*", "logs-*,rebuilt-2-logs-*"),
        ("*,-logs-*,logs-3", "*,-logs-*,-rebuilt-2-logs-*,logs-3,rebuilt-2-logs-3"),
        (".ds-*", ".ds-*,.rebuilt-8-ds-*"),
        ("*.ds-a-1", "*.ds-a-1,.rebuilt-8-ds-a-1"),
        ("*", "*"),
    ],
)
def test_snapshot_patterns_are_extended_to_rebuilt_indices(patterns: str, extended: str) -> None:
    indices = ["logs-2", "rebuilt-2-logs-1", "rebuilt-2-logs-3", ".rebuilt-8-ds-a-1"]
    assert add_rebuilt_indices(patterns, indices) == extended


async def test_snapshot_spares_the_copy_of_a_spared_index(lab) -> None:
    await create_rebuilder(lab).rebuild_index(REBUILD)
    await lab.service.snapshots.create(lab.cluster, "saved", indices=f"*,-{OLD}")
    assert lab.world.snapshots["saved"].indices == ("index-1",)


async def test_restore_skips_an_unfinished_copy_and_lifts_the_write_block(lab) -> None:
    await take_snapshot_during_rebuild(lab)
    lab.world.delete_index(NEW)
    assert list((await restore(lab, "*-0")).plan.indices) == [OLD]
    assert WRITE_BLOCK not in lab.world.indices[OLD].settings


@pytest.mark.parametrize("saved", ["*", NEW])
async def test_unfinished_copy_does_not_replace_the_finished_one(lab, saved: str, wording) -> None:
    await take_snapshot_during_rebuild(lab, saved)
    with pytest.raises(RefusedError) as raised:
        await restore(lab, NEW, replace=True)
    assert f"{raised.value.message}\n{raised.value.remedy}" == wording


async def test_original_is_restored_after_the_advised_deletion(lab) -> None:
    await take_snapshot(lab)
    await create_rebuilder(lab).rebuild_index(REBUILD)
    with pytest.raises(RefusedError) as raised:
        await restore(lab, OLD)
    await follow_advice(lab, raised.value.remedy.rpartition("; or first ")[2])
    assert list((await restore(lab, OLD)).plan.indices) == [OLD]


async def test_unfinished_copy_is_no_backup(lab) -> None:
    await take_snapshot_during_rebuild(lab, f"*,-{OLD}")
    assert (await observe_backups(lab)).unusable_backups == {
        NEW: f"saved was taken before the rebuild of {NEW} had finished"
    }


async def test_finished_copy_is_a_backup(lab) -> None:
    await create_rebuilder(lab).rebuild_index(REBUILD)
    await lab.clock.sleep(1)
    await take_snapshot(lab, NEW)
    assert (await observe_backups(lab)).backups.keys() == {NEW}


@pytest.mark.parametrize(("version", "is_backup"), [(Version(2, 19, 4), True), (Version(3, 4, 0), False)])
async def test_original_is_a_backup_while_the_cluster_can_open_it(lab, version: Version, is_backup: bool) -> None:
    await take_snapshot(lab)
    await create_rebuilder(lab).rebuild_index(REBUILD)
    for node in lab.world.nodes.values():
        node.version = version
    assert (NEW in (await observe_backups(lab)).backups) is is_backup


@pytest.mark.slow
async def test_indices_are_closed_in_batches(lab) -> None:
    for number in range(120):
        lab.world.create_index(IndexSpec(f"many-{number}", 1, 0, 1))
    await take_snapshot(lab)
    calls: list[str] = []
    lab.fault = lambda when, call, _where: calls.append(f"{when} {call}")
    await restore(lab, "many-*", replace=True)
    assert calls.count("before close_index") == 2
