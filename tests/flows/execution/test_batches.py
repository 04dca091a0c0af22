"""Tests for upgrading several nodes of the same zone as a batch."""

from collections.abc import Callable
from contextlib import suppress

import pytest

from shardlift.errors import DriverError
from shardlift.execution.executor import StepEvent
from shardlift.model import Policy, StepStatus, Strategy, TaskStatus
from tests.support.clusters.worlds import Crash, SimulationLab, trigger_once

VIRTUAL_TIME = True
ZONES = ("zone-a", "zone-b", "zone-c")
MIXED_ROLES = {"nodes": 6, "zones": ZONES, "data_only": 3}
ALL_MASTER_ELIGIBLE = {"nodes": 6, "zones": ZONES}
pytestmark = pytest.mark.lab(**ALL_MASTER_ELIGIBLE)


@pytest.mark.slow
@pytest.mark.lab(**MIXED_ROLES)
async def test_batch_stops_two_nodes_of_same_zone_together(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.AUTO, batch_size=2)
    assert [len(batch) for batch in task.plan.batches] == [2, 2, 2]
    for batch in task.plan.batches:
        assert len({lab.cluster.get_node(node.name).zone for node in batch}) == 1
    first_elected = lab.world.elected
    assert task.total[-1] == first_elected
    down_counts: set[int] = set()
    elected = []

    def record_state(_event: StepEvent) -> None:
        down_counts.add(sum(node.pid is None for node in lab.world.nodes.values()))
        elected.append(lab.world.elected)

    await lab.finish_upgrade(task, record_state)
    assert max(down_counts) == 2
    assert lab.list_affected_nodes("set aside") == []
    changes = [name for name, before in zip(elected[1:], elected, strict=False) if name not in {None, before}]
    assert len({*changes} - {first_elected}) == 1, "the elected master changed once"
    assert len(lab.world.voters) == 3


def make_handover_labeler(peer: str, old: str) -> Callable[[str, str, str], str]:
    """Return a function that labels the points of a master handover. Other points get an empty label."""
    names = {("exclude_from_voting", peer): "exclude mate", ("exclude_from_voting", old): "exclude master"}
    names["clear_voting_exclusions", ""] = "clear"

    def label_point(when: str, call: str, where: str) -> str:
        return f"{when} {names[call, where]}" if (call, where) in names else ""

    return label_point


@pytest.mark.slow
async def test_new_master_is_elected_outside_old_masters_batch(lab: SimulationLab) -> None:
    """The other node in the batch would be elected if it were not excluded from voting.

    Crashes during the handover must not leave a voting exclusion behind.
    """
    task = await lab.submit_upgrade(Strategy.IN_PLACE, batch_size=2)
    peer, old = (node.name for node in task.plan.batches[-1])
    assert old == lab.world.elected
    order = list(lab.world.nodes)
    lab.world.nodes = {name: lab.world.nodes[name] for name in sorted(order, key=lambda name: name != peer)}
    point = make_handover_labeler(peer, old)
    left: dict[str, set[str]] = {}
    stopped = []

    def crash(when: str, what: str, where: str) -> None:
        if (when, what) == ("before", "host.stop") and where in {peer, old}:
            stopped.append(
                (lab.world.elected, set(lab.world.voting_excluded), lab.world.has_quorum_without({peer, old}))
            )
        if (name := point(when, what, where)) and name not in left:
            left[name] = set(lab.world.voting_excluded)
            raise Crash

    lab.fault = crash
    while (await lab.reload_task(task)).status is TaskStatus.RUNNING:
        with suppress(Crash):
            await lab.run_tasks()
    await lab.assert_upgraded(task.id)
    assert left == {
        "before exclude mate": set(),
        "after exclude mate": {peer},
        "before exclude master": {peer},
        "after exclude master": {peer, old},
        "before clear": {peer, old},
        "after clear": set(),
    }, "the master comes last, so it steps down once"
    assert len(stopped) == 2
    for elected, still_excluded, quorum in stopped:
        assert elected not in {peer, old}
        assert (still_excluded, quorum) == (set(), True)
    assert lab.world.elected not in {peer, old}
    assert len(lab.world.voters) == 5


async def test_abort_after_crash_in_master_handover_clears_voting_exclusions(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE, batch_size=2)
    peer, old = (node.name for node in task.plan.batches[-1])
    point = make_handover_labeler(peer, old)

    def crash(*where: str) -> None:
        if point(*where) == "after exclude master":
            raise Crash

    lab.fault = crash
    with pytest.raises(Crash):
        await lab.run_tasks()
    assert lab.world.voting_excluded == {peer, old}
    await lab.service.abort(task.id)
    assert (await lab.run_tasks()).status is TaskStatus.PARTIAL_FAILED
    assert lab.world.voting_excluded == set()
    assert all(node.up for node in lab.world.nodes.values())


async def test_batch_is_not_stopped_if_quorum_would_be_lost(lab: SimulationLab, wording) -> None:
    """The engine shrinks the voting configuration after the safety check has passed."""
    task = await lab.submit_upgrade(Strategy.IN_PLACE, batch_size=2)
    batch = [node.name for node in task.plan.batches[0]]

    def shrink_voting_config() -> None:
        others = [node for node in lab.world.nodes.values() if node.name not in batch]
        lab.world.voters = (*(lab.world.nodes[name].node_id for name in batch), others[0].node_id)

    failed = await lab.run_tasks(trigger_once(StepEvent("begun", batch[0], 6), shrink_voting_config))
    assert failed.status is TaskStatus.FAILED
    assert failed.get_node_steps(batch[0])[6].evidence["error"] == wording
    assert lab.list_affected_nodes("stop") == []


@pytest.mark.lab(**MIXED_ROLES)
async def test_drain_strategy_upgrades_one_node_at_a_time(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.DRAIN, batch_size=2)
    assert [len(batch) for batch in task.plan.batches] == [1] * 6


@pytest.mark.lab(**MIXED_ROLES)
async def test_canary_is_upgraded_in_separate_batch(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.AUTO, batch_size=2, policy=Policy(canary=True))
    assert len(task.plan.batches[0]) == 1
    assert task.plan.batches[0][0].canary
    assert max(len(batch) for batch in task.plan.batches) == 2


async def test_batch_resumes_after_crash_at_each_sub_step(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE, batch_size=2)
    batch = {node.name for node in task.plan.batches[0]}
    visited: set[StepEvent] = set()

    def crash_once(event: StepEvent) -> None:
        if event.kind == "acted" and event.node in batch and event not in visited:
            visited.add(event)
            raise Crash

    while (await lab.reload_task(task)).status is TaskStatus.RUNNING:
        with suppress(Crash):
            await lab.run_tasks(crash_once)
    assert len(visited) == 2 * 13
    await lab.assert_upgraded(task.id)


@pytest.mark.slow
@pytest.mark.lab(**MIXED_ROLES)
async def test_task_fails_if_one_node_in_batch_does_not_start(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.AUTO, batch_size=2)
    bad, good = (node.name for node in task.plan.batches[0])
    lab.world.nodes[bad].starts = False
    failed = await lab.run_tasks()
    assert failed.status is TaskStatus.FAILED
    states = {(row.node, row.order): row.status for row in failed.steps}
    assert (states[bad, 10], states[good, 10]) == (StepStatus.FAILED, StepStatus.SUCCESS)
    assert (lab.world.persistent, lab.world.transient) == ({}, {})
    lab.world.nodes[bad].starts = True
    await lab.service.retry(task.id)
    now = await lab.crash_at_event("begun", task.total[2], 0)
    assert {*now.completed} == {bad, good}


@pytest.mark.lab(**MIXED_ROLES)
async def test_failure_before_shutdown_leaves_whole_batch_running(lab: SimulationLab) -> None:
    """A retry starts both nodes over from the first sub-step."""
    task = await lab.submit_upgrade(Strategy.IN_PLACE, batch_size=2)
    second = task.plan.batches[0][1].name

    def fail_backup(*point: str) -> None:
        if point == ("before", "host.backup", second):
            raise DriverError("no space left on the backup disk")

    lab.fault = fail_backup
    failed = await lab.run_tasks()
    assert failed.status is TaskStatus.FAILED, failed.fail_message
    assert lab.list_affected_nodes("stop") == []
    await lab.service.retry(task.id)
    assert {row.status for row in (await lab.reload_task(task)).steps} == {StepStatus.WAITING}
