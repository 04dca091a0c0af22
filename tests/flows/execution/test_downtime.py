"""Tests for full-cluster restarts, with and without an upgrade, including node failures."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from shardlift.errors import DriverError, RefusedError
from shardlift.execution.executor import StepEvent
from shardlift.model import (
    Policy,
    StepStatus,
    SubStep,
    TaskKind,
    TaskStatus,
    WaitKind,
)
from shardlift.model.downtime import find_downtime_end, find_downtime_start, measure_downtime_s
from shardlift.model.requests import RestartRequest
from shardlift.model.task import WITHOUT_DATA
from shardlift.store.codec import decode_plan, encode_plan
from shardlift.summary import state_loader
from shardlift.summary.facts import describe_client_impact
from tests.support.clusters.worlds import NEW, SimulationLab, open_lab, trigger_once
from tests.support.tasks.full_restarts import (
    DATA,
    DOWNTIME,
    HOOK,
    MASTER,
    assert_original_state,
    list_nodes_with_rollback_data,
    submit_full_restart_upgrade,
)
from tests.support.tasks.manual_upgrades import ManualOperator, wait_for_stop_prompt
from tests.support.tasks.stored_policy import set_policy

VIRTUAL_TIME = True


@pytest.fixture
async def lab(fast_home: Path) -> AsyncIterator[SimulationLab]:
    async with open_lab(fast_home, nodes=2, data_only=1) as lab:
        await lab.service.set_hook(lab.cluster.id, HOOK)
        yield lab


@pytest.mark.slow
async def test_each_phase_completes_on_all_nodes_before_next_phase(lab: SimulationLab) -> None:
    task = await lab.finish_upgrade(await submit_full_restart_upgrade(lab))
    order = [effect for effect, _ in lab.world.effects if effect in {"keep release", "keep data", "switch", "start"}]
    assert order == ["keep release"] * 2 + ["keep data"] * 2 + ["switch"] * 2 + ["start"] * 2
    assert (lab.list_affected_nodes("stop"), lab.world.without_clients) == ([DATA, MASTER], set())
    rollback_data = (await lab.service.load_cluster(lab.cluster.id)).kept
    stop = task.get_node_steps(DATA)[SubStep.NODE_SHUTDOWN]
    assert (rollback_data.task_id, rollback_data.release, rollback_data.since) == (
        task.id,
        "opensearch:2.19.4",
        stop.begin,
    )
    assert (rollback_data.size_bytes > 0, list_nodes_with_rollback_data(lab)) == (True, {MASTER, DATA})
    assert not await lab.service.leases.list_claimable(), "rollback data does not need a runner"


async def test_single_node_is_upgraded_despite_unassigned_replicas(fast_home: Path) -> None:
    async with open_lab(fast_home, nodes=1, replicas=0) as lab:
        lab.world.put_index_setting("index-0", "index.number_of_replicas", "1")
        task = await lab.finish_upgrade(await submit_full_restart_upgrade(lab))
        assert task.steps[SubStep.CLUSTER_REJOIN].evidence["status"] == "yellow"


async def test_upgrade_relying_on_snapshot_warns_that_rollback_is_unavailable(lab: SimulationLab) -> None:
    await lab.service.snapshots.create(lab.cluster, "before")
    await lab.clock.sleep(600)
    lab.world.nodes[DATA].keep_problem = "a file system is mounted at /data/nodes"
    (warning,) = (await submit_full_restart_upgrade(lab)).warnings
    assert "mounted at /data/nodes" in warning


async def test_full_restart_plan_survives_serialization(lab: SimulationLab) -> None:
    plan = (await submit_full_restart_upgrade(lab)).plan
    assert decode_plan(encode_plan(plan)) == plan


async def test_full_restart_does_not_stop_nodes_again_after_crash(lab: SimulationLab) -> None:
    task = await lab.service.start_move(RestartRequest(lab.cluster.id, policy=DOWNTIME))
    await lab.crash_at_event("journaled", MASTER, SubStep.NODE_START)
    await lab.run_tasks()
    await lab.assert_success(task.id)
    assert lab.list_affected_nodes("stop") == [DATA, MASTER]
    await assert_original_state(lab)


@pytest.mark.slow
async def test_nodes_restart_on_old_version_if_disk_is_full_and_retry_succeeds(lab: SimulationLab, wording) -> None:
    task = await submit_full_restart_upgrade(lab)
    failed = await lab.run_tasks(
        trigger_once(StepEvent("begun", MASTER, SubStep.NODE_SHUTDOWN), lambda: lab.world.fill_disk(MASTER))
    )
    assert failed.status is TaskStatus.FAILED
    assert "No space left on device" in failed.fail_message
    assert failed.fail_message == wording
    await assert_original_state(lab)
    lab.world.repair()
    await lab.service.retry(task.id)
    await lab.run_tasks()
    await lab.assert_success(task.id)
    assert list_nodes_with_rollback_data(lab) == {MASTER, DATA}


@pytest.mark.slow
@pytest.mark.parametrize("retried", [False, True])
async def test_no_node_is_stopped_if_one_died_after_safety_check(lab: SimulationLab, retried: bool) -> None:
    task = await submit_full_restart_upgrade(lab)
    if retried:
        await lab.run_tasks(
            trigger_once(StepEvent("begun", MASTER, SubStep.NODE_SHUTDOWN), DriverError("its disk is full"))
        )
        lab.world.kill_node(DATA)
        await lab.service.retry(task.id)
    stops = lab.list_affected_nodes("stop")
    dies = trigger_once(
        StepEvent("acted", MASTER, SubStep.CONFIGURATION_BACKUP), lambda: retried or lab.world.kill_node(DATA)
    )
    assert (await lab.run_tasks(dies)).status is TaskStatus.FAILED
    assert lab.list_affected_nodes("stop") == stops


@pytest.mark.slow
@pytest.mark.parametrize("how", ["the installation fails", "the master does not start"])
async def test_rollback_is_automatic_if_no_writes_can_be_lost(lab: SimulationLab, how: str) -> None:
    task = await submit_full_restart_upgrade(lab)
    if how == "the installation fails":
        rollback = await lab.run_tasks(
            trigger_once(StepEvent("begun", MASTER, SubStep.NODE_REPLACEMENT), DriverError("dpkg failed"))
        )
    else:
        lab.world.nodes[MASTER].fails_with = NEW.id
        rollback = await lab.run_tasks()
    assert (rollback.kind, rollback.status, rollback.plan.automatic) == (
        TaskKind.ROLLING_BACK,
        TaskStatus.SUCCESS,
        True,
    )
    upgrade = await lab.reload_task(task)
    assert upgrade.status is TaskStatus.FAILED
    assert (
        measure_downtime_s(rollback, upgrade)
        == (find_downtime_end(rollback) - find_downtime_start(upgrade)).total_seconds()
    )
    assert lab.world.undone_writes == 0
    await assert_original_state(lab)
    with pytest.raises(RefusedError):
        await lab.service.retry(task.id)


@pytest.mark.slow
async def test_failed_installation_without_changes_only_restarts_node(fast_home: Path) -> None:
    async with open_lab(fast_home, nodes=1, replicas=0) as lab:
        task = await submit_full_restart_upgrade(lab)
        failed = await lab.run_tasks(
            trigger_once(StepEvent("begun", MASTER, SubStep.NODE_REPLACEMENT), DriverError("dpkg is locked"))
        )
        assert (failed.id, failed.status) == (task.id, TaskStatus.FAILED)
        await assert_original_state(lab)
        lab.world.write()
        lab.world.nodes[MASTER].fails_with = NEW.id
        await lab.service.retry(task.id)
        assert (await lab.run_tasks()).plan.automatic, "the retry has new rollback data"
        assert lab.world.undone_writes == 0
        await assert_original_state(lab)


@pytest.mark.slow
async def test_no_automatic_rollback_after_new_version_elects_master(lab: SimulationLab) -> None:
    lab.world.nodes[DATA].fails_with = NEW.id
    task = await submit_full_restart_upgrade(lab)
    failed = await lab.run_tasks()
    assert "`shardlift task rollback lab-1`" in failed.fail_message
    assert (lab.get_versions(), list_nodes_with_rollback_data(lab), lab.world.nodes[MASTER].is_active_member) == (
        {"3.4.0"},
        {MASTER, DATA},
        True,
    )
    lab.world.repair()
    await lab.service.retry(task.id)
    await lab.run_tasks()
    await lab.assert_success(task.id)


@pytest.mark.slow
async def test_abort_cancels_upgrade_only_before_nodes_stop(lab: SimulationLab) -> None:
    task = await submit_full_restart_upgrade(lab)
    await lab.crash_at_event("journaled", MASTER, SubStep.ALLOCATION_HOLD)
    await lab.service.abort(task.id)
    assert ((await lab.run_tasks()).status, lab.list_affected_nodes("stop")) == (TaskStatus.FAILED, [])
    await assert_original_state(lab)
    task = await submit_full_restart_upgrade(lab)
    await lab.crash_at_event("journaled", DATA, SubStep.NODE_SHUTDOWN)
    await lab.service.abort(task.id)
    await lab.run_tasks()
    await lab.assert_success(task.id)


@pytest.mark.slow
async def test_rollback_data_is_saved_again_after_manual_node_start(lab: SimulationLab) -> None:
    task = await submit_full_restart_upgrade(lab)
    await lab.crash_at_event("journaled", MASTER, SubStep.NODE_SHUTDOWN)
    for name in task.total:
        await ManualOperator(lab).start(name)
    await lab.clock.sleep(120)
    lab.world.write()
    lab.world.nodes[MASTER].fails_with = NEW.id
    assert (await lab.run_tasks()).plan.automatic
    assert lab.world.undone_writes == 0
    await assert_original_state(lab)


@pytest.mark.slow
async def test_manual_upgrade_with_full_cluster_restart(lab: SimulationLab) -> None:
    await lab.service.snapshots.create(lab.cluster, "before")
    await lab.clock.sleep(600)
    task, operator = await submit_full_restart_upgrade(lab, Policy(downtime=True, by_hand=True)), ManualOperator(lab)
    async with lab.run_tasks_in_background() as driving:
        for name in (DATA, MASTER):
            await wait_for_stop_prompt(lab, task, name)
            await operator.stop(name)
        await lab.clock.sleep(320)  # longer than any timeout
        for name in (MASTER, DATA):
            await operator.upgrade(name)
        await driving
    await lab.assert_upgraded(task.id)
    assert ((await lab.service.load_cluster(lab.cluster.id)).kept, list_nodes_with_rollback_data(lab)) == (None, set())


@pytest.mark.slow
async def test_host_command_stops_all_nodes_before_starting_any(lab: SimulationLab, tmp_path: Path) -> None:
    """The host command only logs its actions, and the test applies them to the simulated hosts."""
    task = await lab.service.start_move(RestartRequest(lab.cluster.id, policy=Policy(downtime=True, by_hand=True)))
    calls, operator, lines = tmp_path / "calls", ManualOperator(lab), []
    program = Policy(
        downtime=True, host_command=("/bin/sh", "-c", f'echo "$SHARDLIFT_ACTION $SHARDLIFT_NODE" >>{calls}')
    )
    await set_policy(lab.service.store.database, task.id, lambda _policy: program, approved=False)
    calls.touch()
    async with lab.run_tasks_in_background() as driving:
        while not driving.done():
            for line in calls.read_text().splitlines()[len(lines) :]:
                action, name = line.split()
                await getattr(operator, action)(name)
                lines.append(line)
            await lab.clock.sleep(1)
    await lab.assert_success(task.id)
    assert (lines[:2], sorted(lines[2:])) == ([f"stop {DATA}", f"stop {MASTER}"], [f"start {MASTER}", f"start {DATA}"])


@pytest.mark.slow
async def test_node_started_without_its_data_is_reported_immediately(lab: SimulationLab, wording) -> None:
    await lab.service.snapshots.create(lab.cluster, "before")
    await lab.clock.sleep(600)
    task, operator = await submit_full_restart_upgrade(lab, Policy(downtime=True, by_hand=True)), ManualOperator(lab)
    async with lab.run_tasks_in_background():
        for name in (DATA, MASTER):
            await wait_for_stop_prompt(lab, task, name)
            await operator.stop(name)
        lab.world.nodes[DATA].stray = True
        await operator.upgrade(DATA)
        await lab.wait_until_blocked(task, WaitKind.HOST, where=lambda wait: WITHOUT_DATA in wait.evidence)
        state = await state_loader.load_cluster_state(lab.service, await lab.service.load_cluster(lab.cluster.id))
        assert describe_client_impact(state).why == wording


@pytest.mark.slow
async def test_rejoin_step_fails_early_if_node_starts_without_its_data(lab: SimulationLab, wording) -> None:
    task = await submit_full_restart_upgrade(lab)
    lab.world.nodes[DATA].stray = True
    await lab.run_tasks()
    row = next(row for row in (await lab.reload_task(task)).steps if row.status is StepStatus.FAILED)
    assert (row.node, row.order) == (DATA, SubStep.CLUSTER_REJOIN)
    assert row.evidence["error"] == wording
