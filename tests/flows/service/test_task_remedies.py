"""Tests that the errors of task control and of a busy cluster advise only commands that work in that state."""

from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from shardlift.errors import BusyError, RefusedError
from shardlift.execution.context import StepFailedError
from shardlift.execution.executor import StepEvent
from shardlift.model import SubStep, Task, TaskStatus
from shardlift.model.requests import RestartRequest
from tests.support.clusters.worlds import SimulationLab, open_lab, trigger_once
from tests.support.remedies.remedy_parser import extract_shell_commands
from tests.support.tasks.canaries import start_canary_upgrade

VIRTUAL_TIME = True
pytestmark = pytest.mark.slow

ACTIONS = ("approve", "reject", "retry", "abort", "pause", "resume")
READS = ("shardlift status ", "shardlift task list ", "shardlift task watch ", "shardlift docs ")
Arrange = Callable[[SimulationLab], Awaitable[Task]]


async def run(lab: SimulationLab) -> Task:
    return await lab.submit_upgrade()


async def succeed(lab: SimulationLab) -> Task:
    return await lab.finish_upgrade(await lab.submit_upgrade())


async def pause_canary(lab: SimulationLab) -> Task:
    await lab.service.pause((await start_canary_upgrade(lab)).id)
    return await lab.run_tasks()


async def request_abort(lab: SimulationLab) -> Task:
    return await lab.service.abort((await lab.submit_upgrade()).id)


async def abort(lab: SimulationLab) -> Task:
    await request_abort(lab)
    return await lab.run_tasks()


async def fail(lab: SimulationLab) -> Task:
    first = StepEvent("begun", (await lab.submit_upgrade()).total[0], SubStep.DATA_MIGRATION)
    failed = await lab.run_tasks(trigger_once(first, StepFailedError("injected")))
    assert (failed.status, failed.can_continue) == (TaskStatus.FAILED, True)
    return failed


async def fail_and_upgrade_again(lab: SimulationLab) -> Task:
    failed = await fail(lab)
    await abort(lab)
    return failed


async def fail_and_start_restart(lab: SimulationLab) -> Task:
    failed = await fail(lab)
    await lab.service.start_move(RestartRequest(lab.cluster.id))
    return failed


STATES = {
    "running": run,
    "waiting": start_canary_upgrade,
    "paused": pause_canary,
    "aborting": request_abort,
    "aborted": abort,
    "succeeded": succeed,
    "failed": fail,
    "superseded": fail_and_upgrade_again,
    "behind_restart": fail_and_start_restart,
}


async def send_request(lab: SimulationLab, task: Task, action: str) -> None:
    if action == "upgrade":
        await lab.submit_upgrade()
    elif action == "delete":
        await lab.service.delete_cluster(lab.cluster.id)
    elif action == "finalize":
        await lab.service.rollbacks.finalize(task)
    else:
        await getattr(lab.service, action)(task.id)


@pytest.mark.parametrize("state", STATES)
@pytest.mark.long_cases("paused", "succeeded", "superseded", "behind_restart")
async def test_service_accepts_advised_commands(tmp_path: Path, state: str, wording) -> None:
    remedies = {}
    is_running = state in {"running", "waiting", "paused", "aborting"}
    for action in (*ACTIONS, "finalize", *(("upgrade", "delete") if is_running else ())):
        async with open_lab(tmp_path / action, indices=1) as lab:
            task = await STATES[state](lab)
            try:
                await send_request(lab, task, action)
            except (BusyError, RefusedError) as error:
                remedies[action] = str(error.remedy)
                changes = [line for line in extract_shell_commands(error.explanation) if not line.startswith(READS)]
            else:
                continue
            assert len(changes) <= 1, "a second command would need a fresh state"
            for line in changes:
                _, _, advised, task_id = line.split()
                await getattr(lab.service, advised)(task_id)
    assert [f"{action}: {remedy}" for action, remedy in remedies.items()] == wording
