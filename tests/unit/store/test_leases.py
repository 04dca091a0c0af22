"""Tests that at most one process holds a cluster lease, and that a process without it cannot make changes."""

import asyncio
import sqlite3
from contextlib import closing

import pytest

from shardlift.errors import FencedError
from shardlift.store.journal import Journal
from shardlift.store.leases import Lease, Leases
from tests.support.clusters.worlds import SimulationLab
from trials.virtual_time import VirtualClock

pytestmark = pytest.mark.databases

VIRTUAL_TIME = True
LEASE_S = 8


async def set_up_contended_lease(lab: SimulationLab) -> tuple[Leases, Lease, Leases, VirtualClock]:
    """Return the lease holder, its lease, a competing lease manager, and the competitor's clock."""
    await lab.submit_upgrade()
    holder, _ = make_lease_manager(lab, "holder")
    lease = await holder.claim(lab.cluster.id)
    assert lease is not None
    return holder, lease, *make_lease_manager(lab, "other")


def make_lease_manager(lab: SimulationLab, owner: str) -> tuple[Leases, VirtualClock]:
    """Return a lease manager and its own wall clock, to simulate a separate process."""
    clock = VirtualClock()
    return Leases(lab.service.store.database, clock, owner, LEASE_S), clock


async def test_wall_clock_jump_does_not_expire_lease(lab: SimulationLab) -> None:
    holder, lease, other, clock = await set_up_contended_lease(lab)
    clock.jump_s = 86_400
    for _ in range(10):
        assert await other.list_claimable() == ()
        assert await other.claim(lab.cluster.id) is None
        await lab.clock.sleep(2)
        await holder.renew(lease)
        lease.check()


async def test_first_lease_claim_uses_wall_clock_expiry_only_with_local_database(lab: SimulationLab) -> None:
    _, _, other, clock = await set_up_contended_lease(lab)
    clock.jump_s = 86_400
    claimed = await other.claim(lab.cluster.id)
    assert (claimed is None) is lab.service.store.database.shared


class HangingLeases(Leases):
    """A lease manager whose database responds to neither renewals nor reads."""

    def _is_still_owner(self, _lease: Lease) -> bool:
        return False

    async def renew(self, *_leases: Lease) -> None:
        await asyncio.sleep(60)


async def test_work_stops_at_lease_expiry_if_database_hangs(lab: SimulationLab) -> None:
    clock = VirtualClock()
    leases = HangingLeases(lab.service.store.database, clock, "holder", LEASE_S)
    lease = await leases.claim(lab.cluster.id)
    assert lease is not None

    acted_s = [clock.elapsed_s()]

    async def work_under_lease() -> None:
        async with leases.keep_alive(lease, 2, pause_max_s=30):
            for _ in range(600):
                await lab.clock.sleep(0.1)
                acted_s.append(clock.elapsed_s())

    with pytest.raises(FencedError, match=lab.cluster.id):
        await asyncio.create_task(work_under_lease())
    assert acted_s[-1] - acted_s[0] < LEASE_S


async def test_other_process_can_claim_expired_lease(lab: SimulationLab) -> None:
    holder, lease, other, clock = await set_up_contended_lease(lab)
    clock.jump_s = -3600  # by this clock, the lease would last for another hour
    assert await other.list_claimable() == ()
    await lab.clock.sleep(LEASE_S - 1)
    assert await other.list_claimable() == ()
    await lab.clock.sleep(1)
    assert await other.list_claimable() == (lab.cluster.id,)
    claimed = await other.claim(lab.cluster.id)
    assert claimed is not None
    assert claimed.epoch == lease.epoch + 1
    await holder.renew(lease)
    assert lease.is_lost


async def test_released_lease_is_available_immediately(lab: SimulationLab) -> None:
    holder, lease, other, _ = await set_up_contended_lease(lab)
    assert await other.list_claimable() == ()
    await holder.release(lease)
    assert await other.list_claimable() == (lab.cluster.id,)
    assert await other.claim(lab.cluster.id) is not None


async def test_runner_polling_does_not_reset_lease_expiry_timer(lab: SimulationLab) -> None:
    """The task runner shares one `Leases` instance with the server's other lease waiters.

    A cluster that is only being created or deleted has no work for the runner.
    """
    assert await make_lease_manager(lab, "dead")[0].claim(lab.cluster.id) is not None
    server, _ = make_lease_manager(lab, "server")
    assert await server.claim(lab.cluster.id) is None
    for _ in range(LEASE_S):
        assert await server.list_claimable() == ()
        await lab.clock.sleep(1)
    assert await server.claim(lab.cluster.id) is not None


async def test_losing_lease_stops_work(lab: SimulationLab) -> None:
    leases = lab.service.leases
    lease = await leases.claim(lab.cluster.id)
    assert lease is not None
    await leases.release_stale_leases("test:")
    other = await leases.claim(lab.cluster.id)
    assert other is not None
    with pytest.raises(FencedError, match=lab.cluster.id):
        async with leases.keep_alive(lease, 2):
            await lab.clock.sleep(60)
    assert await leases.claim(lab.cluster.id) is None, "the other process keeps its lease"


async def test_canceled_work_releases_lease(lab: SimulationLab) -> None:
    leases = lab.service.leases
    lease = await leases.claim(lab.cluster.id)
    assert lease is not None

    async def hold_lease() -> None:
        async with leases.keep_alive(lease, 2):
            await lab.clock.sleep(3600)

    working = asyncio.create_task(hold_lease())
    await lab.clock.sleep(10)
    working.cancel()
    with pytest.raises(asyncio.CancelledError):
        await working
    assert await leases.claim(lab.cluster.id) is not None


@pytest.mark.sqlite
async def test_lease_is_released_despite_long_database_lock(lab: SimulationLab) -> None:
    """Releasing a lease must outlast the 5-second lock timeout of a single statement.

    Otherwise, Ctrl-C on a busy machine would leave the lease held until it expires.
    """
    leases = lab.service.leases
    lease = await leases.claim(lab.cluster.id)
    assert lease is not None
    other = sqlite3.connect(lab.service.settings.database_path, isolation_level=None)
    async with leases.keep_alive(lease, 2):
        other.execute("BEGIN IMMEDIATE")
        asyncio.get_running_loop().call_later(6, other.close)
    assert await leases.claim(lab.cluster.id) is not None


async def test_lease_holder_can_finish_after_deleting_cluster(lab: SimulationLab) -> None:
    leases = lab.service.leases
    lease = await leases.claim(lab.cluster.id)
    assert lease is not None
    async with leases.keep_alive(lease, 2):
        lease.is_released = True
        await lab.service.store.remove_cluster(lab.cluster.id)
        await lab.clock.sleep(10)
    assert lease.is_lost


async def test_journal_write_requires_current_lease(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade()
    old = await lab.service.leases.claim(lab.cluster.id)
    assert old is not None
    others = Leases(lab.service.store.database, lab.clock, "other", 100_000)
    assert await others.claim(lab.cluster.id) is None, "another process has the lease"
    await lab.service.leases.release_stale_leases("test:")
    new = await others.claim(lab.cluster.id)
    assert new is not None
    assert new.epoch == old.epoch + 1
    before = await lab.reload_task(task)
    with pytest.raises(FencedError):
        await Journal(lab.service.store.database, old).start_step(task.id, task.total[0], 0, lab.clock.now())
    assert await lab.reload_task(task) == before
    with pytest.raises(FencedError):
        old.check()
    await lab.service.leases.renew(old)
    assert old.is_lost


async def test_lease_holder_detects_expiry_using_its_own_clock(lab: SimulationLab) -> None:
    leases = Leases(lab.service.store.database, lab.clock, "me", 800)
    lease = await leases.claim(lab.cluster.id)
    assert lease is not None
    lease.check()
    await lab.clock.sleep(620)
    with pytest.raises(FencedError):
        lease.check()


@pytest.mark.sqlite
async def test_holder_can_verify_lease_while_database_is_locked(lab: SimulationLab) -> None:
    leases = Leases(lab.service.store.database, lab.clock, "me", LEASE_S)
    lease = await leases.claim(lab.cluster.id)
    assert lease is not None
    async with leases.keep_alive(lease, 3600):
        with closing(sqlite3.connect(lab.service.settings.database_path, isolation_level=None)) as other:
            other.execute("BEGIN EXCLUSIVE")
            await lab.clock.sleep(2 * LEASE_S)
            lease.check()
            other.execute("UPDATE cluster SET epoch = epoch + 1")
            other.execute("COMMIT")
        with pytest.raises(FencedError):
            lease.check()
