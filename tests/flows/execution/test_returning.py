"""Tests for shard copies that cannot return to a restarted node, and for cluster changes during a task.

The changes are a new allocation filter, a new index without replicas, and a new node address.
"""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from shardlift.errors import RefusedError
from shardlift.execution.executor import Event
from shardlift.model import Policy, Strategy, Task, TaskStatus, WaitKind
from shardlift.model.requests import RestartRequest
from shardlift.simulator.parts import MIB, IndexSpec
from tests.support.clusters.worlds import Lab, once
from tests.support.tasks.manual_upgrades import BY_HAND, Person

VIRTUAL_TIME = True
PIN, LIMIT = "index.routing.allocation.require._name", "index.routing.allocation.total_shards_per_node"
UNPIN = f'PUT index-0/_settings {{"{PIN}": null}}'
pytestmark = pytest.mark.lab(indices=1, shards=3)


def pin(lab: Lab, name: str | None) -> None:
    lab.world.put_index_setting("index-0", PIN, name)


def new_index_on(lab: Lab, name: str, *, pinned: bool = False) -> None:
    lab.world.create_index(IndexSpec("alerts", replicas=0, copy_bytes=2000 * MIB, settings={PIN: name}))
    if not pinned:
        lab.world.put_index_setting("alerts", PIN, None)


async def said(lab: Lab, task: Task, words: str) -> str:
    """Wait until the running task is blocked for a reason that contains the given text, and return the reason."""
    async with asyncio.timeout(400):
        now = await lab.until_blocked(task, words)
    assert now.status is TaskStatus.RUNNING, now.fail_message
    return now.blocked_by or ""


async def test_a_pin_that_holds_a_green_index_refuses_a_restart(lab: Lab) -> None:
    pin(lab, lab.cluster.nodes[2].name)
    await lab.clock.sleep(600)
    with pytest.raises(RefusedError) as refused:
        await lab.service.move(RestartRequest(lab.cluster.id))
    assert [(one.rule, UNPIN in one.remedy) for one in refused.value.findings] == [("copies_can_return", True)]


async def test_the_remedy_of_a_stalled_evacuation_leaves_the_exclusion_of_the_task_alone(lab: Lab) -> None:
    task = await lab.submit(Strategy.DRAIN)
    first = task.total[0]
    failed = await lab.drive(once(Event("begun", first, 0), lambda: new_index_on(lab, first, pinned=True)))
    (finding,) = failed.steps_of(first)[0].evidence["findings"]
    assert "PUT alerts/_settings" in finding["remedy"]
    assert "_cluster/settings" not in finding["remedy"]


async def test_a_pin_during_the_task_holds_the_next_stop_until_it_is_gone(lab: Lab) -> None:
    task = await lab.submit(Strategy.IN_PLACE)
    first = task.total[0]
    async with lab.driven(once(Event("begun", first, 1), lambda: pin(lab, "nobody"))):
        assert UNPIN in await said(lab, task, "would stay unassigned")
        assert lab.effects_of("stop") == []
        pin(lab, None)
        await lab.until_completed(task, 1)


async def test_the_wait_has_the_reason_for_the_restarted_node_and_the_remedy(lab: Lab) -> None:
    task = await lab.submit(Strategy.IN_PLACE)
    first = task.total[0]
    async with lab.driven(once(Event("begun", first, 7), lambda: pin(lab, "nobody"))) as driving:
        waits = await said(lab, task, "remain unassigned")
        reason = f"on {first}, the engine reports: node does not match index setting [index.routing.allocation.require]"
        assert (reason in waits, f"the setting is {PIN}" in waits, UNPIN in waits) == (True, True, True), waits
        assert "already allocated" not in waits
        ended = await driving
    assert UNPIN in str(ended.steps_of(first)[11].evidence["remedy"])


async def test_a_person_is_asked_to_wait_if_a_pin_appears(lab: Lab) -> None:
    task = await lab.submit(Strategy.AUTO, policy=BY_HAND)
    first = task.total[0]
    async with lab.driven():
        await said(lab, task, f"you: on {first}")
        pin(lab, "nobody")
        assert UNPIN in await said(lab, task, f"do not stop {first} yet")
        pin(lab, None)
        await said(lab, task, f"you: on {first}")


async def test_the_wait_for_an_approval_names_the_missing_replicas(lab: Lab) -> None:
    lab.world.put_index_setting("index-0", LIMIT, "2")
    task = await lab.submit(Strategy.AUTO, policy=Policy(canary=True))
    async with lab.driven():
        waits = await said(lab, task, "approval")
        missing = [f"index-0[{copy.shard}]" for copy in lab.world.routing.unassigned()]
        assert f"2 replicas are unassigned until then ({', '.join(sorted(missing))}), and 2 shards have" in waits
        lab.world.put_index_setting("index-0", LIMIT, None)
        await lab.clock.sleep(300)
        assert "unassigned" not in await said(lab, task, "approval")


@pytest.mark.parametrize("order", [1, 6])
async def test_a_new_index_without_replicas_leaves_before_the_stop(lab: Lab, order: int) -> None:
    task = await lab.submit(Strategy.AUTO)
    first = task.total[0]
    async with lab.driven(once(Event("begun", first, order), lambda: new_index_on(lab, first))):
        assert "alerts[0]" in await said(lab, task, "to relocate off the node")
        await said(lab, task, "the node to join")
        assert [copy.serving for copy in lab.world.group(("alerts", 0))] == [True]


@pytest.mark.parametrize("pauses", [False, True])
async def test_a_new_index_without_replicas_leaves_while_a_person_waits(lab: Lab, pauses: bool) -> None:
    task = await lab.submit(Strategy.AUTO, policy=BY_HAND)
    first = task.total[0]
    if pauses:
        async with lab.driven() as driving:
            await said(lab, task, f"you: on {first}")
            await lab.service.pause(task.id)
            await driving
        new_index_on(lab, first)
        await lab.service.resume(task.id)
    async with lab.driven():
        if not pauses:
            await said(lab, task, f"you: on {first}")
            new_index_on(lab, first)
        assert "to relocate off the node" in await said(lab, task, "alerts[0]")
        await said(lab, task, f"you: on {first}")
        assert lab.world.group(("alerts", 0))[0].node != first


@pytest.mark.parametrize(
    ("strategy", "remedy"),
    [(Strategy.IN_PLACE, '{"index.number_of_replicas": 1}'), (Strategy.AUTO, f'{{"{PIN}": null}}')],
)
async def test_a_person_gets_the_remedy_for_a_new_index_that_stays(lab: Lab, strategy: Strategy, remedy: str) -> None:
    task = await lab.submit(strategy, policy=BY_HAND)
    first = task.total[0]
    async with lab.driven():
        await said(lab, task, f"you: on {first}")
        new_index_on(lab, first, pinned=strategy is Strategy.AUTO)
        assert f"PUT alerts/_settings {remedy}" in await said(lab, task, f"do not stop {first} yet")
        waits = (await lab.task(task)).waits
        assert waits is not None
        assert (waits.kind, waits.evidence["todo"]) == (WaitKind.HOST, "")


async def adopt(lab: Lab) -> None:
    """Give each node its own REST URL, as adopting a cluster does."""
    await lab.service.store.replace_cluster(
        replace(lab.cluster, nodes=tuple(replace(node, rest_url=node.url) for node in lab.cluster.nodes))
    )


async def test_a_node_may_return_with_another_address(lab: Lab) -> None:
    await adopt(lab)
    task = await lab.submit(Strategy.AUTO, policy=BY_HAND)
    first, second, _ = task.total
    async with lab.driven():
        await said(lab, task, f"you: on {first}")
        await Person(lab).upgrade(first)
        lab.world.nodes[first].address = "127.77.9.9"
        await said(lab, task, f"you: on {second}")
    assert (await lab.service.cluster(lab.cluster.id)).node(first).address == "127.77.9.9"


async def test_a_member_that_is_silent_at_its_address_did_not_go_away(lab: Lab) -> None:
    await adopt(lab)
    task = await lab.submit(Strategy.AUTO, policy=BY_HAND)
    lab.world.nodes[task.total[1]].address = "127.77.9.9"
    failed = (await lab.drive()).steps_of(task.total[0])[6].desc
    assert f"{task.total[1]} is in the cluster, but is not responding at http://127.77.0." in failed
    assert "`shardlift cluster adopt lab-1 http://127.77.0." in failed
