"""Tests that a stop which cannot reach its host is resent only after the checks have been repeated."""

import asyncio
from collections.abc import Callable

import pytest

from shardlift.hosts.protocol import HostUnreachableError
from shardlift.model import Strategy, SubStep, TaskStatus, WaitKind
from tests.support.clusters.worlds import SimulationLab
from tests.support.tasks.full_restarts import submit_full_restart_upgrade

VIRTUAL_TIME = True
OUTAGE_S = 45


def block_stops(lab: SimulationLab, is_blocked: Callable[[str], bool], meanwhile: Callable[[], object]) -> None:
    """Cut the connection to some hosts at the first stop there. `meanwhile` runs ten seconds later."""
    until_s: list[float] = []

    def fail_connection(_when: str, call: str, where: str) -> None:
        if call != "host.connect" or not is_blocked(where):
            return
        if not until_s:
            until_s.append(lab.clock.elapsed_s() + OUTAGE_S)
            asyncio.get_running_loop().call_later(10, meanwhile)
        if lab.clock.elapsed_s() < until_s[0]:
            raise HostUnreachableError(f"cannot reach {where}")

    lab.interceptor.read_fault = fail_connection


async def test_delayed_stop_waits_for_a_node_that_has_left_meanwhile(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    block_stops(lab, lambda _name: True, lambda: lab.world.kill_node(task.total[1]))
    async with lab.run_tasks_in_background():
        await lab.clock.sleep(OUTAGE_S + 30)
        assert lab.list_affected_nodes("stop") == []
        assert (await lab.reload_task(task)).status is TaskStatus.RUNNING


async def test_delayed_stop_is_shown_as_a_wait_for_the_host(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    block_stops(lab, lambda _name: True, lambda: None)
    async with lab.run_tasks_in_background():
        await lab.wait_until_blocked(task, WaitKind.OTHER, where=lambda wait: "host to respond" in wait.reason)
        assert lab.list_affected_nodes("stop") == []


@pytest.mark.slow
async def test_stop_whose_response_is_lost_is_not_repeated(lab: SimulationLab) -> None:
    def lose_response(when: str, call: str, where: str) -> None:
        if (when, call) == ("after", "host.stop"):
            raise HostUnreachableError(f"lost the connection to {where}")

    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    lab.fault = lose_response
    await lab.finish_upgrade(task)
    assert lab.list_affected_nodes("stop") == list(task.total)


@pytest.mark.slow
async def test_full_restart_continues_with_a_delayed_stop_although_its_other_nodes_are_down(lab: SimulationLab) -> None:
    task = await submit_full_restart_upgrade(lab)
    block_stops(lab, lambda name: name == task.total[0], lambda: None)
    await lab.finish_upgrade(task)


@pytest.mark.slow
async def test_full_restart_waits_for_a_snapshot_that_started_while_no_host_responded(lab: SimulationLab) -> None:
    task = await submit_full_restart_upgrade(lab)
    block_stops(lab, lambda _name: True, lab.world.start_snapshot)
    async with lab.run_tasks_in_background():
        await lab.wait_until_blocked(task, WaitKind.SNAPSHOT, step=SubStep.NODE_SHUTDOWN)
        assert lab.list_affected_nodes("stop") == []
