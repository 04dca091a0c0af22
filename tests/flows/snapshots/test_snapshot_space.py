"""A snapshot of Shardlift's never fills a data disk, and no task destroys a repository."""

import asyncio
from collections import Counter
from unittest.mock import AsyncMock

import pytest

from shardlift.errors import NotFoundError, RefusedError
from shardlift.model import SnapshotSettings, SnapshotState, Strategy, TaskStatus, WaitKind
from shardlift.model.restore import RestoreOptions
from shardlift.model.values.renaming import RenamePattern
from shardlift.simulator.entities import MIB, IndexSpec, SimRepository
from shardlift.snapshots.taker import SnapshotTaker
from shardlift.store.snapshots import SnapshotStore
from tests.support.tasks.full_restarts import DOWNTIME

VIRTUAL_TIME = True
GIB = 1024 * MIB
SIZE_BYTES = 12 * GIB


async def settle(lab) -> None:
    await lab.clock.sleep(1200)
    lab.world.advance()


@pytest.fixture
async def tight(lab):
    """A cluster whose snapshot does not fit, although the disk is below the low watermark."""
    lab.world.create_index(IndexSpec("large", 3, 1, SIZE_BYTES // 3))
    await settle(lab)
    node = next(node for node in lab.world.nodes.values() if node.is_data_node)
    lab.world.repository = SimRepository(node.name)
    leave_room(lab, SIZE_BYTES // 2)
    return lab


def leave_room(lab, room_bytes: int) -> None:
    node = lab.world.nodes[lab.world.repository.node]
    node.filler_bytes += int(0.9 * node.disk_bytes) - room_bytes - lab.world.get_used_bytes(node)


async def measure_peak_percent(lab, work) -> float:
    node, peak = lab.world.nodes[lab.world.repository.node], 0.0
    running = asyncio.ensure_future(work)
    while not running.done():
        lab.world.advance()
        peak = max(peak, 100 * lab.world.get_used_bytes(node) / node.disk_bytes)
        await lab.clock.sleep(0.5)
    await running
    return peak


async def test_snapshot_that_cannot_fit_refuses_the_upgrade_with_the_sizes(tight, wording) -> None:
    with pytest.raises(RefusedError) as refused:
        await tight.submit_upgrade(Strategy.IN_PLACE)
    (finding,) = refused.value.findings
    assert (finding.evidence, finding.remedy) == wording


@pytest.mark.slow
async def test_shared_mount_without_room_refuses_the_upgrade(tight) -> None:
    tight.world.repository = SimRepository(disk_bytes=SIZE_BYTES // 2)
    with pytest.raises(RefusedError) as refused:
        await tight.submit_upgrade(Strategy.IN_PLACE)
    assert [finding.rule for finding in refused.value.findings] == ["snapshot_possible"]


@pytest.mark.slow
async def test_incremental_snapshot_that_fits_needs_no_option(tight) -> None:
    leave_room(tight, 2 * SIZE_BYTES)
    await tight.service.snapshots.create(tight.cluster, "first")
    await settle(tight)
    leave_room(tight, SIZE_BYTES // 2)
    await tight.finish_upgrade(await tight.submit_upgrade(Strategy.IN_PLACE))
    assert len(tight.world.snapshots) == 2


@pytest.mark.slow
async def test_full_restart_goes_without_a_snapshot_that_leaves_no_room_for_rollback_data(tight) -> None:
    leave_room(tight, SIZE_BYTES + GIB)
    task = await tight.submit_upgrade(Strategy.IN_PLACE, policy=DOWNTIME)
    assert task.plan.snapshot is None
    assert "snapshot_possible" in [finding.rule for finding in task.plan.findings]


@pytest.mark.slow
async def test_explicit_snapshot_that_cannot_fit_refuses_a_full_restart(tight) -> None:
    with pytest.raises(RefusedError) as refused:
        await tight.submit_upgrade(Strategy.IN_PLACE, policy=DOWNTIME, snapshot=True)
    assert "omit --snapshot" in refused.value.remedy


async def test_snapshot_of_unknown_place_is_canceled_below_the_high_watermark(tight) -> None:
    tight.world.repository.is_visible = False
    task = await tight.submit_upgrade(Strategy.IN_PLACE)
    assert await measure_peak_percent(tight, tight.run_tasks()) < 90
    assert (await tight.reload_task(task)).status is TaskStatus.FAILED
    assert not tight.world.snapshots
    assert not tight.world.effects


@pytest.mark.slow
async def test_node_near_its_watermark_does_not_cancel_a_snapshot_to_other_storage(tight) -> None:
    node = tight.world.nodes[tight.world.repository.node]
    leave_room(tight, 10 * MIB)
    tight.world.repository = SimRepository(is_visible=False)
    await tight.service.snapshots.create(tight.cluster, "elsewhere")
    for _ in range(200):
        node.filler_bytes += 5 * MIB  # other writes
        await tight.clock.sleep(1)
    tight.world.advance()
    assert tight.world.snapshots["elsewhere"].state is SnapshotState.SUCCESS


@pytest.mark.slow
async def test_pause_cancels_a_snapshot_that_nothing_would_watch(tight) -> None:
    tight.world.repository.is_visible = False
    task = await tight.submit_upgrade(Strategy.IN_PLACE)
    async with tight.run_tasks_in_background():
        await tight.clock.sleep(10)
        assert tight.world.snapshotting
        await tight.service.pause(task.id)
        await tight.wait_until_blocked(task, WaitKind.PAUSE)
    assert not tight.world.snapshots


@pytest.mark.slow
async def test_manual_snapshot_that_cannot_fit_is_refused(tight) -> None:
    with pytest.raises(RefusedError, match="does not fit"):
        await tight.service.snapshots.create(tight.cluster, "manual")


@pytest.mark.slow
async def test_manual_snapshot_of_a_small_index_fits(tight) -> None:
    snapshot = await tight.service.snapshots.create(tight.cluster, "manual", indices="*,-large")
    assert "large" not in snapshot.observed.indices


@pytest.mark.slow
async def test_manual_snapshot_of_unknown_place_is_canceled_and_says_why(tight) -> None:
    tight.world.repository.is_visible = False
    await tight.service.snapshots.create(tight.cluster, "manual")
    assert await measure_peak_percent(tight, tight.clock.sleep(200)) < 90
    with pytest.raises(NotFoundError, match="Shardlift canceled it"):
        await tight.service.snapshots.load(tight.cluster, "manual")


@pytest.mark.slow
async def test_end_of_the_process_cancels_a_manual_snapshot_that_could_fill_a_disk(tight) -> None:
    tight.world.repository.is_visible = False
    await tight.service.snapshots.create(tight.cluster, "manual")
    await tight.service.stop_snapshot_watches()
    assert not tight.world.snapshots


@pytest.mark.slow
async def test_watch_that_starts_late_still_cancels_in_time(tight, monkeypatch) -> None:
    tight.world.repository.is_visible = False
    leave_room(tight, 9 * GIB)
    task = await tight.submit_upgrade(Strategy.IN_PLACE)
    with monkeypatch.context() as killed:
        killed.setattr(SnapshotTaker, "cancel_unwatched", AsyncMock())
        async with tight.run_tasks_in_background():
            while tight.world.repository.measure_used_bytes(tight.world.now_s) < 7 * GIB:
                await tight.clock.sleep(1)
                tight.world.advance()
    assert await measure_peak_percent(tight, tight.run_tasks()) < 90
    assert (await tight.reload_task(task)).status is TaskStatus.FAILED


@pytest.mark.slow
async def test_snapshot_to_a_known_separate_mount_outlives_other_writes_and_the_process(tight) -> None:
    node = tight.world.nodes[tight.world.repository.node]
    leave_room(tight, 200 * MIB)
    tight.world.repository = SimRepository()
    await tight.service.snapshots.create(tight.cluster, "elsewhere")
    for _ in range(15):
        node.filler_bytes += 200 * MIB
        await tight.clock.sleep(1)
    await tight.service.stop_snapshot_watches()
    assert "elsewhere" in tight.world.snapshots


@pytest.mark.slow
async def test_freed_space_does_not_put_a_cleared_disk_at_risk_again(tight) -> None:
    node = tight.world.nodes[tight.world.repository.node]
    tight.world.repository = SimRepository(is_visible=False)
    await tight.service.snapshots.create(tight.cluster, "elsewhere")
    await tight.clock.sleep(30)
    node.filler_bytes -= MIB
    await tight.clock.sleep(10)
    assert not (await tight.service.snapshots.load(tight.cluster, "elsewhere")).needs_watch


@pytest.mark.slow
async def test_watch_of_a_manual_snapshot_spares_the_master(tight) -> None:
    leave_room(tight, 100 * MIB)
    tight.world.repository = SimRepository(is_visible=False)
    await tight.service.snapshots.create(tight.cluster, "elsewhere")
    await tight.clock.sleep(50)
    reads = Counter()
    tight.interceptor.read_fault = lambda *point: reads.update(point)
    await tight.clock.sleep(30)
    assert 0 < 3 * reads["snapshot_runs"] < reads["data_disks"]


async def start_scheduled_snapshot(lab) -> None:
    lab.world.repository.is_visible = False
    await lab.service.snapshots.configure(lab.cluster, SnapshotSettings(enabled=True, automatic=True))
    await lab.clock.sleep(86400)
    await lab.service.snapshots.take_due_snapshots()
    assert lab.world.snapshotting


@pytest.mark.slow
async def test_scheduled_snapshot_that_ends_with_its_process_stays_due(tight) -> None:
    await start_scheduled_snapshot(tight)
    await tight.service.stop_snapshot_watches()
    (schedule,) = await SnapshotStore(tight.service.store.database).list_schedules()
    assert schedule.until < schedule.settings.get_last_due_time(tight.clock.now())


@pytest.mark.slow
async def test_scheduled_snapshot_that_does_not_fit_is_not_repeated(tight) -> None:
    await start_scheduled_snapshot(tight)
    await tight.clock.sleep(200)
    await tight.service.snapshots.take_due_snapshots()
    assert not tight.world.snapshots


@pytest.mark.slow
async def test_safety_snapshot_that_cannot_fit_replaces_nothing(tight) -> None:
    leave_room(tight, 2 * SIZE_BYTES)
    await tight.service.snapshots.create(tight.cluster, "first")
    await settle(tight)
    leave_room(tight, -GIB)
    options = RestoreOptions(replace=True, confirm=tight.cluster.name)
    with pytest.raises(RefusedError, match="does not fit"):
        await tight.service.restores.start_restore(
            tight.cluster, "first", indices="large", renaming=RenamePattern.from_template(""), options=options
        )
    assert not tight.world.restores


async def test_repository_in_a_container_refuses_an_upgrade_that_takes_no_snapshot(lab) -> None:
    await lab.service.snapshots.create(lab.cluster, "only-copy")
    await settle(lab)
    lab.world.repository = SimRepository(next(iter(lab.world.nodes)), is_in_container=True)
    with pytest.raises(RefusedError) as refused:
        await lab.submit_upgrade(Strategy.IN_PLACE, snapshot=False)
    assert [finding.rule for finding in refused.value.findings] == ["repositories_survive"]


@pytest.mark.slow
async def test_empty_repository_in_a_container_receives_no_snapshot(lab) -> None:
    lab.world.repository = SimRepository(next(iter(lab.world.nodes)), is_in_container=True)
    assert (await lab.submit_upgrade(Strategy.IN_PLACE, policy=DOWNTIME)).plan.snapshot is None
