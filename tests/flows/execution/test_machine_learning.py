"""Tests that machine learning jobs and transforms are paused while nodes restart, but not during long waits."""

from __future__ import annotations

import pytest

from shardlift.errors import EngineError
from shardlift.model import Policy, Strategy, SubStep
from tests.support.clusters.worlds import Lab
from tests.support.tasks.canaries import waiting

VIRTUAL_TIME = True
BOTH = {"ml", "transform"}


def paused_at_stops(lab: Lab) -> list[set[str]]:
    """Start ML and transform jobs, and return a list that records the upgrade modes at each node stop."""
    lab.world.jobs |= BOTH
    found: list[set[str]] = []

    def note(when: str, what: str, _where: str) -> None:
        if (when, what) == ("before", "host.stop"):
            found.append(set(lab.world.upgrade_modes))

    lab.fault = note
    return found


async def test_jobs_work_while_a_canary_waits(lab: Lab) -> None:
    stops = paused_at_stops(lab)
    task = await lab.submit(Strategy.DRAIN, policy=Policy(canary=True))
    async with lab.driven() as driving:
        await lab.until_blocked(task, "approval")
        assert lab.world.upgrade_modes == set()
        await lab.service.approve(task.id)
        await driving
    assert (stops, lab.world.upgrade_modes) == ([BOTH] * 3, set())


async def test_jobs_work_while_a_task_rests(lab: Lab) -> None:
    """A closed maintenance window uses the same code path as a pause."""
    stops = paused_at_stops(lab)
    task = await lab.submit(Strategy.IN_PLACE)
    await lab.crash_at("begun", task.total[0], SubStep.CLUSTER_REJOIN)
    await lab.service.pause(task.id)
    await lab.drive()
    assert ((await lab.task(task)).at_rest, lab.world.upgrade_modes) == (True, set())
    await lab.service.resume(task.id)
    await lab.drive()
    assert (stops, lab.world.upgrade_modes) == ([BOTH] * 3, set())


async def test_a_person_is_asked_to_stop_a_node_only_while_jobs_pause(lab: Lab) -> None:
    lab.world.jobs |= BOTH
    task = await lab.submit(Strategy.IN_PLACE, policy=Policy(by_hand=True))
    async with lab.driven() as driving:
        await lab.until_blocked(task, "you: on")
        assert lab.world.upgrade_modes == BOTH
        await lab.service.pause(task.id)
        await driving
    assert lab.world.upgrade_modes == set()
    await lab.service.resume(task.id)
    async with lab.driven():
        await lab.clock.sleep(60)
        await lab.until_blocked(task, "you: on")
        assert lab.world.upgrade_modes == BOTH


async def test_an_upgrade_mode_of_the_operator_stays(lab: Lab) -> None:
    stops = paused_at_stops(lab)
    lab.world.upgrade_modes.add("ml")
    await lab.submit(Strategy.IN_PLACE)
    await lab.drive()
    assert (stops, lab.world.upgrade_modes) == ([BOTH] * 3, {"ml"})


async def test_the_task_says_that_the_engine_refused_the_pause(lab: Lab) -> None:
    lab.world.jobs.add("ml")

    def refuse(_when: str, what: str, _where: str) -> None:
        if what == "set_upgrade_mode":
            raise EngineError("the account lacks the privilege", status=403)

    lab.fault = refuse
    task = await lab.submit(Strategy.DRAIN)
    await lab.drive()
    await lab.assert_upgraded(task.id)
    said = (await lab.task(task)).steps_of(task.total[0])[SubStep.ALLOCATION_HOLD].desc
    assert "ml jobs could not be paused: the account lacks the privilege" in said


@pytest.mark.parametrize("alternative", [True, False])
async def test_the_canary_has_no_ml_role_or_the_task_warns(lab: Lab, alternative: bool) -> None:
    """The elected master cannot be the canary, because it is upgraded last."""
    lab.world.jobs.add("ml")
    unchanged = await lab.submit(Strategy.IN_PLACE, policy=Policy(canary=True))
    await lab.service.abort(unchanged.id)
    await lab.drive()
    first, second, master = unchanged.total
    for name in (first,) if alternative else (first, second):
        lab.world.nodes[name].roles |= {"ml"}
    task = await waiting(lab)
    assert task.total == ((second, first, master) if alternative else unchanged.total)
    assert ("model snapshot" in "".join(task.warnings)) is not alternative
    await lab.service.reject(task.id)
    assert (await lab.drive()).warnings == task.warnings
