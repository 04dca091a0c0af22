"""Tests that suspending and resuming the process, for example with SIGSTOP, does not fail a healthy task."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from shardlift.execution.executor import Event
from shardlift.model import Policy, StepStatus, Strategy, SubStep, TaskStatus
from shardlift.simulator.backend import SimBackend
from shardlift.simulator.driver import SimDriver
from shardlift.store.store import set_policy
from tests.support.clusters.worlds import NEW, OLD, Lab, LabInterceptor
from trials.time import VirtualLoop

VIRTUAL_TIME = True
SHORT = dict.fromkeys(("handover_timeout_s", "boot_timeout_s", "rejoin_timeout_s"), 90)


def get_loop() -> VirtualLoop:
    loop = asyncio.get_running_loop()
    assert isinstance(loop, VirtualLoop)
    return loop


@pytest.mark.lab(**SHORT)
@pytest.mark.parametrize("strategy", [Strategy.DRAIN, Strategy.IN_PLACE])
@pytest.mark.parametrize("after_s", [0.05, 1])
async def test_an_upgrade_survives_a_suspension_in_every_sub_step(lab: Lab, strategy: Strategy, after_s: float) -> None:
    def suspend(event: Event) -> None:
        if event.what == "begun":
            get_loop().call_later(after_s, get_loop().suspend, 1000)

    task = await lab.finish(await lab.submit(strategy), suspend)
    assert {step.attempts for step in task.steps} == {1}


@pytest.mark.parametrize("stops", [True, False])
async def test_a_host_command_is_judged_by_what_happened_during_the_suspension(lab: Lab, stops: bool) -> None:
    task = await lab.submit(Strategy.IN_PLACE, policy=Policy(by_hand=True))
    command = Policy(host_command=("/bin/true",))
    await set_policy(lab.service.store.database, task.id, lambda _: command, approved=True)
    async with lab.driven():
        await lab.until_blocked(task, "to reflect your script's change")
        if stops:
            lab.world.kill_node(task.total[0])
        get_loop().suspend(300)
        await lab.clock.sleep(30)
    task = await lab.task(task)
    (row,) = (one for one in task.steps if (one.node, one.order) == (task.total[0], SubStep.NODE_SHUTDOWN))
    expected = (StepStatus.SUCCESS, TaskStatus.RUNNING) if stops else (StepStatus.FAILED, TaskStatus.FAILED)
    assert (row.status, task.status) == expected


async def test_the_checks_before_a_stop_are_repeated_after_a_suspension(lab: Lab) -> None:
    """Another node fails while this process is suspended between the checks and the stop."""
    task = await lab.submit(Strategy.IN_PLACE)

    class Suspended(SimDriver):
        async def leave_note(self, *_args: object, **_options: object) -> None:
            lab.world.kill_node(task.total[1])
            get_loop().suspend(300)

    backend = SimBackend(lab.world, (OLD, NEW), driver=Suspended(lab.world, LabInterceptor()))
    await replace(lab.runner(), backend=backend).finish()
    assert (await lab.task(task)).status is TaskStatus.FAILED
    assert lab.effects_of("stop") == []
