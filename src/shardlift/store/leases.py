"""Cluster leases, which ensure that at most one process acts on a cluster (invariant 2).

The lease is stored in the cluster's row. With a lease per task, two tasks could act on one cluster concurrently.

Each claim increments the epoch. Every journal write checks the epoch, and the owner checks its own clock before every
side effect. The owner stops trusting the lease before it expires, so two processes never both believe that they hold
it.

On a busy machine, a renewal can arrive after that point. SQLite is always readable, so the owner then checks the row
instead of its clock, and continues. With PostgreSQL, the work pauses (`lease_gate`) until a renewal confirms the
same epoch. Work that cannot pause is stopped, and the runner or `retry_on_late_renewal` restarts it.
"""

import asyncio
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

import structlog
from sqlalchemy import select, update

from shardlift.errors import BusyError, FencedError, ShardliftError
from shardlift.lease_gate import (
    PauseGate,
    can_pause,
    create_unpausable_context,
    enable_pausing,
    pause_if_gate_closed,
)
from shardlift.store.database import STALL_TIMEOUT_S, Database, DatabaseStalledError, fetch_value
from shardlift.store.preemption import preempt_comparison
from shardlift.store.scheduling import (
    CLUSTERS_WITH_WORK,
    HAS_DUE_RESTORE,
    LEASE_COLUMNS,
    build_due_job_params,
    build_queue_params,
)
from shardlift.store.tables import cluster
from shardlift.timing.clock import Clock

_log = structlog.get_logger(__name__)
# The owner trusts its lease for only this fraction of its duration, to allow for clock drift.
_TRUSTED_FRACTION = 0.75
# Work pauses earlier by this fraction, so that code that has just resumed still passes `Lease.check`.
_PAUSE_MARGIN = 0.125
# How long the process counts as overloaded after a late renewal.
_OVERLOADED_S = 30.0
# How often an owner with a late renewal polls the row, and how long a new owner waits for it to notice the takeover.
_LATE_POLL_S = 0.1
_TAKEOVER_WAIT_S = 0.5
_EXPIRY_MARGIN_S = 3.0
_CLAIM_POLL_S = 0.5
_PREEMPTION_WAIT_S = 40.0  # Time for a preempted comparison to remove its sandbox.
_WAIT_MIN_S = 1e-6  # A shorter wait is a rounding error, and would not advance virtual time.
_LATE_RETRIES_MAX = 4  # Retries per request.
_OWNERSHIP_QUERY = (
    "SELECT 1 FROM cluster WHERE id = :id AND epoch = :epoch AND lease_owner = :owner AND lease_until > 0"
)


@dataclass(frozen=True, slots=True)
class PendingWork:
    """The clusters that have pending work and an available lease, oldest task first.

    `interrupted`: clusters where a process had started work on a node.
    `next_end_s`: when the next lease of another process expires unless renewed, in the clock's `elapsed_s`.
    `with_job`: clusters with a job that is due.
    `unstarted`: clusters whose only work is a task with no started sub-step.
    """

    interrupted: tuple[str, ...]
    others: tuple[str, ...]
    next_end_s: float
    with_job: frozenset[str] = frozenset()
    unstarted: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class _LeaseObservation:
    """The last observed state of a lease.

    `lease_state` is the lease's (owner, epoch, expiry) tuple. `since_s` is the local monotonic time at which this
    process first saw that value.
    """

    lease_state: tuple[str | None, int, float]
    since_s: float


class LateRenewalError(FencedError):
    """Raised when work stops because a lease renewal was late, although no takeover has been detected."""


@dataclass(slots=True)
class Lease:
    """The lease on one cluster.

    `trusted_until_s`: the `clock.elapsed_s()` value up to which this process trusts the lease. Each renewal extends it.
    `wait_s`: the seconds to wait before using the lease, because the previous owner may still be active.
    `is_still_held`: a function that checks ownership in the database without blocking.
    `is_lost`: True once no further side effects are allowed.
    `is_taken_over`: True once the database has shown that this process no longer owns the lease.
    `is_released`: True once the owner has finished with the lease, so that a failed renewal no longer cancels it.
    `gate`: the `PauseGate` that pauses the code running under the lease, or None if that code cannot be paused.
    `has_due_restore`: a previous holder has left a restore unfinished.
    """

    cluster_id: str
    owner: str
    epoch: int
    trusted_until_s: float
    clock: Clock
    wait_s: float = 0.0
    is_still_held: Callable[[], bool] | None = None
    is_lost: bool = False
    is_taken_over: bool = False
    is_released: bool = False
    gate: PauseGate | None = None
    has_due_restore: bool = False

    def can_stay_paused(self) -> bool:
        """Return whether the lease holder can stay paused while it waits for a late renewal.

        If so, it can still resume when the database confirms the lease.
        """
        late_s = self.clock.elapsed_s() - self.trusted_until_s
        return self.gate is not None and not self.is_lost and late_s < self.gate.pause_limit_s

    def is_held(self) -> bool:
        """Return whether this process is certain to still hold the lease."""
        if self.is_lost:
            return False
        return self.clock.elapsed_s() < self.trusted_until_s or (
            self.is_still_held is not None and self.is_still_held()
        )

    def check(self) -> None:
        """Raise FencedError if another process may hold the lease. Call this before each side effect."""
        if not self.is_held():
            raise self.make_error()

    def make_error(self) -> FencedError:
        """Return the exception that explains why the lease was lost."""
        lost = f"this process lost the lease on cluster {self.cluster_id}"
        if self.is_taken_over:
            remedy = "wait until that process has finished, then try again"
            return FencedError(f"{lost}: another process took it over", remedy=remedy)
        remedy = "try again; if this machine or the database is still slow, increase SHARDLIFT_CLUSTER_LEASE_S"
        return LateRenewalError(f"{lost}: the database did not confirm it in time", remedy=remedy)


LeaseAcquirer = Callable[[str], AbstractAsyncContextManager[Lease]]
"""The signature of `Leases.hold`."""


async def retry_on_late_renewal[T](work: Callable[[], Awaitable[T]]) -> T:
    """Run a function that acquires a lease, retrying after a late renewal or a database stall.

    The function must be safe to repeat.
    """
    late = 0
    stalled_s = math.inf
    while True:  # Bounded by the number of late renewals and the stall timeout.
        try:
            return await work()
        except (LateRenewalError, DatabaseStalledError) as error:
            now_s = asyncio.get_running_loop().time()
            late += isinstance(error, LateRenewalError)
            stalled_s = min(stalled_s, now_s) if isinstance(error, DatabaseStalledError) else stalled_s
            if late > _LATE_RETRIES_MAX or now_s - stalled_s > STALL_TIMEOUT_S:
                raise
            _log.warning("restarting the request", error=error.message)


class Leases:
    """The manager that claims, renews and releases leases for the process identified by `owner`.

    `sites` limits the search for work to clusters in those sites. None means all sites.
    `complete_restores` runs before any other work under a lease whose previous holder has left a restore unfinished.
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
        complete_restores: Callable[[Lease], Awaitable[None]] | None = None,
    ) -> None:
        self._complete_restores = complete_restores
        self._database = database
        self._clock = clock
        self.owner = owner
        self._lease_s = lease_s
        self._renew_s = renew_s
        self._project_max = project_max
        self._work_query = CLUSTERS_WITH_WORK if sites is None else CLUSTERS_WITH_WORK.where(cluster.c.site.in_(sites))
        self._observations: dict[str, _LeaseObservation] = {}
        self._held_leases: dict[str, tuple[Lease, asyncio.Task[Any]]] = {}
        self._renewal_task: asyncio.Task[None] | None = None
        self._renewed_late_s = -math.inf
        if database.shared:
            enable_pausing()

    def is_overloaded(self) -> bool:
        """Return whether a renewal is late now, or was late recently."""
        recently = self._clock.elapsed_s() - self._renewed_late_s < _OVERLOADED_S
        return recently or any(self._is_renewal_overdue(lease) for lease, _ in self._held_leases.values())

    def _is_renewal_overdue(self, lease: Lease) -> bool:
        return self._clock.elapsed_s() >= lease.trusted_until_s - self._lease_s * _PAUSE_MARGIN

    async def list_claimable(self) -> tuple[str, ...]:
        """Return the IDs of clusters that have pending work and an available lease."""
        work = await self.find_work()
        return (*work.interrupted, *work.others)

    async def find_work(self, kinds: Collection[str] | None = None) -> PendingWork:
        """Find the clusters that have pending work.

        Pending work is a runnable task (`TASK_QUEUE`), an undo log entry to revert, an unfinished restore, or a due job
        of one of the given kinds. Undo log entries of paused or waiting tasks do not count.
        """
        now = self._clock.now()
        values = {
            **build_queue_params(now),
            **build_due_job_params(now, kinds, self.owner),
            "project_max": self._project_max,
        }
        async with self._database.read(urgent=True) as connection:
            rows = (await connection.execute(self._work_query, values)).all()
        # Keep the observations of other clusters, because `claim` may be waiting for a dead owner's lease to expire.
        self._observations |= {row.id: self._observe_lease(row) for row in rows}
        free = {row.id: row.begun for row in rows if self._is_claimable(row)}
        held_since = [self._observations[row.id].since_s for row in rows if row.id not in free]
        return PendingWork(
            interrupted=tuple(cluster_id for cluster_id, started in free.items() if started),
            others=tuple(cluster_id for cluster_id, started in free.items() if not started),
            next_end_s=min(held_since, default=math.inf) + self._lease_s,
            with_job=frozenset(row.id for row in rows if row.job_due),
            unstarted=frozenset(row.id for row in rows if row.unstarted and not row.job_due),
        )

    async def claim(self, cluster_id: str) -> Lease | None:
        """Acquire a released or expired lease. Return None if it is held, or if the cluster was deleted.

        The lease of a dead owner eventually expires, so a caller that keeps retrying will get it.
        """
        return next(iter(await self.claim_all([cluster_id])), None)

    async def claim_all(self, cluster_ids: Sequence[str]) -> list[Lease]:
        """Acquire all available leases for the given clusters in one transaction."""
        before_s = self._clock.elapsed_s()
        query = select(*LEASE_COLUMNS, HAS_DUE_RESTORE.label("has_due_restore")).where(cluster.c.id.in_(cluster_ids))
        query = query.order_by(cluster.c.id).with_for_update()
        async with self._database.write(exclusive=False, urgent=True) as connection:
            rows = (await connection.execute(query, {"now": self._clock.now()})).all()
            free = {row.id: row for row in rows if self._is_claimable(row)}
            self._observations |= {row.id: self._observe_lease(row) for row in rows if row.id not in free}
            await connection.execute(
                update(cluster)
                .where(cluster.c.id.in_(free))
                .values(
                    lease_owner=self.owner,
                    lease_until=self._clock.now().timestamp() + self._lease_s,
                    epoch=cluster.c.epoch + 1,
                )
            )
        trusted_until_s = before_s + self._lease_s * _TRUSTED_FRACTION
        wait_s = 0.0 if self._database.shared else _TAKEOVER_WAIT_S
        return [
            Lease(
                row.id,
                self.owner,
                row.epoch + 1,
                trusted_until_s,
                self._clock,
                wait_s if row.lease_until else 0.0,
                has_due_restore=row.has_due_restore,
            )
            for row in free.values()
        ]

    def _observe_lease(self, row: Any) -> _LeaseObservation:
        mark = (row.lease_owner, row.epoch, row.lease_until)
        before = self._observations.get(row.id)
        return (
            before
            if before is not None and before.lease_state == mark
            else _LeaseObservation(mark, self._clock.elapsed_s())
        )

    def _is_claimable(self, row: Any) -> bool:
        """Return whether the lease was released, or has not been renewed for its full duration.

        Expiry is measured in local elapsed time. The row's wall-clock time is unreliable, because clocks differ between
        machines and can be adjusted.

        The wall clock is used only when this process first sees a lease in a database that is not shared. That lease
        can be claimed if twice its duration has passed since its last renewal.
        """
        if row.lease_until == 0:
            return True
        if row.id in self._held_leases:  # This process still holds it; the renewal is just late.
            return False
        observed = self._observations.get(row.id)
        if observed is None:
            return not self._database.shared and row.lease_until + self._lease_s < self._clock.now().timestamp()
        same = observed.lease_state == (row.lease_owner, row.epoch, row.lease_until)
        return same and self._clock.elapsed_s() - observed.since_s >= self._lease_s

    async def renew(self, *leases: Lease) -> None:
        """Renew leases in one transaction. A lease whose epoch or owner has changed is marked as lost."""
        epochs = {lease.cluster_id: lease.epoch for lease in leases}
        owned_filter = (cluster.c.id.in_(epochs), cluster.c.lease_owner == self.owner)
        # Read the clock before the write, so that a slow renewal does not make the leases look longer than they are.
        before_s = self._clock.elapsed_s()
        async with self._database.write(exclusive=False, urgent=True) as connection:
            # This lock blocks claims, but not journal writes.
            query = select(cluster.c.id, cluster.c.epoch).where(*owned_filter).order_by(cluster.c.id)
            rows = (await connection.execute(query.with_for_update(key_share=True))).all()
            owned_ids = [row.id for row in rows if row.epoch == epochs[row.id]]
            until = self._clock.now().timestamp() + self._lease_s
            await connection.execute(update(cluster).where(cluster.c.id.in_(owned_ids)).values(lease_until=until))
        if late := sum(lease.cluster_id in owned_ids and self._is_renewal_overdue(lease) for lease in leases):
            self._renewed_late_s = self._clock.elapsed_s()
            _log.warning("leases renewed late", clusters=late)
        for lease in leases:
            if lease.cluster_id not in owned_ids:
                lease.is_lost = lease.is_taken_over = True
            elif lease.gate is not None and not lease.can_stay_paused():
                lease.is_lost = True
            else:
                lease.trusted_until_s = before_s + self._lease_s * _TRUSTED_FRACTION
            if lease.gate is not None:
                lease.gate.wake_waiters()

    async def acquire(self, cluster_id: str) -> Lease | None:
        """Acquire a cluster's lease, or return None if a live process keeps holding it.

        This waits long enough for the lease of a dead process to expire. A comparison job that holds the lease is
        preempted.
        """
        end_s = self._clock.elapsed_s() + self._lease_s + _EXPIRY_MARGIN_S
        mark: int | None = None
        while True:  # Bounded by the deadline.
            lease = await self.claim(cluster_id)
            if (
                lease is None
                and mark is None
                and await preempt_comparison(self._database, cluster_id, self._clock.now())
            ):
                end_s += _PREEMPTION_WAIT_S
            left_s = end_s - self._clock.elapsed_s()
            if lease is not None or left_s < _WAIT_MIN_S:
                return lease
            mark = await self._database.wait_for_change(mark, min(left_s, _CLAIM_POLL_S))

    @asynccontextmanager
    async def hold(self, cluster_id: str) -> AsyncIterator[Lease]:
        """Acquire a lease and hold it for the duration of the `with` block. Raises BusyError if it is unavailable."""
        lease = await self.acquire(cluster_id)
        if lease is None:
            raise BusyError(
                "another process is working on this cluster",
                field="cluster",
                value=cluster_id,
                remedy="wait until it has finished, then try again",
            )
        async with self.keep_alive(lease, self._renew_s, pause_max_s=STALL_TIMEOUT_S):
            yield lease

    @asynccontextmanager
    async def hold_if_free(self, cluster_id: str) -> AsyncIterator[Lease | None]:
        """Like `hold`, but yield None immediately if the lease is held."""
        if (lease := await self.claim(cluster_id)) is None:
            yield None
            return
        async with self.keep_alive(lease, self._renew_s, pause_max_s=STALL_TIMEOUT_S):
            yield lease

    @asynccontextmanager
    async def keep_alive(self, lease: Lease, renew_s: float, *, pause_max_s: float = math.inf) -> AsyncIterator[Lease]:
        """Renew a lease every `renew_s` seconds during the `with` block, and release it on exit.

        If the lease is lost, the calling asyncio task is canceled and FencedError is raised. A caller that deletes the
        cluster must set `lease.is_released` first, so that the failed renewal does not cancel it. `pause_max_s` limits
        how long the caller stays paused while waiting for the database.
        """
        body = asyncio.current_task()
        assert body is not None, "a coroutine runs in a task"
        self._held_leases[lease.cluster_id] = lease, body
        lease.is_still_held = partial(self._is_still_owner, lease)
        lease.gate = self._create_pause_gate(lease, body)
        if self._renewal_task is None:
            self._renewal_task = asyncio.create_task(
                self._run_renewal_loop(renew_s), context=create_unpausable_context()
            )
        monitor = asyncio.create_task(
            self._monitor_lease(lease, body, pause_max_s), context=create_unpausable_context()
        )
        try:
            with nullcontext() if lease.gate is None else lease.gate.activate():
                if lease.wait_s:
                    await self._clock.sleep(lease.wait_s)
                await pause_if_gate_closed()  # the claim itself may have been slow
                if lease.has_due_restore and self._complete_restores is not None:
                    await self._complete_restores(lease)
                yield lease
        except asyncio.CancelledError:
            if not lease.is_lost or body.uncancel():  # Canceled for another reason.
                raise
        else:
            return
        finally:
            lease.is_released = True
            monitor.cancel()
            if lease.gate is not None and self._is_renewal_overdue(lease):
                lease.gate.revoke()  # Stop any asyncio tasks that the block left behind.
            await self._stop_renewing_and_release(lease)
        raise lease.make_error()  # Raised last, because only the release reveals a takeover.

    def _create_pause_gate(self, lease: Lease, body: asyncio.Task[Any]) -> PauseGate | None:
        if not self._database.shared or not can_pause():
            return None
        return PauseGate(
            is_open=lambda: lease.is_released or not (lease.is_lost or self._is_renewal_overdue(lease)),
            is_lost=lambda: lease.is_lost,
            give_up=partial(self._cancel_work, lease, body),
        )

    def _is_still_owner(self, lease: Lease) -> bool:
        values = {"id": lease.cluster_id, "epoch": lease.epoch, "owner": lease.owner}
        return bool(self._database.peek(_OWNERSHIP_QUERY, values))

    async def _monitor_lease(self, lease: Lease, body: asyncio.Task[Any], pause_max_s: float) -> None:
        """Cancel the asyncio task that uses a lease as soon as ownership of the lease is uncertain.

        This runs separately from the renewal loop, so it works even if a renewal hangs. The task is not canceled as
        long as it can stay paused.
        """
        paused_s = 0.0  # Counted in polls, to exclude time during which the process was suspended.
        while lease.is_held() or (lease.can_stay_paused() and paused_s < pause_max_s):
            left_s = lease.trusted_until_s - self._clock.elapsed_s()
            paused_s = 0.0 if left_s > 0 else paused_s + _LATE_POLL_S
            await asyncio.sleep(min(max(left_s, _LATE_POLL_S), self._lease_s))
        self._cancel_work(lease, body)

    async def _stop_renewing_and_release(self, lease: Lease) -> None:
        self._untrack_lease(lease)
        if not self._held_leases and self._renewal_task is not None:
            renewing, self._renewal_task = self._renewal_task, None
            renewing.cancel()
            with suppress(asyncio.CancelledError):
                await renewing
        with suppress(ShardliftError):  # On failure, the lease simply expires.
            await self.release(lease)

    async def _run_renewal_loop(self, renew_s: float) -> None:
        """Periodically renew all held leases, and cancel the asyncio tasks whose leases were lost."""
        started_s = self._clock.elapsed_s()
        while True:
            # After a slow renewal, the next one is due immediately.
            await self._clock.sleep(max(started_s + renew_s - self._clock.elapsed_s(), 0))
            started_s = self._clock.elapsed_s()
            leases = [lease for lease, _ in self._held_leases.values()]
            try:
                await self.renew(*leases)
            except Exception as error:  # noqa: BLE001  (the next attempt may succeed; if not, leases expire)
                _log.warning("leases not renewed", clusters=len(leases), error=str(error))
            for lease, body in list(self._held_leases.values()):
                if lease.is_lost:
                    self._cancel_work(lease, body)

    def _cancel_work(self, lease: Lease, body: asyncio.Task[Any]) -> None:
        """Mark a lease as lost and cancel the asyncio task that uses it. Repeated calls have no effect."""
        if not lease.is_released:
            lease.is_lost = lease.is_released = True
            self._untrack_lease(lease)
            body.cancel()
            if lease.gate is not None:
                lease.gate.revoke()

    def _untrack_lease(self, lease: Lease) -> None:
        if self._held_leases.get(lease.cluster_id, (None,))[0] is lease:
            del self._held_leases[lease.cluster_id]

    async def release(self, lease: Lease) -> None:
        """Release the lease if this process still holds it."""
        lease.is_lost = True
        async with self._database.write(exclusive=False) as connection:
            released = await connection.execute(
                update(cluster)
                .where(cluster.c.id == lease.cluster_id, cluster.c.epoch == lease.epoch)
                .values(lease_until=0, lease_owner=None)
            )
        lease.is_taken_over = not released.rowcount

    async def find_owner(self, cluster_id: str) -> str | None:
        """Return the lease's owner, or None if the lease has expired.

        Expiry is judged by the wall clock, so use the result only for display.
        """
        is_valid = cluster.c.lease_until > self._clock.now().timestamp()
        owner: str | None = await fetch_value(
            self._database, select(cluster.c.lease_owner).where(cluster.c.id == cluster_id, is_valid)
        )
        return owner

    async def release_stale_leases(self, prefix: str) -> None:
        """Release the leases of all owners whose name starts with `prefix`. These owners must be dead.

        `serve` calls this after locking its state directory, which proves that the previous server has exited.
        """
        async with self._database.write(exclusive=False) as connection:
            await connection.execute(
                update(cluster).where(cluster.c.lease_owner.startswith(prefix, autoescape=True)).values(lease_until=0)
            )
