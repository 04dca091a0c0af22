"""Tests of the last checks before a node is stopped, emptied, started or reported as reverted.

Each test breaks the fact after all earlier checks have passed. They belong to `make test` even if they are expensive.
"""

import asyncio

import pytest

from shardlift.errors import DriverError
from shardlift.execution.executor import StepEvent
from shardlift.model import CopyState, Node, StepStatus, Strategy, SubStep, Task, TaskStatus, Version
from shardlift.model.requests import ReplaceRequest
from shardlift.simulator.driver import SimDriver
from shardlift.simulator.entities import IndexSpec
from shardlift.simulator.reverting_driver import RevertingDriver
from tests.support.clusters.worlds import NEW, OLD, SimulationLab, trigger_once
from tests.support.tasks.canaries import start_canary_upgrade

VIRTUAL_TIME = True

UNPLANNED = Version(3, 5, 0)


class UnverifiedPathsDriver(SimDriver):
    """A simulated driver whose hosts cannot verify that a data path belongs to the node."""

    async def confirm_data_paths(self, node: Node, *, task_id: str, node_id: str) -> None:
        del task_id, node_id
        raise DriverError(f"the data path of {node.name} belongs to another node")


def turn_cluster_red(lab: SimulationLab) -> None:
    lab.world.create_index(IndexSpec("unassigned", settings={"index.routing.allocation.require._name": "nowhere"}))


def list_failed_steps(task: Task) -> list[int]:
    return [row.order for row in task.steps if row.status is StepStatus.FAILED]


@pytest.mark.lab(nodes=6, zones=("zone-a", "zone-b", "zone-c"), data_only=3)
async def test_batch_is_not_stopped_if_it_holds_all_copies_of_new_index(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE, batch_size=2)
    batch = [node.name for node in task.plan.batches[0]]

    def create_index() -> None:
        lab.world.create_index(IndexSpec("late", settings={"index.routing.allocation.include._name": ",".join(batch)}))
        copies = {copy.primary: copy for copy in lab.world.copies if copy.index == "late"}
        (copies[False].node,) = {*batch} - {copies[True].node}
        copies[False].state = CopyState.STARTED
        lab.world.rebuild_routing_table()
        lab.world.start_snapshot()  # the stop waits for it, so the primary has time to start
        lab.world.schedule_callback(20, lab.world.end_snapshot)

    failed = await lab.run_tasks(trigger_once(StepEvent("begun", batch[0], SubStep.NODE_SHUTDOWN), create_index))
    assert lab.list_affected_nodes("stop") == []
    assert "late[0]" in failed.fail_message


async def test_node_does_not_stop_with_an_index_created_during_a_slow_check(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    pinned = {"index.routing.allocation.require._name": task.total[0]}

    def create_index() -> None:
        lab.world.create_index(IndexSpec("late", primaries=1, replicas=0, settings=pinned))

    def slow_down() -> None:
        lab.world.ailments.delays.read_s = 7
        asyncio.get_running_loop().call_later(3, create_index)

    ended = await lab.run_tasks(trigger_once(StepEvent("begun", task.total[0], SubStep.NODE_SHUTDOWN), slow_down))
    assert (ended.status, lab.list_affected_nodes("stop")) == (TaskStatus.FAILED, [])


@pytest.mark.parametrize(
    ("step", "effect"),
    [(SubStep.NODE_REPLACEMENT, "set aside"), (SubStep.TASK_STATUS_UPDATE, "discard")],
    ids=["emptying", "deleting"],
)
async def test_old_data_is_kept_while_cluster_is_red(lab: SimulationLab, step: SubStep, effect: str) -> None:
    task = await lab.service.start_move(ReplaceRequest(lab.cluster.id, lab.cluster.nodes[1].name, migrate_data=False))
    await lab.crash_at_event("begun", task.total[0], step)
    turn_cluster_red(lab)
    failed = await lab.run_tasks()
    assert (list_failed_steps(failed), lab.list_affected_nodes(effect)) == ([step], [])


async def test_node_with_unverified_data_path_is_neither_stopped_nor_emptied(
    lab: SimulationLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    driver = UnverifiedPathsDriver(lab.world, lab.interceptor)
    monkeypatch.setattr(lab.service.backend, "get_cluster_driver", lambda _cluster: driver)
    await lab.submit_upgrade(Strategy.DRAIN)
    failed = await lab.run_tasks()
    assert list_failed_steps(failed) == [SubStep.NODE_SHUTDOWN]
    assert lab.list_affected_nodes("stop") == lab.list_affected_nodes("set aside") == []


@pytest.mark.parametrize(
    ("step", "starts"), [(SubStep.NODE_START, 0), (SubStep.CLUSTER_REJOIN, 1)], ids=["installed", "reported"]
)
async def test_upgrade_fails_if_node_has_unplanned_version(lab: SimulationLab, step: SubStep, starts: int) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    await lab.crash_at_event("begun", task.total[0], step)
    lab.world.nodes[task.total[0]].version = UNPLANNED
    failed = await lab.run_tasks()
    assert (list_failed_steps(failed), len(lab.list_affected_nodes("start"))) == ([step], starts)
    assert str(UNPLANNED) in failed.fail_message


async def test_revert_fails_if_old_version_exits_on_upgraded_data(
    lab: SimulationLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    driver = RevertingDriver(lab.world, (OLD, NEW), lab.interceptor)
    monkeypatch.setattr(lab.service.backend, "get_cluster_driver", lambda _cluster: driver)
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    node = lab.world.nodes[task.total[0]]
    node.fails_with = NEW.id
    failed = await lab.run_tasks()
    assert (lab.list_affected_nodes("revert"), node.image_id) == ([node.name], NEW.id)
    assert "cannot downgrade" in failed.fail_message


async def test_rejected_canary_is_not_stopped_if_cluster_turns_red(lab: SimulationLab) -> None:
    task = await start_canary_upgrade(lab)
    canary = lab.world.nodes[task.total[0]]
    pid = canary.pid
    await lab.service.reject(task.id)
    await lab.crash_at_event("begun", canary.name, SubStep.NODE_SHUTDOWN)
    turn_cluster_red(lab)
    async with lab.run_tasks_in_background() as running:
        await lab.clock.sleep(20)
        assert (canary.pid, running.done()) == (pid, False)


async def test_rejected_canary_is_not_emptied_if_cluster_is_red_after_its_stop(lab: SimulationLab) -> None:
    task = await start_canary_upgrade(lab)
    await lab.service.reject(task.id)
    await lab.crash_at_event("begun", task.total[0], SubStep.NODE_REPLACEMENT)
    turn_cluster_red(lab)
    failed = await lab.run_tasks()
    assert (list_failed_steps(failed), lab.list_affected_nodes("set aside")) == ([SubStep.NODE_REPLACEMENT], [])
