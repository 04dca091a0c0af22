"""Tests that the work of lifecycle policies at most delays a task."""

import itertools

import pytest

from shardlift.errors import EngineError
from shardlift.execution.executor import StepEvent
from shardlift.model import Policy, Severity, Strategy, SubStep, Task, TaskStatus, WaitKind
from shardlift.model.cluster_objects import ILM_POLICY, PolicyStep
from shardlift.simulator import lifecycle
from shardlift.simulator.entities import MIB, IndexSpec
from shardlift.simulator.force_merges import find_merging_nodes, start_force_merge
from shardlift.simulator.policy_steps import ILM_PIN
from shardlift.summary.state_loader import load_cluster_state
from shardlift.summary.summaries import summarize_cluster
from tests.support.clusters.ism import manage_with_ism, pin_with_ism
from tests.support.clusters.worlds import SimulationLab, trigger_once

VIRTUAL_TIME = True
DAY_S = 86_400
STRATEGIES = [Strategy.IN_PLACE, Strategy.AUTO, Strategy.DRAIN]


def manage(lab: SimulationLab, name: str) -> None:
    """Give an index a policy that only waits."""
    lab.world.surroundings.policies["idle"] = {"delete": {"min_age": "3650d", "actions": {"delete": {}}}}
    lab.world.indices[name].settings[ILM_POLICY] = "idle"
    lab.world.surroundings.steps[name] = PolicyStep("new", "complete", "complete", lab.world.to_wall_time_ms(0))


def start_policies_after(lab: SimulationLab, delay_s: float) -> None:
    def start() -> str:
        lifecycle.start_polling(lab.world, 10)
        lifecycle.follow_events(lab.world)
        return ""

    lab.world.schedule_callback(delay_s, start)


def find_holder(lab: SimulationLab, index: str) -> str:
    return next(copy.node for copy in lab.world.copies if copy.index == index and copy.node)


def describe_step(task: Task, node: str, step: SubStep) -> str:
    return task.get_node_steps(node)[step].desc


async def check(lab: SimulationLab, strategy: Strategy = Strategy.IN_PLACE):
    return await lab.service.check(lab.make_upgrade_request(strategy))


# Force merges


async def test_force_merge_refuses_no_request(lab: SimulationLab) -> None:
    start_force_merge(lab.world, "index-0", DAY_S)
    assert (await check(lab)).blocking == ()


async def test_node_stops_after_its_short_force_merge(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    for name in list(lab.world.indices):
        start_force_merge(lab.world, name, 200)
    assert task.total[0] in find_merging_nodes(lab.world)
    await lab.crash_at_event("begun", task.total[0], SubStep.NODE_SHUTDOWN)
    assert find_merging_nodes(lab.world) == set()


@pytest.mark.long
@pytest.mark.slow
async def test_long_force_merge_is_interrupted_with_a_note(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    start_force_merge(lab.world, "index-0", DAY_S)
    holder = find_holder(lab, "index-0")
    task = await lab.finish_upgrade(task)
    assert "interrupts a force merge" in describe_step(task, holder, SubStep.SAFETY_CHECK)


# Shrinks


@pytest.mark.parametrize("strategy", STRATEGIES)
async def test_pinned_index_refuses_no_request(lab: SimulationLab, strategy: Strategy) -> None:
    lifecycle.pin_for_shrink(lab.world, "index-0", find_holder(lab, "index-0"))
    report = await check(lab, strategy)
    assert report.blocking == ()
    assert not [finding for finding in report.findings if ILM_PIN in finding.remedy]


@pytest.mark.slow
@pytest.mark.parametrize("strategy", STRATEGIES)
@pytest.mark.parametrize("position", [0, 1])
@pytest.mark.long_cases("1-*")
async def test_node_stops_after_the_shrink(lab: SimulationLab, strategy: Strategy, position: int) -> None:
    manage(lab, "index-1")
    lab.world.create_index(IndexSpec("logs", 3, 2 if strategy is not Strategy.DRAIN else 1, 100 * MIB))
    task = await lab.submit_upgrade(strategy)
    lifecycle.pin_for_shrink(lab.world, "logs", task.total[position])
    start_policies_after(lab, 900)
    await lab.crash_at_event("begun", task.total[0], SubStep.NODE_SHUTDOWN)
    assert "logs" not in lab.world.indices


async def test_pinned_index_delays_no_node_that_lacks_a_copy(lab: SimulationLab) -> None:
    manage(lab, "index-1")
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    lab.world.create_index(IndexSpec("logs", 1, 0, MIB, {ILM_PIN: lab.world.nodes[task.total[2]].node_id}))
    lifecycle.pin_for_shrink(lab.world, "logs", task.total[2])
    task = await lab.crash_at_event("begun", task.total[0], SubStep.NODE_SHUTDOWN)
    assert "shrinking" not in describe_step(task, task.total[0], SubStep.SAFETY_CHECK)


@pytest.mark.long
@pytest.mark.slow
async def test_task_continues_past_a_stuck_shrink_until_it_reaches_the_last_copy(lab: SimulationLab, wording) -> None:
    manage(lab, "index-1")
    lab.world.create_index(IndexSpec("logs", 1, 2, MIB))
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    lifecycle.pin_for_shrink(lab.world, "logs", task.total[2])
    task = await lab.run_tasks()
    assert task.completed == task.total[:2]
    assert describe_step(task, task.total[2], SubStep.SAFETY_CHECK) == wording


async def test_check_warns_about_a_shrink_that_has_failed(lab: SimulationLab, wording) -> None:
    lifecycle.pin_for_shrink(lab.world, "index-0", find_holder(lab, "index-0"))
    lifecycle.fail_step(lab.world, "index-0")
    (finding,) = (finding for finding in (await check(lab)).findings if finding.rule == "no_pinned_indices")
    assert str(finding) == wording


@pytest.mark.slow
@pytest.mark.parametrize("strategy", [Strategy.IN_PLACE, Strategy.SURGE])
async def test_first_node_waits_for_every_shrink_of_ism(lab: SimulationLab, strategy: Strategy) -> None:
    manage_with_ism(lab.world, "index-1")
    lab.world.create_index(IndexSpec("logs", 2, 1, MIB))
    task = await lab.submit_upgrade(strategy)
    pin_with_ism(lab.world, "logs", task.total[2])
    start_policies_after(lab, 900)
    await lab.finish_upgrade(task)
    assert ("logs", "warm", "shrink") in lab.world.surroundings.actions


@pytest.mark.slow
async def test_pin_follows_a_node_that_rejoins_with_a_new_id(lab: SimulationLab) -> None:
    manage(lab, "index-1")
    task = await lab.submit_upgrade(Strategy.DRAIN)
    node = lab.world.nodes[task.total[0]]
    old_id = node.node_id
    pin = trigger_once(
        StepEvent("acted", node.name, SubStep.NODE_SHUTDOWN),
        lambda: lifecycle.pin_for_shrink(lab.world, "index-0", node.name),
    )
    async with lab.run_tasks_in_background(pin):
        await lab.wait_for_completed_nodes(task, 1)
    assert old_id != lab.world.indices["index-0"].settings[ILM_PIN] == node.node_id


@pytest.mark.long
@pytest.mark.slow
async def test_lost_responses_do_not_restart_the_wait_for_a_merge(lab: SimulationLab) -> None:
    await lab.submit_upgrade(Strategy.IN_PLACE)
    for name in list(lab.world.indices):
        start_force_merge(lab.world, name, DAY_S)
    observations = itertools.count(1)

    def lose_some(_when: str, call: str, _where: str) -> None:
        if call == "observe" and next(observations) % 20 == 0:
            raise EngineError("no node responded")

    lab.interceptor.read_fault = lose_some
    assert (await lab.run_tasks()).status is TaskStatus.SUCCESS


async def upgrade_with_late_ism_pin(lab: SimulationLab, position: int) -> Task:
    """Let ISM pin an index while the first node is down, so that it is idle before it can shrink it."""
    manage_with_ism(lab.world, "index-1")
    lab.world.create_index(IndexSpec("logs", 1, 2, MIB))
    task = await lab.submit_upgrade(Strategy.IN_PLACE)

    def pin() -> None:
        pin_with_ism(lab.world, "logs", task.total[position])

    return await lab.run_tasks(trigger_once(StepEvent("acted", task.total[0], SubStep.NODE_SHUTDOWN), pin))


@pytest.mark.slow
async def test_end_of_task_names_a_shrink_that_ism_can_never_finish(lab: SimulationLab, wording) -> None:
    task = await upgrade_with_late_ism_pin(lab, 1)
    assert (task.status, task.fail_message) == (TaskStatus.SUCCESS, wording)


@pytest.mark.slow
async def test_idle_ism_fails_the_task_at_the_last_copy_without_advice_to_wait(lab: SimulationLab, wording) -> None:
    task = await upgrade_with_late_ism_pin(lab, 2)
    assert describe_step(task, task.total[2], SubStep.SAFETY_CHECK) == wording


# Rollovers and moves


@pytest.mark.slow
async def test_index_created_just_before_the_stop_gets_its_replica_first(lab: SimulationLab) -> None:
    manage(lab, "index-1")
    task = await lab.submit_upgrade(Strategy.IN_PLACE)

    def roll_over() -> None:
        lab.world.create_index(IndexSpec("logs-2", 6, 1, MIB, {ILM_POLICY: "idle"}))

    await lab.finish_upgrade(task, trigger_once(StepEvent("begun", task.total[0], SubStep.NODE_SHUTDOWN), roll_over))
    assert "logs-2" in lab.world.indices, "the rollover has happened"


@pytest.mark.slow
async def test_rejoin_does_not_wait_for_an_unrelated_move(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    first, hot, warm = task.total
    tier = "index.routing.allocation.include._name"
    lab.world.create_index(IndexSpec("huge", 1, 0, 20_000 * MIB, {tier: hot}))
    observer = trigger_once(
        StepEvent("acted", first, SubStep.NODE_START), lambda: lab.world.put_index_setting("huge", tier, warm)
    )
    async with lab.run_tasks_in_background(observer):
        await lab.wait_for_completed_nodes(task, 1)
        assert [copy.target for copy in lab.world.copies if copy.target] == [warm]


# ISM is idle


async def test_check_warns_that_ism_will_be_idle(lab: SimulationLab, wording) -> None:
    manage_with_ism(lab.world, "index-1")
    (finding,) = (finding for finding in (await check(lab)).findings if finding.rule == "policies_keep_running")
    assert (finding.severity, str(finding)) == (Severity.WARN, wording)


async def test_waiting_canary_reports_how_long_ism_has_been_idle(lab: SimulationLab) -> None:
    manage_with_ism(lab.world, "index-1")
    task = await lab.submit_upgrade(Strategy.IN_PLACE, policy=Policy(canary=True))
    async with lab.run_tasks_in_background():
        await lab.wait_until_blocked(task, WaitKind.APPROVAL)
        await lab.clock.sleep(120)
        state = await load_cluster_state(lab.service, await lab.service.load_cluster(lab.cluster.id))
        summary = await summarize_cluster(lab.service, state, may_act=True, may_rebuild=False)
    assert "ISM has been idle for 2 minutes" in summary.detail


# Failed policies


@pytest.mark.slow
async def test_end_of_task_lists_only_the_policies_that_failed_during_it(lab: SimulationLab, wording) -> None:
    first, second = (manage_with_ism(lab.world, name, runs=2) for name in ("index-0", "index-1"))
    first.has_failed = True
    task = await lab.submit_upgrade(Strategy.IN_PLACE, snapshot=False)
    second.has_failed = True
    assert (await lab.finish_upgrade(task)).fail_message == wording


@pytest.mark.slow
async def test_task_succeeds_if_its_account_may_not_read_the_policies(lab: SimulationLab) -> None:
    def refuse(_when: str, call: str, _where: str) -> None:
        if call == "policies":
            raise EngineError("no permissions", status=403)

    manage(lab, "index-1")
    lab.interceptor.read_fault = refuse
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    lifecycle.fail_step(lab.world, "index-1")
    task = await lab.run_tasks()
    assert (task.status, task.fail_message) == (TaskStatus.SUCCESS, None)
