"""Tests that at most one process holds a cluster lease, and that a process without it cannot make changes."""

from __future__ import annotations

import asyncio
import sqlite3
from contextlib import closing

import pytest

from shardlift.errors import FencedError
from shardlift.store.journal import Journal
from shardlift.store.leases import Lease, Leases
from tests.support.clusters.worlds import Lab
from trials.time import VirtualClock

pytestmark = pytest.mark.databases

VIRTUAL_TIME = True
LEASE_S = 8


async def held(lab: Lab) -> tuple[Leases, Lease, Leases, VirtualClock]:
    """Return the lease holder, its lease, a competing lease manager, and the competitor's clock."""
    await lab.submit()
    holder, _ = leases_of(lab, "holder")
    lease = await holder.claim(lab.cluster.id)
    assert lease is not None
    return holder, lease, *leases_of(lab, "other")


def leases_of(lab: Lab, owner: str) -> tuple[Leases, VirtualClock]:
    """Return a lease manager and its own wall clock, to simulate a separate process."""
    clock = VirtualClock()
    return Leases(lab.service.store.database, clock, owner, LEASE_S), clock


async def test_a_jump_of_the_wall_clock_frees_no_lease(lab: Lab) -> None:
    holder, lease, other, clock = await held(lab)
    clock.jump_s = 86_400
    for _ in range(10):
        assert await other.claimable() == ()
        assert await other.claim(lab.cluster.id) is None
        await lab.clock.sleep(2)
        await holder.renew(lease)
        lease.check()


async def test_wall_time_decides_at_first_sight_only_if_all_processes_have_the_same(lab: Lab) -> None:
    _, _, other, clock = await held(lab)
    clock.jump_s = 86_400
    taken = await other.claim(lab.cluster.id)
    assert (taken is None) is lab.service.store.database.shared


class Hanging(Leases):
    """A lease manager whose database responds to neither renewals nor reads."""

    def _still_ours(self, _lease: Lease) -> bool:
        return False

    async def renew(self, *_leases: Lease) -> None:
        await asyncio.sleep(60)


async def test_work_ends_with_its_lease_although_the_database_does_not_answer(lab: Lab) -> None:
    clock = VirtualClock()
    leases = Hanging(lab.service.store.database, clock, "holder", LEASE_S)
    lease = await leases.claim(lab.cluster.id)
    assert lease is not None

    acted_s = [clock.elapsed_s()]

    async def work() -> None:
        async with leases.kept(lease, 2, pause_max_s=30):
            for _ in range(600):
                await lab.clock.sleep(0.1)
                acted_s.append(clock.elapsed_s())

    with pytest.raises(FencedError, match="lost the lease"):
        await asyncio.create_task(work())
    assert acted_s[-1] - acted_s[0] < LEASE_S


async def test_another_process_takes_an_expired_lease(lab: Lab) -> None:
    holder, lease, other, clock = await held(lab)
    clock.jump_s = -3600  # by this clock, the lease would last for another hour
    assert await other.claimable() == ()
    await lab.clock.sleep(LEASE_S - 1)
    assert await other.claimable() == ()
    await lab.clock.sleep(1)
    assert await other.claimable() == (lab.cluster.id,)
    taken = await other.claim(lab.cluster.id)
    assert taken is not None
    assert taken.epoch == lease.epoch + 1
    await holder.renew(lease)
    assert lease.lost


async def test_a_released_lease_is_free_at_once(lab: Lab) -> None:
    holder, lease, other, _ = await held(lab)
    assert await other.claimable() == ()
    await holder.release(lease)
    assert await other.claimable() == (lab.cluster.id,)
    assert await other.claim(lab.cluster.id) is not None


async def test_the_runner_does_not_delay_another_wait_for_the_same_lease(lab: Lab) -> None:
    """The task runner shares one `Leases` instance with the server's other lease waiters.

    A cluster that is only being created or deleted has no work for the runner.
    """
    assert await leases_of(lab, "dead")[0].claim(lab.cluster.id) is not None
    server, _ = leases_of(lab, "server")
    assert await server.claim(lab.cluster.id) is None
    for _ in range(LEASE_S):
        assert await server.claimable() == ()
        await lab.clock.sleep(1)
    assert await server.claim(lab.cluster.id) is not None


async def test_a_lost_lease_stops_the_work(lab: Lab) -> None:
    leases = lab.service.leases
    lease = await leases.claim(lab.cluster.id)
    assert lease is not None
    await leases.reap("test:")
    other = await leases.claim(lab.cluster.id)
    assert other is not None
    with pytest.raises(FencedError, match="lost the lease"):
        async with leases.kept(lease, 2):
            await lab.clock.sleep(60)
    assert await leases.claim(lab.cluster.id) is None, "the other process keeps its lease"


async def test_cancelled_work_releases_its_lease(lab: Lab) -> None:
    leases = lab.service.leases
    lease = await leases.claim(lab.cluster.id)
    assert lease is not None

    async def work() -> None:
        async with leases.kept(lease, 2):
            await lab.clock.sleep(3600)

    working = asyncio.create_task(work())
    await lab.clock.sleep(10)
    working.cancel()
    with pytest.raises(asyncio.CancelledError):
        await working
    assert await leases.claim(lab.cluster.id) is not None


@pytest.mark.sqlite
async def test_a_long_lock_of_the_database_does_not_keep_the_lease(lab: Lab) -> None:
    """Releasing a lease must outlast the 5-second lock timeout of a single statement.

    Otherwise, Ctrl-C on a busy machine would leave the lease held until it expires.
    """
    leases = lab.service.leases
    lease = await leases.claim(lab.cluster.id)
    assert lease is not None
    other = sqlite3.connect(lab.service.settings.database_path, isolation_level=None)
    async with leases.kept(lease, 2):
        other.execute("BEGIN IMMEDIATE")
        asyncio.get_running_loop().call_later(6, other.close)
    assert await leases.claim(lab.cluster.id) is not None


async def test_work_that_removes_its_cluster_can_finish(lab: Lab) -> None:
    leases = lab.service.leases
    lease = await leases.claim(lab.cluster.id)
    assert lease is not None
    async with leases.kept(lease, 2):
        lease.over = True
        await lab.service.store.remove_cluster(lab.cluster.id)
        await lab.clock.sleep(10)
    assert lease.lost


async def test_a_process_without_its_lease_cannot_write_to_the_journal(lab: Lab) -> None:
    task = await lab.submit()
    old = await lab.service.leases.claim(lab.cluster.id)
    assert old is not None
    others = Leases(lab.service.store.database, lab.clock, "other", 100_000)
    assert await others.claim(lab.cluster.id) is None, "another process has the lease"
    await lab.service.leases.reap("test:")
    new = await others.claim(lab.cluster.id)
    assert new is not None
    assert new.epoch == old.epoch + 1
    before = await lab.task(task)
    with pytest.raises(FencedError):
        await Journal(lab.service.store.database, old).begin_step(task.id, task.total[0], 0, lab.clock.now())
    assert await lab.task(task) == before
    with pytest.raises(FencedError):
        old.check()
    await lab.service.leases.renew(old)
    assert old.lost


async def test_a_process_gives_up_its_lease_by_its_own_clock(lab: Lab) -> None:
    leases = Leases(lab.service.store.database, lab.clock, "me", 800)
    lease = await leases.claim(lab.cluster.id)
    assert lease is not None
    lease.check()
    await lab.clock.sleep(620)
    with pytest.raises(FencedError):
        lease.check()


@pytest.mark.sqlite
async def test_the_holder_reads_its_lease_while_another_program_locks_the_database(lab: Lab) -> None:
    leases = Leases(lab.service.store.database, lab.clock, "me", LEASE_S)
    lease = await leases.claim(lab.cluster.id)
    assert lease is not None
    async with leases.kept(lease, 3600):
        with closing(sqlite3.connect(lab.service.settings.database_path, isolation_level=None)) as other:
            other.execute("BEGIN EXCLUSIVE")
            await lab.clock.sleep(2 * LEASE_S)
            lease.check()
            other.execute("UPDATE cluster SET epoch = epoch + 1")
            other.execute("COMMIT")
        with pytest.raises(FencedError):
            lease.check()
