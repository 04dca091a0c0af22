"""Tests for late renewals of a cluster lease on a busy machine.

Work continues unless another process has acquired the lease.
"""

import asyncio
from collections.abc import AsyncIterator, Collection
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from dataclasses import dataclass, field, replace
from typing import Any

import pytest
from sqlalchemy.ext.asyncio import AsyncConnection

from shardlift.errors import FencedError
from shardlift.execution.executor import StepEvent
from shardlift.lease_gate import limit_pause
from shardlift.model import Cluster, Image, Node, TaskStatus
from shardlift.model.requests import UpgradeRequest
from shardlift.service.service import Service
from shardlift.simulator.backend import SimBackend
from shardlift.simulator.driver import SimDriver
from shardlift.store.database import Database
from shardlift.store.leases import LateRenewalError, Lease, Leases
from tests.support.clusters.worlds import NEW, OLD, SimulationLab, trigger_once
from trials.virtual_time import VirtualLoop

pytestmark = pytest.mark.databases

VIRTUAL_TIME = True
LEASE_S = 8
STALL_S, WORK_S = 20, 30


class StallingDatabase:
    """A database wrapper for one process whose writes can be stalled, as if the disk were busy."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._until_s = 0.0

    def __getattr__(self, name: str) -> Any:
        return getattr(self._database, name)

    def stall(self) -> None:
        self._until_s = asyncio.get_running_loop().time() + STALL_S

    @asynccontextmanager
    async def write(self, **how: bool) -> AsyncIterator[AsyncConnection]:
        if (left_s := self._until_s - asyncio.get_running_loop().time()) > 0:
            await asyncio.sleep(left_s)
        async with self._database.write(**how) as connection:
            yield connection


class StallingDriver(SimDriver):
    """A driver whose first slow operation stalls the database. Only one request at a time may prepare its hosts."""

    inspects = True
    database: StallingDatabase
    calls: list[str]

    async def _simulate_slow_call(self, what: str) -> None:
        if not self.calls:
            self.database.stall()
        self.calls.append(what)
        await asyncio.sleep(WORK_S)
        self.calls.append("done")

    async def prepare_image(self, image: Image) -> None:
        del image
        await self._simulate_slow_call("prepare")

    async def delete_node(self, node: Node) -> None:
        del node
        await self._simulate_slow_call("delete")

    async def clean_up(self, *, task_id: str, hosts: Collection[str] = ()) -> None:
        del task_id, hosts
        self.calls.append("tidy")


class StallingBackend(SimBackend):
    """A simulated backend whose driver stalls the database."""

    busy: StallingDriver

    def get_cluster_driver(self, cluster: Cluster) -> StallingDriver:
        del cluster
        return self.busy


@dataclass
class StalledProcess:
    """A process whose database writes stall. `other` manages the leases of a second, unaffected process."""

    lab: SimulationLab
    database: StallingDatabase
    other: Leases
    calls: list[str] = field(default_factory=list)

    def hold_lease(self) -> AbstractAsyncContextManager[Lease]:
        return self.lab.service.leases.hold(self.lab.cluster.id)

    async def take_over_lease(self) -> Lease:
        """Acquire the lease for the other process as soon as it becomes available."""
        while (lease := await self.other.claim(self.lab.cluster.id)) is None:
            await self.lab.clock.sleep(0.33)
        return lease


@pytest.fixture
async def machine(lab: SimulationLab) -> StalledProcess:
    overrides = {"cluster_lease_s": LEASE_S, "cluster_lease_renew_s": 2}
    plain = lab.service.store.database
    database: Any = StallingDatabase(plain)
    service = Service(
        database, lab.service.backend, lab.service.settings.model_copy(update=overrides), lab.clock, "test:busy"
    )
    return StalledProcess(replace(lab, service=service), database, Leases(plain, lab.clock, "other", LEASE_S))


@pytest.fixture
async def slow(machine: StalledProcess) -> StalledProcess:
    """Return the `machine` fixture with slow hosts."""
    lab = machine.lab
    backend = StallingBackend(lab.world, (OLD, NEW), lab.interceptor)
    backend.busy = StallingDriver(lab.world, lab.interceptor)
    backend.busy.database, backend.busy.calls = machine.database, machine.calls
    service = Service(lab.service.store.database, backend, lab.service.settings, lab.clock, "test:busy")
    return replace(machine, lab=replace(lab, service=service))


async def test_upgrade_is_accepted_despite_late_lease_renewal(slow: StalledProcess) -> None:
    task = await asyncio.create_task(slow.lab.submit_upgrade())
    assert task.status is TaskStatus.RUNNING
    assert slow.calls == ["prepare", "done"]
    assert (await slow.lab.service.list_tasks(slow.lab.cluster.id)).total == 1


async def test_deletion_completes_despite_late_lease_renewal(slow: StalledProcess) -> None:
    await asyncio.create_task(slow.lab.service._lifecycle.delete(slow.lab.cluster))
    assert slow.calls.count("delete") == len(slow.lab.cluster.nodes)
    assert (await slow.lab.service.list_clusters()).total == 0


async def test_request_fails_without_touching_hosts_after_losing_lease(slow: StalledProcess) -> None:
    request = asyncio.create_task(slow.lab.service.upgrade(UpgradeRequest(slow.lab.cluster.id, NEW.id)))
    await asyncio.sleep(1)
    async with slow.other.keep_alive(await slow.take_over_lease(), 2):
        with pytest.raises(FencedError, match="another process") as caught:
            await request
    assert "try again" in (caught.value.remedy or "")
    assert slow.calls == ["prepare"]
    assert (await slow.lab.service.list_tasks(slow.lab.cluster.id)).total == 0


@pytest.mark.slow
async def test_late_lease_renewal_does_not_repeat_sub_steps(machine: StalledProcess) -> None:
    task = await machine.lab.submit_upgrade()
    await machine.lab.finish_upgrade(task, trigger_once(StepEvent("begun", task.total[0], 6), machine.database.stall))
    assert {step.attempts for step in (await machine.lab.reload_task(task)).steps} == {1}


@pytest.mark.slow
async def test_process_suspension_does_not_repeat_sub_steps(machine: StalledProcess) -> None:
    task, loop = await machine.lab.submit_upgrade(), asyncio.get_running_loop()
    assert isinstance(loop, VirtualLoop)
    await machine.lab.finish_upgrade(
        task, trigger_once(StepEvent("begun", task.total[0], 10), lambda: loop.call_soon(loop.suspend, 300))
    )
    assert {step.attempts for step in (await machine.lab.reload_task(task)).steps} == {1}


@pytest.mark.slow
async def test_task_has_no_side_effects_after_losing_lease(machine: StalledProcess) -> None:
    lab, effects, stalled = machine.lab, list[object](), asyncio.Event()
    task = await lab.submit_upgrade()
    async with lab.run_tasks_in_background(trigger_once(StepEvent("begun", task.total[0], 10), stalled.set)) as driving:
        await stalled.wait()
        machine.database.stall()
        async with machine.other.keep_alive(await machine.take_over_lease(), 2):
            lab.fault = lambda *effect: effects.append(effect)
            assert (await driving).status is TaskStatus.RUNNING
            await asyncio.sleep(WORK_S)
    assert effects == []


@pytest.mark.sqlite
async def test_process_does_not_take_over_its_own_overdue_lease(machine: StalledProcess) -> None:
    """In a server, the runner and all requests share one `Leases` instance."""
    leases = machine.lab.service.leases
    await machine.lab.submit_upgrade()
    async with machine.hold_lease() as lease:
        machine.database.stall()
        for _ in range(WORK_S):
            await asyncio.sleep(1)
            lease.check()
            assert await leases.list_claimable() == ()


async def test_old_lease_holder_stops_before_new_holder_starts(machine: StalledProcess) -> None:
    acts: list[str] = []

    async def record_activity(who: str) -> None:
        for _ in range(WORK_S * 100):
            acts.append(who)
            await asyncio.sleep(0.01)

    async def run_second_holder() -> None:
        async with machine.other.keep_alive(await machine.take_over_lease(), 2):
            await record_activity("second")

    async def run_first_holder() -> None:
        async with machine.hold_lease():
            machine.database.stall()
            await asyncio.gather(record_activity("first"), record_activity("first"))

    leading = asyncio.create_task(run_first_holder())
    await asyncio.sleep(1)
    await run_second_holder()
    with pytest.raises(FencedError):
        await leading
    assert acts == sorted(acts)


@pytest.mark.parametrize("limit_s", [0, 5, 60])
async def test_work_fails_if_late_lease_renewal_pauses_it_too_long(machine: StalledProcess, limit_s: float) -> None:
    async def run_with_pause_limit() -> None:
        async with machine.hold_lease():
            machine.database.stall()
            with limit_pause(limit_s):
                await asyncio.sleep(WORK_S)

    stops = machine.lab.service.store.database.shared and limit_s < STALL_S - LEASE_S
    with pytest.raises(LateRenewalError) if stops else nullcontext():
        await asyncio.create_task(run_with_pause_limit())


async def test_failed_lease_check_cancels_child_tasks(machine: StalledProcess) -> None:
    """The process is suspended between an `await` and the lease check, so the work has no opportunity to pause."""
    loop, left_behind = asyncio.get_running_loop(), list[asyncio.Task[None]]()
    assert isinstance(loop, VirtualLoop)

    async def suspend_and_check_lease() -> None:
        async with machine.hold_lease() as lease:
            left_behind.append(asyncio.create_task(asyncio.sleep(1)))
            loop.suspend(LEASE_S)
            lease.check()

    shared = machine.lab.service.store.database.shared  # with SQLite, the check reads the lease
    with pytest.raises(LateRenewalError) if shared else nullcontext():
        await asyncio.create_task(suspend_and_check_lease())
    await asyncio.wait(left_behind)
    assert left_behind[0].cancelled() is shared
