"""Tests for rolling restarts, including operator scripts and host reboots."""

# ruff: noqa: ASYNC240  (nothing else runs meanwhile)

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from shardlift.errors import RefusedError, UsageError
from shardlift.model import Policy, SubStep, TaskStatus, WaitKind
from shardlift.model.requests import RestartRequest
from shardlift.store.store import set_policy
from tests.support.clusters.worlds import Lab

VIRTUAL_TIME = True


@pytest.fixture
def script(tmp_path: Path) -> Path:
    file = tmp_path / "patch.sh"
    file.write_text("#!/bin/sh\nsudo apt-get -y upgrade\n")
    return file


def restart(lab: Lab, **policy: object) -> RestartRequest:
    return RestartRequest(lab.cluster.id, policy=Policy(**policy))  # type: ignore[arg-type]


async def test_each_host_runs_the_script_and_reboots_while_its_node_is_away(lab: Lab, script: Path) -> None:
    task = await lab.service.move(restart(lab, script=str(script), reboot=True))
    lab.world.write_every(5)
    done = await lab.drive()
    assert done.status is TaskStatus.SUCCESS
    assert lab.world.effects == [(what, name) for name in task.total for what in ("stop", "script", "reboot", "start")]
    assert lab.world.failed_writes == 0
    row = done.steps_of(task.total[0])[SubStep.NODE_REPLACEMENT]
    assert {"exit_code", "took_s", "output", "reboot_s"} <= {*row.evidence}


async def test_a_crash_repeats_neither_the_script_nor_the_reboot(lab: Lab, script: Path) -> None:
    one = replace(restart(lab, script=str(script), reboot=True), by="node", value=lab.cluster.nodes[0].name)
    task = await lab.service.move(one)
    await lab.crash_everywhere(task.id)
    assert sorted(lab.world.effects) == sorted(
        (what, name) for name in task.total for what in ("stop", "script", "reboot", "start")
    )


async def test_a_failing_script_ends_the_task_and_its_node_runs_again(lab: Lab, script: Path) -> None:
    script.write_text("exit 1")
    task = await lab.service.move(restart(lab, script=str(script)))
    first = task.total[0]
    done = await lab.drive()
    assert done.status is TaskStatus.FAILED
    assert f"your script {script} exited with code 1 on the host of {first}" in (done.fail_message or "")
    assert f"{first} is running again" in (done.fail_message or "")
    assert lab.effects_of("stop") == lab.effects_of("start") == [first]
    assert not lab.world.persistent
    script.write_text("exit 0")
    await lab.service.retry(task.id)
    assert (await lab.drive()).status is TaskStatus.SUCCESS
    assert lab.effects_of("stop") == [first, *task.total]


async def test_a_script_that_nobody_can_run_is_refused_before_anything_stops(lab: Lab, script: Path) -> None:
    for content, cause in ((b"", "it is empty"), (b"\x7fELF\0\1", "it is a binary file")):
        script.write_bytes(content)
        with pytest.raises(UsageError, match=cause):
            await lab.service.move(restart(lab, script=str(script)))
    with pytest.raises(UsageError, match="cannot be read"):
        await lab.service.move(restart(lab, script=f"{script}.missing"))


async def test_a_script_that_is_gone_fails_the_task_while_the_node_still_runs(lab: Lab, script: Path) -> None:
    await lab.service.move(restart(lab, script=str(script)))
    script.unlink()
    done = await lab.drive()
    assert (done.status, lab.world.effects) == (TaskStatus.FAILED, [])


async def test_a_canary_waits_for_approval(lab: Lab) -> None:
    task = await lab.service.move(restart(lab, canary=True))
    async with lab.driven() as driving:
        await lab.until_blocked(task, "approval")
        assert not lab.world.copies_on(task.total[0])
        await lab.service.approve(task.id)
        assert (await driving).status is TaskStatus.SUCCESS


async def test_a_person_restarts_the_nodes(lab: Lab, script: Path) -> None:
    task = await lab.service.move(restart(lab, by_hand=True, script=str(script), reboot=True))
    hosts = lab.service.backend.hosts(lab.cluster)
    async with lab.driven() as driving:
        for name in task.total:
            waits = (await lab.until_blocked(task, f"on {name}")).waits
            assert waits is not None
            assert waits.kind is WaitKind.HOST
            start = "and start the node if it does not start automatically"
            assert waits.evidence["todo"] == f'stop the node, then run "{script}", then reboot the host, {start}'
            await hosts.stop(lab.cluster.node(name), timeout_s=60)
            await lab.clock.sleep(60)
            await hosts.start(lab.cluster.node(name))
            await lab.until_completed(task, task.total.index(name) + 1)
        assert (await driving).status is TaskStatus.SUCCESS


async def test_a_program_gets_one_action_after_the_other(lab: Lab, script: Path, tmp_path: Path) -> None:
    """The host command only logs its actions, and the test applies them to the simulated hosts."""
    task = await lab.service.move(restart(lab, by_hand=True, script=str(script), reboot=True))
    calls = tmp_path / "calls"
    program = ("/bin/sh", "-c", f'echo "$SHARDLIFT_NODE $SHARDLIFT_ACTION $SHARDLIFT_SCRIPT" >>{calls}')
    await set_policy(
        lab.service.store.database,
        task.id,
        lambda policy: replace(policy, by_hand=False, host_command=program),
        approved=False,
    )
    hosts, seen = lab.service.backend.hosts(lab.cluster), 0
    async with lab.driven() as driving:
        while not driving.done():
            lines = calls.read_text().splitlines() if calls.exists() else []
            for line in lines[seen:]:
                name, action, _ = line.split()
                if action == "stop":
                    await hosts.stop(lab.cluster.node(name), timeout_s=60)
                elif action == "start":
                    await hosts.start(lab.cluster.node(name))
            seen = len(lines)
            await lab.clock.sleep(1)
        assert (await driving).status is TaskStatus.SUCCESS
    actions = ("stop", "run", "reboot", "start")
    assert lines == [f"{name} {action} {script}" for name in task.total for action in actions]


@pytest.mark.lab(replicas=0)
async def test_a_last_copy_that_cannot_move_blocks_it(lab: Lab) -> None:
    holders = ",".join({copy.node or "" for copy in lab.world.group(("index-0", 0))})
    lab.world.put_index_setting("index-0", "index.routing.allocation.require._name", holders)
    with pytest.raises(RefusedError):
        await lab.service.move(restart(lab, reboot=True))
