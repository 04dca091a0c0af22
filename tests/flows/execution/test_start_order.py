"""Tests that a full-cluster restart starts the other nodes only after the node without seed hosts has booted."""

from collections.abc import AsyncIterator, Sequence
from pathlib import Path

import pytest
from sqlalchemy import select, update

from shardlift.errors import DriverError
from shardlift.execution.executor import StepEvent
from shardlift.hosts.protocol import EngineProcess, HostUnreachableError
from shardlift.model import Node, Policy, SubStep, Task, TaskStatus
from shardlift.model.discovery import DiscoveryConfig
from shardlift.model.requests import RestartRequest
from shardlift.simulator.backend import SimBackend
from shardlift.simulator.driver import SimDriver
from shardlift.store import tables
from shardlift.store.task_reader import TaskReader
from tests.support.clusters.worlds import NEW, SimulationLab, open_lab, trigger_once
from tests.support.tasks.full_restarts import DOWNTIME, assert_original_state, submit_full_restart_upgrade
from tests.support.tasks.manual_upgrades import ManualOperator, wait_for_stop_prompt
from tests.support.tasks.stored_policy import set_policy

VIRTUAL_TIME = True
FIRST, SECOND, THIRD = (f"lab-1-ess-esn-{number}-1" for number in (1, 2, 3))
BY_HAND = Policy(downtime=True, by_hand=True)
_SEEDS = {FIRST: "", SECOND: "127.77.0.1", THIRD: "127.77.0.1,127.77.0.2"}


class EnrolledDriver(SimDriver):
    """Hosts with the seed hosts that enrollment writes. `too_early` has the nodes that started before FIRST booted."""

    def __init__(self, *arguments) -> None:
        super().__init__(*arguments)
        self.too_early: list[str] = []
        self.notes: list[str] = []

    async def read_discovery_config(self, node: Node) -> DiscoveryConfig:
        return DiscoveryConfig({"discovery.seed_hosts": _SEEDS[node.name]})

    async def start(self, node: Node, *, bootstrap: tuple[str, ...] = ()) -> EngineProcess:
        is_stopped = await self.find_process(node) is None
        if is_stopped and node.name != FIRST and not self._world.nodes[FIRST].is_responsive:
            self.too_early.append(node.name)
        return await super().start(node, bootstrap=bootstrap)

    async def leave_note(self, _node: Node, lines: Sequence[str], **_options: object) -> None:
        self.notes += lines


@pytest.fixture
async def lab(fast_home: Path) -> AsyncIterator[SimulationLab]:
    def create_backend(world, images, interceptor):
        return SimBackend(world, images, interceptor, EnrolledDriver(world, interceptor))

    async with open_lab(fast_home, indices=1, shards=1, backend_type=create_backend) as lab:
        lab.world.nodes[FIRST].boot_s = 60
        yield lab


@pytest.fixture
def hosts(lab: SimulationLab) -> EnrolledDriver:
    return lab.service.backend.get_cluster_driver(lab.cluster)


async def store_order(lab: SimulationLab, task: Task, *, earlier_release: bool = False) -> Task:
    """Store the order that is planned for an adopted cluster. An earlier release stored none."""
    row = tables.task.c.id == task.id
    async with lab.service.store.database.write() as connection:
        plan = await connection.scalar(select(tables.task.c.plan).where(row)) | {"starts_first": [FIRST]}
        if earlier_release:
            del plan["starts_first"]
        await connection.execute(update(tables.task).where(row).values(plan=plan))
    lab.service.store._reader = TaskReader()  # the old one has cached the plan
    return task


async def submit_restart(lab: SimulationLab, policy: Policy = DOWNTIME) -> Task:
    return await store_order(lab, await lab.service.start_move(RestartRequest(lab.cluster.id, policy=policy)))


@pytest.mark.parametrize("earlier_release", [False, pytest.param(True, marks=pytest.mark.slow)])
async def test_upgrade_and_rollback_start_the_node_first(lab, hosts, earlier_release) -> None:
    upgrade = await store_order(lab, await submit_full_restart_upgrade(lab), earlier_release=earlier_release)
    upgrade = await lab.finish_upgrade(upgrade)
    rollback = await lab.service.rollbacks.rollback(upgrade)
    await lab.run_tasks()
    await lab.assert_success(rollback.id)
    assert (hosts.too_early, lab.list_affected_nodes("start")[::3]) == ([], [FIRST, FIRST])
    assert rollback.plan.starts_first == (None if earlier_release else (FIRST,))
    assert any(f"start {FIRST} first" in line for line in hosts.notes) is not earlier_release


@pytest.mark.slow
async def test_order_survives_a_crash_at_every_point(lab, hosts) -> None:
    task = await submit_restart(lab)
    await lab.crash_at_every_step(task.id, not_at=[THIRD])
    await lab.assert_success(task.id)
    lab.assert_no_repeated_work()
    assert hosts.too_early == []


@pytest.mark.slow
@pytest.mark.parametrize("event", [("journaled", FIRST, SubStep.NODE_START), ("begun", SECOND, SubStep.CLUSTER_REJOIN)])
async def test_order_is_repeated_if_all_nodes_died_while_shardlift_was_down(lab, hosts, event) -> None:
    task = await submit_restart(lab)
    await lab.crash_at_event(*event)
    for name in task.total:
        await ManualOperator(lab).stop(name)
    await lab.run_tasks()
    await lab.assert_success(task.id)
    assert hosts.too_early == []


@pytest.mark.slow
@pytest.mark.parametrize(
    "step", [SubStep.NODE_SHUTDOWN, SubStep.CONFIGURATION_RESTORATION], ids=["restart", "automatic rollback"]
)
async def test_recovery_from_a_failed_upgrade_keeps_the_order(lab, hosts, step) -> None:
    await store_order(lab, await submit_full_restart_upgrade(lab))
    if step is SubStep.NODE_SHUTDOWN:  # all nodes stop, and one cannot save its data
        await lab.run_tasks(trigger_once(StepEvent("begun", THIRD, step), lambda: lab.world.fill_disk(THIRD)))
    else:
        await lab.run_tasks(trigger_once(StepEvent("begun", THIRD, step), DriverError("the file is read-only")))
    await assert_original_state(lab)
    assert (hosts.too_early, len(lab.list_affected_nodes("start"))) == ([], 3)


@pytest.mark.slow
async def test_boot_timeout_of_the_first_node_allows_for_the_boot_of_the_others(lab) -> None:
    task = await submit_restart(lab)
    for node in lab.world.nodes.values():
        node.boot_s = 0.7 * lab.service.settings.boot_timeout_s
    await lab.run_tasks()
    await lab.assert_success(task.id)


@pytest.mark.slow
async def test_other_nodes_wait_while_the_host_of_the_first_is_unreachable(lab, hosts) -> None:
    task, errors = await submit_restart(lab), [HostUnreachableError("the connection was lost")]

    def fail_once(*point: str) -> None:
        if point == ("before", "host.start", FIRST) and errors:
            raise errors.pop()

    lab.fault = fail_once
    await lab.run_tasks()
    assert lab.list_affected_nodes("start") == []
    await lab.clock.sleep(600)
    await lab.run_tasks()
    await lab.assert_success(task.id)
    assert (errors, hosts.too_early) == ([], [])


@pytest.mark.slow
async def test_other_nodes_serve_clients_if_the_first_does_not_start(lab, wording) -> None:
    await store_order(lab, await submit_full_restart_upgrade(lab))
    lab.world.nodes[FIRST].fails_with = NEW.id
    task = await lab.run_tasks()
    assert (task.status, lab.world.elected in {SECOND, THIRD}) == (TaskStatus.FAILED, True)
    assert task.get_node_steps(FIRST)[SubStep.NODE_START].evidence["remedy"] == wording


@pytest.mark.slow
async def test_operator_is_told_the_order_on_every_node(lab) -> None:
    task = await submit_restart(lab, BY_HAND)
    async with lab.run_tasks_in_background():
        prompt = await wait_for_stop_prompt(lab, task, SECOND)
    assert f"start {FIRST} first" in prompt.waits.evidence["todo"]


@pytest.mark.slow
async def test_host_command_starts_the_node_first(lab, hosts, tmp_path: Path) -> None:
    """The host command only logs its actions, and the test applies them to the simulated hosts."""
    task, calls, done = await submit_restart(lab, BY_HAND), tmp_path / "calls", 0
    script = ("/bin/sh", "-c", f'echo "$SHARDLIFT_ACTION $SHARDLIFT_NODE" >>{calls}')
    policy = Policy(downtime=True, host_command=script)
    await set_policy(lab.service.store.database, task.id, lambda _policy: policy, approved=False)
    calls.touch()
    async with lab.run_tasks_in_background() as driving:
        while not driving.done():
            for line in calls.read_text().splitlines()[done:]:
                action, name = line.split()
                await getattr(ManualOperator(lab), action)(name)
                done += 1
            await lab.clock.sleep(1)
    await lab.assert_success(task.id)
    assert (done, hosts.too_early) == (6, [])
