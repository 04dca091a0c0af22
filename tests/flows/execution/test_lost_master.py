"""Tests for what an operator is told when a task ends or waits without a master or a host."""

import pytest

from shardlift.execution.executor import StepEvent
from shardlift.model import Strategy, SubStep, Task, TaskStatus
from shardlift.model.requests import RestartRequest
from shardlift.summary.state_loader import load_cluster_state
from shardlift.summary.summaries import summarize_cluster
from tests.support.clusters.worlds import SimulationLab, trigger_once

VIRTUAL_TIME = True


async def lose_new_master(lab: SimulationLab) -> tuple[Task, str]:
    """Kill the only voting node just before the handover's exclusion is removed. Return the task and that node."""
    killed: list[str] = []

    def kill_master(when: str, call: str, _where: str) -> None:
        if (when, call) == ("before", "clear_voting_exclusions") and not killed:
            killed.append(str(lab.world.elected))
            lab.world.kill_node(killed[0])

    await lab.submit_upgrade(Strategy.IN_PLACE)
    lab.fault = kill_master
    task = await lab.run_tasks()
    assert task.status is TaskStatus.FAILED
    return task, killed[0]


async def list_step_texts(lab: SimulationLab) -> str:
    state = await load_cluster_state(lab.service, await lab.service.store.load_cluster(lab.cluster.id), fresh_s=0)
    summary = await summarize_cluster(lab.service, state, may_act=True, may_rebuild=True)
    return " ".join(step.text for step in summary.steps)


async def test_failed_handover_names_the_node_that_must_return(lab: SimulationLab) -> None:
    task, master = await lose_new_master(lab)
    assert f"start {master} again" in task.fail_message


@pytest.mark.slow
async def test_status_lists_leftover_settings_until_they_are_restored(lab: SimulationLab) -> None:
    _, master = await lose_new_master(lab)
    steps = await list_step_texts(lab)
    assert "cluster.routing.rebalance.enable" in steps
    assert "claim" in steps
    lab.world.start(lab.world.nodes[master])
    await lab.clock.sleep(60)
    await lab.run_tasks()
    assert lab.settings == ({}, {}, set())
    assert "still in effect" not in await list_step_texts(lab)


async def test_wait_for_a_host_lasts_until_the_host_responds(lab: SimulationLab) -> None:
    task = await lab.service.start_move(RestartRequest(lab.cluster.id))
    name = task.total[0]
    await lab.run_tasks(trigger_once(StepEvent("begun", name, SubStep.NODE_START), lambda: lab.world.kill_host(name)))
    events: list[StepEvent] = []
    waiting = await lab.run_tasks(events.append)
    assert events == [], "a resumed sub-step would show the task as continuing"
    assert "is not responding" in waiting.waiting_for
