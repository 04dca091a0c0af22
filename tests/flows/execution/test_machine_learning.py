"""Tests that machine learning jobs and transforms are paused while nodes restart, but not during long waits."""

import pytest

from shardlift.errors import EngineError
from shardlift.model import Policy, Strategy, SubStep, WaitKind
from tests.support.clusters.worlds import SimulationLab
from tests.support.tasks.canaries import start_canary_upgrade
from tests.support.tasks.manual_upgrades import wait_for_stop_prompt

pytestmark = pytest.mark.slow

VIRTUAL_TIME = True
JOB_TYPES = {"ml", "transform"}


def record_upgrade_modes(lab: SimulationLab) -> list[set[str]]:
    """Start ML and transform jobs, and return a list that records the upgrade modes at each node stop."""
    lab.world.jobs |= JOB_TYPES
    modes: list[set[str]] = []

    def record_stop(when: str, what: str, _where: str) -> None:
        if (when, what) == ("before", "host.stop"):
            modes.append(set(lab.world.upgrade_modes))

    lab.fault = record_stop
    return modes


async def test_ml_jobs_run_while_canary_awaits_approval(lab: SimulationLab) -> None:
    stops = record_upgrade_modes(lab)
    task = await lab.submit_upgrade(Strategy.DRAIN, policy=Policy(canary=True))
    async with lab.run_tasks_in_background() as driving:
        await lab.wait_until_blocked(task, WaitKind.APPROVAL)
        assert lab.world.upgrade_modes == set()
        await lab.service.approve(task.id)
        await driving
    assert (stops, lab.world.upgrade_modes) == ([JOB_TYPES] * 3, set())


async def test_ml_jobs_run_while_task_is_paused(lab: SimulationLab) -> None:
    """A closed maintenance window uses the same code path as a pause."""
    stops = record_upgrade_modes(lab)
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    await lab.crash_at_event("begun", task.total[0], SubStep.CLUSTER_REJOIN)
    await lab.service.pause(task.id)
    await lab.run_tasks()
    assert ((await lab.reload_task(task)).at_rest, lab.world.upgrade_modes) == (True, set())
    await lab.service.resume(task.id)
    await lab.run_tasks()
    assert (stops, lab.world.upgrade_modes) == ([JOB_TYPES] * 3, set())


async def test_ml_jobs_are_paused_before_manual_node_stop(lab: SimulationLab) -> None:
    lab.world.jobs |= JOB_TYPES
    task = await lab.submit_upgrade(Strategy.IN_PLACE, policy=Policy(by_hand=True))
    async with lab.run_tasks_in_background() as driving:
        await wait_for_stop_prompt(lab, task, task.total[0])
        assert lab.world.upgrade_modes == JOB_TYPES
        await lab.service.pause(task.id)
        await driving
    assert lab.world.upgrade_modes == set()
    await lab.service.resume(task.id)
    async with lab.run_tasks_in_background():
        await lab.clock.sleep(60)
        await wait_for_stop_prompt(lab, task, task.total[0])
        assert lab.world.upgrade_modes == JOB_TYPES


async def test_upgrade_mode_set_by_operator_is_preserved(lab: SimulationLab) -> None:
    stops = record_upgrade_modes(lab)
    lab.world.upgrade_modes.add("ml")
    await lab.submit_upgrade(Strategy.IN_PLACE)
    await lab.run_tasks()
    assert (stops, lab.world.upgrade_modes) == ([JOB_TYPES] * 3, {"ml"})


async def test_task_reports_failure_to_pause_ml_jobs(lab: SimulationLab, wording) -> None:
    lab.world.jobs.add("ml")

    def deny_upgrade_mode(_when: str, what: str, _where: str) -> None:
        if what == "set_upgrade_mode":
            raise EngineError("the account lacks the privilege", status=403)

    lab.fault = deny_upgrade_mode
    task = await lab.submit_upgrade(Strategy.DRAIN)
    await lab.run_tasks()
    await lab.assert_upgraded(task.id)
    description = (await lab.reload_task(task)).get_node_steps(task.total[0])[SubStep.ALLOCATION_HOLD].desc
    assert "the account lacks the privilege" in description
    assert description == wording


@pytest.mark.parametrize("alternative", [True, False])
async def test_canary_selection_avoids_ml_nodes_or_warns(lab: SimulationLab, alternative: bool, wording) -> None:
    """The elected master cannot be the canary, because it is upgraded last."""
    lab.world.jobs.add("ml")
    unchanged = await lab.submit_upgrade(Strategy.IN_PLACE, policy=Policy(canary=True))
    await lab.service.abort(unchanged.id)
    await lab.run_tasks()
    first, second, master = unchanged.total
    for name in (first,) if alternative else (first, second):
        lab.world.nodes[name].roles |= {"ml"}
    task = await start_canary_upgrade(lab)
    assert task.total == ((second, first, master) if alternative else unchanged.total)
    assert bool(task.warnings) is not alternative
    assert task.warnings == wording
    await lab.service.reject(task.id)
    assert (await lab.run_tasks()).warnings == task.warnings
