"""Tests for which conditions make a task wait and which make it fail immediately."""

from __future__ import annotations

import pytest

from shardlift.execution.executor import Event
from shardlift.model import AWARE_OF, EXCLUDE_ID, REBALANCE, CopyState, StepRow, StepStatus, Strategy, Task, TaskStatus
from shardlift.simulator.parts import IndexSpec
from tests.support.clusters.worlds import Crash, Lab, once

VIRTUAL_TIME = True


async def failed_at(lab: Lab, task: Task, order: int) -> str:
    """Assert that the task failed at the given sub-step and reverted its settings.

    Return the sub-step's description.
    """
    ended = await lab.task(task)
    assert ended.status is TaskStatus.FAILED, ended.status
    row = next(row for row in ended.steps if row.status is StepStatus.FAILED)
    assert row.order == order
    assert "remedy" in row.desc
    assert (lab.world.voting_excluded, REBALANCE in lab.world.persistent) == (set(), False)
    return row.desc


@pytest.mark.lab(replicas=0)
async def test_the_task_fails_if_someone_removes_the_exclusion_again_and_again(lab: Lab) -> None:
    task = await lab.submit()
    # Explicit moves are not allowed, so Shardlift needs the exclusion.
    for index in lab.world.indices:
        lab.world.put_index_setting(index, "index.routing.allocation.require._name", task.plan.nodes[0].name)

    def insist() -> str:
        lab.world.persistent.pop(EXCLUDE_ID, None)
        lab.world.at(1, insist)
        return "somebody cleans up"

    lab.world.at(1, insist)
    await lab.drive()
    desc = await failed_at(lab, task, 0)
    assert "keeps removing" in desc
    assert EXCLUDE_ID in desc
    assert lab.effects_of("stop") == []


async def test_another_missing_node_prevents_the_shutdown(lab: Lab) -> None:
    task = await lab.submit(Strategy.IN_PLACE)
    other = lab.world.nodes[task.total[1]]
    await lab.drive(once(Event("begun", task.total[0], 6), lambda: lab.world.stop(other)))
    assert other.name in await failed_at(lab, task, 6)
    assert lab.effects_of("stop") == []


async def test_a_node_that_returns_without_its_zone_ends_the_task(lab: Lab) -> None:
    task = await lab.submit(Strategy.IN_PLACE)
    node = lab.world.nodes[task.total[0]]
    await lab.drive(once(Event("begun", node.name, 10), lambda: setattr(node, "zone", "elsewhere")))
    assert "the node did not rejoin in zone zone-a" in await failed_at(lab, task, 11)


def seconds(row: StepRow) -> float:
    assert row.begin is not None
    assert row.end is not None
    return (row.end - row.begin).total_seconds()


@pytest.mark.lab(replicas=0)
async def test_shardlift_restores_an_exclusion_that_someone_removed(lab: Lab) -> None:
    task = await lab.submit()
    removed: list[str] = []

    def clean_up(when: str, what: str, where: str) -> None:
        if (when, what) == ("after", "put_setting") and f"{EXCLUDE_ID}=id-" in where and not removed:
            removed.append(where)
            lab.world.at(1, lambda: lab.world.persistent.pop(EXCLUDE_ID, "") and "somebody cleans up")

    lab.fault = clean_up
    first = task.total[0]
    await lab.crash_at("acted", first, 0)
    assert removed
    assert lab.world.persistent[EXCLUDE_ID] == lab.world.nodes[first].node_id
    assert lab.world.copies_on(first) == []


async def test_a_node_waits_for_a_running_snapshot(lab: Lab) -> None:
    task = await lab.submit(Strategy.IN_PLACE)
    first = task.total[0]
    lab.world.start_snapshot()
    lab.world.at(40, lambda: lab.world.end_snapshot() or "the snapshot has ended")
    now = await lab.crash_at("journaled", first, 1)
    assert seconds(now.steps_of(first)[1]) > 30


@pytest.mark.lab(safety_timeout_s=20)
async def test_the_task_fails_if_a_snapshot_takes_too_long(lab: Lab) -> None:
    task = await lab.submit(Strategy.IN_PLACE)
    await lab.drive(once(Event("begun", task.total[0], 1), lab.world.start_snapshot))
    assert "no_running_snapshot" in await failed_at(lab, task, 1)


async def test_the_stop_waits_for_a_snapshot_that_began_after_the_safety_check(lab: Lab) -> None:
    """Snapshot policies can start a snapshot at any time, and stopping the node would leave it incomplete."""
    task = await lab.submit(Strategy.IN_PLACE)
    first = task.total[0]
    running: list[bool] = []

    def begin() -> None:
        lab.world.start_snapshot()
        lab.world.at(lab.world.now_s + 40, lambda: lab.world.end_snapshot() or "the snapshot has ended")

    def note(_when: str, what: str, _where: str) -> None:
        if what == "host.stop":
            running.append(bool(lab.world.snapshotting))

    lab.fault = note
    await lab.drive(once(Event("begun", first, 6), begin))
    assert seconds((await lab.task(task)).steps_of(first)[6]) > 30
    assert running
    assert not any(running)


async def test_a_last_copy_after_the_safety_check_prevents_the_shutdown(lab: Lab) -> None:
    task = await lab.submit(Strategy.IN_PLACE)
    # Only this node may have the copy.
    spec = IndexSpec("late", replicas=0, settings={"index.routing.allocation.require._name": task.total[0]})
    await lab.drive(once(Event("begun", task.total[0], 6), lambda: lab.world.create_index(spec)))
    desc = await failed_at(lab, task, 6)
    assert "last_started_copy" in desc
    assert "late[0]" in desc
    assert lab.effects_of("stop") == []


async def test_the_shutdown_waits_for_a_short_pause_of_another_node(lab: Lab) -> None:
    task = await lab.submit(Strategy.IN_PLACE)
    first, other, _ = task.total

    def blink(event: Event) -> None:
        if event == Event("begun", first, 6):
            lab.world.hang_node(other)
            lab.world.at(4, lambda: lab.world.unhang_node(other) or f"{other} goes on")
        if event == Event("journaled", first, 6):
            raise Crash

    with pytest.raises(Crash):
        await lab.drive(blink)
    assert lab.effects_of("stop") == [first]


async def test_the_engine_tries_again_to_place_a_copy_and_its_reason_is_shown(lab: Lab) -> None:
    """The engine stops allocating a shard after five failures, until it receives an explicit retry request."""
    task = await lab.submit(Strategy.IN_PLACE)
    first, key = task.total[0], "index.routing.allocation.exclude._name"
    tried: list[str] = []

    def note(when: str, what: str, _where: str) -> None:
        if (when, what) == ("after", "retry_failed"):
            tried.append(what)
            lab.world.put_index_setting("index-0", key, None)  # remove the cause

    lab.fault = note
    everywhere = ",".join(lab.world.nodes)
    held = once(Event("begun", first, 7), lambda: lab.world.put_index_setting("index-0", key, everywhere))
    await lab.drive(held)
    assert (await lab.task(task)).status is TaskStatus.SUCCESS
    assert tried


@pytest.mark.lab(nodes=6, zones=("zone-a", "zone-b", "zone-c"))
async def test_the_upgrade_does_not_wait_for_the_replicas_of_new_indices(lab: Lab) -> None:
    """Both upgraded nodes are in one zone, and the old nodes in the other zones cannot accept the new replicas."""
    lab.world.put_cluster_setting("persistent", AWARE_OF, "zone")
    task = await lab.submit()
    waited: list[int] = []

    def observe(event: Event) -> None:
        if event == Event("begun", task.total[1], 6):
            lab.world.create_index(IndexSpec("late", primaries=6, replicas=1))
        if event == Event("begun", task.total[2], 0):
            waited.append(sum(copy.node is None for copy in lab.world.copies))

    await lab.drive(observe)
    await lab.assert_success(task.id, {AWARE_OF: "zone"})
    assert waited[0] > 0
    assert all(copy.state is CopyState.STARTED for copy in lab.world.copies), "it is green in the end"


async def test_the_remedy_removes_archived_settings(lab: Lab) -> None:
    task = await lab.submit(Strategy.IN_PLACE)
    first = task.total[0]

    def archive() -> None:
        lab.world.persistent["archived.some.old.key"] = "1"

    ended = await lab.drive(once(Event("begun", first, 0), archive))
    row = next(row for row in ended.steps if row.status is StepStatus.FAILED)
    assert "no_archived_settings" in row.desc
    assert "archived.some.old.key" in row.desc
    assert '"archived.*": null' in row.desc
    await lab.service.backend.engine(lab.cluster).put_setting("persistent", "archived.*", None)
    await lab.service.retry(task.id)
    now = await lab.crash_at("journaled", first, 4)
    assert now.steps_of(first)[row.order].status is StepStatus.SUCCESS


@pytest.mark.lab(replicas=0)
async def test_an_evacuation_waits_for_free_disks(lab: Lab) -> None:
    """Disk space may become available without intervention, so the task does not fail immediately."""
    task = await lab.submit()
    first, *others = task.total

    def free() -> str:
        for name in others:
            lab.world.free_disk(name)
        return "somebody frees the disks"

    def observe(event: Event) -> None:
        if event == Event("begun", first, 0):
            for name in others:
                lab.world.fill_disk(name)
            lab.world.at(120, free)
        if event == Event("journaled", first, 0):
            raise Crash

    with pytest.raises(Crash):
        await lab.drive(observe)
    assert seconds((await lab.task(task)).steps_of(first)[0]) > 100
