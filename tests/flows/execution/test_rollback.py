"""Tests for rolling back and finalizing an upgrade that has rollback data."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from shardlift.access.permissions import AccessLevel, use_access_level
from shardlift.errors import BusyError, DriverError, EngineError, NotPermittedError, RefusedError
from shardlift.execution.executor import StepEvent
from shardlift.model import SubStep, Task, TaskStatus
from shardlift.model.requests import RestartRequest
from shardlift.simulator.entities import MIB, IndexSpec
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
from tests.support.tasks.manual_upgrades import ManualOperator

VIRTUAL_TIME = True


@pytest.fixture
async def lab(fast_home: Path) -> AsyncIterator[SimulationLab]:
    async with open_lab(fast_home, nodes=2, data_only=1) as lab:
        await lab.service.set_hook(lab.cluster.id, HOOK)
        yield lab


@pytest.fixture
async def upgrade(lab: SimulationLab) -> Task:
    return await lab.finish_upgrade(await submit_full_restart_upgrade(lab))


async def assert_rolled_back(lab: SimulationLab, rollback: Task) -> None:
    await lab.run_tasks()
    await lab.assert_success(rollback.id)
    await assert_original_state(lab)


@pytest.mark.slow
async def test_rollback_restores_saved_data_and_cannot_be_repeated(lab: SimulationLab, upgrade: Task, wording) -> None:
    lab.world.create_index(IndexSpec("later", 1, 1, MIB))
    lab.world.delete_index("index-0")
    restart = await lab.service.start_move(RestartRequest(lab.cluster.id, policy=DOWNTIME))
    with pytest.raises(BusyError):
        await lab.service.rollbacks.rollback(upgrade)
    await lab.run_tasks()
    await assert_rolled_back(lab, await lab.service.rollbacks.rollback(restart))
    assert (sorted(lab.world.indices), lab.world.undone_writes > 0) == (["index-0", "index-1"], True)
    with pytest.raises(RefusedError) as raised:
        await lab.service.rollbacks.rollback(upgrade)
    assert raised.value.message == wording


@pytest.mark.slow
async def test_repository_used_by_new_version_works_after_rollback(lab: SimulationLab, upgrade: Task) -> None:
    await lab.service.snapshots.create(lab.cluster, "after")
    await lab.clock.sleep(600)
    rollback = await lab.service.rollbacks.rollback(upgrade)
    await lab.crash_at_every_step(rollback.id)
    await assert_rolled_back(lab, rollback)
    assert not lab.world.repository_disabled


@pytest.mark.slow
async def test_rollback_reports_missing_permission_to_repair_repository(
    lab: SimulationLab, upgrade: Task, wording
) -> None:
    await lab.service.snapshots.create(lab.cluster, "after")
    await lab.clock.sleep(600)

    def deny_registration(when: str, what: str, _where: str) -> None:
        if (when, what) == ("before", "register_again"):
            raise EngineError("no permissions for [cluster:admin/repository/put]", status=403)

    lab.fault = deny_registration
    started = await lab.service.rollbacks.rollback(upgrade)
    await lab.run_tasks()
    rollback = await lab.service.store.load_task(started.id)
    assert rollback.status is TaskStatus.SUCCESS
    assert "cluster:admin/repository/put" in rollback.fail_message
    assert rollback.fail_message.replace(rollback.id[:8], "ID") == wording


@pytest.mark.slow
async def test_repository_registration_is_retried_after_429(lab: SimulationLab, upgrade: Task) -> None:
    await lab.service.snapshots.create(lab.cluster, "after")
    await lab.clock.sleep(600)
    rollback, errors = await lab.service.rollbacks.rollback(upgrade), [EngineError("too many requests", status=429)]

    def throttle_registration_once(when: str, what: str, _where: str) -> None:
        if (when, what) == ("before", "register_again") and errors:
            raise errors.pop()

    lab.fault = throttle_registration_once
    await assert_rolled_back(lab, rollback)
    assert (errors, lab.world.repository_disabled) == ([], False)


@pytest.mark.slow
async def test_unreachable_cluster_can_be_rolled_back(lab: SimulationLab, upgrade: Task, wording) -> None:
    for name in upgrade.total:
        lab.world.kill_node(name)
    with pytest.raises(RefusedError) as raised:
        await lab.service.rollbacks.finalize(upgrade)
    assert raised.value.message == wording
    await assert_rolled_back(lab, await lab.service.rollbacks.rollback(upgrade))


@pytest.mark.parametrize("trouble", ["damaged", "unreachable"])
async def test_rollback_is_rejected_unless_all_nodes_can_be_restored(
    lab: SimulationLab, upgrade: Task, trouble: str, wording
) -> None:
    lab.world.nodes[DATA].kept[upgrade.id].damaged = trouble == "damaged"
    lab.world.nodes[DATA].reachable = trouble != "unreachable"
    with pytest.raises(RefusedError) as raised:
        await lab.service.rollbacks.rollback(upgrade)
    assert DATA in raised.value.message
    assert raised.value.message == wording
    assert (await lab.service.list_tasks(lab.cluster.id)).total == 1


@pytest.mark.slow
async def test_no_node_starts_until_all_are_restored(lab: SimulationLab, upgrade: Task) -> None:
    rollback = await lab.service.rollbacks.rollback(upgrade)
    await lab.run_tasks(
        trigger_once(StepEvent("begun", DATA, SubStep.NODE_REPLACEMENT), DriverError("its disk is read-only"))
    )
    assert (await lab.reload_task(rollback)).status is TaskStatus.FAILED
    assert [node.pid for node in lab.world.nodes.values()] == [None, None]
    with use_access_level(AccessLevel.PROJECT), pytest.raises(NotPermittedError):
        await lab.service.retry(rollback.id)
    await ManualOperator(lab).start(MASTER)  # already restored, it now accepts writes that the other node lacks
    await lab.clock.sleep(120)
    lab.world.write()
    await lab.service.retry(rollback.id)
    await assert_rolled_back(lab, rollback)
    assert sorted(lab.list_affected_nodes("return")) == [MASTER, MASTER, DATA]


@pytest.mark.slow
async def test_failed_rollback_does_not_start_partially_restored_cluster(lab: SimulationLab, upgrade: Task) -> None:
    for step in (SubStep.NODE_REPLACEMENT, SubStep.NODE_SHUTDOWN):
        rollback = await lab.service.rollbacks.rollback(upgrade)
        await lab.run_tasks(trigger_once(StepEvent("begun", DATA, step), DriverError("its disk is read-only")))
        assert (await lab.reload_task(rollback)).status is TaskStatus.FAILED
        assert [node.pid for node in lab.world.nodes.values()] == [None, None]


@pytest.mark.slow
async def test_rollback_requires_administrator(lab: SimulationLab, upgrade: Task, wording) -> None:
    with use_access_level(AccessLevel.PROJECT), pytest.raises(NotPermittedError) as raised:
        await lab.service.rollbacks.rollback(upgrade)
    assert raised.value.message == wording


@pytest.mark.slow
async def test_automatic_rollback_fails_if_node_was_started_manually(lab: SimulationLab, wording) -> None:
    lab.world.nodes[MASTER].fails_with = NEW.id
    task = await submit_full_restart_upgrade(lab)
    await lab.crash_at_event("journaled", MASTER, SubStep.NODE_REPLACEMENT)
    await lab.crash_at_event("begun", DATA, SubStep.DATA_MIGRATION)
    lab.world.repair()
    for name in task.total:
        await ManualOperator(lab).start(name)
    await lab.clock.sleep(120)
    failed = await lab.run_tasks()
    assert failed.fail_message == wording
    assert (lab.get_versions(), lab.world.undone_writes) == ({"3.4.0"}, 0)
    await assert_rolled_back(lab, await lab.service.rollbacks.rollback(failed))


@pytest.mark.slow
async def test_finalize_cleans_up_unreachable_host_when_it_recovers(lab: SimulationLab, upgrade: Task, wording) -> None:
    lab.world.nodes[DATA].reachable = False
    (leftover,) = (await lab.service.rollbacks.finalize(upgrade)).host_errors
    assert (DATA in leftover, list_nodes_with_rollback_data(lab)) == (True, {DATA})
    with pytest.raises(RefusedError) as raised:
        await lab.service.rollbacks.rollback(upgrade)
    assert raised.value.message == wording
    lab.world.repair()
    await lab.run_tasks()
    assert (list_nodes_with_rollback_data(lab), lab.get_versions()) == (set(), {"3.4.0"})
    assert not await lab.service.leases.list_claimable()


@pytest.mark.slow
async def test_finalize_is_rejected_if_host_was_lost_during_upgrade(lab: SimulationLab, wording) -> None:
    task = await submit_full_restart_upgrade(lab)
    await lab.crash_at_event("begun", DATA, SubStep.CLUSTER_REJOIN)
    await lab.clock.sleep(120)
    lab.world.write()
    lab.world.kill_node(DATA)
    lab.world.nodes[DATA].reachable = False
    await lab.clock.sleep(1)  # the master removes it
    assert (await lab.run_tasks()).status is TaskStatus.FAILED
    await lab.service.abort(task.id)
    with pytest.raises(RefusedError) as refusal:
        await lab.service.rollbacks.finalize(task)
    assert DATA in refusal.value.message
    assert refusal.value.explanation == wording
    assert list_nodes_with_rollback_data(lab) == {MASTER, DATA}


@pytest.mark.slow
async def test_rolling_upgrade_saves_no_rollback_data(fast_home: Path, wording) -> None:
    async with open_lab(fast_home) as lab:
        task = await lab.submit_upgrade()
        await lab.crash_at_event("journaled", task.total[0], SubStep.NODE_REPLACEMENT)
        with pytest.raises(RefusedError) as raised:
            await lab.service.rollbacks.rollback(task)
        assert raised.value.message == wording
        assert list_nodes_with_rollback_data(lab) == set()
