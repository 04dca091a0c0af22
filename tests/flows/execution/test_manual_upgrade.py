"""Tests for manual upgrades, in which an operator does the work on the hosts. The tests act as the operator."""

import asyncio
from datetime import timedelta

import pytest

from shardlift.errors import SameNameError, UsageError
from shardlift.model import (
    ALLOCATION_ENABLE,
    Policy,
    StepStatus,
    Strategy,
    SubStep,
    TaskStatus,
    WaitAction,
    WaitKind,
)
from shardlift.model.task import WITHOUT_DATA
from shardlift.simulator.engine import SimEngine
from shardlift.store.journal import Journal
from shardlift.summary.phase import Absence, get_absent_nodes
from tests.support.clusters.worlds import NEW, SimulationLab
from tests.support.tasks.manual_upgrades import (
    MANUAL_POLICY,
    ManualOperator,
    wait_for_problem,
    wait_for_rejoin_prompt,
    wait_for_stop_command_exit,
    wait_for_stop_prompt,
)
from tests.support.tasks.stored_policy import set_policy

VIRTUAL_TIME = True


@pytest.mark.slow
async def test_operator_upgrades_all_nodes_manually(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.DRAIN, policy=MANUAL_POLICY)
    lab.world.set_write_interval(5)
    async with lab.run_tasks_in_background() as driving:
        await ManualOperator(lab).follow_instructions(task)
        await driving
    done = await lab.reload_task(task)
    assert (done.status, lab.get_versions(), lab.world.failed_writes) == (TaskStatus.SUCCESS, {"3.4.0"}, 0)
    assert not lab.world.persistent


@pytest.mark.slow
async def test_operator_mistakes_are_reported_immediately(lab: SimulationLab, wording) -> None:
    operator = ManualOperator(lab)
    task = await lab.submit_upgrade(Strategy.AUTO, policy=MANUAL_POLICY)
    first, second, _ = task.total
    async with lab.run_tasks_in_background():
        wait = (await wait_for_stop_prompt(lab, task, first)).waits
        assert wait.actions == (WaitAction.ABORT,)
        assert wait.reason == wording
        await operator.stop(second)
        assert (await wait_for_problem(lab, task, second)).reason == wording
        await operator.start(second)
        await wait_for_stop_prompt(lab, task, first)
        await operator.stop(first)
        await wait_for_rejoin_prompt(lab, task, first)
        await operator.stop(second)
        assert (await wait_for_problem(lab, task, second)).reason == wording
        await operator.start(second)
        await operator.start(first)
        rejoined = await wait_for_rejoin_prompt(lab, task, first, came_back_as="opensearch:2.19.4")
        assert rejoined.waits.reason == wording
        await operator.upgrade(first)
        await wait_for_stop_prompt(lab, task, second)


@pytest.mark.slow
async def test_node_that_formed_separate_cluster_is_detected(lab: SimulationLab, wording) -> None:
    task = await lab.submit_upgrade(Strategy.AUTO, policy=MANUAL_POLICY)
    first, second, _ = task.total
    async with lab.run_tasks_in_background():
        await wait_for_stop_prompt(lab, task, first)
        lab.world.nodes[first].stray = True
        await ManualOperator(lab).upgrade(first)
        stray = await wait_for_problem(lab, task, first)
        assert WITHOUT_DATA in stray.evidence
        assert stray.reason == wording
        await ManualOperator(lab).stop(first)
        lab.world.nodes[first].stray = False
        await ManualOperator(lab).start(first)
        await wait_for_stop_prompt(lab, task, second)


@pytest.mark.slow
async def test_task_waits_for_operator_to_fix_duplicate_node_name(
    lab: SimulationLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    task = await lab.submit_upgrade(Strategy.AUTO, policy=MANUAL_POLICY)
    first = task.total[0]

    async def raise_duplicate_name(_engine: SimEngine) -> None:
        raise SameNameError(first, ["10.0.0.1:9300", "10.0.0.2:9300"])

    async with lab.run_tasks_in_background():
        await wait_for_stop_prompt(lab, task, first)
        for down in (False, True):
            if down:
                await ManualOperator(lab).stop(first)
                await wait_for_rejoin_prompt(lab, task, first)
            with monkeypatch.context() as patched:
                patched.setattr(SimEngine, "fetch_members", raise_duplicate_name)
                assert first in (await wait_for_problem(lab, task, "10.0.0.2:9300")).reason
        await ManualOperator(lab).upgrade(first)
        await lab.wait_for_completed_nodes(task, 1)


async def test_manual_upgrade_does_not_stage_image_on_hosts(lab: SimulationLab) -> None:
    """Operators choose a manual upgrade for releases that Shardlift cannot install, such as a different engine."""
    task, operator = await lab.submit_upgrade(Strategy.AUTO, policy=MANUAL_POLICY), ManualOperator(lab)
    async with lab.run_tasks_in_background():
        await wait_for_stop_prompt(lab, task, task.total[0])
    assert not await operator.hosts.is_image_ready(NEW)


async def test_manual_upgrade_resumes_after_crash(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.AUTO, policy=MANUAL_POLICY)
    first = task.total[0]
    working = asyncio.create_task(ManualOperator(lab).follow_instructions(task))
    for order in (6, 7, 10, 11):
        await lab.crash_at_event("begun", first, order)
        await lab.clock.sleep(100)
    now = await lab.crash_at_event("journaled", first, 12)
    working.cancel()
    assert (now.completed, lab.list_affected_nodes("stop")) == ((first,), [first])


@pytest.mark.slow
async def test_operator_can_upgrade_node_while_shardlift_is_down(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.AUTO, policy=MANUAL_POLICY)
    async with lab.run_tasks_in_background():
        await wait_for_stop_prompt(lab, task, task.total[0])
    await lab.service.leases.release_stale_leases("test:")
    await ManualOperator(lab).upgrade(task.total[0])
    async with lab.run_tasks_in_background():
        waits = await wait_for_stop_prompt(lab, task, task.total[1])
        assert waits.completed == task.total[:1]


async def test_abort_while_waiting_for_operator_leaves_node_unchanged(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.AUTO, policy=MANUAL_POLICY)
    async with lab.run_tasks_in_background() as driving:
        await wait_for_stop_prompt(lab, task, task.total[0])
        await lab.service.abort(task.id)
        await driving
    ended = await lab.reload_task(task)
    assert (ended.status, lab.get_versions()) == (TaskStatus.FAILED, {"2.19.4"})
    assert all(row.status is not StepStatus.SUCCESS for row in ended.steps if row.order > 5)
    assert not lab.world.persistent


async def test_host_command_requires_adopted_cluster(lab: SimulationLab, wording) -> None:
    with pytest.raises(UsageError) as raised:
        await lab.submit_upgrade(policy=Policy(host_command=("/bin/true",)))
    assert (raised.value.field, raised.value.value) == ("cluster", "lab-1")
    assert raised.value.message == wording


@pytest.mark.slow
async def test_host_command_waits_for_timeout_of_command_started_by_crashed_server(lab: SimulationLab) -> None:
    """The crashed server used a different state directory, so this one cannot tell when its host command exits."""
    task, database = await lab.submit_upgrade(policy=MANUAL_POLICY), lab.service.store.database
    ran = lab.service.settings.home / "ran"
    await set_policy(database, task.id, lambda _: Policy(host_command=("/bin/touch", str(ran))), approved=True)
    lease = await lab.service.leases.claim(lab.cluster.id)
    assert lease is not None
    lost, first = Journal(database, lease), task.total[0]
    until = lab.clock.now() + timedelta(hours=1)
    await lost.start_step(task.id, first, SubStep.NODE_SHUTDOWN, lab.clock.now())
    progress = {"program_home": "another", "program_until": until.isoformat()}
    await lost.record_progress(task.id, first, SubStep.NODE_SHUTDOWN, progress)
    await lab.service.leases.release(lease)

    async with lab.run_tasks_in_background():
        await lab.wait_until_blocked(task, WaitKind.OTHER, where=lambda wait: wait.evidence == progress)
        while lab.clock.now() < until:
            assert not ran.exists()
            await lab.clock.sleep(60)
        stopping = await wait_for_stop_command_exit(lab, task)
        assert ran.exists()
        assert get_absent_nodes(stopping) == {first: Absence.STOPPED}, "Ctrl-C must wait for this node"


async def test_pause_before_manual_stop_reenables_allocation(lab: SimulationLab) -> None:
    """Allocation must be enabled so that the engine can rebuild the copies of a node that fails during the pause."""
    task = await lab.submit_upgrade(Strategy.IN_PLACE, policy=MANUAL_POLICY)
    async with lab.run_tasks_in_background() as driving:
        await wait_for_stop_prompt(lab, task, task.total[0])
        assert ALLOCATION_ENABLE in lab.world.persistent
        await lab.service.pause(task.id)
        await driving
    assert ALLOCATION_ENABLE not in lab.world.persistent
    await lab.service.resume(task.id)
    async with lab.run_tasks_in_background(), asyncio.timeout(600):
        while ALLOCATION_ENABLE not in lab.world.persistent:
            await lab.clock.sleep(1)


@pytest.mark.slow
async def test_node_rebooted_on_old_version_is_stopped_only_when_safe(lab: SimulationLab, wording) -> None:
    task, operator = await lab.submit_upgrade(Strategy.IN_PLACE, policy=MANUAL_POLICY), ManualOperator(lab)
    first, second, _ = task.total
    async with lab.run_tasks_in_background():
        await wait_for_stop_prompt(lab, task, first)
        await operator.stop(first)
        await wait_for_rejoin_prompt(lab, task, first)
        await operator.start(first)
        await wait_for_rejoin_prompt(lab, task, first, came_back_as="opensearch:2.19.4")
        await operator.stop(second)
        assert (await wait_for_problem(lab, task, second)).reason == wording
        assert ALLOCATION_ENABLE not in lab.world.persistent
        await operator.start(second)
        await operator.follow_instructions(task, nodes=1)
    assert (await lab.reload_task(task)).completed == (first,)


async def test_abort_stops_waiting_for_node_to_rejoin(lab: SimulationLab, wording) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE, policy=MANUAL_POLICY)
    async with lab.run_tasks_in_background() as driving:
        await wait_for_stop_prompt(lab, task, task.total[0])
        await ManualOperator(lab).stop(task.total[0])
        await wait_for_rejoin_prompt(lab, task, task.total[0])
        await lab.service.abort(task.id)
        await driving
    ended = await lab.reload_task(task)
    assert ended.status is TaskStatus.FAILED
    assert ended.fail_message == wording
    assert not lab.world.persistent


@pytest.mark.slow
async def test_node_rejoining_with_empty_data_path_is_reported(lab: SimulationLab, wording) -> None:
    task = await lab.submit_upgrade(Strategy.AUTO, policy=MANUAL_POLICY)
    first, second, _ = task.total
    async with lab.run_tasks_in_background():
        assert (await wait_for_stop_prompt(lab, task, first)).warnings == ()
        await ManualOperator(lab).stop(first)
        lab.world.nodes[first].node_id = "a-new-id"
        await ManualOperator(lab).upgrade(first)
        (warning,) = (await wait_for_stop_prompt(lab, task, second)).warnings
    assert first in warning
    assert warning == wording
