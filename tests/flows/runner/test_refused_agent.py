"""Tests for a running task that meets an installed host agent with another protocol."""

import pytest

from shardlift.hosts.agent.compatibility import PROTOCOL, require_same_protocol
from shardlift.hosts.agent.node import AgentResponse
from shardlift.model import Policy, Strategy, SubStep, Task, TaskStatus
from tests.support.clusters.worlds import SimulationLab

pytestmark = pytest.mark.slow

VIRTUAL_TIME = True
DOWNTIME = pytest.mark.parametrize("downtime", [False, True], ids=["rolling", "full-cluster restart"])


def install_agent(lab: SimulationLab, protocol: int) -> None:
    def check_agent(when: str, what: str, where: str) -> None:
        if when == "before" and what.startswith("host."):
            require_same_protocol(where, AgentResponse(f"protocol\t{protocol}\n".encode()))

    lab.fault = check_agent


async def interrupt_with_stopped_node(lab: SimulationLab, *, downtime: bool = False) -> Task:
    task = await lab.submit_upgrade(Strategy.IN_PLACE, policy=Policy(downtime=downtime))
    await lab.crash_at_event("journaled", task.total[0], SubStep.NODE_SHUTDOWN)
    install_agent(lab, PROTOCOL - 1)
    return task


async def test_task_fails_before_any_node_stops(lab: SimulationLab) -> None:
    await lab.submit_upgrade(Strategy.IN_PLACE)
    install_agent(lab, PROTOCOL - 1)
    assert (await lab.run_tasks()).status is TaskStatus.FAILED
    assert not lab.list_affected_nodes("stop")


@DOWNTIME
async def test_task_with_stopped_node_waits_for_the_update(lab: SimulationLab, downtime: bool) -> None:
    task = await interrupt_with_stopped_node(lab, downtime=downtime)
    runner = lab.make_runner()
    for _ in range(10):  # longer than a task waits for an unreachable host
        await runner.finish_pending_work()
        await lab.clock.sleep(300)
    waiting = await lab.reload_task(task)
    assert waiting.status is TaskStatus.RUNNING
    assert f"has protocol {PROTOCOL - 1}" in waiting.blocked_by
    assert waiting.between_nodes.commands[0].startswith("shardlift host agent >")

    install_agent(lab, PROTOCOL)
    await runner.finish_pending_work()
    await lab.assert_upgraded(task.id)


async def test_abort_ends_the_wait_for_the_update(lab: SimulationLab) -> None:
    task = await interrupt_with_stopped_node(lab)
    assert (await lab.run_tasks()).status is TaskStatus.RUNNING
    await lab.service.abort(task.id)
    assert (await lab.run_tasks()).status is TaskStatus.FAILED
