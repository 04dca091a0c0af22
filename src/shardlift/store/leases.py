"""Cluster leases: at most one process acts on a cluster (invariant 2).

The lease is in the row of the CLUSTER. If each task had one, two tasks could act on one cluster at once.

A claim increases the epoch. Each journal write checks the epoch, and before each effect the owner checks its own clock.
The owner stops trusting the lease earlier than the row says, so two processes never both believe that they own it.

On a busy machine, a renewal can come later than that. SQLite can be read at any moment, so the owner then reads the row
instead of its clock, and goes on. With PostgreSQL, the work pauses (`system.pausing`) until a renewal confirms the same
epoch. If it cannot pause, it stops, and the runner or `despite_late_renewals` starts it again.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, TypeVar

import structlog
from sqlalchemy import select, update

from shardlift.errors import BusyError, FencedError, ShardliftError
from shardlift.store.database import STALL_S, Database, StalledError, fetch_value
from shardlift.store.giving_way import give_way
from shardlift.store.tables import cluster
from shardlift.store.turns import LEASE_COLUMNS, WITH_WORK, due_values, turn_time
from shardlift.system.clock import Clock
from shardlift.system.pausing import Gate, can_pause, enable_pausing, pass_gate, ungated_context

_log = structlog.get_logger(__name__)
# The owner trusts its lease only for this share of the time, because clocks can run at different speeds.
_TRUSTED = 0.75
# Work pauses earlier by this share, so that code which has just resumed still passes its `Lease.check`.
_PAUSE_MARGIN = 0.125
# The process counts as overloaded for so long after a late renewal.
_OVERLOADED_S = 30.0
# While its renewal is late, the owner reads the row this often. Whoever takes such a lease waits until it has done so.
_LATE_LOOK_S, _TAKEOVER_WAIT_S = 0.1, 0.5
_RELEASED_S, _CLAIM_POLL_S = 3.0, 0.5
_GIVEN_WAY_S = 40.0  # until a comparison has removed its sandbox
_SHORTEST_S = 1e-6  # of a wait; a shorter one is a rounding error, and lets no virtual time pass
_LATE_MAX = 4  # times that one request begins again
_STILL_OURS = "SELECT 1 FROM cluster WHERE id = :id AND epoch = :epoch AND lease_owner = :owner AND lease_until > 0"

_T = TypeVar("_T")


@dataclass(frozen=True, slots=True)
class Work:
    """Clusters with a free lease and some work to do now, the oldest task first.

    `interrupted`: a process had begun to work on a node. `next_end_s`: when the first lease of another process ends
    unless it is renewed, by the clock's `elapsed_s`. `with_job`: those on which a job is due.
    `unstarted`: those whose only work is a task in which no sub-step has started.
    """

    interrupted: tuple[str, ...]
    others: tuple[str, ...]
    next_end_s: float
    with_job: frozenset[str] = frozenset()
    unstarted: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class _Sighting:
    """A lease (owner, epoch, end) that has not changed since `since_s`, by our clock's `elapsed_s`."""

    mark: tuple[str | None, int, float]
    since_s: float


class LateRenewalError(FencedError):
    """The work has stopped because a renewal was late. As far as we know, nobody else has taken the lease."""


@dataclass(slots=True)
class Lease:
    """The lease on one cluster. `trusted_until_s`: by the clock's `elapsed_s`; each renewal extends it.

    `wait_s`: for how long the former owner may still act. `still_ours`: reads the row, without waiting.
    `lost`: it allows no effect any more. `taken`: the row has shown that it is not ours.
    `over`: its owner has finished, so a failed renewal stops nobody. `gate`: pauses the work; None if it cannot.
    """

    cluster_id: str
    owner: str
    epoch: int
    trusted_until_s: float
    clock: Clock
    wait_s: float = 0.0
    still_ours: Callable[[], bool] | None = None
    lost: bool = False
    taken: bool = False
    over: bool = False
    gate: Gate | None = None

    def may_pause(self) -> bool:
        """Return whether the work could still continue if the database confirmed the lease now."""
        late_s = self.clock.elapsed_s() - self.trusted_until_s
        return self.gate is not None and not self.lost and late_s < self.gate.pause_limit_s

    def certain(self) -> bool:
        """Return whether no other process can have the lease now."""
        if self.lost:
            return False
        return self.clock.elapsed_s() < self.trusted_until_s or (self.still_ours is not None and self.still_ours())

    def check(self) -> None:
        """Raise FencedError if another process may have the lease. Call this before each effect."""
        if not self.certain():
            raise self.error()

    def error(self) -> FencedError:
        """Return why the work has stopped."""
        lost = f"this process lost the lease on cluster {self.cluster_id}"
        if self.taken:
            remedy = "wait until that process has finished, then try again"
            return FencedError(f"{lost}: another process took it over", remedy=remedy)
        remedy = "try again; if this machine or the database is still slow, increase SHARDLIFT_CLUSTER_LEASE_S"
        return LateRenewalError(f"{lost}: the database did not confirm it in time", remedy=remedy)


Held = Callable[[str], AbstractAsyncContextManager[Lease]]
"""`Leases.held`."""


async def despite_late_renewals(work: Callable[[], Awaitable[_T]]) -> _T:
    """Do work that takes a lease, and begin it again if a late renewal or a stalled database has stopped it.

    It must bear being repeated.
    """
    late, stalled_s = 0, math.inf
    while True:  # ends after so many late renewals, or so long a stall
        try:
            return await work()
        except (LateRenewalError, StalledError) as error:
            now_s = asyncio.get_running_loop().time()
            late += isinstance(error, LateRenewalError)
            stalled_s = min(stalled_s, now_s) if isinstance(error, StalledError) else stalled_s
            if late > _LATE_MAX or now_s - stalled_s > STALL_S:
                raise
            _log.warning("restarting the request", error=error.message)


class Leases:
    """Claims, renewals and releases of one process, known as `owner`.

    `sites`: it only finds work on clusters of these sites; None for all.
    """

    def __init__(
        self,
        database: Database,
        clock: Clock,
        owner: str,
        lease_s: float,
        *,
        renew_s: float = 2.0,
        project_max: int = 20,
        sites: tuple[str, ...] | None = None,
    ) -> None:
        self._database = database
        self._clock = clock
        self.owner = owner
        self._lease_s = lease_s
        self._renew_s = renew_s
        self._project_max = project_max
        self._with_work = WITH_WORK if sites is None else WITH_WORK.where(cluster.c.site.in_(sites))
        self._seen: dict[str, _Sighting] = {}
        self._kept: dict[str, tuple[Lease, asyncio.Task[Any]]] = {}
        self._renewing: asyncio.Task[None] | None = None
        self._renewed_late_s = -math.inf
        if database.shared:
            enable_pausing()

    def is_overloaded(self) -> bool:
        """Return whether a renewal is late now, or was late recently."""
        recently = self._clock.elapsed_s() - self._renewed_late_s < _OVERLOADED_S
        return recently or any(self._is_late(lease) for lease, _ in self._kept.values())

    def _is_late(self, lease: Lease) -> bool:
        return self._clock.elapsed_s() >= lease.trusted_until_s - self._lease_s * _PAUSE_MARGIN

    async def claimable(self) -> tuple[str, ...]:
        """Return the clusters with a free lease and some work to do now."""
        work = await self.work()
        return (*work.interrupted, *work.others)

    async def work(self, kinds: Collection[str] | None = None) -> Work:
        """Look for work: a RUNNING task whose turn it is (`TURNS`), a change to revert, or a due job of these kinds.

        While a task is paused or waits, its changes stay.
        """
        now = self._clock.now()
        values = {**turn_time(now), **due_values(now, kinds, self.owner), "project_max": self._project_max}
        async with self._database.read(urgent=True) as connection:
            rows = (await connection.execute(self._with_work, values)).all()
        # Keep the sightings of other clusters: `claim` may wait for a dead owner's lease meanwhile.
        self._seen |= {row.id: self._sighting(row) for row in rows}
        free = {row.id: row.begun for row in rows if self._free(row)}
        held = [self._seen[row.id].since_s for row in rows if row.id not in free]
        return Work(
            interrupted=tuple(one for one, begun in free.items() if begun),
            others=tuple(one for one, begun in free.items() if not begun),
            next_end_s=min(held, default=math.inf) + self._lease_s,
            with_job=frozenset(row.id for row in rows if row.job_due),
            unstarted=frozenset(row.id for row in rows if row.unstarted and not row.job_due),
        )

    async def claim(self, cluster_id: str) -> Lease | None:
        """Take the lease if it is free or has ended. None if another process has it, or if the cluster is deleted.

        If the owner is dead, its lease ends, so a caller that tries again and again gets it.
        """
        return next(iter(await self.claim_all([cluster_id])), None)

    async def claim_all(self, cluster_ids: Sequence[str]) -> list[Lease]:
        """Take, in one transaction, those of the leases that `claim` would get."""
        before_s = self._clock.elapsed_s()
        query = select(*LEASE_COLUMNS).where(cluster.c.id.in_(cluster_ids)).order_by(cluster.c.id).with_for_update()
        async with self._database.write(alone=False, urgent=True) as connection:
            rows = (await connection.execute(query)).all()
            free = {row.id: row for row in rows if self._free(row)}
            self._seen |= {row.id: self._sighting(row) for row in rows if row.id not in free}
            await connection.execute(
                update(cluster)
                .where(cluster.c.id.in_(free))
                .values(
                    lease_owner=self.owner,
                    lease_until=self._clock.now().timestamp() + self._lease_s,
                    epoch=cluster.c.epoch + 1,
                )
            )
        trusted_until_s = before_s + self._lease_s * _TRUSTED
        wait_s = 0.0 if self._database.shared else _TAKEOVER_WAIT_S
        return [
            Lease(row.id, self.owner, row.epoch + 1, trusted_until_s, self._clock, wait_s if row.lease_until else 0.0)
            for row in free.values()
        ]

    def _sighting(self, row: Any) -> _Sighting:
        mark = (row.lease_owner, row.epoch, row.lease_until)
        before = self._seen.get(row.id)
        return before if before is not None and before.mark == mark else _Sighting(mark, self._clock.elapsed_s())

    def _free(self, row: Any) -> bool:
        """Return whether the owner has released the lease, or has not renewed it for its whole length.

        We measure this by our own elapsed time, not by the wall time in the row, because the clocks of two machines
        differ, and people set them. If only this machine uses the database, wall time decides about a cluster that we
        see for the first time. Then we wait for twice the length.
        """
        if row.lease_until == 0:
            return True
        if row.id in self._kept:  # other work of this process has it, and only its renewal is late
            return False
        seen = self._seen.get(row.id)
        if seen is None:
            return not self._database.shared and row.lease_until + self._lease_s < self._clock.now().timestamp()
        same = seen.mark == (row.lease_owner, row.epoch, row.lease_until)
        return same and self._clock.elapsed_s() - seen.since_s >= self._lease_s

    async def renew(self, *leases: Lease) -> None:
        """Extend the leases, all in one transaction. Marks those as lost whose row has another epoch or owner."""
        epochs = {lease.cluster_id: lease.epoch for lease in leases}
        mine = (cluster.c.id.in_(epochs), cluster.c.lease_owner == self.owner)
        # Read the clock before the write, so that a slow renewal does not make the leases look longer than they are.
        before_s = self._clock.elapsed_s()
        async with self._database.write(alone=False, urgent=True) as connection:
            # Journal writes may go on meanwhile, but claims wait.
            query = select(cluster.c.id, cluster.c.epoch).where(*mine).order_by(cluster.c.id)
            rows = (await connection.execute(query.with_for_update(key_share=True))).all()
            ours = [row.id for row in rows if row.epoch == epochs[row.id]]
            until = self._clock.now().timestamp() + self._lease_s
            await connection.execute(update(cluster).where(cluster.c.id.in_(ours)).values(lease_until=until))
        if late := sum(lease.cluster_id in ours and self._is_late(lease) for lease in leases):
            self._renewed_late_s = self._clock.elapsed_s()
            _log.warning("leases renewed late", clusters=late)
        for lease in leases:
            if lease.cluster_id not in ours:
                lease.lost = lease.taken = True
            elif lease.gate is not None and not lease.may_pause():
                lease.lost = True
            else:
                lease.trusted_until_s = before_s + self._lease_s * _TRUSTED
            if lease.gate is not None:
                lease.gate.wake()

    async def wait_for(self, cluster_id: str) -> Lease | None:
        """Claim the lease, and wait long enough for that of a killed process to end. None if its holder is alive.

        A comparison that holds it gives way.
        """
        end_s = self._clock.elapsed_s() + self._lease_s + _RELEASED_S
        mark: int | None = None
        while True:  # ends by the clock
            lease = await self.claim(cluster_id)
            if lease is None and mark is None and await give_way(self._database, cluster_id, self._clock.now()):
                end_s += _GIVEN_WAY_S
            left_s = end_s - self._clock.elapsed_s()
            if lease is not None or left_s < _SHORTEST_S:
                return lease
            mark = await self._database.wait_change(mark, min(left_s, _CLAIM_POLL_S))

    @asynccontextmanager
    async def held(self, cluster_id: str) -> AsyncIterator[Lease]:
        """Hold the lease while the body runs, for a request. Raises BusyError if other work keeps it."""
        lease = await self.wait_for(cluster_id)
        if lease is None:
            raise BusyError(
                "another process is working on this cluster",
                field="cluster",
                value=cluster_id,
                remedy="wait until it has finished, then try again",
            )
        async with self.kept(lease, self._renew_s, pause_max_s=STALL_S):
            yield lease

    @asynccontextmanager
    async def kept(self, lease: Lease, renew_s: float, *, pause_max_s: float = math.inf) -> AsyncIterator[Lease]:
        """Renew the lease every `renew_s` while the body runs, and release it at the end.

        If the lease is lost, this cancels the body and raises FencedError. Before a body deletes the cluster itself, it
        must set `over`. `pause_max_s`: how long a paused body waits for the database.
        """
        body = asyncio.current_task()
        assert body is not None, "a coroutine runs in a task"
        self._kept[lease.cluster_id] = lease, body
        lease.still_ours = partial(self._still_ours, lease)
        lease.gate = self._create_gate(lease, body)
        if self._renewing is None:
            self._renewing = asyncio.create_task(self._renew_kept(renew_s), context=ungated_context())
        watching = asyncio.create_task(self._watch(lease, body, pause_max_s), context=ungated_context())
        try:
            with nullcontext() if lease.gate is None else lease.gate.applied():
                if lease.wait_s:
                    await self._clock.sleep(lease.wait_s)
                await pass_gate()  # the claim itself may have been slow
                yield lease
        except asyncio.CancelledError:
            if not lease.lost or body.uncancel():  # somebody else has ended the body
                raise
        else:
            return
        finally:
            lease.over = True
            watching.cancel()
            if lease.gate is not None and self._is_late(lease):
                lease.gate.revoke()  # tasks that the body has left behind must not run now
            await self._end(lease)
        raise lease.error()  # only the release has shown whether the lease was taken

    def _create_gate(self, lease: Lease, body: asyncio.Task[Any]) -> Gate | None:
        if not self._database.shared or not can_pause():
            return None
        return Gate(
            is_open=lambda: lease.over or not (lease.lost or self._is_late(lease)),
            is_lost=lambda: lease.lost,
            give_up=partial(self._stop, lease, body),
        )

    def _still_ours(self, lease: Lease) -> bool:
        values = {"id": lease.cluster_id, "epoch": lease.epoch, "owner": lease.owner}
        return bool(self._database.peek(_STILL_OURS, values))

    async def _watch(self, lease: Lease, body: asyncio.Task[Any], pause_max_s: float) -> None:
        """End the body as soon as its lease is in doubt, also while a renewal hangs, unless it can stay paused."""
        paused_s = 0.0  # counts polls, and so excludes a suspension of the whole process
        while lease.certain() or (lease.may_pause() and paused_s < pause_max_s):
            left_s = lease.trusted_until_s - self._clock.elapsed_s()
            paused_s = 0.0 if left_s > 0 else paused_s + _LATE_LOOK_S
            await asyncio.sleep(min(max(left_s, _LATE_LOOK_S), self._lease_s))
        self._stop(lease, body)

    async def _end(self, lease: Lease) -> None:
        self._forget(lease)
        if not self._kept and self._renewing is not None:
            renewing, self._renewing = self._renewing, None
            renewing.cancel()
            with suppress(asyncio.CancelledError):
                await renewing
        with suppress(ShardliftError):  # then the lease ends by itself
            await self.release(lease)

    async def _renew_kept(self, renew_s: float) -> None:
        """Renew all leases that are kept. The bodies of lost ones end."""
        begun_s = self._clock.elapsed_s()
        while True:
            # After a slow renewal, the next one is due immediately.
            await self._clock.sleep(max(begun_s + renew_s - self._clock.elapsed_s(), 0))
            begun_s = self._clock.elapsed_s()
            kept = [lease for lease, _ in self._kept.values()]
            try:
                await self.renew(*kept)
            except Exception as error:  # noqa: BLE001  (the next try may succeed; otherwise, the leases end)
                _log.warning("leases not renewed", clusters=len(kept), error=str(error))
            for lease, body in list(self._kept.values()):
                if lease.lost:
                    self._stop(lease, body)

    def _stop(self, lease: Lease, body: asyncio.Task[Any]) -> None:
        """End the body of a lost lease, once."""
        if not lease.over:
            lease.lost = lease.over = True
            self._forget(lease)
            body.cancel()
            if lease.gate is not None:
                lease.gate.revoke()

    def _forget(self, lease: Lease) -> None:
        if self._kept.get(lease.cluster_id, (None,))[0] is lease:
            del self._kept[lease.cluster_id]

    async def release(self, lease: Lease) -> None:
        """Release the lease if it is still ours."""
        lease.lost = True
        async with self._database.write(alone=False) as connection:
            released = await connection.execute(
                update(cluster)
                .where(cluster.c.id == lease.cluster_id, cluster.c.epoch == lease.epoch)
                .values(lease_until=0, lease_owner=None)
            )
        lease.taken = not released.rowcount

    async def find_owner(self, cluster_id: str) -> str | None:
        """Return who holds the lease, or None if it has expired by the wall clock. Only for display."""
        is_valid = cluster.c.lease_until > self._clock.now().timestamp()
        owner: str | None = await fetch_value(
            self._database, select(cluster.c.lease_owner).where(cluster.c.id == cluster_id, is_valid)
        )
        return owner

    async def reap(self, prefix: str) -> None:
        """Release the leases of all owners whose name starts with `prefix`. The caller knows that they are dead.

        `serve` calls this when it has the lock of its home: this lock proves that the former server has ended.
        """
        async with self._database.write(alone=False) as connection:
            await connection.execute(
                update(cluster).where(cluster.c.lease_owner.startswith(prefix, autoescape=True)).values(lease_until=0)
            )
