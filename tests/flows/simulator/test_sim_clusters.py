"""Tests for creating simulated clusters through the service and sharing them between processes."""

import asyncio
import json
import os
import signal
import stat
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from shardlift.errors import BusyError, DriverError, UsageError
from shardlift.execution.executor import StepEvent
from shardlift.model import InstanceType, Policy, Simulation, Strategy, Task, TaskStatus
from shardlift.model.requests import NodeGroup, RestartRequest, UpgradeRequest
from shardlift.runner.runner import Runner
from shardlift.service.service import Service
from shardlift.simulator import serialization
from tests.support.child_process import run_in_child_process, wait_for_exit_code
from tests.support.clusters.simulated_service import NEW, create_simulated_cluster, open_simulated_service


@asynccontextmanager
async def start_background_runner(
    service: Service, observer: Callable[[StepEvent], None] = lambda _event: None
) -> AsyncIterator[None]:
    parts = {"backend": service.backend, "settings": service.settings, "clock": service.clock}
    runner = Runner(service.store, service.leases, observer=observer, **parts)
    running = asyncio.create_task(runner.run())
    try:
        yield
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)


async def wait_for_task_end(service: Service, task: Task) -> Task:
    while task.status is TaskStatus.RUNNING:
        task = await service.wait_for_task_change(task.id, task.revision, 30)
    return task


@pytest.mark.slow
async def test_each_node_has_unique_address(fast_home):
    async with open_simulated_service(fast_home, in_memory=True) as service:
        groups = tuple(
            NodeGroup(kind, count)
            for kind, count in [(InstanceType.ESS, 60), (InstanceType.MASTER, 3), (InstanceType.COLD, 3)]
        )
        first = await create_simulated_cluster(service, "first", groups=groups)
        second = await create_simulated_cluster(service, "second", groups=groups)
        addresses = [(node.address, node.http_port) for cluster in (first, second) for node in cluster.nodes]
        assert len({*addresses}) == 132
        assert {node.zone for node in first.nodes} == {"a", "b", "c"}
        assert not (fast_home / "sim").exists()


async def test_simulator_supports_old_engine_versions(fast_home):
    async with open_simulated_service(fast_home, in_memory=True) as service:
        cluster = await create_simulated_cluster(service, image="elasticsearch:7.10.2")
        observation = await service.backend.open_engine(cluster).observe()
        assert {member.is_master_eligible for member in observation.nodes} == {True}
        assert all("master" in member.roles for member in observation.nodes)


async def test_changes_are_visible_to_other_processes(fast_home):
    async with open_simulated_service(fast_home) as service, open_simulated_service(fast_home) as other_service:
        cluster = await create_simulated_cluster(service)
        engine, other = service.backend.open_engine(cluster), other_service.backend.open_engine(cluster)
        await other.put_setting("persistent", "search.max_buckets", "7")
        await engine.put_setting("persistent", "search.default_search_timeout", "1m")
        assert (await other.fetch_settings()).persistent == {
            "search.max_buckets": "7",
            "search.default_search_timeout": "1m",
        }


async def test_simulator_state_round_trips_through_json(fast_home):
    """The state can be saved in the middle of shard recoveries, elections and node starts."""
    async with open_simulated_service(fast_home) as service:
        cluster = await create_simulated_cluster(service, simulation=Simulation(data_bytes=2**36, speed=60))
        world = service.backend.simulated.get(cluster.id).world
        with world.lock_for_update():
            world.put_cluster_setting("transient", "cluster.routing.allocation.exclude._name", cluster.nodes[0].name)
            world.kill_node(cluster.nodes[1].name)
            world.start(world.nodes[cluster.nodes[1].name])
        assert world.moves
        assert world.due
        written = json.loads(json.dumps(serialization.to_document(world)))
        serialization.load_document(world, written)
        assert json.loads(json.dumps(serialization.to_document(world))) == written


@pytest.mark.slow
async def test_corrupt_simulator_state_raises_error_with_remedy(fast_home):
    async with open_simulated_service(fast_home) as service:
        cluster = await create_simulated_cluster(service)
    file = fast_home / "sim" / f"{cluster.id}.json"
    original = file.read_text()
    newer = json.loads(original)
    newer["world"]["format"] = 99
    damaged = json.loads(original)
    damaged["world"]["copies"] = [{}]
    for text, message in [
        (original[:100], "cannot be read"),
        ("[]", "contains no simulated cluster"),
        (json.dumps(newer), "format 99"),
        (json.dumps(damaged), "damaged"),
    ]:
        file.write_text(text)
        async with open_simulated_service(fast_home) as service:
            with pytest.raises(DriverError, match=message) as error:
                await service.fetch_node_states(cluster)
            assert error.value.remedy
    async with open_simulated_service(fast_home) as service:
        await service.delete_cluster(cluster.id)
        assert not file.exists()


INVALID_OPTIONS = (
    ({"simulation": Simulation(speed=0)}, "speed"),
    ({"simulation": Simulation(speed=float("nan"))}, "speed"),
    ({"simulation": Simulation(data_bytes=2**60)}, "data"),
    ({"simulation": Simulation(replicas=3)}, "replicas"),
    ({"simulation": Simulation(indices=0)}, "indices"),
    ({"groups": (NodeGroup(InstanceType.ESS, 1001),)}, "nodes"),
    ({"groups": (NodeGroup(InstanceType.CLIENT, 1),)}, "roles"),
    ({"driver": "local"}, "driver"),
    ({"driver": "cloud", "simulation": None}, "driver"),
)


async def test_invalid_cluster_options_are_rejected(fast_home):
    async with open_simulated_service(fast_home) as service:
        for options, field in INVALID_OPTIONS:
            with pytest.raises(UsageError) as error:
                await create_simulated_cluster(service, **options)
            assert error.value.field == field
            assert error.value.remedy
        assert (await service.list_clusters()).total == 0
        assert not list(fast_home.glob("sim/*"))


@pytest.mark.slow
async def test_simulated_cluster_lifecycle(fast_home):
    """The process is killed during the upgrade, and the next one resumes it. Simulated time advances in between."""
    data_bytes = 2**30
    async with open_simulated_service(fast_home) as service:
        cluster = await create_simulated_cluster(service, simulation=Simulation(data_bytes=data_bytes, speed=200))
        assert {state.version for state in (await service.fetch_node_states(cluster)).values()} == {"2.19.4"}
        task = await service.upgrade(UpgradeRequest(cluster.id, NEW, Strategy.DRAIN))
    file = fast_home / "sim" / f"{cluster.id}.json"
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert stat.S_IMODE(file.parent.stat().st_mode) == 0o700

    def kill_at_node_replacement(event: StepEvent) -> None:
        if event.order == 7:
            os.kill(os.getpid(), signal.SIGKILL)

    async def run_upgrade() -> None:
        async with (
            open_simulated_service(fast_home) as service,
            start_background_runner(service, kill_at_node_replacement),
        ):
            await wait_for_task_end(service, task)

    assert await asyncio.to_thread(wait_for_exit_code, run_in_child_process(run_upgrade)) == -signal.SIGKILL
    async with open_simulated_service(fast_home) as service, start_background_runner(service):
        assert (await service.load_task(task.id)).status is TaskStatus.RUNNING
        done = await wait_for_task_end(service, task)
        assert done.status is TaskStatus.SUCCESS, done.fail_message
        assert done.bytes_moved > 2 * data_bytes, "each node's copies moved away and back"
        for step in done.steps:
            assert done.created_at <= step.begin <= step.end <= service.clock.now(), "sub-steps have real times"
        assert {state.version for state in (await service.fetch_node_states(cluster)).values()} == {"3.4.0"}
        world = service.backend.simulated.get(cluster.id).world
        assert [effect for effect, _ in world.effects].count("switch") == 3, "Shardlift replaced each engine once"
        assert world.count_lost_writes() == {}
        await service.delete_cluster(cluster.id)
        assert list(file.parent.iterdir()) == []


async def test_cluster_deletion_is_visible_to_other_processes(fast_home, wording):
    async with open_simulated_service(fast_home) as service, open_simulated_service(fast_home) as other_service:
        cluster = await create_simulated_cluster(service)
        engine = other_service.backend.open_engine(cluster)
        await service.delete_cluster(cluster.id)
        with pytest.raises(DriverError) as raised:
            await engine.fetch_nodes()
        assert cluster.id in raised.value.message
        assert raised.value.message == wording


@pytest.mark.slow
async def test_waiting_for_simulator_lock_times_out(fast_home, monkeypatch, wording):
    monkeypatch.setattr("shardlift.simulator.clusters._LOCK_TIMEOUT_S", 0.05)
    async with open_simulated_service(fast_home) as service, open_simulated_service(fast_home) as other_service:
        cluster = await create_simulated_cluster(service)
        world = service.backend.simulated.get(cluster.id).world
        other = other_service.backend.simulated.get(cluster.id).world
        with world.lock_for_update(), pytest.raises(BusyError) as raised, other.lock_for_update():
            pass
        assert raised.value.message == wording


@pytest.mark.slow
async def test_another_process_can_restart_nodes_with_script(fast_home: Path, tmp_path: Path) -> None:
    script = tmp_path / "patch.sh"
    script.write_text("true")
    async with open_simulated_service(fast_home) as service:
        cluster = await create_simulated_cluster(service)
    async with open_simulated_service(fast_home) as service, start_background_runner(service):
        policy = Policy(script=str(script), reboot=True)
        done = await wait_for_task_end(service, await service.start_move(RestartRequest(cluster.id, policy=policy)))
        assert done.status is TaskStatus.SUCCESS, done.fail_message
