"""Tests that a task keeps the output of a script or a hook for the owner, and quotes it nowhere."""

from pathlib import Path

import pytest

from shardlift.errors import DriverError, HookError
from shardlift.model import HookKind, Policy, SubStep, Task, TrafficHook
from shardlift.model.requests import RestartRequest
from shardlift.processes.subprocesses import format_output_suffix
from tests.support.clusters.worlds import SimulationLab

VIRTUAL_TIME = True

PRINTED = "+ login battery-staple"
HOOK = TrafficHook(HookKind.COMMAND, argv=("/bin/false", "{action}", "{node}"))
SIMULATED = "simulated"  # what every script prints in the simulator


@pytest.fixture
def script(tmp_path: Path) -> Path:
    return tmp_path / "patch.sh"


async def submit_restart(lab: SimulationLab, script: Path | None = None, content: str = "") -> Task:
    if script is not None:
        script.write_text(content)  # noqa: ASYNC240  (nothing else runs meanwhile)
    await lab.service.set_hook(lab.cluster.id, HOOK)
    policy = Policy(script=str(script or ""))
    return await lab.service.start_move(RestartRequest(lab.cluster.id, "node", lab.cluster.nodes[0].id, policy=policy))


def break_hook(lab: SimulationLab, failing_call: str) -> None:
    def fail(when: str, call: str, _where: str) -> None:
        if (when, call) == ("before", failing_call):
            error = HookError("the traffic hook exited with code 1")
            error.output = (PRINTED,)
            raise error

    lab.fault = fail


async def read_outputs(lab: SimulationLab, task: Task) -> dict[int, list[str]]:
    return {order: lines for (_, order), lines in (await lab.service.read_program_outputs(task)).items()}


@pytest.mark.parametrize("content", ["exit 0", "exit 1"])
async def test_script(lab: SimulationLab, script: Path, content: str) -> None:
    await submit_restart(lab, script, content)
    task = await lab.run_tasks()
    assert SIMULATED not in repr((task.fail_message, task.steps[SubStep.NODE_REPLACEMENT]))
    assert await read_outputs(lab, task) == {SubStep.NODE_REPLACEMENT: [SIMULATED]}


async def test_terminated_script(lab: SimulationLab, script: Path) -> None:
    def terminate(_when: str, call: str, _where: str) -> None:
        if call == "host.script":
            raise DriverError(f"the script was terminated{format_output_suffix(PRINTED)}")

    lab.fault = terminate
    await submit_restart(lab, script, "reboot")
    task = await lab.run_tasks()
    assert PRINTED not in repr(task)
    assert await read_outputs(lab, task) == {SubStep.NODE_REPLACEMENT: [PRINTED]}


@pytest.mark.parametrize(
    ("call", "step"), [("balancer.remove", SubStep.TRAFFIC_REMOVAL), ("balancer.put_back", SubStep.CLUSTER_REJOIN)]
)
async def test_hook(lab: SimulationLab, call: str, step: SubStep) -> None:
    break_hook(lab, call)
    await submit_restart(lab)
    task = await lab.run_tasks()
    assert PRINTED not in repr(task)
    assert await read_outputs(lab, task) == {step: [PRINTED]}


async def test_hook_in_the_cleanup_after_an_abort(lab: SimulationLab) -> None:
    task = await submit_restart(lab)
    await lab.crash_at_event("journaled", task.total[0], SubStep.ALLOCATION_HOLD)
    await lab.service.abort(task.id)
    break_hook(lab, "balancer.put_back")
    task = await lab.run_tasks()
    assert PRINTED not in repr(task)
    assert await read_outputs(lab, task) == {SubStep.CLUSTER_REJOIN: [PRINTED]}


async def test_retry_drops_the_output_of_the_failed_attempt(lab: SimulationLab) -> None:
    break_hook(lab, "balancer.remove")
    task = await submit_restart(lab)
    await lab.run_tasks()
    lab.fault = lambda *_: None
    await lab.service.retry(task.id)
    assert await read_outputs(lab, await lab.run_tasks()) == {}
