"""Tests for snapshots while a canary waits. `long/engines/test_canary_snapshots.py` restores one on real nodes."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext, suppress
from dataclasses import replace

import pytest

from shardlift.engine.outcomes import UnknownOutcomeError
from shardlift.errors import BusyError, EngineError, UsageError
from shardlift.model import (
    EXCLUDE_NAME,
    ObservedSnapshot,
    SnapshotSettings,
    SnapshotState,
    Strategy,
    SubStep,
    Task,
    WaitKind,
)
from shardlift.model.requests import RestartRequest, UpgradeKind, UpgradeRequest
from shardlift.model.snapshot import VerificationStatus
from shardlift.simulator import snapshots
from shardlift.simulator.builder import make_sim_image
from shardlift.simulator.entities import MIB, IndexSpec
from shardlift.summary import state_loader, summaries
from shardlift.summary.data import ActionKind, Summary
from tests.support.clusters.worlds import NEW, OLD, Crash, SimulationLab
from tests.support.tasks.canaries import (
    CANARY,
    abort_and_keep_canary,
    assert_canary_reverted,
    is_canary_excluded,
    run_until_approval_needed,
    start_canary_upgrade,
)

VIRTUAL_TIME = True
pytestmark = pytest.mark.slow

SNAPSHOT_S = 600  # enough for any snapshot here
OLDEST = make_sim_image("1.3.20")
with_and_without_runner = pytest.mark.parametrize("is_attended", [True, False], ids=["attended", "unattended"])


@pytest.fixture
async def task(lab: SimulationLab) -> Task:
    """An upgrade without a snapshot, whose canary waits, and that no process runs. A snapshot takes two minutes."""
    upgrade = await start_canary_upgrade(lab, snapshot=False)
    lab.world.create_index(IndexSpec("large", 2, 1, 5000 * MIB))
    await lab.clock.sleep(SNAPSHOT_S)
    return upgrade


@asynccontextmanager
async def hold_lease_in_runner(lab: SimulationLab) -> AsyncIterator[asyncio.Task[Task]]:
    async with lab.run_tasks_in_background() as driving:
        await lab.clock.sleep(10)
        assert await lab.service.leases.claim(lab.cluster.id) is None
        yield driving


async def start_snapshot(lab: SimulationLab, name: str = "last") -> ObservedSnapshot:
    return (await lab.service.snapshots.create(lab.cluster, name)).observed


async def fetch_snapshots(lab: SimulationLab) -> list[ObservedSnapshot]:
    cluster = await lab.service.load_cluster(lab.cluster.id)
    return [snapshot.observed for snapshot in await lab.service.snapshots.list(cluster)]


async def fetch_ended_snapshot(lab: SimulationLab) -> ObservedSnapshot:
    await lab.clock.sleep(SNAPSHOT_S)
    (snapshot,) = await fetch_snapshots(lab)
    assert snapshot.state is SnapshotState.SUCCESS
    return snapshot


async def summarize(lab: SimulationLab) -> Summary:
    state = await state_loader.load_cluster_state(lab.service, await lab.service.load_cluster(lab.cluster.id))
    return await summaries.summarize_cluster(lab.service, state, may_act=True, may_rebuild=True)


def advises_snapshot(summary: Summary) -> bool:
    texts = (summary.detail, *(text for action in summary.actions for text in (action.command, action.confirmation)))
    return any("snapshot create" in text for text in texts)


def elect(lab: SimulationLab, name: str) -> None:
    lab.world.advance()
    lab.world.elected = name


def give_canary_a_shard(lab: SimulationLab) -> None:
    lab.world.advance()
    lab.world.put_cluster_setting("persistent", EXCLUDE_NAME, None)
    lab.world.create_index(IndexSpec("everywhere", 3, 2))


@with_and_without_runner
async def test_snapshot_counts_for_old_version_after_rejection(
    lab: SimulationLab, task: Task, is_attended: bool
) -> None:
    async with hold_lease_in_runner(lab) if is_attended else nullcontext():
        started = await start_snapshot(lab)
        assert (started.state, started.required_version) == (SnapshotState.RUNNING, "")
        await lab.clock.sleep(SNAPSHOT_S)
    await lab.service.reject(task.id)
    await lab.run_tasks()
    await assert_canary_reverted(lab, task)
    assert (await fetch_ended_snapshot(lab)).can_restore_into(OLD.version)


async def test_listing_checks_snapshot_that_no_process_watches(lab: SimulationLab, task: Task) -> None:
    await start_snapshot(lab)
    assert (await fetch_ended_snapshot(lab)).can_restore_into(OLD.version)
    assert (await lab.reload_task(task)).waits.kind is WaitKind.APPROVAL


async def test_snapshot_of_paused_task(lab: SimulationLab, task: Task) -> None:
    await lab.service.pause(task.id)
    await lab.run_tasks()
    await start_snapshot(lab)
    assert (await fetch_ended_snapshot(lab)).can_restore_into(OLD.version)


async def test_snapshot_while_canary_of_restart_waits(lab: SimulationLab) -> None:
    await run_until_approval_needed(lab, await lab.service.start_move(RestartRequest(lab.cluster.id, policy=CANARY)))
    await start_snapshot(lab)
    assert (await fetch_ended_snapshot(lab)).can_restore_into(OLD.version)


async def test_snapshot_counts_although_failure_had_lifted_exclusion(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(policy=CANARY, snapshot=False)
    lab.world.nodes[task.total[0]].starts = False
    await lab.run_tasks()
    lab.world.nodes[task.total[0]].starts = True
    await run_until_approval_needed(lab, await lab.service.retry(task.id))
    await start_snapshot(lab)
    assert (await fetch_ended_snapshot(lab)).can_restore_into(OLD.version)


@pytest.mark.long
@pytest.mark.lab(images=(OLDEST, OLD, NEW), runs=OLDEST, indices=0)
async def test_snapshot_during_second_hop_is_for_version_in_between(lab: SimulationLab) -> None:
    request = UpgradeRequest(lab.cluster.id, NEW.reference, Strategy.IN_PLACE, policy=CANARY, snapshot=False)
    first = (await lab.service.upgrades.start(request, kind=UpgradeKind.PATH)).task
    async with lab.run_background_worker():
        await lab.service.approve(first.id)
        while (second := (await lab.service.list_tasks(lab.cluster.id)).items[0]).id == first.id:
            await lab.clock.sleep(10)
        await lab.wait_until_blocked(second, WaitKind.APPROVAL)
        await start_snapshot(lab)
        snapshot = await fetch_ended_snapshot(lab)
    assert [snapshot.can_restore_into(image.version) for image in (OLDEST, OLD)] == [False, True]


@with_and_without_runner
async def test_refused_with_canary_as_master(lab: SimulationLab, task: Task, is_attended: bool, wording) -> None:
    elect(lab, task.total[0])
    async with hold_lease_in_runner(lab) if is_attended else nullcontext():
        with pytest.raises(BusyError) as refused:
            await start_snapshot(lab)
    assert refused.value.explanation == wording
    assert await fetch_snapshots(lab) == []


async def test_refused_while_spare_node_holds_shards(lab: SimulationLab, wording) -> None:
    await start_canary_upgrade(lab, Strategy.SURGE)
    with pytest.raises(BusyError) as refused:
        await start_snapshot(lab)
    assert refused.value.message == wording


async def test_refused_before_wait_and_after_approval(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE, policy=CANARY)
    with pytest.raises(BusyError, match="is busy"):
        await start_snapshot(lab)
    await run_until_approval_needed(lab, task)
    await lab.service.approve(task.id)
    with pytest.raises(BusyError, match="is busy"):
        await start_snapshot(lab)


@pytest.mark.long_cases("postgresql")
@pytest.mark.databases
async def test_error_reaches_client_and_task_keeps_waiting(lab: SimulationLab, task: Task) -> None:
    async with hold_lease_in_runner(lab):
        await start_snapshot(lab)
        await lab.clock.sleep(SNAPSHOT_S)
        with pytest.raises(UsageError, match="already exists"):
            await start_snapshot(lab)
        assert (await lab.reload_task(task)).waits.kind is WaitKind.APPROVAL
    assert (await fetch_ended_snapshot(lab)).can_restore_into(OLD.version)


@pytest.mark.usefixtures("task")
@pytest.mark.databases
async def test_request_is_withdrawn_if_holder_never_answers(lab: SimulationLab) -> None:
    async with lab.service.leases.hold(lab.cluster.id):
        with pytest.raises(BusyError, match="has not started the snapshot"):
            await start_snapshot(lab)
    async with hold_lease_in_runner(lab):
        assert await fetch_snapshots(lab) == []


async def test_marked_if_canary_becomes_master_and_stays_so_after_rejection(lab: SimulationLab, task: Task) -> None:
    async with hold_lease_in_runner(lab) as driving:
        await start_snapshot(lab)
        elect(lab, task.total[0])
        assert (await fetch_ended_snapshot(lab)).version == "3.4.0"
        await lab.service.reject(task.id)
        await driving
    assert (await fetch_ended_snapshot(lab)).required_version == "3.4.0"


async def test_marked_snapshot_is_no_backup_although_it_reports_old_version(lab: SimulationLab, task: Task) -> None:
    await start_snapshot(lab)
    await lab.clock.sleep(SNAPSHOT_S)
    elect(lab, task.total[0])
    assert (await fetch_ended_snapshot(lab)).version == "2.19.4"
    elect(lab, task.total[1])
    assert "No usable snapshot" in (await summarize(lab)).detail
    await lab.service.reject(task.id)
    await lab.run_tasks()
    assert not (await lab.service.snapshots.load(lab.cluster, "last")).observed.can_restore_into(OLD.version)
    report = await lab.service.check(UpgradeRequest(lab.cluster.id, NEW.id, backup_check=True))
    assert "indices_backed_up" in {finding.rule for finding in report.blocking}


@pytest.mark.usefixtures("task")
async def test_marked_if_canary_receives_shard(lab: SimulationLab) -> None:
    await start_snapshot(lab)
    give_canary_a_shard(lab)
    assert (await fetch_ended_snapshot(lab)).required_version == "3.4.0"


@pytest.mark.databases
@pytest.mark.long_cases("postgresql")
async def test_approval_takes_effect_after_snapshot(lab: SimulationLab, task: Task, wording) -> None:
    await start_snapshot(lab)
    await lab.service.approve(task.id)
    async with hold_lease_in_runner(lab):
        assert (await lab.reload_task(task)).waits.reason == wording
    await lab.service.leases.release_stale_leases("test:")
    async with hold_lease_in_runner(lab) as driving:
        assert is_canary_excluded(lab, task.total[0])
        await driving
    await lab.assert_upgraded(task.id)
    assert (await fetch_ended_snapshot(lab)).can_restore_into(OLD.version)


async def test_rejection_cancels_running_snapshot(lab: SimulationLab, task: Task) -> None:
    await start_snapshot(lab)
    await lab.service.reject(task.id)
    await lab.run_tasks()
    await assert_canary_reverted(lab, task)
    assert await fetch_snapshots(lab) == []


async def test_abort_after_approval_leaves_running_snapshot_marked(lab: SimulationLab, task: Task) -> None:
    await start_snapshot(lab)
    await abort_and_keep_canary(lab, task)
    assert (await fetch_ended_snapshot(lab)).required_version == "3.4.0"


async def test_abort_keeps_ended_snapshot_usable(lab: SimulationLab, task: Task) -> None:
    await start_snapshot(lab)
    await lab.clock.sleep(SNAPSHOT_S)
    await lab.service.abort(task.id)
    await lab.run_tasks()
    assert (await fetch_ended_snapshot(lab)).can_restore_into(OLD.version)


@pytest.mark.parametrize("when", ["before", "after"])
@pytest.mark.parametrize("call", ["add_repository", "take_snapshot"])
async def test_next_process_finishes_request_after_crash(lab: SimulationLab, task: Task, when: str, call: str) -> None:
    def crash(*point: str) -> None:
        if point[:2] == (when, call):
            raise Crash

    lab.fault = crash
    with pytest.raises(Crash):
        await start_snapshot(lab)
    lab.fault = lambda *_point: None
    await lab.service.approve(task.id)
    await lab.finish_upgrade(task)
    assert (await fetch_ended_snapshot(lab)).can_restore_into(OLD.version)


async def test_snapshot_that_starts_after_its_request_was_given_up_is_marked(lab: SimulationLab, task: Task) -> None:
    def time_out(when: str, call: str, _where: str) -> None:
        if (when, call) == ("before", "take_snapshot"):
            raise UnknownOutcomeError("timed out")

    lab.fault = time_out
    async with hold_lease_in_runner(lab):
        with pytest.raises(EngineError, match=r"timed out|may still"):
            await start_snapshot(lab)
        await lab.clock.sleep(SNAPSHOT_S)
        lab.world.advance()
        snapshots.start_snapshot(lab.world, "last", "*")
        assert (await fetch_ended_snapshot(lab)).required_version == "3.4.0"
        assert (await lab.reload_task(task)).waits.kind is WaitKind.APPROVAL


async def test_failed_read_after_start_does_not_lose_snapshot(lab: SimulationLab, task: Task) -> None:
    def fail_once(*_point: str) -> None:
        if lab.world.snapshots:
            lab.interceptor.read_fault = lambda *_point: None
            raise EngineError("connection reset")

    lab.interceptor.read_fault = fail_once
    with suppress(EngineError):
        await start_snapshot(lab)
    await lab.service.approve(task.id)
    await lab.finish_upgrade(task)
    assert (await fetch_ended_snapshot(lab)).can_restore_into(OLD.version)


@pytest.mark.usefixtures("task")
async def test_scheduled_snapshot_still_waits(lab: SimulationLab) -> None:
    await lab.service.snapshots.configure(lab.cluster, SnapshotSettings(automatic=True))
    await lab.clock.sleep(86_400)
    await lab.service.snapshots.take_due_snapshots()
    assert await fetch_snapshots(lab) == []


@pytest.mark.usefixtures("task")
async def test_summary_offers_snapshot(lab: SimulationLab) -> None:
    summary = await summarize(lab)
    (offer,) = (action for action in summary.actions if action.kind is ActionKind.TAKE_SNAPSHOT)
    assert offer.command == "shardlift snapshot create lab-1"
    assert f"`{offer.command}`" in summary.detail


async def test_cached_summary_notices_new_master(lab: SimulationLab, task: Task) -> None:
    assert advises_snapshot(await summarize(lab))
    elect(lab, task.total[0])
    await lab.clock.sleep(2)
    assert not advises_snapshot(await summarize(lab))


@pytest.mark.usefixtures("task")
async def test_cached_summary_notices_new_snapshot(lab: SimulationLab) -> None:
    assert (await summarize(lab)).actions[0].confirmation
    await lab.service.snapshots.create(lab.cluster, "last", indices="index-0")
    await lab.clock.sleep(10)
    await fetch_snapshots(lab)
    assert "The others are in last" in (await summarize(lab)).detail


@pytest.mark.parametrize("obstacle", ["master", "shard", "running"])
async def test_summary_gives_reason_instead_of_refused_command(
    lab: SimulationLab, task: Task, obstacle: str, wording
) -> None:
    if obstacle == "master":
        elect(lab, task.total[0])
    elif obstacle == "shard":
        give_canary_a_shard(lab)
    else:
        await start_snapshot(lab, "first")
    summary = await summarize(lab)
    assert not advises_snapshot(summary)
    assert summary.actions[0].confirmation == wording
    with pytest.raises(BusyError):
        await start_snapshot(lab)


@pytest.mark.parametrize(
    "change",
    [
        {"state": SnapshotState.PARTIAL},
        {"unsafe": True},
        {"foreign": True},
        {"verification": VerificationStatus.FAILED},
        {"required_version": "3.4.0"},
        {"version": "3.4.0"},
    ],
    ids=lambda change: next(iter(change)),
)
def test_each_flaw_disqualifies_snapshot(change: dict[str, object]) -> None:
    snapshot = ObservedSnapshot("last", SnapshotState.SUCCESS, (), None, None, 0, 0, "7.10.2")
    assert snapshot.can_restore_into(OLD.version)
    assert not replace(snapshot, **change).can_restore_into(OLD.version)


@pytest.mark.lab(drain_timeout_s=20, safety_timeout_s=20)
async def test_approval_does_not_wait_for_snapshot_without_limit(lab: SimulationLab, task: Task) -> None:
    lab.world.indices["large"].copy_bytes *= 2
    await start_snapshot(lab)
    await lab.service.approve(task.id)
    await lab.crash_at_event("journaled", task.total[0], SubStep.CLUSTER_REJOIN)
    assert lab.world.snapshots["last"].state is SnapshotState.RUNNING
