"""Tests for upgrading several nodes of the same zone as a batch."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

import pytest

from shardlift.errors import DriverError
from shardlift.execution.executor import Event
from shardlift.model import Policy, StepStatus, Strategy, TaskStatus
from tests.support.clusters.worlds import Crash, Lab, once

VIRTUAL_TIME = True
ZONES = ("zone-a", "zone-b", "zone-c")
SIX = {"nodes": 6, "zones": ZONES, "data_only": 3}
PLAIN = {"nodes": 6, "zones": ZONES}
pytestmark = pytest.mark.lab(**PLAIN)


@pytest.mark.lab(**SIX)
async def test_two_nodes_of_a_zone_are_away_together(lab: Lab) -> None:
    task = await lab.submit(Strategy.AUTO, batch_size=2)
    assert [len(batch) for batch in task.plan.batches] == [2, 2, 2]
    for batch in task.plan.batches:
        assert len({lab.cluster.node(node.name).zone for node in batch}) == 1
    first_elected = lab.world.elected
    assert task.total[-1] == first_elected
    away: set[int] = set()
    elected = []

    def note(_event: Event) -> None:
        away.add(sum(node.pid is None for node in lab.world.nodes.values()))
        elected.append(lab.world.elected)

    await lab.finish(task, note)
    assert max(away) == 2
    assert lab.effects_of("set aside") == []
    changes = [name for name, before in zip(elected[1:], elected, strict=False) if name not in {None, before}]
    assert len({*changes} - {first_elected}) == 1, "the mastership moved once"
    assert len(lab.world.voters) == 3


def handover(mate: str, old: str) -> Callable[[str, str, str], str]:
    """Return a function that labels the points of a master handover. Other points get an empty label."""
    names = {("exclude_from_voting", mate): "exclude mate", ("exclude_from_voting", old): "exclude master"}
    names["clear_voting_exclusions", ""] = "clear"

    def name(when: str, call: str, where: str) -> str:
        return f"{when} {names[call, where]}" if (call, where) in names else ""

    return name


async def test_the_new_master_is_not_in_the_batch_of_the_old_one(lab: Lab) -> None:
    """The other node in the batch would be elected if it were not excluded from voting.

    Crashes during the handover must not leave a voting exclusion behind.
    """
    task = await lab.submit(Strategy.IN_PLACE, batch_size=2)
    mate, old = (node.name for node in task.plan.batches[-1])
    assert old == lab.world.elected
    order = list(lab.world.nodes)
    lab.world.nodes = {name: lab.world.nodes[name] for name in sorted(order, key=lambda name: name != mate)}
    point = handover(mate, old)
    left: dict[str, set[str]] = {}
    stopped = []

    def crash(when: str, what: str, where: str) -> None:
        if (when, what) == ("before", "host.stop") and where in {mate, old}:
            stopped.append((lab.world.elected, set(lab.world.voting_excluded), lab.world.quorum_without({mate, old})))
        if (name := point(when, what, where)) and name not in left:
            left[name] = set(lab.world.voting_excluded)
            raise Crash

    lab.fault = crash
    while (await lab.task(task)).status is TaskStatus.RUNNING:
        with suppress(Crash):
            await lab.drive()
    await lab.assert_upgraded(task.id)
    assert left == {
        "before exclude mate": set(),
        "after exclude mate": {mate},
        "before exclude master": {mate},
        "after exclude master": {mate, old},
        "before clear": {mate, old},
        "after clear": set(),
    }, "the master comes last, so it steps down once"
    assert len(stopped) == 2
    for elected, still_excluded, quorum in stopped:
        assert elected not in {mate, old}
        assert (still_excluded, quorum) == (set(), True)
    assert lab.world.elected not in {mate, old}
    assert len(lab.world.voters) == 5


async def test_an_abort_after_a_crash_in_a_handover_leaves_no_exclusion(lab: Lab) -> None:
    task = await lab.submit(Strategy.IN_PLACE, batch_size=2)
    mate, old = (node.name for node in task.plan.batches[-1])
    point = handover(mate, old)

    def crash(*where: str) -> None:
        if point(*where) == "after exclude master":
            raise Crash

    lab.fault = crash
    with pytest.raises(Crash):
        await lab.drive()
    assert lab.world.voting_excluded == {mate, old}
    await lab.service.abort(task.id)
    assert (await lab.drive()).status is TaskStatus.PARTIAL_FAILED
    assert lab.world.voting_excluded == set()
    assert all(node.up for node in lab.world.nodes.values())


async def test_a_batch_does_not_stop_if_the_others_cannot_elect_a_master(lab: Lab) -> None:
    """The engine shrinks the voting configuration after the safety check has passed."""
    task = await lab.submit(Strategy.IN_PLACE, batch_size=2)
    batch = [node.name for node in task.plan.batches[0]]

    def shrink() -> None:
        others = [node for node in lab.world.nodes.values() if node.name not in batch]
        lab.world.voters = (*(lab.world.nodes[name].node_id for name in batch), others[0].node_id)

    failed = await lab.drive(once(Event("begun", batch[0], 6), shrink))
    assert failed.status is TaskStatus.FAILED
    assert "the voting configuration has 3 nodes: 2 votes are required, but only 1 would remain" in (
        failed.fail_message or ""
    )
    assert lab.effects_of("stop") == []


@pytest.mark.lab(**SIX)
async def test_a_drain_upgrades_one_node_at_a_time(lab: Lab) -> None:
    task = await lab.submit(Strategy.DRAIN, batch_size=2)
    assert [len(batch) for batch in task.plan.batches] == [1] * 6


@pytest.mark.lab(**SIX)
async def test_the_canary_is_a_batch_of_its_own(lab: Lab) -> None:
    task = await lab.submit(Strategy.AUTO, batch_size=2, policy=Policy(canary=True))
    assert len(task.plan.batches[0]) == 1
    assert task.plan.batches[0][0].canary
    assert max(len(batch) for batch in task.plan.batches) == 2


async def test_a_crash_after_each_sub_step_of_a_batch(lab: Lab) -> None:
    task = await lab.submit(Strategy.IN_PLACE, batch_size=2)
    batch = {node.name for node in task.plan.batches[0]}
    met: set[Event] = set()

    def crash_once(event: Event) -> None:
        if event.what == "acted" and event.node in batch and event not in met:
            met.add(event)
            raise Crash

    while (await lab.task(task)).status is TaskStatus.RUNNING:
        with suppress(Crash):
            await lab.drive(crash_once)
    assert len(met) == 2 * 13
    await lab.assert_upgraded(task.id)


@pytest.mark.lab(**SIX)
async def test_the_task_fails_if_one_node_of_a_batch_does_not_start(lab: Lab) -> None:
    task = await lab.submit(Strategy.AUTO, batch_size=2)
    bad, good = (node.name for node in task.plan.batches[0])
    lab.world.nodes[bad].starts = False
    failed = await lab.drive()
    assert failed.status is TaskStatus.FAILED
    states = {(row.node, row.order): row.status for row in failed.steps}
    assert (states[bad, 10], states[good, 10]) == (StepStatus.FAILED, StepStatus.SUCCESS)
    assert (lab.world.persistent, lab.world.transient) == ({}, {})
    lab.world.nodes[bad].starts = True
    await lab.service.retry(task.id)
    now = await lab.crash_at("begun", task.total[2], 0)
    assert {*now.completed} == {bad, good}


@pytest.mark.lab(**SIX)
async def test_a_failure_before_the_shutdown_stops_no_node_of_the_batch(lab: Lab) -> None:
    """A retry starts both nodes over from the first sub-step."""
    task = await lab.submit(Strategy.IN_PLACE, batch_size=2)
    second = task.plan.batches[0][1].name

    def refuse(*point: str) -> None:
        if point == ("before", "host.backup", second):
            raise DriverError("no space left on the backup disk")

    lab.fault = refuse
    failed = await lab.drive()
    assert failed.status is TaskStatus.FAILED, failed.fail_message
    assert lab.effects_of("stop") == []
    await lab.service.retry(task.id)
    assert {row.status for row in (await lab.task(task)).steps} == {StepStatus.WAITING}
