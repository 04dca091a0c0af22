"""Tests for rejecting a canary, which reverts to its old version and rejoins the cluster empty.

Until then, it receives no shards and no client traffic.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Collection
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from shardlift.errors import DriverError, RefusedError
from shardlift.execution.executor import StepEvent
from shardlift.model import (
    EXCLUDE_NAME,
    EngineKind,
    Image,
    Policy,
    Strategy,
    SubStep,
    Task,
    TaskStatus,
    UpgradePathStatus,
    WaitAction,
    WaitKind,
)
from shardlift.model.requests import PolicyChange, RestartRequest, UpgradeKind, UpgradeRequest
from shardlift.simulator import membership
from shardlift.simulator.builder import make_sim_image
from shardlift.simulator.driver import SimDriver
from shardlift.simulator.entities import IndexSpec
from shardlift.store.controls import Approval, ControlStore, OutdatedControlError
from shardlift.store.rejection import request_rejection
from tests.support.clusters.worlds import NEW, OLD, SimulationLab, open_lab, trigger_once
from tests.support.tasks.canaries import (
    CANARY,
    HOOK,
    assert_canary_reverted,
    is_canary_excluded,
    run_until_approval_needed,
    start_canary_upgrade,
)
from tests.support.tasks.manual_upgrades import ManualOperator, wait_for_rejoin_prompt, wait_for_stop_prompt
from tests.support.tasks.stored_policy import set_policy

VIRTUAL_TIME = True


@pytest.mark.slow
async def test_rejected_canary_steps_down_as_master_and_rejoins_empty(lab: SimulationLab, wording) -> None:
    task = await lab.submit_upgrade(Strategy.DRAIN, policy=CANARY)
    canary = lab.world.nodes[task.total[0]]
    lab.world.set_write_interval(5)
    async with lab.run_tasks_in_background() as driving:
        waiting = await lab.wait_until_blocked(task, WaitKind.APPROVAL)
        assert WaitAction.REJECT in waiting.waits.actions
        assert f"task reject {task.id}" in waiting.blocked_by
        lab.world.elected, old_node_id = canary.name, canary.node_id
        membership.reconfigure_voters(lab.world)
        lab.world.create_index(IndexSpec("meanwhile", 2, 1))
        rejected = await lab.service.reject(task.id)
        assert (rejected.rejected, rejected.waits) == (True, None)
        await driving
    rejection = await assert_canary_reverted(lab, task)
    assert rejection.steps[SubStep.MASTER_HANDOVER].desc == wording
    assert (canary.node_id != old_node_id, canary.node_id in lab.world.voters) == (True, True)
    assert (bool(lab.world.get_allocated_copies(canary.name)), lab.world.failed_writes) == (True, 0)
    for repeated in (task, rejection):
        await lab.service.reject(repeated.id)
    assert (await lab.service.list_tasks(lab.cluster.id)).total == 2
    with pytest.raises(RefusedError) as raised:
        await lab.service.retry(task.id)
    assert raised.value.message == wording
    assert (await lab.submit_upgrade()).total == task.total, "a new upgrade starts with the same node"


async def test_canary_stays_isolated_across_crashes_during_rejection(lab: SimulationLab) -> None:
    await lab.service.set_hook(lab.cluster.id, HOOK)
    task = await start_canary_upgrade(lab)
    canary, before = lab.world.nodes[task.total[0]], len(lab.world.effects)
    await lab.service.reject(task.id)  # no process is running the task now
    await lab.crash_at_event("begun", canary.name, 0)
    drive = lab.run_tasks

    async def check_isolation_and_run(observer: Callable[[StepEvent], None]) -> Task:
        if canary.version == NEW.version:
            assert (is_canary_excluded(lab, canary.name), lab.world.without_clients) == (True, {canary.name})
        return await drive(observer)

    lab.run_tasks = check_isolation_and_run
    visited, _ = await lab.crash_at_every_step(task.rejection_id)
    assert {StepEvent("acted", canary.name, step) for step in SubStep} <= visited
    await drive()
    await assert_canary_reverted(lab, task)
    assert set(Counter(lab.world.effects[before:]).values()) == {1}, "no work on the host was done twice"


@pytest.mark.slow
async def test_only_one_of_concurrent_approve_and_reject_succeeds(lab: SimulationLab) -> None:
    task = await start_canary_upgrade(lab)
    requests = lab.service.reject(task.id), lab.service.approve(task.id)
    results = await asyncio.gather(*requests, return_exceptions=True)
    now = await lab.reload_task(task)
    assert [isinstance(end, RefusedError) for end in results] == [not now.rejected, not now.approved]
    assert now.rejected != now.approved
    assert await request_rejection(lab.service.store.database, task.id) is now.rejected


@pytest.mark.slow
async def test_rejecting_canary_resumes_paused_task_and_blocks_later_approval(lab: SimulationLab, wording) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE, policy=CANARY)
    async with lab.run_tasks_in_background() as driving:
        await lab.wait_until_blocked(task, WaitKind.APPROVAL)
        await lab.service.pause(task.id)
        await driving
    await lab.service.reject(task.id)
    for late in (lab.service.approve(task.id), lab.service.set_policy(task.id, PolicyChange(canary=False))):
        with pytest.raises(RefusedError) as raised:
            await late
        assert raised.value.message == wording
    controls = ControlStore(lab.service.store.database)  # for requests that read the task before the rejection
    with pytest.raises(OutdatedControlError):
        await controls.approve(Approval(task.id), lab.clock.now())
    await controls.pause(task.id)
    resumed = await lab.reload_task(task)
    assert (resumed.approved, resumed.paused) == (False, False)
    await lab.run_tasks()
    await assert_canary_reverted(lab, task)


@pytest.mark.slow
async def test_abort_does_not_cancel_pending_rejection(lab: SimulationLab) -> None:
    task = await start_canary_upgrade(lab)
    await lab.service.reject(task.id)
    await lab.service.abort(task.id)
    await lab.run_tasks()
    await assert_canary_reverted(lab, task)


@pytest.mark.slow
async def test_reject_reports_each_unmet_precondition(
    lab: SimulationLab, monkeypatch: pytest.MonkeyPatch, wording
) -> None:
    async def assert_reject_fails(case: str, *values: str) -> None:
        with pytest.raises(RefusedError) as error:
            await lab.service.reject(task.id)
        assert all(value in error.value.message for value in values)
        assert error.value.message == wording(name=case)
        assert (bool(error.value.remedy), (await lab.reload_task(task)).rejected) == (True, False)

    async def raise_image_unavailable(_image: Image) -> None:
        raise DriverError("no source has it", remedy="add one")

    for policy, case in ((Policy(), "no-canary"), (CANARY, "not-an-upgrade")):
        task = await lab.service.start_move(RestartRequest(lab.cluster.id, "role", "all", policy=policy))
        await assert_reject_fails(case)
        await lab.service.abort(task.id)
        await lab.run_tasks()
    task = await lab.submit_upgrade(Strategy.IN_PLACE, policy=CANARY)
    await assert_reject_fails("too-early")
    await run_until_approval_needed(lab, task)
    canary, other = (lab.world.nodes[name] for name in task.total[:2])
    with monkeypatch.context() as patch:
        patch.setattr(lab.service.backend.get_cluster_driver(lab.cluster), "prepare_image", raise_image_unavailable)
        await assert_reject_fails("image-unavailable", OLD.reference, "no source has it")
    other.version = NEW.version
    await assert_reject_fails("other-node-upgraded", "3.4.0", other.name)
    other.version = OLD.version
    lab.world.kill_node(other.name)
    await lab.clock.sleep(10)
    await assert_reject_fails("master-missing", other.name)
    lab.world.start(other)
    await lab.clock.sleep(120)
    lab.world.put_cluster_setting("persistent", EXCLUDE_NAME, None)
    lab.world.create_index(IndexSpec("everywhere", 1, 2))
    await lab.clock.sleep(60)
    await assert_reject_fails("holds-shard", canary.name, "everywhere[0]")
    await lab.service.approve(task.id)
    await assert_reject_fails("approved")


@pytest.mark.slow
async def test_rejection_is_not_offered_for_partially_upgraded_cluster(lab: SimulationLab) -> None:
    *old, new = lab.cluster.nodes
    upgraded = lab.world.nodes[new.name]
    upgraded.version, upgraded.image_id = NEW.version, NEW.id
    await lab.service.store.replace_cluster(replace(lab.cluster, nodes=(*old, replace(new, image_id=NEW.id))))
    task = await start_canary_upgrade(lab)
    assert task.waits.actions == (WaitAction.APPROVE,)
    with pytest.raises(RefusedError):
        await lab.service.reject(task.id)


@pytest.mark.slow
@pytest.mark.parametrize("change", ["a node is upgraded by hand", "the canary gets a shard"])
async def test_reject_action_is_withdrawn_when_cluster_changes(lab: SimulationLab, change: str) -> None:
    task = await start_canary_upgrade(lab)
    assert WaitAction.REJECT in task.waits.actions
    if change == "a node is upgraded by hand":
        lab.world.nodes[task.total[1]].version = NEW.version
    else:
        lab.world.put_cluster_setting("persistent", EXCLUDE_NAME, None)
        lab.world.create_index(IndexSpec("everywhere", 1, 2))
        lab.world.put_index_setting("everywhere", "index.routing.allocation.require._name", task.total[0])
        await lab.clock.sleep(600)
    async with lab.run_tasks_in_background():
        await lab.clock.sleep(60)
        assert (await lab.reload_task(task)).waits.actions == (WaitAction.APPROVE,)


@pytest.mark.slow
async def test_canary_is_not_emptied_if_it_may_hold_closed_index(lab: SimulationLab, wording) -> None:
    """An index that was closed before Elasticsearch 7.2 is missing from the routing table, and is never evacuated."""
    task = await start_canary_upgrade(lab)
    lab.world.indices["shut"] = replace(lab.world.indices["index-0"], name="shut", closed=True)
    with pytest.raises(RefusedError) as refused:
        await lab.service.reject(task.id)
    assert refused.value.message == wording
    assert "POST shut/_open" in refused.value.remedy
    del lab.world.indices["shut"]
    lab.world.indices["index-0"].closed = True  # newer releases keep a closed index in the routing table
    await lab.service.reject(task.id)


@pytest.mark.slow
async def test_rejection_waits_while_master_eligible_node_is_down(lab: SimulationLab, wording) -> None:
    task = await start_canary_upgrade(lab)
    canary, other = (lab.world.nodes[name] for name in task.total[:2])
    await lab.service.reject(task.id)
    rejection = await lab.crash_at_event("begun", canary.name, SubStep.NODE_SHUTDOWN)
    lab.world.kill_node(other.name)
    await lab.clock.sleep(1)  # the master removes it
    async with lab.run_tasks_in_background() as driving:
        waiting = await lab.wait_until_blocked(rejection, WaitKind.OTHER, where=lambda wait: other.name in wait.reason)
        assert waiting.waits.reason == wording
        lab.world.put_cluster_setting("persistent", EXCLUDE_NAME, "")
        await lab.clock.sleep(3)
        assert lab.world.persistent[EXCLUDE_NAME] == canary.name
        await lab.clock.sleep(30)
        assert (canary.up, canary.version, is_canary_excluded(lab, canary.name)) == (True, NEW.version, True)
        lab.world.start(other)
        await driving
    await assert_canary_reverted(lab, task)


@pytest.mark.slow
@pytest.mark.parametrize("then", ["retry", "abort"])
async def test_canary_stays_excluded_after_failed_or_aborted_rejection(lab: SimulationLab, then: str, wording) -> None:
    await lab.service.set_hook(lab.cluster.id, HOOK)
    task = await start_canary_upgrade(lab)
    canary = task.total[0]
    await lab.service.reject(task.id)
    failed = await lab.run_tasks(
        trigger_once(StepEvent("begun", canary, SubStep.CONFIGURATION_BACKUP), DriverError("a disk is full"))
    )
    assert failed.status is TaskStatus.FAILED
    assert failed.fail_message == wording
    await lab.clock.sleep(600)
    assert (lab.world.persistent, lab.world.without_clients) == ({EXCLUDE_NAME: canary}, {canary})
    assert (is_canary_excluded(lab, canary), await lab.service.leases.list_claimable()) == (True, ())
    await getattr(lab.service, then)(failed.id)
    await lab.run_tasks()
    if then == "abort":
        assert (is_canary_excluded(lab, canary), lab.world.without_clients) == (True, {canary})
        await lab.service.reject(task.id)
        await lab.run_tasks()
    await assert_canary_reverted(lab, task)


@pytest.mark.slow
@pytest.mark.lab(clients=1)
async def test_rejected_non_data_node_also_rejoins_empty(lab: SimulationLab) -> None:
    """Even a node without shards stores metadata in its data path, which the old version refuses to load."""
    task = await start_canary_upgrade(lab)
    assert not lab.world.nodes[task.total[0]].is_data_node
    await lab.service.reject(task.id)
    await lab.run_tasks()
    await assert_canary_reverted(lab, task)


@pytest.mark.slow
async def test_crashed_canary_can_be_rejected(lab: SimulationLab) -> None:
    task = await start_canary_upgrade(lab)
    lab.world.kill_node(task.total[0])
    await lab.clock.sleep(10)
    await lab.service.reject(task.id)
    await lab.run_tasks()
    await assert_canary_reverted(lab, task)


@pytest.mark.slow
async def test_rejection_reverts_opensearch_to_elasticsearch(fast_home: Path) -> None:
    old, new = make_sim_image("7.10.2", EngineKind.ELASTICSEARCH), make_sim_image("1.3.20")
    async with open_lab(fast_home, images=(old, new), runs=old) as lab:
        task = await lab.service.upgrade(UpgradeRequest(lab.cluster.id, new.id, policy=CANARY))
        await lab.service.reject((await run_until_approval_needed(lab, task)).id)
        await lab.run_tasks()
        await assert_canary_reverted(lab, task, old)


@pytest.mark.slow
async def test_manual_rejection_shows_instructions_and_waits_for_old_version(lab: SimulationLab, wording) -> None:
    task, operator = await lab.submit_upgrade(policy=Policy(canary=True, by_hand=True)), ManualOperator(lab)
    canary = task.total[0]
    async with lab.run_tasks_in_background() as driving:
        upgrade = await wait_for_stop_prompt(lab, task, canary)
        assert upgrade.waits.evidence["todo"] == wording, "the operator must back up the configuration first"
        await operator.upgrade(canary)
        await lab.wait_until_blocked(task, WaitKind.APPROVAL)
        await lab.service.reject(task.id)
        while (await lab.reload_task(task)).status is TaskStatus.RUNNING:
            await lab.clock.sleep(1)
        rejection = await wait_for_stop_prompt(lab, await lab.service.load_task(task.rejection_id), canary)
        assert "opensearch:2.19.4" in rejection.waits.evidence["todo"]
        assert rejection.waits.evidence["todo"] == wording
        await operator.stop(canary)
        await lab.clock.sleep(20)
        await operator.start(canary)
        await wait_for_rejoin_prompt(lab, rejection, canary, came_back_as="opensearch:3.4.0")
        assert is_canary_excluded(lab, canary)
        await operator.stop(canary)
        await operator.hosts.switch_image(operator.get_node(canary), OLD, task_id="by hand", fresh_data=True)
        await operator.start(canary)
        await driving
    await assert_canary_reverted(lab, task)


@pytest.mark.slow
async def test_rejection_runs_host_command_actions_in_order(lab: SimulationLab, tmp_path: Path) -> None:
    """The host command only logs its actions, and the test applies them to the simulated host."""
    task, operator, calls = await start_canary_upgrade(lab), ManualOperator(lab), tmp_path / "calls"
    program = ("/bin/sh", "-c", f'echo "$SHARDLIFT_ACTION $SHARDLIFT_VERSION" >>{calls}')
    database, canary, seen = lab.service.store.database, task.total[0], 0
    await set_policy(database, task.id, lambda policy: replace(policy, host_command=program), approved=False)
    await lab.service.reject(task.id)
    work = {
        "fetch": partial(lab.clock.sleep, 0),
        "stop": partial(operator.stop, canary),
        "reject": partial(
            operator.hosts.switch_image, operator.get_node(canary), OLD, task_id="program", fresh_data=True
        ),
        "start": partial(operator.start, canary),
    }
    async with lab.run_tasks_in_background() as driving:
        while not driving.done():
            lines = calls.read_text().splitlines() if calls.exists() else []
            for line in lines[seen:]:
                await work[line.split()[0]]()
            seen = len(lines)
            await lab.clock.sleep(1)
    assert lines == [f"{action} 2.19.4" for action in work]
    await assert_canary_reverted(lab, task)


@pytest.mark.slow
async def test_rejecting_canary_aborts_upgrade_path(lab: SimulationLab) -> None:
    paths = lab.service.upgrade_paths
    await lab.service.upgrades.start(
        UpgradeRequest(lab.cluster.id, NEW.id, Strategy.IN_PLACE, policy=CANARY), kind=UpgradeKind.PATH
    )
    task = await run_until_approval_needed(lab, (await lab.service.list_tasks(lab.cluster.id)).items[0])
    await lab.service.reject(task.id)
    await lab.advance_jobs()
    await assert_canary_reverted(lab, task)
    assert (await paths.load_latest(lab.cluster)).status is UpgradePathStatus.ABORTED


class CleanupRecordingDriver(SimDriver):
    """A simulated driver that records cleanup calls, as if tasks left files on its hosts like they do over SSH."""

    inspects = True
    tidied: tuple[str, ...] = ()

    async def clean_up(self, *, task_id: str, hosts: Collection[str] = ()) -> None:
        self.tidied += (task_id, *hosts)


@pytest.mark.slow
async def test_node_backup_is_kept_until_failed_canary_rejection_is_retried(lab: SimulationLab) -> None:
    hosts = CleanupRecordingDriver(lab.world)
    lab.service.backend._driver = hosts
    task = await start_canary_upgrade(lab)
    await lab.service.reject(task.id)
    failed = await lab.run_tasks(
        trigger_once(StepEvent("begun", task.total[0], SubStep.NODE_REPLACEMENT), DriverError("dpkg fails"))
    )
    assert (failed.status, hosts.tidied, await lab.service.leases.list_claimable()) == (TaskStatus.FAILED, (), ())
    await lab.service.retry(failed.id)
    await lab.run_tasks()
    await assert_canary_reverted(lab, task)
    assert hosts.tidied == (task.id, failed.id)


@pytest.mark.slow
async def test_rejection_fails_if_other_node_stays_down_and_can_be_retried(lab: SimulationLab) -> None:
    task = await start_canary_upgrade(lab)
    canary, other = (lab.world.nodes[name] for name in task.total[:2])
    await lab.service.reject(task.id)
    await lab.crash_at_event("begun", canary.name, SubStep.NODE_SHUTDOWN)
    lab.world.kill_node(other.name)
    async with asyncio.timeout(3000):
        failed = await lab.run_tasks()
    assert other.name in str(failed.fail_message)
    assert is_canary_excluded(lab, canary.name)
    lab.world.start(other)
    await lab.clock.sleep(120)
    await lab.service.retry(failed.id)
    await lab.run_tasks()
    await assert_canary_reverted(lab, task)
