"""Tests for the `surge` strategy, which adds a spare node, moves each shard copy once, and removes the spare."""

import asyncio
from pathlib import Path

import pytest

from shardlift.errors import RefusedError
from shardlift.execution.executor import StepEvent
from shardlift.model import Strategy, SubStep, Task, TaskStatus, WaitKind
from shardlift.model.requests import MigrateRequest, UpgradeRequest
from shardlift.simulator.entities import MIB, IndexSpec
from shardlift.store.journal import Journal
from shardlift.store.scheduling import SPARE
from tests.support.clusters.worlds import NEW, Crash, SimulationLab, open_lab, trigger_once

VIRTUAL_TIME = True


def sum_shard_bytes(lab: SimulationLab) -> int:
    return sum(lab.world.indices[copy.index].copy_bytes for copy in lab.world.copies)


async def run_until_second_node_fails(lab: SimulationLab) -> tuple[Task, str]:
    """Run an upgrade in which the second node fails to start. Return the task and that node's name."""
    task = await lab.submit_upgrade(Strategy.SURGE)
    second = task.plan.nodes[1].name
    lab.world.nodes[second].starts = False
    await lab.run_tasks()
    return task, second


async def crash_before_spare_is_created(lab: SimulationLab) -> None:
    def crash(when: str, what: str, _where: str) -> None:
        if (when, what) == ("before", "host.create"):
            raise Crash

    lab.fault = crash
    with pytest.raises(Crash):
        await lab.run_tasks()
    lab.fault = lambda *_: None


async def repair_and_start_node(lab: SimulationLab, node: str) -> None:
    lab.world.repair()
    lab.world.start(lab.world.nodes[node])
    await lab.clock.sleep(100)


async def assert_upgraded_without_spares(lab: SimulationLab, task: Task) -> None:
    """Assert that the cluster has exactly its original nodes, and that each holds shard copies."""
    await lab.assert_upgraded(task.id)
    original = [node.name for node in lab.cluster.nodes]
    assert list(lab.world.nodes) == original
    assert {copy.node for copy in lab.world.copies} == set(original)
    assert lab.list_affected_nodes("create") == lab.list_affected_nodes("delete")


@pytest.mark.slow
@pytest.mark.lab(indices=3, shards=4)
async def test_surge_moves_each_shard_copy_once(lab: SimulationLab, wording) -> None:
    report = await lab.service.check(UpgradeRequest(lab.cluster.id, NEW.id, strategy=Strategy.SURGE))
    assert report.forecast is not None
    assert report.forecast.size_bytes == sum_shard_bytes(lab)
    assert lab.spares == [], "a check adds no node"
    task = await lab.submit_upgrade(Strategy.SURGE)
    last = task.plan.nodes[-1]
    assert [target.node for target in report.forecast.nodes[0].targets] == [last.spare]
    assert all(node.drained and node.fresh_data and node.spare == last.spare for node in task.plan.nodes)
    assert [node.takes_over for node in task.plan.nodes] == [False, False, True]
    await lab.run_tasks()
    await assert_upgraded_without_spares(lab, task)
    hold_step = (await lab.reload_task(task)).get_node_steps(last.name)[SubStep.ALLOCATION_HOLD]
    assert hold_step.desc == wording, "replicas are held, because the node returns with the data of the spare node"
    assert lab.list_affected_nodes("create") == [last.spare]
    assert lab.list_affected_nodes("hand over") == [last.name]
    assert lab.copied_bytes.total() <= 1.02 * sum_shard_bytes(lab), (
        "the last node takes over the spare node's data directory"
    )
    assert lab.copied_bytes.total() >= sum_shard_bytes(lab)
    assert lab.world.failed_writes == 0


@pytest.mark.slow
@pytest.mark.lab(replicas=0, shards=6)
async def test_spare_node_is_evacuated_if_there_are_no_replicas(lab: SimulationLab) -> None:
    """The spare node holds last copies, so it must be evacuated before it stops."""
    task = await lab.submit_upgrade(Strategy.SURGE)
    assert [(node.takes_over, node.empties_spare) for node in task.plan.nodes] == [(False, False)] * 2 + [(False, True)]
    await lab.run_tasks()
    await assert_upgraded_without_spares(lab, task)
    assert lab.list_affected_nodes("hand over") == []
    assert lab.world.failed_writes == 0
    assert lab.copied_bytes.total() <= sum_shard_bytes(lab) * (1 + 1 / 3) + 100 * MIB


@pytest.mark.slow
@pytest.mark.lab(nodes=2)
async def test_surge_works_with_two_data_nodes(lab: SimulationLab) -> None:
    with pytest.raises(RefusedError):
        await lab.submit_upgrade(Strategy.DRAIN)
    task = await lab.submit_upgrade(Strategy.SURGE)
    voter_counts: set[int] = set()

    def record_voter_count(_event: StepEvent) -> None:
        voter_counts.add(len(lab.world.voters))

    await lab.run_tasks(record_voter_count)
    await assert_upgraded_without_spares(lab, task)
    assert lab.world.failed_writes == 0
    assert max(voter_counts) == 3, "the spare node votes, because neither of two voters could stop"
    assert len(lab.world.voters) == 1


@pytest.mark.slow
@pytest.mark.lab(zones=("zone-a", "zone-b", "zone-c"), replicas=2)
async def test_zone_awareness_adds_one_spare_node_per_zone(lab: SimulationLab) -> None:
    lab.world.put_cluster_setting("persistent", "cluster.routing.allocation.awareness.attributes", "zone")
    task = await lab.submit_upgrade(Strategy.SURGE)
    assert len({node.spare for node in task.plan.nodes}) == 3
    assert all(node.takes_over for node in task.plan.nodes)
    await lab.run_tasks()
    lab.world.put_cluster_setting("persistent", "cluster.routing.allocation.awareness.attributes", None)
    await assert_upgraded_without_spares(lab, task)
    assert lab.copied_bytes.total() <= 1.02 * sum_shard_bytes(lab)


@pytest.mark.slow
async def test_spare_node_gets_the_attributes_that_allocation_filters_require(lab: SimulationLab) -> None:
    warm = lab.cluster.nodes[1].name
    lab.world.attributes[warm] = {"box_type": "warm"}
    lab.world.create_index(IndexSpec("old", 1, 0, MIB, settings={"index.routing.allocation.require.box_type": "warm"}))
    await lab.clock.sleep(60)
    task = await lab.submit_upgrade(Strategy.SURGE)
    await lab.run_tasks()
    await assert_upgraded_without_spares(lab, task)
    assert [copy.node for copy in lab.world.copies if copy.index == "old"] == [warm]


@pytest.mark.slow
async def test_spare_node_is_not_created_until_its_node_reports_its_attributes(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.SURGE)
    first = task.plan.nodes[0]
    lab.world.attributes[first.name] = {"box_type": "warm"}
    await crash_before_spare_is_created(lab)
    slow_down = trigger_once(StepEvent("begun", first.name, 0), lambda: lab.world.ailments.slow.add(first.name))
    async with lab.run_tasks_in_background(slow_down) as driving:
        await lab.wait_until_blocked(task, WaitKind.OTHER, where=lambda wait: first.name in wait.reason)
        lab.world.ailments.slow.clear()
        while not lab.spares:
            await lab.clock.sleep(1)
        assert lab.world.attributes[first.spare] == {"box_type": "warm"}
        assert (await driving).status is TaskStatus.SUCCESS


@pytest.mark.slow
async def test_surge_preserves_new_index_without_replicas(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.SURGE)
    last = task.plan.nodes[-1]

    late = IndexSpec("late", 2, 0, MIB, {"index.routing.allocation.include._name": f"{last.spare},*-1"})
    await lab.run_tasks(trigger_once(StepEvent("journaled", last.name, 6), lambda: lab.world.create_index(late)))
    await assert_upgraded_without_spares(lab, task)
    assert all(copy.node is not None for copy in lab.world.copies)


@pytest.mark.slow
async def test_new_task_reuses_spare_node_of_failed_task(lab: SimulationLab) -> None:
    task, second = await run_until_second_node_fails(lab)
    await repair_and_start_node(lab, second)
    new_task = await lab.submit_upgrade(Strategy.SURGE)
    await lab.run_tasks()
    done = await lab.reload_task(new_task)
    assert done.status is TaskStatus.SUCCESS, done.fail_message
    assert lab.spares == []
    assert lab.list_affected_nodes("create") == lab.list_affected_nodes("delete") == [task.plan.nodes[0].spare]
    assert lab.world.count_lost_writes() == {}


@pytest.mark.lab(replicas=0, shards=6)
async def test_dead_spare_node_with_last_shard_copies_is_restarted(lab: SimulationLab) -> None:
    task, second = await run_until_second_node_fails(lab)
    await repair_and_start_node(lab, second)
    lab.world.kill_node(lab.spares[0])
    await lab.service.abort(task.id)
    await lab.run_tasks()
    assert lab.spares == []
    assert lab.world.count_lost_writes() == {}
    assert all(copy.node is not None for copy in lab.world.copies)


@pytest.mark.slow
@pytest.mark.lab(replicas=0, shards=6)
@pytest.mark.parametrize(
    ("at", "step"),
    [
        (0, SubStep.SAFETY_CHECK),
        (0, SubStep.NODE_SHUTDOWN),
        (1, SubStep.NODE_REPLACEMENT),
        (1, SubStep.TASK_STATUS_UPDATE),
        (2, SubStep.CLUSTER_REJOIN),
    ],
)
async def test_task_restarts_spare_node_that_dies_with_last_copies(lab: SimulationLab, at: int, step: SubStep) -> None:
    task = await lab.submit_upgrade(Strategy.SURGE)
    event = StepEvent("begun", task.total[at], step)
    await lab.run_tasks(trigger_once(event, lambda: lab.world.kill_node(*lab.spares)))
    await lab.assert_success(task.id)


@pytest.mark.slow
@pytest.mark.lab(nodes=2)
async def test_task_restarts_spare_node_that_dies_while_its_vote_is_needed(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.SURGE)
    event = StepEvent("begun", task.total[0], SubStep.NODE_REPLACEMENT)
    await lab.run_tasks(trigger_once(event, lambda: lab.world.kill_node(*lab.spares)))
    await lab.assert_success(task.id)


@pytest.mark.slow
@pytest.mark.lab(replicas=0, shards=6)
async def test_failed_task_restarts_spare_node_that_died_during_the_sub_step(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.SURGE)
    lab.world.nodes[task.total[0]].starts = False

    def kill_spare() -> str:
        lab.world.kill_node(*lab.spares)
        return "the spare node dies"

    event = StepEvent("begun", task.total[0], SubStep.NODE_START)
    failed = await lab.run_tasks(trigger_once(event, lambda: lab.world.schedule_callback(0.5, kill_spare)))
    assert failed.status is TaskStatus.FAILED
    assert all(copy.is_active for copy in lab.world.copies)
    lab.world.repair()
    await lab.service.retry(task.id)
    await lab.run_tasks()
    await lab.assert_success(task.id)


@pytest.mark.slow
@pytest.mark.parametrize("masters", [(), ("zone-a",) * 3])
async def test_spare_node_is_recorded_in_undo_log_before_creation(fast_home: Path, masters: tuple[str, ...]) -> None:
    """Covers both the spare node of `surge` and the temporary master of a zone migration."""
    async with open_lab(fast_home, masters=masters) as lab:
        if masters:
            await lab.service.start_move(MigrateRequest(lab.cluster.id, "zone-a", "zone-d", "ess-master"))
        else:
            await lab.submit_upgrade(Strategy.SURGE)
        await crash_before_spare_is_created(lab)
        lease = await lab.service.leases.claim(lab.cluster.id)
        assert lease is not None
        kinds = [change.kind for change in await Journal(lab.service.store.database, lease).list_unrestored_changes()]
        assert kinds.count(SPARE) == 1
        assert lab.spares == []


@pytest.mark.slow
@pytest.mark.parametrize(("at", "order"), [(0, 0), (1, 5), (2, 6)])
async def test_abort_removes_spare_node(lab: SimulationLab, at: int, order: int) -> None:
    """At sub-step 6 the last node has already stopped, so Shardlift finishes upgrading it first."""
    task = await lab.submit_upgrade(Strategy.SURGE)
    await lab.crash_at_event("acted", task.total[at], order)
    assert lab.spares != []
    await lab.service.abort(task.id)
    ended = await lab.run_tasks()
    ends = [TaskStatus.FAILED, TaskStatus.PARTIAL_FAILED, TaskStatus.SUCCESS]
    assert ended.status is ends[at], ended.fail_message
    await lab.clock.sleep(100)
    lab.world.advance()
    assert lab.spares == []
    assert lab.world.count_lost_writes() == {}
    assert all(copy.node is not None for copy in lab.world.copies if copy.primary)
    assert lab.settings == ({}, {}, set())


@pytest.mark.slow
async def test_spare_node_of_failed_task_is_kept_for_retry(lab: SimulationLab) -> None:
    task, _ = await run_until_second_node_fails(lab)
    failed = await lab.reload_task(task)
    assert failed.status is TaskStatus.FAILED
    assert "spare" in (failed.fail_message or "")
    assert len(lab.spares) == 1
    assert await lab.service.leases.list_claimable() == (), "no work is pending before the retry"
    cluster = await lab.service.load_cluster(lab.cluster.id)
    spares = await lab.service.store.list_spare_nodes(cluster.id)
    states = await lab.service.fetch_node_states(cluster, spares)
    shown = [(spare.name, states[spare.name].is_responding) for spare in spares]
    assert shown == [(task.plan.nodes[0].spare, True)], "operators see the spare node"
    lab.world.repair()
    await lab.service.retry(task.id)
    done = await lab.run_tasks()
    assert done.status is TaskStatus.SUCCESS, done.fail_message
    assert lab.spares == []
    assert await lab.service.store.list_spare_nodes(cluster.id) == ()
    assert lab.list_affected_nodes("create") == lab.list_affected_nodes("delete") == [task.plan.nodes[0].spare]
    assert lab.world.count_lost_writes() == {}


@pytest.mark.slow
async def test_abort_keeps_spare_node_with_shards_while_node_is_down(lab: SimulationLab) -> None:
    """Some copies cannot move to an older node, and the only upgraded node already has a copy of these shards."""
    task, second = await run_until_second_node_fails(lab)
    (spare,) = lab.spares
    await lab.service.abort(task.id)
    assert await lab.service.leases.list_claimable() == (lab.cluster.id,)

    async def repair_node_later() -> None:
        await lab.clock.sleep(60)
        lab.world.advance()
        assert lab.world.list_node_copies(spare)
        assert spare not in lab.list_affected_nodes("stop")
        lab.world.repair()
        lab.world.start(lab.world.nodes[second])

    repair = asyncio.create_task(repair_node_later())
    await lab.run_tasks()
    await repair
    await lab.clock.sleep(100)
    lab.world.advance()
    await lab.run_tasks()
    assert lab.spares == []
    assert lab.world.count_lost_writes() == {}
    assert await lab.service.leases.list_claimable() == ()


@pytest.mark.slow
async def test_new_task_reports_waiting_for_old_spare_node(lab: SimulationLab, wording) -> None:
    _, second = await run_until_second_node_fails(lab)
    await repair_and_start_node(lab, second)
    new_task = await lab.submit_upgrade(Strategy.IN_PLACE)
    async with lab.run_tasks_in_background():
        waiting = await lab.wait_until_blocked(new_task, WaitKind.OTHER, step=SubStep.TASK_STATUS_UPDATE)
        assert waiting.waiting_for is not None, "the wait is also recorded on the task"
        assert waiting.waiting_for == wording
