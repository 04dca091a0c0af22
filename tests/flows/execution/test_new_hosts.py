"""Tests for moving a node to a new host while keeping its ID and name."""

from collections.abc import Collection
from dataclasses import replace
from types import SimpleNamespace

import pytest

from shardlift.errors import DriverError, RefusedError
from shardlift.execution.nodes.revert import revert_failed_node
from shardlift.model import (
    NewHost,
    Node,
    ObservedNode,
    Policy,
    ShardCopy,
    StepStatus,
    Strategy,
    SubStep,
    Task,
    TaskKind,
    TaskStatus,
)
from shardlift.model.requests import Intent, ReplaceRequest
from shardlift.simulator.driver import SimDriver
from tests.support.clusters.worlds import OLD, Crash, SimulationLab, trigger_once
from tests.support.tasks.manual_upgrades import wait_for_stop_prompt

VIRTUAL_TIME = True
_EXPECTED_EFFECTS = ("move in", "backup", "stop", "follow", "restore", "start", "move out", "settle in")


def make_replace_request(lab: SimulationLab, **options: object) -> ReplaceRequest:
    return ReplaceRequest(lab.cluster.id, lab.cluster.nodes[1].id, host="spare", **options)  # type: ignore[arg-type]


async def load_node_addresses(lab: SimulationLab) -> tuple[str, str]:
    """Return the node's address as stored in the database and as the node itself reports it."""
    node = (await lab.service.load_cluster(lab.cluster.id)).nodes[1]
    return node.address, lab.world.nodes[node.name].address


@pytest.mark.parametrize("migrate_data", [True, False])
async def test_node_moves_to_new_host_without_failed_writes(lab: SimulationLab, migrate_data: bool) -> None:
    task = await lab.service.start_move(make_replace_request(lab, migrate_data=migrate_data))
    lab.world.set_write_interval(5)
    done = await lab.run_tasks()
    assert done.status is TaskStatus.SUCCESS, done.fail_message
    name = task.total[0]
    assert sorted(effect for effect, node in lab.world.effects if node == name) == sorted(_EXPECTED_EFFECTS)
    host = task.plan.nodes[0].host
    assert host is not None
    assert await load_node_addresses(lab) == (host.address, host.address)
    assert (host.name, host.source) == ("spare", lab.cluster.nodes[1].address)
    assert (lab.world.failed_writes, lab.world.persistent) == (0, {})


class InconclusiveRehearsalDriver(SimDriver):
    async def prepare_new_host(self, node: Node, host: NewHost, *, task_id: str, zone: str | None) -> str:
        await super().prepare_new_host(node, host, task_id=task_id, zone=zone)
        return "too little memory"


async def test_inconclusive_rehearsal_on_new_host_stays_in_the_task(lab: SimulationLab) -> None:
    lab.service.backend._driver = InconclusiveRehearsalDriver(lab.world)
    await lab.service.start_move(make_replace_request(lab))
    (warning,) = (await lab.run_tasks()).warnings
    assert "too little memory" in warning


async def test_host_move_repeats_no_work_after_crash(lab: SimulationLab) -> None:
    task = await lab.service.start_move(make_replace_request(lab))
    await lab.crash_at_every_step(task.id)
    lab.assert_no_repeated_work()
    assert len({*await load_node_addresses(lab)}) == 1


@pytest.mark.slow
async def test_node_reverts_to_old_host_if_start_fails(lab: SimulationLab, wording) -> None:
    task = await lab.service.start_move(make_replace_request(lab))
    name, old = task.total[0], lab.cluster.nodes[1].address
    observer = trigger_once(make_event("begun", name, SubStep.NODE_START), DriverError("no Java there"))
    done = await lab.run_tasks(observer)
    assert done.status is TaskStatus.FAILED
    assert lab.world.nodes[name].up
    assert done.fail_message == wording
    assert await load_node_addresses(lab) == (old, old)
    await lab.service.retry(task.id)
    assert (await lab.run_tasks()).status is TaskStatus.SUCCESS
    assert (await load_node_addresses(lab))[0] != old


@pytest.mark.slow
async def test_node_that_joined_under_different_name_is_not_stopped(lab: SimulationLab) -> None:
    """The node may already hold the only copy of a new index."""
    task = await lab.service.start_move(make_replace_request(lab))
    name, host = task.total[0], task.plan.nodes[0].host

    class RenamedNodeEngine:
        def __getattr__(self, verb: str) -> object:
            return getattr(engine, verb)

        async def fetch_nodes(self) -> list[ObservedNode]:
            return [replace(node, name="spare") if node.name == name else node for node in await engine.fetch_nodes()]

        async def fetch_shards(self) -> list[ShardCopy]:
            return [replace(copy, node="spare") if copy.node == name else copy for copy in await engine.fetch_shards()]

    assert (await lab.run_tasks()).status is TaskStatus.SUCCESS
    cluster = await lab.service.load_cluster(lab.cluster.id)
    engine, effects = lab.service.backend.open_engine(cluster), [*lab.world.effects]
    ctx = SimpleNamespace(
        engine=RenamedNodeEngine(),
        node=cluster.get_node(name),
        plan=task.plan.nodes[0],
        policy=task.policy,
        clock=lab.clock,
        rejected_task_id=None,
    )
    assert ctx.node.address == host.address
    assert await revert_failed_node(ctx, SubStep.CLUSTER_REJOIN) is None
    assert lab.world.effects == effects


async def submit_two_node_move(lab: SimulationLab) -> Task:
    hosts = {node.name: f"spare-{at}" for at, node in enumerate(lab.cluster.nodes[:2])}
    intent = Intent(kind=TaskKind.REPLACING, strategy=Strategy.DRAIN, selected_nodes=frozenset(hosts), hosts=hosts)
    return await lab.service.admission.admit_task(lab.cluster, OLD, intent)


def inject_preparation_failure(lab: SimulationLab, names: Collection[str]) -> None:
    def fail_host_preparation(_when: str, what: str, where: str) -> None:
        if what == "host.move in" and where in names:
            raise DriverError(f"no room for {where}")

    lab.fault = fail_host_preparation


@pytest.mark.slow
@pytest.mark.parametrize("first", [0, 1])
async def test_host_preparation_failures_are_reported_per_node(lab: SimulationLab, first: int) -> None:
    task = await submit_two_node_move(lab)
    inject_preparation_failure(lab, task.total[first:])
    failed = await lab.run_tasks()
    started = {(row.node, row.status, row.desc) for row in failed.steps if row.begin}
    assert started == {(name, StepStatus.FAILED, f"no room for {name}") for name in task.total[first:]}
    assert all(name in (failed.fail_message or "") for name in task.total[first:])
    inject_preparation_failure(lab, ())
    await lab.service.retry(task.id)
    with pytest.raises(Crash):
        await lab.run_tasks(trigger_once(make_event("begun", task.total[0], SubStep.NODE_SHUTDOWN), Crash()))
    assert (await lab.service.store.load_task(task.id)).current == task.total[:1]
    assert (await lab.run_tasks()).status is TaskStatus.SUCCESS


def make_event(what: str, node: str, order: int):  # type: ignore[no-untyped-def]
    from shardlift.execution.executor import StepEvent  # noqa: PLC0415

    return StepEvent(what, node, SubStep(order))


async def test_host_with_too_little_disk_space_is_rejected(lab: SimulationLab, monkeypatch: pytest.MonkeyPatch) -> None:
    hosts = lab.service.backend.get_cluster_driver(lab.cluster)
    survey = await hosts.inspect_new_host(lab.cluster.nodes[1], "spare")

    async def report_small_disk(_node: object, _host: str) -> NewHost:
        return replace(survey, free_bytes=1)

    monkeypatch.setattr(hosts, "inspect_new_host", report_small_disk)
    with pytest.raises(RefusedError) as refused:
        await lab.service.start_move(make_replace_request(lab))
    assert [finding.rule for finding in refused.value.findings] == ["empty_disk_room"]


@pytest.mark.slow
async def test_operator_moves_node_manually(lab: SimulationLab, wording) -> None:
    task = await lab.service.start_move(make_replace_request(lab, policy=Policy(by_hand=True)))
    hosts, node = lab.service.backend.get_cluster_driver(lab.cluster), lab.cluster.nodes[1]
    async with lab.run_tasks_in_background() as driving:
        wait = (await wait_for_stop_prompt(lab, task, node.name)).waits
        assert wait is not None
        assert "spare" in wait.evidence["todo"]
        assert wait.evidence["todo"] == wording
        await hosts.stop(node, timeout_s=60)
        await lab.clock.sleep(60)
        await hosts.start(replace(node, address="127.77.9.9"))
        done = await driving
    assert done.status is TaskStatus.SUCCESS, done.fail_message
    assert await load_node_addresses(lab) == ("127.77.9.9", "127.77.9.9")
