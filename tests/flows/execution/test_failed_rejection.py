"""Tests for a rejection that fails after the canary has stopped.

The canary restarts on the new version, and a retry completes the rejection.
"""

from dataclasses import replace
from pathlib import Path

import pytest

from shardlift.errors import DriverError
from shardlift.execution.executor import StepEvent
from shardlift.model import SubStep, Task, TaskStatus
from tests.support.clusters.worlds import NEW, OLD, SimulationLab, trigger_once
from tests.support.tasks.canaries import HOOK, assert_canary_reverted, is_canary_excluded, start_canary_upgrade
from tests.support.tasks.manual_upgrades import ManualOperator
from tests.support.tasks.stored_policy import set_policy

pytestmark = pytest.mark.slow

VIRTUAL_TIME = True


@pytest.fixture
async def upgrade(lab: SimulationLab) -> Task:
    await lab.service.set_hook(lab.cluster.id, HOOK)
    return await start_canary_upgrade(lab)


def assert_restarted(lab: SimulationLab, failed: Task) -> None:
    canary = lab.world.nodes[failed.total[0]]
    assert (failed.status, canary.up, canary.version) == (TaskStatus.FAILED, True, NEW.version)
    assert (is_canary_excluded(lab, canary.name), lab.world.without_clients) == (True, {canary.name})
    assert "is running 3.4.0 again" in failed.fail_message


async def test_failed_rejection_restarts_canary_on_new_version(lab: SimulationLab, upgrade: Task) -> None:
    await lab.service.reject(upgrade.id)
    for _ in range(2):
        failed = await lab.run_tasks(
            trigger_once(StepEvent("begun", upgrade.total[0], SubStep.NODE_REPLACEMENT), DriverError("lock"))
        )
        assert_restarted(lab, failed)
        await lab.service.retry(failed.id)
    await lab.run_tasks()
    await assert_canary_reverted(lab, upgrade)


async def test_new_version_never_starts_on_emptied_data_path(lab: SimulationLab, upgrade: Task) -> None:
    """The new version would write its metadata to the data path, which a retry does not empty again."""

    def fail_version_switch(when: str, what: str, _where: str) -> None:
        if (when, what) == ("before", "host.switch"):
            raise DriverError("dpkg failed")

    await lab.service.reject(upgrade.id)
    original, lab.fault = lab.fault, fail_version_switch
    failed = await lab.run_tasks()
    assert_restarted(lab, failed)
    lab.fault = original
    await lab.service.retry(failed.id)
    await lab.run_tasks()
    await assert_canary_reverted(lab, upgrade)


@pytest.mark.parametrize("step", [SubStep.NODE_REPLACEMENT, SubStep.CONFIGURATION_RESTORATION])
async def test_partially_restored_canary_stays_down(lab: SimulationLab, upgrade: Task, step: SubStep) -> None:
    def fail_node_start(when: str, what: str, _where: str) -> None:
        if (when, what) == ("before", "host.start"):
            raise DriverError("the node is half restored")

    await lab.service.reject(upgrade.id)
    original, lab.fault = lab.fault, fail_node_start
    failed = await lab.run_tasks(trigger_once(StepEvent("begun", upgrade.total[0], step), DriverError("dpkg failed")))
    assert lab.world.nodes[upgrade.total[0]].pid is None
    assert ("half restored" in failed.fail_message) is (step is SubStep.NODE_REPLACEMENT)
    lab.fault = original
    await lab.service.retry(failed.id)
    await lab.run_tasks()
    await assert_canary_reverted(lab, upgrade)


async def run_script(lab: SimulationLab, upgrade: Task, directory: Path, kind: str) -> list[str]:
    """Drive the rejection with a host command, apply its actions to the simulated host, and return them."""
    calls, operator, canary = directory / "calls", ManualOperator(lab), upgrade.total[0]
    calls.write_text("")
    failure = 'test "$SHARDLIFT_ACTION" != reject' if kind == "failing" else ""
    (directory / "script").write_text(f'echo "$SHARDLIFT_ACTION $SHARDLIFT_VERSION" >>{calls}\n{failure}')
    if (await lab.reload_task(upgrade)).rejected:
        await lab.service.retry(upgrade.rejection_id)
    else:
        argv, database = ("/bin/sh", str(directory / "script")), lab.service.store.database
        await set_policy(database, upgrade.id, lambda policy: replace(policy, host_command=argv), approved=False)
        assert "must implement" in "".join((await lab.reload_task(upgrade)).warnings)
        await lab.service.reject(upgrade.id)
    seen: list[str] = []
    async with lab.run_tasks_in_background() as driving:
        while not driving.done() or seen != calls.read_text().splitlines():
            await lab.clock.sleep(1)
            for line in calls.read_text().splitlines()[len(seen) :]:
                seen.append(line)
                action, image = line.split()[0], OLD if line.endswith("2.19.4") else NEW
                if action == "install" or (action, kind) in {("start", "container"), ("reject", "complete")}:
                    await operator.hosts.switch_image(
                        operator.get_node(canary), image, task_id="script", fresh_data=action == "reject"
                    )
                if action in {"stop", "start"}:
                    await getattr(operator, action)(canary)
    return seen


@pytest.mark.parametrize(
    ("kind", "last"),
    [
        ("container", "start 3.4.0"),  # ignores `reject`, and starts the requested version on the newer data
        ("package", "start 2.19.4"),  # ignores `reject`, and starts the installed version
        pytest.param("failing", "start 3.4.0", marks=pytest.mark.lab(clients=1)),  # not master-eligible
    ],
)
async def test_script_without_reject_action_leaves_canary_running(
    lab: SimulationLab, upgrade: Task, tmp_path: Path, kind: str, last: str
) -> None:
    assert (await run_script(lab, upgrade, tmp_path, kind))[-1] == last
    assert_restarted(lab, await lab.service.load_task(upgrade.rejection_id))
    actions = await run_script(lab, upgrade, tmp_path, "complete")
    assert actions == [f"{action} 2.19.4" for action in ("fetch", "stop", "reject", "start")]
    await assert_canary_reverted(lab, upgrade)


async def test_canary_stays_down_after_failed_rejection_if_it_could_form_new_cluster(
    lab: SimulationLab, upgrade: Task, tmp_path: Path
) -> None:
    assert (await run_script(lab, upgrade, tmp_path, "failing"))[-1] == "reject 2.19.4"
    assert "could bootstrap" in (await lab.service.load_task(upgrade.rejection_id)).fail_message
    await run_script(lab, upgrade, tmp_path, "complete")
    await assert_canary_reverted(lab, upgrade)
