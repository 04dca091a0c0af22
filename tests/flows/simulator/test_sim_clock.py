"""Tests that simulated time does not run ahead of the work on a cluster, even on a busy machine."""

import asyncio
import time

import pytest

from shardlift.backends.composite import open_backend
from shardlift.config.settings import Settings
from shardlift.model import InstanceType, Simulation, TaskStatus
from shardlift.model.requests import CreateClusterRequest, NodeGroup, UpgradeRequest
from shardlift.runner.runner import Runner
from shardlift.service.startup import open_service
from shardlift.simulator.clock import ClusterClock
from trials.virtual_time import run_in_virtual_time

_STALL_S = 60.0


class StallingClock:
    """A fake system clock that jumps by `each_s` seconds on every call, as if the process were starved of CPU."""

    def __init__(self, each_s: float = 0.0) -> None:
        self.each_s = each_s
        self.lost_s = 0.0

    def time(self) -> float:
        self.lost_s += self.each_s
        return time.time() + self.lost_s


@pytest.fixture
def stalls(monkeypatch) -> StallingClock:
    """Install a fake system clock that initially does not stall."""
    clocks = StallingClock()
    monkeypatch.setattr("shardlift.simulator.clock.time", clocks)
    return clocks


@pytest.mark.slow
async def test_timeouts_do_not_expire_during_cpu_starvation(fast_home, stalls):
    """Each clock read loses a minute, far longer than the timeouts of a cluster that runs at 600 times real speed."""
    stalls.each_s = _STALL_S
    settings = Settings(home=fast_home)
    backend = open_backend(settings, in_memory=True)
    async with open_service(settings, backend=backend, in_memory=True) as service:
        project = await service.create_project("p")
        groups = (NodeGroup(InstanceType.ESS, 3),)
        request = CreateClusterRequest(
            project.project_id, "books", "opensearch:2.19.4", groups, driver="sim", simulation=Simulation(speed=600)
        )
        cluster = await service.create_cluster(request)
        task = await service.upgrade(UpgradeRequest(cluster.id, "opensearch:3.4.0"))
        runner = Runner(service.store, service.leases, backend=backend, settings=settings, clock=service.clock)
        await runner.finish_pending_work()
        task = await service.load_task(task.id)
        assert task.status is TaskStatus.SUCCESS, task.fail_message


def test_clock_advances_only_by_sleeping_while_work_is_active(stalls):
    async def run_scenario() -> None:
        clock = ClusterClock(speed=1000)
        clock.start_work()
        start_s = clock.elapsed_s()
        stalls.lost_s += _STALL_S
        assert clock.elapsed_s() == start_s
        await clock.sleep(5)
        assert clock.elapsed_s() == pytest.approx(start_s + 5)
        clock.finish_work()
        stalls.lost_s += _STALL_S
        assert clock.elapsed_s() >= start_s + 5 + _STALL_S * 1000

    run_in_virtual_time(run_scenario())


@pytest.mark.slow
def test_sleepers_wake_in_deadline_order():
    """Sleepers wake in simulated time order, even if the event loop misses all of their deadlines."""
    woken: list[tuple[str, float]] = []

    async def sleep_repeatedly(clock: ClusterClock, name: str, seconds: float, times: int) -> None:
        for _ in range(times):
            await clock.sleep(seconds)
            woken.append((name, clock.elapsed_s()))

    async def run_sleepers() -> None:
        clock = ClusterClock(speed=1000)
        clock.start_work()
        start_s = clock.elapsed_s()
        slow = asyncio.create_task(sleep_repeatedly(clock, "slow", 10, 1))
        quick = asyncio.create_task(sleep_repeatedly(clock, "quick", 3, 4))
        await asyncio.sleep(0)
        time.sleep(0.02)  # noqa: ASYNC251  (blocks the loop on purpose)
        await asyncio.gather(slow, quick)
        assert [name for name, _ in woken] == ["quick", "quick", "quick", "slow", "quick"]
        assert [at_s - start_s for _, at_s in woken] == pytest.approx([3, 6, 9, 10, 12])

    asyncio.run(run_sleepers())
