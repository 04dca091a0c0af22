"""Tests for manual upgrades, in which an operator does the work on the hosts. The tests act as the operator."""

from __future__ import annotations

import asyncio
from datetime import timedelta

import pytest

from shardlift.errors import SameNameError, UsageError
from shardlift.model import (
    ALLOCATION_ENABLE,
    Policy,
    StepStatus,
    Strategy,
    SubStep,
    TaskStatus,
    WaitAction,
    WaitKind,
)
from shardlift.simulator.engine import SimEngine
from shardlift.store.journal import Journal
from shardlift.store.store import set_policy
from shardlift.summary.phase import Absence, away_nodes
from tests.support.clusters.worlds import NEW, Lab
from tests.support.tasks.manual_upgrades import BY_HAND, Person

VIRTUAL_TIME = True


async def test_a_person_upgrades_all_nodes(lab: Lab) -> None:
    task = await lab.submit(Strategy.DRAIN, policy=BY_HAND)
    lab.world.write_every(5)
    async with lab.driven() as driving:
        await Person(lab).work(task)
        await driving
    done = await lab.task(task)
    assert (done.status, lab.versions(), lab.world.failed_writes) == (TaskStatus.SUCCESS, {"3.4.0"}, 0)
    assert not lab.world.persistent


async def test_it_says_at_once_what_the_person_did_wrong(lab: Lab) -> None:
    person = Person(lab)
    task = await lab.submit(Strategy.AUTO, policy=BY_HAND)
    first, second, _ = task.total
    async with lab.driven():
        waits = (await lab.until_blocked(task, f"on {first}")).waits
        assert (waits.kind, waits.actions) == (WaitKind.HOST, (WaitAction.ABORT,))
        await person.stop(second)
        await lab.until_blocked(task, f"do not stop {first} yet: {second} left the cluster")
        await person.start(second)
        await lab.until_blocked(task, f"on {first}")
        await person.stop(first)
        await lab.until_blocked(task, f"{first} to rejoin running")
        await person.stop(second)
        await lab.until_blocked(task, f"{second} is not responding; if it has stopped, start it again immediately")
        await person.start(second)
        await person.start(first)
        await lab.until_blocked(task, f"{first} rejoined running opensearch:2.19.4 instead of opensearch:3.4.0")
        await person.upgrade(first)
        await lab.until_blocked(task, f"on {second}")


async def test_it_recognizes_a_node_that_formed_a_cluster_of_its_own(lab: Lab) -> None:
    task = await lab.submit(Strategy.AUTO, policy=BY_HAND)
    first, second, _ = task.total
    async with lab.driven():
        await lab.until_blocked(task, f"on {first}")
        lab.world.nodes[first].stray = True
        await Person(lab).upgrade(first)
        stray = f"{first} is responding, but belongs to a different cluster"
        assert stray in ((await lab.until_blocked(task, stray)).blocked_by or "")
        await Person(lab).stop(first)
        lab.world.nodes[first].stray = False
        await Person(lab).start(first)
        await lab.until_blocked(task, f"on {second}")


async def test_two_nodes_with_one_name_are_the_persons_to_repair(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    task = await lab.submit(Strategy.AUTO, policy=BY_HAND)
    first = task.total[0]

    async def same(_engine: SimEngine) -> None:
        raise SameNameError(first, ["10.0.0.1:9300", "10.0.0.2:9300"])

    async with lab.driven():
        await lab.until_blocked(task, f"on {first}")
        for down in (False, True):
            if down:
                await Person(lab).stop(first)
                await lab.until_blocked(task, f"{first} to rejoin running")
            with monkeypatch.context() as patched:
                patched.setattr(SimEngine, "nodes", same)
                words = f"you: several nodes are named {first}"
                assert words in ((await lab.until_blocked(task, words)).blocked_by or "")
        await Person(lab).upgrade(first)
        await lab.until_completed(task, 1)


async def test_the_person_brings_the_release_also_to_hosts_that_shardlift_reaches(lab: Lab) -> None:
    """Operators choose a manual upgrade for releases that Shardlift cannot install, such as a different engine."""
    task, person = await lab.submit(Strategy.AUTO, policy=BY_HAND), Person(lab)
    async with lab.driven():
        await lab.until_blocked(task, f"on {task.total[0]}")
    assert not await person.hosts.image_ready(NEW)


async def test_a_killed_process_continues_with_the_person(lab: Lab) -> None:
    task = await lab.submit(Strategy.AUTO, policy=BY_HAND)
    first = task.total[0]
    working = asyncio.create_task(Person(lab).work(task))
    for order in (6, 7, 10, 11):
        await lab.crash_at("begun", first, order)
        await lab.clock.sleep(100)
    now = await lab.crash_at("journaled", first, 12)
    working.cancel()
    assert (now.completed, lab.effects_of("stop")) == ((first,), [first])


async def test_a_person_may_finish_a_node_while_shardlift_is_down(lab: Lab) -> None:
    task = await lab.submit(Strategy.AUTO, policy=BY_HAND)
    async with lab.driven():
        await lab.until_blocked(task, "you: on")
    await lab.service.leases.reap("test:")
    await Person(lab).upgrade(task.total[0])
    async with lab.driven():
        waits = await lab.until_blocked(task, f"you: on {task.total[1]}")
        assert waits.completed == task.total[:1]


async def test_an_abort_ends_the_wait_and_leaves_the_node_alone(lab: Lab) -> None:
    task = await lab.submit(Strategy.AUTO, policy=BY_HAND)
    async with lab.driven() as driving:
        await lab.until_blocked(task, "you: on")
        await lab.service.abort(task.id)
        await driving
    ended = await lab.task(task)
    assert (ended.status, lab.versions()) == (TaskStatus.FAILED, {"2.19.4"})
    assert all(row.status is not StepStatus.SUCCESS for row in ended.steps if row.order > 5)
    assert not lab.world.persistent


async def test_a_program_is_only_for_adopted_clusters(lab: Lab) -> None:
    with pytest.raises(UsageError, match="Shardlift manages the hosts of"):
        await lab.submit(policy=Policy(host_command=("/bin/true",)))


async def test_no_second_program_while_that_of_a_lost_server_may_run(lab: Lab) -> None:
    """The crashed server used a different state directory, so this one cannot tell when its host command exits."""
    task, database = await lab.submit(policy=BY_HAND), lab.service.store.database
    ran = lab.service.settings.home / "ran"
    await set_policy(database, task.id, lambda _: Policy(host_command=("/bin/touch", str(ran))), approved=True)
    lease = await lab.service.leases.claim(lab.cluster.id)
    assert lease is not None
    lost, first = Journal(database, lease), task.total[0]
    until = lab.clock.now() + timedelta(hours=1)
    await lost.begin_step(task.id, first, SubStep.NODE_SHUTDOWN, lab.clock.now())
    progress = {"program_home": "another", "program_until": until.isoformat()}
    await lost.progress(task.id, first, SubStep.NODE_SHUTDOWN, progress)
    await lab.service.leases.release(lease)

    async with lab.driven():
        await lab.until_blocked(task, "which was started by a server that has since stopped")
        while lab.clock.now() < until:
            assert not ran.exists()
            await lab.clock.sleep(60)
        stopping = await lab.until_blocked(task, "to reflect your script's change")
        assert ran.exists()
        assert away_nodes(stopping) == {first: Absence.STOPPED}, "Ctrl-C must wait for this node"


async def test_a_paused_task_holds_nothing_while_a_node_waits_to_be_stopped(lab: Lab) -> None:
    """Allocation must be enabled so that the engine can rebuild the copies of a node that fails during the pause."""
    task = await lab.submit(Strategy.IN_PLACE, policy=BY_HAND)
    async with lab.driven() as driving:
        await lab.until_blocked(task, "you: on")
        assert ALLOCATION_ENABLE in lab.world.persistent
        await lab.service.pause(task.id)
        await driving
    assert ALLOCATION_ENABLE not in lab.world.persistent
    await lab.service.resume(task.id)
    async with lab.driven(), asyncio.timeout(600):
        while ALLOCATION_ENABLE not in lab.world.persistent:
            await lab.clock.sleep(1)


async def test_a_node_that_rebooted_with_its_old_version_stops_only_when_that_is_safe(lab: Lab) -> None:
    task, person = await lab.submit(Strategy.IN_PLACE, policy=BY_HAND), Person(lab)
    first, second, _ = task.total
    async with lab.driven():
        await lab.until_blocked(task, f"you: on {first}")
        await person.stop(first)
        await lab.until_blocked(task, f"{first} to rejoin running")
        await person.start(first)
        await lab.until_blocked(task, f"{first} rejoined running opensearch:2.19.4")
        await person.stop(second)
        await lab.until_blocked(task, f"you: do not stop {first} yet: {second} left the cluster")
        assert ALLOCATION_ENABLE not in lab.world.persistent
        await person.start(second)
        await person.work(task, nodes=1)
    assert (await lab.task(task)).completed == (first,)


async def test_an_abort_ends_the_wait_for_a_node_that_nobody_can_start(lab: Lab) -> None:
    task = await lab.submit(Strategy.IN_PLACE, policy=BY_HAND)
    async with lab.driven() as driving:
        await lab.until_blocked(task, "you: on")
        await Person(lab).stop(task.total[0])
        await lab.until_blocked(task, "to rejoin running")
        await lab.service.abort(task.id)
        await driving
    ended = await lab.task(task)
    assert (ended.status, "an operator aborted the task before" in str(ended.fail_message)) == (TaskStatus.FAILED, True)
    assert not lab.world.persistent


async def test_a_node_that_rejoins_with_an_empty_data_path_is_reported(lab: Lab) -> None:
    task = await lab.submit(Strategy.AUTO, policy=BY_HAND)
    first, second, _ = task.total
    async with lab.driven():
        assert (await lab.until_blocked(task, f"on {first}")).warnings == ()
        await Person(lab).stop(first)
        lab.world.nodes[first].node_id = "a-new-id"
        await Person(lab).upgrade(first)
        (warning,) = (await lab.until_blocked(task, f"on {second}")).warnings
    assert warning.startswith(f"{first} rejoined without its data")
