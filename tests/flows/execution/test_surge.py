"""Tests for the `surge` strategy, which adds a spare node, moves each shard copy once, and removes the spare."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from shardlift.errors import RefusedError
from shardlift.execution.executor import Event
from shardlift.model import Strategy, SubStep, Task, TaskStatus
from shardlift.model.requests import MigrateRequest, UpgradeRequest
from shardlift.simulator.parts import MIB, IndexSpec
from shardlift.store.journal import Journal
from shardlift.store.turns import SPARE
from tests.support.clusters.worlds import NEW, Crash, Lab, once, open_lab

VIRTUAL_TIME = True


def data_bytes(lab: Lab) -> int:
    return sum(lab.world.indices[copy.index].copy_bytes for copy in lab.world.copies)


async def failed_at_the_second(lab: Lab) -> tuple[Task, str]:
    """Run an upgrade in which the second node fails to start. Return the task and that node's name."""
    task = await lab.submit(Strategy.SURGE)
    second = task.plan.nodes[1].name
    lab.world.nodes[second].starts = False
    await lab.drive()
    return task, second


async def repaired(lab: Lab, node: str) -> None:
    lab.world.repair()
    lab.world.start(lab.world.nodes[node])
    await lab.clock.sleep(100)


async def assert_as_before(lab: Lab, task: Task) -> None:
    """Assert that the cluster has exactly its original nodes, and that each holds shard copies."""
    await lab.assert_upgraded(task.id)
    own = [node.name for node in lab.cluster.nodes]
    assert list(lab.world.nodes) == own
    assert {copy.node for copy in lab.world.copies} == set(own)
    assert lab.effects_of("create") == lab.effects_of("delete")


@pytest.mark.lab(indices=3, shards=4)
async def test_every_copy_moves_once(lab: Lab) -> None:
    report = await lab.service.check(UpgradeRequest(lab.cluster.id, NEW.id, strategy=Strategy.SURGE))
    assert report.forecast is not None
    assert report.forecast.size_bytes == data_bytes(lab)
    assert lab.spares == [], "a check adds no node"
    task = await lab.submit(Strategy.SURGE)
    last = task.plan.nodes[-1]
    assert [target.node for target in report.forecast.nodes[0].targets] == [last.spare]
    assert all(node.drained and node.fresh_data and node.spare == last.spare for node in task.plan.nodes)
    assert [node.takes_over for node in task.plan.nodes] == [False, False, True]
    await lab.drive()
    await assert_as_before(lab, task)
    held = (await lab.task(task)).steps_of(last.name)[SubStep.ALLOCATION_HOLD]
    assert held.desc.startswith("Replicas are held until the node rejoins"), (
        "it returns with the data of the spare node"
    )
    assert lab.effects_of("create") == [last.spare]
    assert lab.effects_of("hand over") == [last.name]
    assert lab.copied.total() <= 1.02 * data_bytes(lab), "the last node takes over the data folder of the spare node"
    assert lab.copied.total() >= data_bytes(lab)
    assert lab.world.failed_writes == 0


@pytest.mark.lab(replicas=0, shards=6)
async def test_without_replicas_the_copies_leave_the_spare_node(lab: Lab) -> None:
    """The spare node holds last copies, so it must be evacuated before it stops."""
    task = await lab.submit(Strategy.SURGE)
    assert [(node.takes_over, node.empties_spare) for node in task.plan.nodes] == [(False, False)] * 2 + [(False, True)]
    await lab.drive()
    await assert_as_before(lab, task)
    assert lab.effects_of("hand over") == []
    assert lab.world.failed_writes == 0
    assert lab.copied.total() <= data_bytes(lab) * (1 + 1 / 3) + 100 * MIB


@pytest.mark.lab(nodes=2)
async def test_two_data_nodes_are_enough(lab: Lab) -> None:
    with pytest.raises(RefusedError):
        await lab.submit(Strategy.DRAIN)
    task = await lab.submit(Strategy.SURGE)
    voted: set[int] = set()

    def observer(_event: Event) -> None:
        voted.add(len(lab.world.voters))

    await lab.drive(observer)
    await assert_as_before(lab, task)
    assert lab.world.failed_writes == 0
    assert max(voted) == 3, "the spare node votes, because neither of two voters could stop"
    assert len(lab.world.voters) == 1


@pytest.mark.lab(zones=("zone-a", "zone-b", "zone-c"), replicas=2)
async def test_with_awareness_each_zone_has_a_spare_node(lab: Lab) -> None:
    lab.world.put_cluster_setting("persistent", "cluster.routing.allocation.awareness.attributes", "zone")
    task = await lab.submit(Strategy.SURGE)
    assert len({node.spare for node in task.plan.nodes}) == 3
    assert all(node.takes_over for node in task.plan.nodes)
    await lab.drive()
    lab.world.put_cluster_setting("persistent", "cluster.routing.allocation.awareness.attributes", None)
    await assert_as_before(lab, task)
    assert lab.copied.total() <= 1.02 * data_bytes(lab)


async def test_surge_keeps_a_new_index_without_replicas(lab: Lab) -> None:
    task = await lab.submit(Strategy.SURGE)
    last = task.plan.nodes[-1]

    late = IndexSpec("late", 2, 0, MIB, {"index.routing.allocation.include._name": f"{last.spare},*-1"})
    await lab.drive(once(Event("journaled", last.name, 6), lambda: lab.world.create_index(late)))
    await assert_as_before(lab, task)
    assert all(copy.node is not None for copy in lab.world.copies)


async def test_a_new_task_uses_the_spare_node_of_a_failed_one(lab: Lab) -> None:
    task, second = await failed_at_the_second(lab)
    await repaired(lab, second)
    again = await lab.submit(Strategy.SURGE)
    await lab.drive()
    done = await lab.task(again)
    assert done.status is TaskStatus.SUCCESS, done.fail_message
    assert lab.spares == []
    assert lab.effects_of("create") == lab.effects_of("delete") == [task.plan.nodes[0].spare]
    assert lab.world.lost() == {}


@pytest.mark.lab(replicas=0, shards=6)
async def test_shardlift_restarts_a_dead_spare_node_with_last_copies(lab: Lab) -> None:
    task, second = await failed_at_the_second(lab)
    await repaired(lab, second)
    lab.world.kill_node(lab.spares[0])
    await lab.service.abort(task.id)
    await lab.drive()
    assert lab.spares == []
    assert lab.world.lost() == {}
    assert all(copy.node is not None for copy in lab.world.copies)


@pytest.mark.parametrize("masters", [(), ("zone-a",) * 3])
async def test_the_undo_log_has_a_spare_node_before_it_exists(fast_home: Path, masters: tuple[str, ...]) -> None:
    """Covers both the spare node of `surge` and the temporary master of a zone migration."""
    async with open_lab(fast_home, masters=masters) as lab:
        if masters:
            await lab.service.move(MigrateRequest(lab.cluster.id, "zone-a", "zone-d", "ess-master"))
        else:
            await lab.submit(Strategy.SURGE)

        def crash(when: str, what: str, _where: str) -> None:
            if (when, what) == ("before", "host.create"):
                raise Crash

        lab.fault = crash
        with pytest.raises(Crash):
            await lab.drive()
        lease = await lab.service.leases.claim(lab.cluster.id)
        assert lease is not None
        kinds = [change.kind for change in await Journal(lab.service.store.database, lease).open_changes()]
        assert kinds.count(SPARE) == 1
        assert lab.spares == []


@pytest.mark.parametrize(("at", "order"), [(0, 0), (1, 5), (2, 6)])
async def test_an_abort_removes_the_spare_node(lab: Lab, at: int, order: int) -> None:
    """At sub-step 6 the last node has already stopped, so Shardlift finishes upgrading it first."""
    task = await lab.submit(Strategy.SURGE)
    await lab.crash_at("acted", task.total[at], order)
    assert lab.spares != []
    await lab.service.abort(task.id)
    ended = await lab.drive()
    ends = [TaskStatus.FAILED, TaskStatus.PARTIAL_FAILED, TaskStatus.SUCCESS]
    assert ended.status is ends[at], ended.fail_message
    await lab.clock.sleep(100)
    lab.world.advance()
    assert lab.spares == []
    assert lab.world.lost() == {}
    assert all(copy.node is not None for copy in lab.world.copies if copy.primary)
    assert lab.settings == ({}, {}, set())


async def test_the_spare_node_of_a_failed_task_waits_for_the_retry(lab: Lab) -> None:
    task, _ = await failed_at_the_second(lab)
    failed = await lab.task(task)
    assert failed.status is TaskStatus.FAILED
    assert "spare" in (failed.fail_message or "")
    assert len(lab.spares) == 1
    assert await lab.service.leases.claimable() == (), "no process has work before the retry"
    cluster = await lab.service.cluster(lab.cluster.id)
    spares = await lab.service.store.spares(cluster.id)
    states = await lab.service.node_states(cluster, spares)
    shown = [(spare.name, states[spare.name].answers) for spare in spares]
    assert shown == [(task.plan.nodes[0].spare, True)], "operators see the spare node"
    lab.world.repair()
    await lab.service.retry(task.id)
    done = await lab.drive()
    assert done.status is TaskStatus.SUCCESS, done.fail_message
    assert lab.spares == []
    assert await lab.service.store.spares(cluster.id) == ()
    assert lab.effects_of("create") == lab.effects_of("delete") == [task.plan.nodes[0].spare]
    assert lab.world.lost() == {}


async def test_after_an_abort_a_spare_node_with_copies_stays_while_a_node_is_away(lab: Lab) -> None:
    """Some copies cannot move to an older node, and the only upgraded node already has a copy of these shards."""
    task, second = await failed_at_the_second(lab)
    (spare,) = lab.spares
    await lab.service.abort(task.id)
    assert await lab.service.leases.claimable() == (lab.cluster.id,)

    async def person() -> None:
        await lab.clock.sleep(60)
        lab.world.advance()
        assert lab.world.copies_on(spare)
        assert spare not in lab.effects_of("stop")
        lab.world.repair()
        lab.world.start(lab.world.nodes[second])

    helping = asyncio.create_task(person())
    await lab.drive()
    await helping
    await lab.clock.sleep(100)
    lab.world.advance()
    await lab.drive()
    assert lab.spares == []
    assert lab.world.lost() == {}
    assert await lab.service.leases.claimable() == ()


async def test_a_new_task_reports_that_it_waits_for_the_old_spare_node(lab: Lab) -> None:
    _, second = await failed_at_the_second(lab)
    await repaired(lab, second)
    again = await lab.submit(Strategy.IN_PLACE)
    async with lab.driven():
        await lab.until_blocked(again, "the spare node to be evacuated, so that Shardlift can remove it")
        assert (await lab.task(again)).status is TaskStatus.RUNNING
