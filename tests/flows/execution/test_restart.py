"""Tests for rolling restarts, including operator scripts and host reboots."""

# ruff: noqa: ASYNC240  (nothing else runs meanwhile)

from dataclasses import replace
from pathlib import Path

import pytest

from shardlift.errors import RefusedError, UsageError
from shardlift.model import Policy, SubStep, TaskStatus, WaitKind
from shardlift.model.requests import RestartRequest
from tests.support.clusters.worlds import SimulationLab
from tests.support.tasks.manual_upgrades import wait_for_stop_prompt
from tests.support.tasks.stored_policy import set_policy

VIRTUAL_TIME = True


@pytest.fixture
def script(tmp_path: Path) -> Path:
    file = tmp_path / "patch.sh"
    file.write_text("#!/bin/sh\nsudo apt-get -y upgrade\n")
    return file


def make_restart_request(lab: SimulationLab, **policy: object) -> RestartRequest:
    return RestartRequest(lab.cluster.id, policy=Policy(**policy))  # type: ignore[arg-type]


@pytest.mark.slow
async def test_script_and_reboot_run_while_node_is_stopped(lab: SimulationLab, script: Path) -> None:
    task = await lab.service.start_move(make_restart_request(lab, script=str(script), reboot=True))
    lab.world.set_write_interval(5)
    done = await lab.run_tasks()
    assert done.status is TaskStatus.SUCCESS
    assert lab.world.effects == [
        (effect, name) for name in task.total for effect in ("stop", "script", "reboot", "start")
    ]
    assert lab.world.failed_writes == 0
    row = done.get_node_steps(task.total[0])[SubStep.NODE_REPLACEMENT]
    assert {"exit_code", "took_s", "reboot_s"} <= {*row.evidence}
    assert (await lab.service.read_program_outputs(done))[row.node, row.order] == ["simulated"]


async def test_script_and_reboot_are_not_repeated_after_crash(lab: SimulationLab, script: Path) -> None:
    request = replace(
        make_restart_request(lab, script=str(script), reboot=True), by="node", value=lab.cluster.nodes[0].name
    )
    task = await lab.service.start_move(request)
    await lab.crash_at_every_step(task.id)
    assert sorted(lab.world.effects) == sorted(
        (effect, name) for name in task.total for effect in ("stop", "script", "reboot", "start")
    )


@pytest.mark.slow
async def test_script_failure_fails_task_and_restarts_node(lab: SimulationLab, script: Path, wording) -> None:
    script.write_text("exit 1")
    task = await lab.service.start_move(make_restart_request(lab, script=str(script)))
    first = task.total[0]
    done = await lab.run_tasks()
    assert done.status is TaskStatus.FAILED
    assert str(script) in done.fail_message
    assert done.fail_message == wording
    assert lab.list_affected_nodes("stop") == lab.list_affected_nodes("start") == [first]
    assert not lab.world.persistent
    script.write_text("exit 0")
    await lab.service.retry(task.id)
    assert (await lab.run_tasks()).status is TaskStatus.SUCCESS
    assert lab.list_affected_nodes("stop") == [first, *task.total]


async def test_empty_binary_or_missing_script_is_rejected(lab: SimulationLab, script: Path, wording) -> None:
    for content, case in ((b"", "empty"), (b"\x7fELF\0\1", "binary")):
        script.write_bytes(content)
        with pytest.raises(UsageError) as raised:
            await lab.service.start_move(make_restart_request(lab, script=str(script)))
        assert raised.value.message == wording(name=case)
    with pytest.raises(UsageError) as raised:
        await lab.service.start_move(make_restart_request(lab, script=f"{script}.missing"))
    assert (raised.value.field, raised.value.value) == ("script", f"{script}.missing")
    assert "No such file" in raised.value.message


async def test_deleted_script_fails_task_before_node_stops(lab: SimulationLab, script: Path) -> None:
    await lab.service.start_move(make_restart_request(lab, script=str(script)))
    script.unlink()
    done = await lab.run_tasks()
    assert (done.status, lab.world.effects) == (TaskStatus.FAILED, [])


@pytest.mark.slow
async def test_restart_with_canary_waits_for_approval(lab: SimulationLab) -> None:
    task = await lab.service.start_move(make_restart_request(lab, canary=True))
    async with lab.run_tasks_in_background() as driving:
        await lab.wait_until_blocked(task, WaitKind.APPROVAL)
        assert not lab.world.list_node_copies(task.total[0])
        await lab.service.approve(task.id)
        assert (await driving).status is TaskStatus.SUCCESS


@pytest.mark.slow
async def test_operator_restarts_nodes_manually(lab: SimulationLab, script: Path, wording) -> None:
    task = await lab.service.start_move(make_restart_request(lab, by_hand=True, script=str(script), reboot=True))
    hosts = lab.service.backend.get_cluster_driver(lab.cluster)
    async with lab.run_tasks_in_background() as driving:
        for name in task.total:
            wait = (await wait_for_stop_prompt(lab, task, name)).waits
            assert wait is not None
            assert str(script) in wait.evidence["todo"]
            assert wait.evidence["todo"] == wording
            await hosts.stop(lab.cluster.get_node(name), timeout_s=60)
            await lab.clock.sleep(60)
            await hosts.start(lab.cluster.get_node(name))
            await lab.wait_for_completed_nodes(task, task.total.index(name) + 1)
        assert (await driving).status is TaskStatus.SUCCESS


@pytest.mark.slow
async def test_restart_runs_host_command_actions_in_order(lab: SimulationLab, script: Path, tmp_path: Path) -> None:
    """The host command only logs its actions, and the test applies them to the simulated hosts."""
    task = await lab.service.start_move(make_restart_request(lab, by_hand=True, script=str(script), reboot=True))
    calls = tmp_path / "calls"
    program = ("/bin/sh", "-c", f'echo "$SHARDLIFT_NODE $SHARDLIFT_ACTION $SHARDLIFT_SCRIPT" >>{calls}')
    await set_policy(
        lab.service.store.database,
        task.id,
        lambda policy: replace(policy, by_hand=False, host_command=program),
        approved=False,
    )
    hosts, seen = lab.service.backend.get_cluster_driver(lab.cluster), 0
    async with lab.run_tasks_in_background() as driving:
        while not driving.done():
            lines = calls.read_text().splitlines() if calls.exists() else []
            for line in lines[seen:]:
                name, action, _ = line.split()
                if action == "stop":
                    await hosts.stop(lab.cluster.get_node(name), timeout_s=60)
                elif action == "start":
                    await hosts.start(lab.cluster.get_node(name))
            seen = len(lines)
            await lab.clock.sleep(1)
        assert (await driving).status is TaskStatus.SUCCESS
    actions = ("stop", "run", "reboot", "start")
    assert lines == [f"{name} {action} {script}" for name in task.total for action in actions]


@pytest.mark.lab(replicas=0)
async def test_unmovable_last_shard_copy_blocks_reboot(lab: SimulationLab) -> None:
    holders = ",".join({copy.node or "" for copy in lab.world.get_shard_copies(("index-0", 0))})
    lab.world.put_index_setting("index-0", "index.routing.allocation.require._name", holders)
    with pytest.raises(RefusedError):
        await lab.service.start_move(make_restart_request(lab, reboot=True))
