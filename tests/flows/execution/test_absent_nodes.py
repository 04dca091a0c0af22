"""Tests of a task while another node has left the cluster: it moves nothing to a newer version, and waits."""

from collections import Counter

import pytest

from shardlift.execution.executor import StepEvent
from shardlift.model import (
    EXCLUDE_ID,
    EXCLUDE_NAME,
    REBALANCE,
    CopyState,
    Move,
    Policy,
    Strategy,
    SubStep,
    Task,
    TaskStatus,
)
from shardlift.model.wait import ABSENT_NODES, WaitKind
from shardlift.simulator import membership, movement
from shardlift.simulator.entities import MIB, IndexSpec
from shardlift.summary import state_loader, summaries
from shardlift.summary.data import Summary
from tests.support.clusters.worlds import SimulationLab, trigger_once

VIRTUAL_TIME = True


def kill_for(lab: SimulationLab, name: str, seconds: float) -> None:
    lab.world.kill_node(name)
    lab.world.schedule_callback(seconds, lambda: membership.start_process(lab.world, lab.world.nodes[name]) or "")


def count_fewest_copies(lab: SimulationLab) -> int:
    return min(Counter(copy.group for copy in lab.world.copies if copy.is_active).values())


async def wait_for_absence(lab: SimulationLab, task: Task) -> Task:
    return await lab.wait_until_blocked(task, WaitKind.OTHER, where=lambda wait: ABSENT_NODES in wait.evidence)


async def summarize(lab: SimulationLab) -> Summary:
    cluster = await lab.service.load_cluster(lab.cluster.id)
    state = await state_loader.load_cluster_state(lab.service, cluster, fresh_s=0)
    return await summaries.summarize_cluster(lab.service, state, may_act=True, may_rebuild=True)


async def upgrade_first_node(lab: SimulationLab, strategy: Strategy) -> Task:
    """Upgrade and approve a canary, so that the two old nodes hold all copies."""
    task = await lab.submit_upgrade(strategy, policy=Policy(canary=True))
    await lab.service.approve(task.id)
    await lab.crash_at_event("journaled", task.total[0], SubStep.TASK_STATUS_UPDATE)
    return task


async def test_no_shard_moves_to_new_version_while_node_is_absent(lab: SimulationLab) -> None:
    task = await upgrade_first_node(lab, Strategy.AUTO)
    _, second, third = task.total
    kill_for(lab, third, 30)
    await lab.clock.sleep(5)
    await lab.crash_at_event("begun", second, SubStep.NODE_SHUTDOWN)
    assert count_fewest_copies(lab) == 2
    assert len(lab.world.list_node_copies(third)) == 4


@pytest.mark.slow
async def test_primary_does_not_move_while_its_replica_recovers(lab: SimulationLab) -> None:
    task = await upgrade_first_node(lab, Strategy.AUTO)
    _, second, third = task.total
    lab.world.put_cluster_setting("persistent", "indices.recovery.max_bytes_per_sec", "4mb")
    lab.simulate_bulk_load("index-0")
    kill_for(lab, third, 5)
    await lab.clock.sleep(25)
    lab.world.advance()
    assert lab.world.nodes[third].is_active_member
    assert count_fewest_copies(lab) == 1
    await lab.crash_at_event("journaled", second, SubStep.DATA_MIGRATION)
    assert {copy.node for copy in lab.world.copies if copy.primary} == {second}
    assert count_fewest_copies(lab) == 2


@pytest.mark.slow
@pytest.mark.parametrize("by_exclusion", [False, True], ids=["explicit moves", "exclusion"])
async def test_evacuation_in_progress_is_suspended(lab: SimulationLab, by_exclusion: bool) -> None:
    task = await upgrade_first_node(lab, Strategy.DRAIN)
    first, second, third = task.total
    lab.world.nodes[first].slowness = 5
    enable = "cluster.routing.allocation.enable"

    def refuse_explicit_moves(when: str, call: str, _where: str) -> None:
        if call == "move":
            lab.world.put_cluster_setting("transient", enable, "none" if when == "before" else None)

    if by_exclusion:
        lab.fault = refuse_explicit_moves
    async with lab.run_tasks_in_background() as running:
        await lab.wait_until_blocked(task, WaitKind.OTHER, where=lambda _wait: lab.world.moves)
        assert (EXCLUDE_ID in lab.world.persistent) is by_exclusion
        assert lab.world.routing.count(CopyState.RELOCATING)
        kill_for(lab, third, 40)
        await wait_for_absence(lab, task)
        assert not lab.world.routing.count(CopyState.RELOCATING)
        assert EXCLUDE_ID not in lab.world.persistent
        await lab.clock.sleep(30)
        assert {copy.node for copy in lab.world.copies if copy.primary} == {second}
        assert (await running).execute_times == 1
    await lab.assert_success(task.id)


@pytest.mark.slow
async def test_waiting_canary_stays_excluded_while_node_is_absent(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.AUTO, policy=Policy(canary=True))
    async with lab.run_tasks_in_background():
        await lab.wait_until_blocked(task, WaitKind.APPROVAL)
        lab.world.kill_node(task.total[2])
        await lab.clock.sleep(200)
        assert lab.world.persistent[EXCLUDE_NAME] == task.total[0]
        assert not lab.world.list_node_copies(task.total[0])


@pytest.mark.slow
@pytest.mark.parametrize("absence_s", [1, 100])
@pytest.mark.parametrize("step", [SubStep.SAFETY_CHECK, SubStep.NODE_SHUTDOWN, SubStep.CLUSTER_REJOIN])
async def test_task_continues_when_node_returns(lab: SimulationLab, step: SubStep, absence_s: float) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    event = StepEvent("journaled", task.total[0], SubStep(step - 1))
    await lab.run_tasks(trigger_once(event, lambda: kill_for(lab, task.total[2], absence_s)))
    assert (await lab.assert_success(task.id)).execute_times == 1


@pytest.mark.slow
@pytest.mark.lab(nodes=4)
@pytest.mark.parametrize("strategy", [Strategy.AUTO, Strategy.DRAIN])
async def test_last_old_node_is_upgraded_if_cluster_refuses_it(lab: SimulationLab, strategy: Strategy) -> None:
    task = await lab.submit_upgrade(strategy)
    event = StepEvent("journaled", task.total[2], SubStep.NODE_START)
    await lab.run_tasks(trigger_once(event, lambda: kill_for(lab, task.total[3], 5)))
    assert (await lab.assert_success(task.id)).execute_times == 1
    assert lab.get_versions() == {"3.4.0"}


@pytest.mark.slow
async def test_absence_is_reported_once_and_only_while_it_lasts(lab: SimulationLab, wording: object) -> None:
    task = await upgrade_first_node(lab, Strategy.AUTO)
    absent = task.total[2]
    lab.world.kill_node(absent)
    await lab.clock.sleep(5)
    async with lab.run_tasks_in_background() as running:
        assert (await wait_for_absence(lab, task)).blocked_by == wording
        assert (await summarize(lab)).detail == wording
        failed = await running
    assert failed.status is TaskStatus.FAILED
    (row,) = (row for row in failed.steps if row.evidence.get("findings"))
    assert [(finding["rule"], finding["subject"]) for finding in row.evidence["findings"]] == [
        ("nodes_present", absent)
    ]
    assert [step.title for step in (await summarize(lab)).steps] == wording
    lab.world.start(lab.world.nodes[absent])
    await lab.clock.sleep(60)
    assert [step.title for step in (await summarize(lab)).steps] == ["Retry the task"]


async def test_abort_does_not_wait_for_absent_node(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.DRAIN)
    lab.world.kill_node(task.total[2])
    await lab.clock.sleep(5)
    async with lab.run_tasks_in_background() as running:
        await wait_for_absence(lab, task)
        await lab.service.abort(task.id)
        assert "aborted on request" in ((await running).fail_message or "")
    assert lab.list_affected_nodes("stop") == []


@pytest.mark.slow
@pytest.mark.parametrize("strategy", [Strategy.AUTO, Strategy.DRAIN])
async def test_rebalancing_only_delays_the_task(lab: SimulationLab, strategy: Strategy) -> None:
    """The first node is receiving the only copy of a shard."""
    first = (await lab.service.check(lab.make_upgrade_request(strategy))).plan.nodes[0].name
    lab.world.put_cluster_setting("persistent", REBALANCE, "none")
    lab.world.create_index(IndexSpec("single", primaries=2, replicas=0, copy_bytes=2000 * MIB))
    copy = next(copy for copy in lab.world.copies if copy.index == "single" and copy.node != first)
    movement.start_manual_move(lab.world, Move("single", copy.shard, copy.node, first))
    lab.world.put_cluster_setting("persistent", REBALANCE, None)
    report = await lab.service.check(lab.make_upgrade_request(strategy))
    assert [(finding.rule, finding.severity) for finding in report.findings if "relocat" in finding.reason] == [
        ("cluster_healthy", "warn")
    ]
    await lab.submit_upgrade(strategy)
    await lab.crash_at_event("begun", first, SubStep.NODE_SHUTDOWN)
    assert not [copy for copy in lab.world.routing.get_allocated_copies(first) if copy.index == "single"]
