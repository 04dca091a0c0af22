"""Observation of running snapshots. They delay a task for as long as they advance."""

import math
from collections.abc import Sequence

from shardlift.config.settings import Settings
from shardlift.engine.protocol import Engine
from shardlift.errors import ShardliftError
from shardlift.messages.formatting import format_duration, format_names, format_size, pluralize
from shardlift.messages.quoting import quote_name, request
from shardlift.messages.remedy import advise
from shardlift.model import Wait, WaitKind
from shardlift.model.snapshot import RunningSnapshot
from shardlift.model.wait import SNAPSHOT_SUBJECT
from shardlift.timing.clock import Clock
from shardlift.timing.deadlines import POLL_IDLE_FACTOR

# The engine counts only whole files, and a throttled node can need longer than `safety_timeout_s` for one.
_STALL_FACTOR = 6
_POLL_INTERVAL_MAX_S = 10.0
_POLL_SHARE = 0.1  # of the time waited so far


class SnapshotFailedError(ShardliftError):
    """Raised if a snapshot has failed, cannot start, or does not end."""

    code = "snapshot_failed"


class SnapshotWatch:
    """Follows the running snapshots during one wait. `limit_s` ends the wait even if they advance."""

    def __init__(self, engine: Engine, clock: Clock, settings: Settings, limit_s: float = math.inf) -> None:
        self._engine = engine
        self._clock = clock
        self._stall_s = _STALL_FACTOR * settings.safety_timeout_s
        self._limit_s = limit_s
        self._since_s = self._changed_at_s = self._read_at_s = clock.elapsed_s()
        self.running: tuple[RunningSnapshot, ...] = ()

    async def poll(self) -> bool:
        """Update `running` if a read is due, and return whether it was. Raises SnapshotFailedError and EngineError."""
        if (start_s := self._clock.elapsed_s()) < self._read_at_s:
            return False
        running = await self._engine.list_running_snapshots()
        now_s = self._clock.elapsed_s()
        self._read_at_s = schedule_progress_read(self._since_s, start_s, now_s)
        if running != self.running:
            self.running, self._changed_at_s = running, now_s
        if start_s - self._changed_at_s >= self._stall_s:
            raise self._make_error(f"has made no progress for {format_duration(self._stall_s)}")
        if running and start_s - self._since_s >= self._limit_s:
            raise self._make_error(f"is still running after {format_duration(self._limit_s)}")
        return True

    def _make_error(self, problem: str) -> SnapshotFailedError:
        names = format_names([quote_name(snapshot.name) for snapshot in self.running])
        return SnapshotFailedError(
            f"the snapshot {names} {problem}" if names else f"the snapshot {problem}",
            remedy=advise("check it with `{}`, and wait until it has finished", request("GET _snapshot/_status")),
        )


def schedule_progress_read(since_s: float, start_s: float, end_s: float) -> float:
    """Return when to read the progress again, given the start of the wait and the last read. The master pays for it."""
    pause_s = min(_POLL_SHARE * (end_s - since_s), _POLL_INTERVAL_MAX_S)
    return start_s + max(pause_s, POLL_IDLE_FACTOR * (end_s - start_s))


def describe_other_snapshots(running: Sequence[RunningSnapshot]) -> Wait:
    first, *others = running
    policy = f" of the policy {quote_name(first.policy)}" if first.policy else ""
    more = f", and {pluralize(len(others), 'other snapshot')}" if others else ""
    return make_snapshot_wait(f"the snapshot {quote_name(first.name)}{policy} to finish{more}", first)


def make_snapshot_wait(subject: str, snapshot: RunningSnapshot | None) -> Wait:
    if snapshot is None:
        return Wait(WaitKind.SNAPSHOT, subject, {SNAPSHOT_SUBJECT: subject})
    progress = f"{snapshot.shards_done} of {pluralize(snapshot.shards, 'shard')} done"
    if snapshot.total_bytes:
        progress += f", {format_size(snapshot.done_bytes)} of {format_size(snapshot.total_bytes)} copied"
    return Wait(WaitKind.SNAPSHOT, f"{subject} ({progress})", {SNAPSHOT_SUBJECT: subject})
