"""Tests that suspending and resuming the process, for example with SIGSTOP, does not fail a healthy task."""

import asyncio
from dataclasses import replace

import pytest

from shardlift.execution.executor import StepEvent
from shardlift.model import Policy, StepStatus, Strategy, SubStep, TaskStatus
from shardlift.simulator.backend import SimBackend
from shardlift.simulator.driver import SimDriver
from tests.support.clusters.worlds import NEW, OLD, LabInterceptor, SimulationLab
from tests.support.tasks.manual_upgrades import wait_for_stop_command_exit
from tests.support.tasks.stored_policy import set_policy
from trials.virtual_time import VirtualLoop

VIRTUAL_TIME = True
SHORT_TIMEOUTS = dict.fromkeys(("handover_timeout_s", "boot_timeout_s", "rejoin_timeout_s"), 90)


def get_loop() -> VirtualLoop:
    loop = asyncio.get_running_loop()
    assert isinstance(loop, VirtualLoop)
    return loop


@pytest.mark.slow
@pytest.mark.lab(**SHORT_TIMEOUTS)
@pytest.mark.parametrize("strategy", [Strategy.DRAIN, Strategy.IN_PLACE])
@pytest.mark.parametrize("after_s", [0.05, 1])
async def test_upgrade_survives_process_suspension_in_every_sub_step(
    lab: SimulationLab, strategy: Strategy, after_s: float
) -> None:
    def suspend(event: StepEvent) -> None:
        if event.kind == "begun":
            get_loop().call_later(after_s, get_loop().suspend, 1000)

    task = await lab.finish_upgrade(await lab.submit_upgrade(strategy), suspend)
    assert {step.attempts for step in task.steps} == {1}


@pytest.mark.parametrize("stops", [True, False])
async def test_host_command_result_is_rechecked_after_suspension(lab: SimulationLab, stops: bool) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE, policy=Policy(by_hand=True))
    command = Policy(host_command=("/bin/true",))
    await set_policy(lab.service.store.database, task.id, lambda _: command, approved=True)
    async with lab.run_tasks_in_background():
        await wait_for_stop_command_exit(lab, task)
        if stops:
            lab.world.kill_node(task.total[0])
        get_loop().suspend(300)
        await lab.clock.sleep(30)
    task = await lab.reload_task(task)
    (row,) = (step for step in task.steps if (step.node, step.order) == (task.total[0], SubStep.NODE_SHUTDOWN))
    expected = (StepStatus.SUCCESS, TaskStatus.RUNNING) if stops else (StepStatus.FAILED, TaskStatus.FAILED)
    assert (row.status, task.status) == expected


async def test_safety_checks_are_repeated_after_suspension(lab: SimulationLab) -> None:
    """Another node fails while this process is suspended between the checks and the stop."""
    task = await lab.submit_upgrade(Strategy.IN_PLACE)

    class SuspendingDriver(SimDriver):
        async def leave_note(self, *_args: object, **_options: object) -> None:
            lab.world.kill_node(task.total[1])
            get_loop().suspend(300)

    backend = SimBackend(lab.world, (OLD, NEW), driver=SuspendingDriver(lab.world, LabInterceptor()))
    await replace(lab.make_runner(), backend=backend).finish_pending_work()
    assert (await lab.reload_task(task)).status is TaskStatus.FAILED
    assert lab.list_affected_nodes("stop") == []
