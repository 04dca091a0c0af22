"""Tests for reverting a node whose new version fails to start, where the host and the cluster allow it."""

from types import SimpleNamespace

import pytest
from structlog.testing import capture_logs

from shardlift.errors import DriverError
from shardlift.execution.nodes import revert
from shardlift.hosts.protocol import CannotRevertError, Driver, EngineProcess, HostUnreachableError, RevertDriver
from shardlift.model import Cluster, EngineKind, Node, StepStatus, Strategy, SubStep, Task, TaskStatus, Version
from shardlift.simulator.backend import SimBackend
from shardlift.simulator.driver import SimDriver
from tests.support.clusters.worlds import NEW, OLD, SimulationLab

VIRTUAL_TIME = True


class RevertibleSimDriver(SimDriver, RevertDriver):
    """A simulated driver that can revert nodes. If `error` is set, a revert raises it instead."""

    error: Exception | None = None
    reverted = 0
    silent = ""
    restarts = False  # like Restart=always: a node that has failed to start has a new process

    async def find_process(self, node: Node) -> EngineProcess | None:
        if node.name == self.silent:
            raise HostUnreachableError("no route to host")
        seen = await super().find_process(node)
        return EngineProcess(99_999, 0) if seen is None and self.restarts and self._get_sim_node(node).log else seen

    async def revert(self, node: Node, *, task_id: str) -> str:
        self.reverted += 1
        if self.error is not None:
            raise self.error
        await self.stop(node, timeout_s=10)
        await self.switch_image(node, OLD, task_id=task_id, fresh_data=False)
        self._get_sim_node(node).restored.discard(task_id)
        await self.start(node)
        return OLD.reference


class RevertibleSimBackend(SimBackend):
    """A simulated backend whose driver can revert nodes."""

    def get_cluster_driver(self, cluster: Cluster) -> Driver:
        del cluster
        return self.reverting

    reverting: RevertibleSimDriver


@pytest.fixture
def hosts(lab: SimulationLab) -> RevertibleSimDriver:
    backend = RevertibleSimBackend(lab.world, (OLD, NEW), lab.interceptor)
    backend.reverting = RevertibleSimDriver(lab.world, lab.interceptor)
    lab.service.backend = backend
    return backend.reverting


async def run_until_node_start_fails(lab: SimulationLab, at: int) -> tuple[Task, str]:
    """Run an upgrade in which the given node fails to start on the new version. Return the task and node name."""
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    name = task.plan.nodes[at].name

    def fail_new_version_start(*point: str) -> None:
        if point == ("before", "host.start", name) and lab.world.nodes[name].image_id == NEW.id:
            raise DriverError("exit code 78")

    lab.fault = fail_new_version_start
    task = await lab.run_tasks()
    lab.fault = lambda *_point: None
    assert task.status is TaskStatus.FAILED
    assert "exit code 78" in str(task.fail_message)
    return task, name


@pytest.mark.slow
async def test_failed_node_runs_old_version_until_retry(
    lab: SimulationLab, hosts: RevertibleSimDriver, wording
) -> None:
    task, name = await run_until_node_start_fails(lab, 1)
    assert OLD.reference in task.fail_message
    assert task.fail_message == wording
    assert lab.world.nodes[name].up
    assert lab.get_versions() == {"2.19.4", "3.4.0"}
    rows = {row.order: row.status for row in task.steps if row.node == name}
    assert {order for order, status in rows.items() if status is not StepStatus.WAITING} == {SubStep.NODE_START}
    await lab.service.retry(task.id)
    await lab.run_tasks()
    await lab.assert_success(task.id)
    assert lab.get_versions() == {"3.4.0"}


@pytest.mark.slow
async def test_last_node_cannot_be_reverted(lab: SimulationLab, hosts: RevertibleSimDriver, wording) -> None:
    task, name = await run_until_node_start_fails(lab, -1)
    assert lab.world.nodes[name].image_id == NEW.id
    assert task.fail_message == wording


@pytest.mark.parametrize(
    ("old", "new", "refuses"),
    [
        ("opensearch:2.19.4", "opensearch:2.19.5", False),
        ("opensearch:2.19.4", "opensearch:3.4.0", True),
        ("elasticsearch:7.10.2", "elasticsearch:7.17.0", False),
        ("elasticsearch:8.19.0", "elasticsearch:8.19.1", True),
        ("elasticsearch:7.10.2", "opensearch:1.3.20", True),
    ],
)
def test_cluster_rejects_old_version_node_depending_on_engine_and_version(old: str, new: str, refuses: bool) -> None:
    before, after = (
        SimpleNamespace(engine=EngineKind(engine), version=Version.parse(version))
        for engine, version in (old.split(":"), new.split(":"))
    )
    assert revert._is_old_version_rejected(SimpleNamespace(cluster=before, image=after)) is refuses


async def test_crash_looping_engine_reports_cause_after_timeout(lab: SimulationLab, hosts: RevertibleSimDriver) -> None:
    hosts.restarts = True
    node = lab.world.nodes[(await lab.submit_upgrade(Strategy.IN_PLACE)).total[0]]
    node.starts = False
    task = await lab.run_tasks()
    assert task.get_node_steps(node.name)[SubStep.NODE_START].evidence["cause"] == node.log[0]


async def test_node_keeps_new_version_if_old_version_rejects_data(
    lab: SimulationLab, hosts: RevertibleSimDriver, wording
) -> None:
    hosts.error = DriverError("cannot downgrade a node")
    task, name = await run_until_node_start_fails(lab, 0)
    assert hosts.error.message in task.fail_message
    assert task.fail_message == wording
    assert lab.world.nodes[name].image_id == NEW.id


async def test_slow_node_stays_on_new_version_after_failed_revert(
    lab: SimulationLab, hosts: RevertibleSimDriver
) -> None:
    """The node does not respond in time, and its old version refuses to load the data."""
    task, hosts.error = await lab.submit_upgrade(Strategy.IN_PLACE), DriverError("cannot downgrade a node")
    name, starts = task.plan.nodes[0].name, 0

    def fail_first_start(*point: str) -> None:
        nonlocal starts
        if point == ("before", "host.start", name):
            starts += 1
            if starts == 1:
                raise DriverError("it takes too long")

    lab.fault = fail_first_start
    assert (await lab.run_tasks()).status is TaskStatus.FAILED
    await lab.clock.sleep(60)
    lab.world.advance()
    assert (lab.world.nodes[name].up, lab.world.nodes[name].image_id) == (True, NEW.id)
    await lab.service.retry(task.id)
    now = await lab.crash_at_event("journaled", name, 12)
    assert now.completed == (name,)


async def test_node_is_only_restarted_if_installation_changed_nothing(
    lab: SimulationLab, hosts: RevertibleSimDriver, wording
) -> None:
    """The installation can fail without changes, for example if another package manager holds the lock."""
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    name = task.plan.nodes[0].name

    def fail_version_switch(*point: str) -> None:
        if point == ("before", "host.switch", name):
            raise DriverError("another package manager is running")

    lab.fault = fail_version_switch
    failed = await lab.run_tasks()
    lab.fault = lambda *_point: None
    assert failed.fail_message == wording
    assert (hosts.reverted, lab.world.nodes[name].up) == (0, True)


async def test_files_are_unchanged_if_old_version_is_unavailable(
    lab: SimulationLab, hosts: RevertibleSimDriver, wording
) -> None:
    """An operator may have repaired the new version's files, so they must not be replaced."""
    hosts.error = CannotRevertError("it also failed to start before")
    task, name = await run_until_node_start_fails(lab, 0)
    assert hosts.error.message in task.fail_message
    assert task.fail_message == wording
    assert [effect for effect, where in lab.world.effects if where == name].count("switch") == 1


async def test_node_already_running_old_version_is_not_stopped(
    lab: SimulationLab, hosts: RevertibleSimDriver, wording
) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    name = task.plan.nodes[0].name

    def reboot(*point: str) -> None:
        if point == ("before", "host.switch", name):
            lab.world.start(lab.world.nodes[name])
            raise DriverError("the unit still runs")

    lab.fault = reboot
    failed = await lab.run_tasks()
    lab.fault = lambda *_point: None
    assert failed.fail_message == wording
    assert (hosts.reverted, lab.world.nodes[name].up, lab.get_versions()) == (0, True, {"2.19.4"})


@pytest.mark.slow
async def test_task_fails_if_host_stays_unreachable_during_revert(
    lab: SimulationLab, hosts: RevertibleSimDriver, wording
) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    off = task.plan.nodes[0].name

    def lose_power(*point: str) -> None:
        if point == ("before", "host.switch", off):
            hosts.silent = off
            raise HostUnreachableError("no route to host")

    lab.fault, runner, start_s = lose_power, lab.make_runner(), lab.clock.elapsed_s()
    while (failed := await lab.reload_task(task)).status is TaskStatus.RUNNING:
        await runner.finish_pending_work()
        await lab.clock.sleep(60)
    assert lab.clock.elapsed_s() - start_s >= 900, "the host may just be rebooting"
    assert failed.status is TaskStatus.FAILED
    assert failed.fail_message == wording


async def test_internal_error_during_revert_fails_task(lab: SimulationLab, hosts: RevertibleSimDriver, wording) -> None:
    hosts.error = KeyError("unit")
    with capture_logs() as logs:  # printing the traceback would take seconds
        task, name = await run_until_node_start_fails(lab, 0)
    assert (task.id, name) in {(line.get("task"), line.get("node")) for line in logs if line.get("exc_info")}
    assert task.fail_message == wording


@pytest.mark.slow
@pytest.mark.lab(nodes=6)
async def test_all_nodes_in_failed_batch_are_reverted(lab: SimulationLab, hosts: RevertibleSimDriver, wording) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE, batch_size=2)
    both = [node.name for node in task.plan.batches[0]]
    assert len(both) == 2

    def fail_new_version_start(*point: str) -> None:
        if point[:2] == ("before", "host.start") and lab.world.nodes[point[2]].image_id == NEW.id:
            raise DriverError("exit code 78")

    lab.fault = fail_new_version_start
    failed = await lab.run_tasks()
    lab.fault = lambda *_point: None
    assert {lab.world.nodes[name].image_id for name in both} == {OLD.id}
    assert failed.fail_message == wording
    assert all(lab.world.nodes[name].up for name in both)
