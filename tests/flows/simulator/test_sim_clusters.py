"""Tests for creating simulated clusters through the service and sharing them between processes."""

from __future__ import annotations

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
from shardlift.execution.executor import Event
from shardlift.model import InstanceType, Policy, Simulation, Strategy, Task, TaskStatus
from shardlift.model.requests import NodeGroup, RestartRequest, UpgradeRequest
from shardlift.service.service import Service
from shardlift.simulator import saved
from shardlift.work.runner import Runner
from tests.support.clusters.simulated_service import NEW, created, opened
from tests.support.forked import exit_code, fork


@asynccontextmanager
async def driven(service: Service, observer: Callable[[Event], None] = lambda _event: None) -> AsyncIterator[None]:
    parts = {"backend": service.backend, "settings": service.settings, "clock": service.clock}
    runner = Runner(service.store, service.leases, observer=observer, **parts)
    running = asyncio.create_task(runner.run())
    try:
        yield
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)


async def ended(service: Service, task: Task) -> Task:
    while task.status is TaskStatus.RUNNING:
        task = await service.wait_task(task.id, task.revision, 30)
    return task


async def test_each_node_has_its_own_address(fast_home):
    async with opened(fast_home, in_memory=True) as service:
        groups = tuple(
            NodeGroup(kind, count)
            for kind, count in [(InstanceType.ESS, 60), (InstanceType.MASTER, 3), (InstanceType.COLD, 3)]
        )
        first = await created(service, "first", groups=groups)
        second = await created(service, "second", groups=groups)
        places = [(node.address, node.http_port) for cluster in (first, second) for node in cluster.nodes]
        assert len({*places}) == 132
        assert {node.zone for node in first.nodes} == {"a", "b", "c"}
        assert not (fast_home / "sim").exists()


async def test_the_simulator_knows_old_engines(fast_home):
    async with opened(fast_home, in_memory=True) as service:
        cluster = await created(service, image="elasticsearch:7.10.2")
        seen = await service.backend.engine(cluster).observe()
        assert {member.master_eligible for member in seen.nodes} == {True}
        assert all("master" in member.roles for member in seen.nodes)


async def test_another_process_sees_the_changes(fast_home):
    async with opened(fast_home) as mine, opened(fast_home) as theirs:
        cluster = await created(mine)
        engine, other = mine.backend.engine(cluster), theirs.backend.engine(cluster)
        await other.put_setting("persistent", "search.max_buckets", "7")
        await engine.put_setting("persistent", "search.default_search_timeout", "1m")
        assert (await other.settings()).persistent == {
            "search.max_buckets": "7",
            "search.default_search_timeout": "1m",
        }


async def test_a_stored_world_is_complete(fast_home):
    """The state can be saved in the middle of shard recoveries, elections and node starts."""
    async with opened(fast_home) as service:
        cluster = await created(service, simulation=Simulation(data_bytes=2**36, speed=60))
        world = service.backend.simulated.get(cluster.id).world
        with world.changing():
            world.put_cluster_setting("transient", "cluster.routing.allocation.exclude._name", cluster.nodes[0].name)
            world.kill_node(cluster.nodes[1].name)
            world.start(world.nodes[cluster.nodes[1].name])
        assert world.moves
        assert world.due
        written = json.loads(json.dumps(saved.to_document(world)))
        saved.restore(world, written)
        assert json.loads(json.dumps(saved.to_document(world))) == written


async def test_an_unreadable_world_is_an_error_with_a_remedy(fast_home):
    async with opened(fast_home) as service:
        cluster = await created(service)
    file = fast_home / "sim" / f"{cluster.id}.json"
    whole = file.read_text()
    newer = json.loads(whole)
    newer["world"]["format"] = 99
    damaged = json.loads(whole)
    damaged["world"]["copies"] = [{}]
    for text, message in [
        (whole[:100], "cannot be read"),
        ("[]", "contains no simulated cluster"),
        (json.dumps(newer), "format 99"),
        (json.dumps(damaged), "damaged"),
    ]:
        file.write_text(text)
        async with opened(fast_home) as service:
            with pytest.raises(DriverError, match=message) as error:
                await service.node_states(cluster)
            assert error.value.remedy
    async with opened(fast_home) as service:
        await service.delete_cluster(cluster.id)
        assert not file.exists()


IMPOSSIBLE = (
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


async def test_an_impossible_cluster_is_refused(fast_home):
    async with opened(fast_home) as service:
        for more, field in IMPOSSIBLE:
            with pytest.raises(UsageError) as error:
                await created(service, **more)
            assert error.value.field == field
            assert error.value.remedy
        assert (await service.clusters()).total == 0
        assert not list(fast_home.glob("sim/*"))


async def test_the_life_of_a_simulated_cluster(fast_home):
    """The process is killed during the upgrade, and the next one resumes it. Simulated time advances in between."""
    data_bytes = 2**30
    async with opened(fast_home) as service:
        cluster = await created(service, simulation=Simulation(data_bytes=data_bytes, speed=200))
        assert {state.version for state in (await service.node_states(cluster)).values()} == {"2.19.4"}
        task = await service.upgrade(UpgradeRequest(cluster.id, NEW, Strategy.DRAIN))
    file = fast_home / "sim" / f"{cluster.id}.json"
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert stat.S_IMODE(file.parent.stat().st_mode) == 0o700

    def die(event: Event) -> None:
        if event.order == 7:
            os.kill(os.getpid(), signal.SIGKILL)

    async def work() -> None:
        async with opened(fast_home) as service, driven(service, die):
            await ended(service, task)

    assert await asyncio.to_thread(exit_code, fork(work)) == -signal.SIGKILL
    async with opened(fast_home) as service, driven(service):
        assert (await service.task(task.id)).status is TaskStatus.RUNNING
        done = await ended(service, task)
        assert done.status is TaskStatus.SUCCESS, done.fail_message
        assert done.bytes_moved > 2 * data_bytes, "each node's copies moved away and back"
        for step in done.steps:
            assert done.created_at <= step.begin <= step.end <= service.clock.now(), "sub-steps have real times"
        assert {state.version for state in (await service.node_states(cluster)).values()} == {"3.4.0"}
        world = service.backend.simulated.get(cluster.id).world
        assert [what for what, _ in world.effects].count("switch") == 3, "Shardlift replaced each engine once"
        assert world.lost() == {}
        await service.delete_cluster(cluster.id)
        assert list(file.parent.iterdir()) == []


async def test_a_deleted_cluster_is_gone_in_every_process(fast_home):
    async with opened(fast_home) as mine, opened(fast_home) as theirs:
        cluster = await created(mine)
        engine = theirs.backend.engine(cluster)
        await mine.delete_cluster(cluster.id)
        with pytest.raises(DriverError, match="no simulated cluster"):
            await engine.nodes()


async def test_the_wait_for_a_world_has_a_limit(fast_home, monkeypatch):
    monkeypatch.setattr("shardlift.simulator.clusters._LOCK_TIMEOUT_S", 0.05)
    async with opened(fast_home) as mine, opened(fast_home) as theirs:
        cluster = await created(mine)
        held = mine.backend.simulated.get(cluster.id).world
        other = theirs.backend.simulated.get(cluster.id).world
        with held.changing(), pytest.raises(BusyError, match="another process"), other.changing():
            pass


async def test_another_process_restarts_the_nodes_with_a_script(fast_home: Path, tmp_path: Path) -> None:
    script = tmp_path / "patch.sh"
    script.write_text("true")
    async with opened(fast_home) as service:
        cluster = await created(service)
    async with opened(fast_home) as service, driven(service):
        policy = Policy(script=str(script), reboot=True)
        done = await ended(service, await service.move(RestartRequest(cluster.id, policy=policy)))
        assert done.status is TaskStatus.SUCCESS, done.fail_message
