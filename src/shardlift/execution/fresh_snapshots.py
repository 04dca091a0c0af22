"""The snapshots that precede the irreversible steps of a task or a rebuild.

Invariant: no such step happens without a fresh snapshot, unless an operator has waived it.
"""

import asyncio
import math
import uuid
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from shardlift.config.settings import Settings
from shardlift.engine.protocol import Engine
from shardlift.errors import EngineError, ShardliftError, deserialize_error
from shardlift.execution.freshness import FreshnessCheck
from shardlift.execution.requested_snapshots import RequestedSnapshots
from shardlift.execution.running_snapshots import (
    SnapshotFailedError,
    SnapshotWatch,
    describe_other_snapshots,
    make_snapshot_wait,
)
from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import quote_name
from shardlift.model import Wait
from shardlift.model.host_report import RehearsalResult
from shardlift.model.snapshot import RunningSnapshot
from shardlift.model.snapshot_request import Occasion, RequestState, SnapshotRequest
from shardlift.model.stages import SNAPSHOT_STAGE, Stage
from shardlift.timing.clock import Clock

RECHECK_AFTER_S = 600.0
"""A check that has preceded a snapshot is outdated after this many seconds."""
_PAUSE_FIRST_S = 0.05
_PAUSE_LAST_S = 2.0
_RETRY_DELAY_S = 10.0

type WaitReporter = Callable[[Wait], Awaitable[None]]
"""Receives the wait at each poll, and raises an error to end it."""


@dataclass(frozen=True)
class FreshSnapshots:
    """Takes the snapshots of the task or job `owner_id`. `repository` is their default.

    `replaced`: the indices that a rebuild is about to delete.
    """

    requested: RequestedSnapshots
    engine: Engine
    clock: Clock
    settings: Settings
    owner_id: str
    description: str
    repository: str = ""
    replaced: frozenset[str] = frozenset()
    _missing: dict[str, list[str]] = field(default_factory=dict)

    async def list_requests(self) -> list[SnapshotRequest]:
        return await self.requested.requests.list_all(self.owner_id)

    async def find_fresh(self, candidates: Sequence[SnapshotRequest]) -> SnapshotRequest | None:
        return await FreshnessCheck(self.engine, self.clock, self.replaced, self._missing).find_fresh(candidates)

    async def take(self, occasion: Occasion, report: WaitReporter, limit_s: float = math.inf) -> SnapshotRequest:
        """Take a snapshot once no other is running, and return its request when it is complete.

        If an earlier process or an operator has requested one, this continues with that. Raises SnapshotFailedError.
        """
        self._require_progress()
        try:
            request = await self._wait_until_closed(occasion, report, limit_s)
        except SnapshotFailedError:
            await self.requested.finish(self.owner_id)
            raise
        except EngineError:
            raise  # the owner soon tries again, or ends and cancels the snapshot
        except ShardliftError, asyncio.CancelledError:  # a pause, an abort or the end of the process
            with suppress(ShardliftError):
                await self.requested.cancel_unwatched(self.owner_id)
            raise
        if request.is_complete:
            return request
        if request.occasion is Occasion.OPERATOR:
            return await self.take(occasion, report, limit_s)
        await self.requested.finish(self.owner_id)
        raise _make_error(request)

    def _require_progress(self) -> None:
        """Raise SnapshotFailedError if the last two snapshots lack the same index, as a third would."""
        tested = list(self._missing.items())[-2:]
        if tested[1:] and (lacking := sorted(set(tested[0][1]).intersection(tested[1][1]))):
            self._missing.clear()
            raise SnapshotFailedError(
                f"the snapshot {tested[1][0]} lacks {format_names([*map(quote_name, lacking)])}",
                remedy="check whether the account may take snapshots of these indices",
            )

    async def _wait_until_closed(self, occasion: Occasion, report: WaitReporter, limit_s: float) -> SnapshotRequest:
        requests = self.requested.requests
        request = next(iter(await requests.list_open(self.owner_id)), None)
        watch = SnapshotWatch(self.engine, self.clock, self.settings, limit_s)
        pause_s, retry_at_s, free_since_s = _PAUSE_FIRST_S, -math.inf, self.clock.elapsed_s()
        while True:  # the watch ends a wait without progress
            is_current, watch_s = await watch.poll(), math.inf
            now_s = self.clock.elapsed_s()
            if is_current and request is None and not watch.running:
                request = await self._add_request(occasion)
                await report(_describe_wait(request, ()))
            if is_current and request is not None and now_s >= retry_at_s and _can_advance(request, watch.running):
                await self.requested.advance(self.owner_id)
                request = await requests.reload(request)
                retry_at_s = now_s + _RETRY_DELAY_S if request.error else retry_at_s
            if request is not None and request.state is RequestState.STARTED:
                watch_s = await self.requested.watch_disks(request, watch.running)
                request = await requests.reload(request) if watch_s < math.inf else request
            if request is not None and request.state is RequestState.CLOSED:
                return request
            if watch.running or request is None or request.error is None:
                free_since_s = now_s
            elif now_s - free_since_s >= self.settings.safety_timeout_s:
                raise _make_error(request)
            await report(_describe_wait(request, watch.running))
            await self.clock.sleep(min(pause_s, watch_s))
            pause_s = min(1.5 * pause_s, _PAUSE_LAST_S)
            request = request and await requests.reload(request)  # a listing closes it, too

    async def _add_request(self, occasion: Occasion) -> SnapshotRequest:
        task_id, job_id = (None, self.owner_id) if occasion is Occasion.REBUILD else (self.owner_id, None)
        request = SnapshotRequest(
            task_id,
            uuid.uuid4().hex,
            self.clock.now(),
            await self.requested.choose_name(),
            self.description,
            repository=self.repository,
            occasion=occasion,
            job_id=job_id,
        )
        await self.requested.requests.add(request)
        return request


def describe_snapshot_stage(request: SnapshotRequest) -> Stage:
    """Describe a complete snapshot in the past tense, because the stored stage outlasts it."""
    text = f"{request.name} was taken, in repository {quote_name(request.repository)}"
    if not request.skipped:
        return Stage(SNAPSHOT_STAGE, text)
    lacks = f"{text}, but the {' and '.join(request.skipped)} were not saved with it"
    return Stage(SNAPSHOT_STAGE, lacks, RehearsalResult.INCONCLUSIVE)


def _can_advance(request: SnapshotRequest, running: Sequence[RunningSnapshot]) -> bool:
    """Return whether the snapshot may have ended, or can start."""
    is_running = any(snapshot.name == request.name for snapshot in running)
    return not is_running if request.state is RequestState.STARTED else is_running or not running


def _describe_wait(request: SnapshotRequest | None, running: Sequence[RunningSnapshot]) -> Wait:
    if request is None or (running and request.state is not RequestState.STARTED):
        return describe_other_snapshots(running)
    if request.error is not None:
        return make_snapshot_wait(f"its snapshot, which cannot start yet: {request.error['message']}", None)
    where = f", in repository {quote_name(request.repository)}" if request.repository else ""
    progress = next((snapshot for snapshot in running if snapshot.name == request.name), None)
    return make_snapshot_wait(f"its snapshot {request.name}{where}", progress)


def _make_error(request: SnapshotRequest) -> SnapshotFailedError:
    if request.error is None:
        return SnapshotFailedError(f"the snapshot {request.name} did not complete", remedy="check the repository")
    cause = deserialize_error(request.error)
    return SnapshotFailedError(
        f"the snapshot {request.name} has failed: {cause.message}", remedy=cause.remedy or "check the repository"
    )
