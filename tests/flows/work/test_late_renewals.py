"""Tests for late renewals of a cluster lease on a busy machine.

Work continues unless another process has acquired the lease.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Collection
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from dataclasses import dataclass, field, replace
from typing import Any

import pytest
from sqlalchemy.ext.asyncio import AsyncConnection

from shardlift.errors import FencedError
from shardlift.execution.executor import Event
from shardlift.model import Cluster, Image, Node, TaskStatus
from shardlift.model.requests import UpgradeRequest
from shardlift.service.service import Service
from shardlift.simulator.backend import SimBackend
from shardlift.simulator.driver import SimDriver
from shardlift.store.database import Database
from shardlift.store.leases import LateRenewalError, Lease, Leases
from shardlift.system.pausing import limit_pause
from tests.support.clusters.worlds import NEW, OLD, Lab, once
from trials.time import VirtualLoop

pytestmark = pytest.mark.databases

VIRTUAL_TIME = True
LEASE_S = 8
STALL_S, WORK_S = 20, 30


class Stalling:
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


class Hosts(SimDriver):
    """A driver whose first slow operation stalls the database. Only one request at a time may prepare its hosts."""

    inspects = True
    database: Stalling
    calls: list[str]

    async def _work(self, what: str) -> None:
        if not self.calls:
            self.database.stall()
        self.calls.append(what)
        await asyncio.sleep(WORK_S)
        self.calls.append("done")

    async def prepare(self, image: Image) -> None:
        del image
        await self._work("prepare")

    async def delete(self, node: Node) -> None:
        del node
        await self._work("delete")

    async def tidy(self, *, key: str, hosts: Collection[str] = ()) -> None:
        del key, hosts
        self.calls.append("tidy")


class Busy(SimBackend):
    """A simulated backend whose driver stalls the database."""

    busy: Hosts

    def hosts(self, cluster: Cluster) -> Hosts:
        del cluster
        return self.busy


@dataclass
class Machine:
    """A process whose database writes stall. `other` manages the leases of a second, unaffected process."""

    lab: Lab
    database: Stalling
    other: Leases
    calls: list[str] = field(default_factory=list)

    def held(self) -> AbstractAsyncContextManager[Lease]:
        return self.lab.service.leases.held(self.lab.cluster.id)

    async def take(self) -> Lease:
        """Acquire the lease for the other process as soon as it becomes available."""
        while (lease := await self.other.claim(self.lab.cluster.id)) is None:
            await self.lab.clock.sleep(0.33)
        return lease


@pytest.fixture
async def machine(lab: Lab) -> Machine:
    usual = {"cluster_lease_s": LEASE_S, "cluster_lease_renew_s": 2}
    plain = lab.service.store.database
    database: Any = Stalling(plain)
    service = Service(
        database, lab.service.backend, lab.service.settings.model_copy(update=usual), lab.clock, "test:busy"
    )
    return Machine(replace(lab, service=service), database, Leases(plain, lab.clock, "other", LEASE_S))


@pytest.fixture
async def slow(machine: Machine) -> Machine:
    """Return the `machine` fixture with slow hosts."""
    lab = machine.lab
    backend = Busy(lab.world, (OLD, NEW), lab._interceptor)
    backend.busy = Hosts(lab.world, lab._interceptor)
    backend.busy.database, backend.busy.calls = machine.database, machine.calls
    service = Service(lab.service.store.database, backend, lab.service.settings, lab.clock, "test:busy")
    return replace(machine, lab=replace(lab, service=service))


async def test_an_upgrade_is_accepted(slow: Machine) -> None:
    task = await asyncio.create_task(slow.lab.submit())
    assert task.status is TaskStatus.RUNNING
    assert slow.calls == ["prepare", "done"]
    assert (await slow.lab.service.tasks(slow.lab.cluster.id)).total == 1


async def test_a_deletion_ends(slow: Machine) -> None:
    await asyncio.create_task(slow.lab.service._maker.delete(slow.lab.cluster))
    assert slow.calls.count("delete") == len(slow.lab.cluster.nodes)
    assert (await slow.lab.service.clusters()).total == 0


async def test_a_request_whose_lease_was_taken_stops_with_a_remedy_and_leaves_the_hosts_alone(slow: Machine) -> None:
    asking = asyncio.create_task(slow.lab.service.upgrade(UpgradeRequest(slow.lab.cluster.id, NEW.id)))
    await asyncio.sleep(1)
    async with slow.other.kept(await slow.take(), 2):
        with pytest.raises(FencedError, match="another process") as caught:
            await asking
    assert "try again" in (caught.value.remedy or "")
    assert slow.calls == ["prepare"]
    assert (await slow.lab.service.tasks(slow.lab.cluster.id)).total == 0


async def test_a_task_repeats_no_sub_step(machine: Machine) -> None:
    task = await machine.lab.submit()
    await machine.lab.finish(task, once(Event("begun", task.total[0], 6), machine.database.stall))
    assert {step.attempts for step in (await machine.lab.task(task)).steps} == {1}


async def test_a_suspended_task_repeats_no_sub_step(machine: Machine) -> None:
    task, loop = await machine.lab.submit(), asyncio.get_running_loop()
    assert isinstance(loop, VirtualLoop)
    await machine.lab.finish(task, once(Event("begun", task.total[0], 10), lambda: loop.call_soon(loop.suspend, 300)))
    assert {step.attempts for step in (await machine.lab.task(task)).steps} == {1}


async def test_a_task_has_no_effect_after_another_process_took_its_lease(machine: Machine) -> None:
    lab, effects, stalled = machine.lab, list[object](), asyncio.Event()
    task = await lab.submit()
    async with lab.driven(once(Event("begun", task.total[0], 10), stalled.set)) as driving:
        await stalled.wait()
        machine.database.stall()
        async with machine.other.kept(await machine.take(), 2):
            lab.fault = lambda *effect: effects.append(effect)
            assert (await driving).status is TaskStatus.RUNNING
            await asyncio.sleep(WORK_S)
    assert effects == []


@pytest.mark.sqlite
async def test_any_holder_goes_on_and_its_own_process_does_not_take_the_lease(machine: Machine) -> None:
    """In a server, the runner and all requests share one `Leases` instance."""
    leases = machine.lab.service.leases
    await machine.lab.submit()
    async with machine.held() as lease:
        machine.database.stall()
        for _ in range(WORK_S):
            await asyncio.sleep(1)
            lease.check()
            assert await leases.claimable() == ()


async def test_work_that_never_checks_has_ended_before_the_next_holder_begins(machine: Machine) -> None:
    acts: list[str] = []

    async def act(who: str) -> None:
        for _ in range(WORK_S * 100):
            acts.append(who)
            await asyncio.sleep(0.01)

    async def follow() -> None:
        async with machine.other.kept(await machine.take(), 2):
            await act("second")

    async def lead() -> None:
        async with machine.held():
            machine.database.stall()
            await asyncio.gather(act("first"), act("first"))

    leading = asyncio.create_task(lead())
    await asyncio.sleep(1)
    await follow()
    with pytest.raises(FencedError):
        await leading
    assert acts == sorted(acts)


@pytest.mark.parametrize("limit_s", [0, 5, 60])
async def test_work_that_may_not_pause_for_so_long_stops(machine: Machine, limit_s: float) -> None:
    async def work() -> None:
        async with machine.held():
            machine.database.stall()
            with limit_pause(limit_s):
                await asyncio.sleep(WORK_S)

    stops = machine.lab.service.store.database.shared and limit_s < STALL_S - LEASE_S
    with pytest.raises(LateRenewalError) if stops else nullcontext():
        await asyncio.create_task(work())


async def test_a_failed_check_leaves_no_task_running(machine: Machine) -> None:
    """The process is suspended between an `await` and the lease check, so the work has no opportunity to pause."""
    loop, left_behind = asyncio.get_running_loop(), list[asyncio.Task[None]]()
    assert isinstance(loop, VirtualLoop)

    async def work() -> None:
        async with machine.held() as lease:
            left_behind.append(asyncio.create_task(asyncio.sleep(1)))
            loop.suspend(LEASE_S)
            lease.check()

    shared = machine.lab.service.store.database.shared  # with SQLite, the check reads the lease
    with pytest.raises(LateRenewalError) if shared else nullcontext():
        await asyncio.create_task(work())
    await asyncio.wait(left_behind)
    assert left_behind[0].cancelled() is shared
