"""Watches the disks during the snapshots that no task or job waits for: manual, scheduled and safety snapshots.

The watch takes no cluster lease, because a task may hold that while it waits for this very snapshot. Its only change is
to delete the snapshot that this process has started.
"""

import asyncio
import math
from contextlib import suppress
from contextvars import Context
from dataclasses import dataclass, field
from functools import partial

import structlog

from shardlift.cache import Cache
from shardlift.engine.protocol import Engine
from shardlift.errors import EngineError, ShardliftError
from shardlift.execution.backend import ClusterBackend
from shardlift.execution.running_snapshots import schedule_progress_read
from shardlift.model import SnapshotState
from shardlift.snapshots.disk_watch import SnapshotDiskWatch, fetch_copied_bytes
from shardlift.snapshots.leftovers import delete_leftovers

UNWATCHED = "Shardlift canceled it, because it could fill a data disk while nothing watches that disk"
_RETRY_DELAY_S = 2.0
_EXIT_TIMEOUT_S = 30.0
_REASONS_MAX = 1000

_log = structlog.get_logger(__name__)

type _Key = tuple[str, str]


@dataclass
class BackgroundWatches:
    """The watches of one process, by cluster ID and snapshot name."""

    backend: ClusterBackend
    _running: dict[_Key, tuple[SnapshotDiskWatch, asyncio.Task[None]]] = field(default_factory=dict)
    _reasons: Cache[_Key, str | None] = field(default_factory=lambda: Cache(_REASONS_MAX))

    def start(self, watch: SnapshotDiskWatch, name: str) -> None:
        key = watch.cluster.id, name
        self._reasons.put(key, "")
        if watch.is_needed:  # in a new context, because the request's lease ends first
            self._running[key] = watch, asyncio.create_task(self._run(key, watch), context=Context())

    def has_started(self, cluster_id: str, name: str) -> bool:
        return self._reasons.get((cluster_id, name)) is not None

    def forget(self, cluster_id: str, name: str) -> None:
        self._reasons.put((cluster_id, name), None)

    def is_data_disk_at_risk(self, cluster_id: str, name: str) -> bool:
        entry = self._running.get((cluster_id, name))
        return entry is not None and entry[0].is_data_disk_at_risk

    async def find_cancellation(self, cluster_id: str, name: str) -> str:
        """Return why this process has canceled the snapshot, once its files are deleted; or an empty string."""
        reason = self._reasons.get((cluster_id, name)) or ""
        if reason and (entry := self._running.get((cluster_id, name))):
            await asyncio.wait([entry[1]])
        return reason

    async def close(self) -> None:
        """Stop watching, and cancel the snapshots that need it."""
        entries = dict(self._running)
        for key, (watch, task) in entries.items():
            task.cancel()
            await asyncio.wait([task])
            if watch.is_data_disk_at_risk:
                with suppress(ShardliftError, TimeoutError):
                    async with asyncio.timeout(_EXIT_TIMEOUT_S), self.backend.open_engine(watch.cluster) as engine:
                        await self._cancel(engine, watch, key, UNWATCHED)

    async def _run(self, key: _Key, watch: SnapshotDiskWatch) -> None:
        try:
            async with self.backend.open_engine(watch.cluster) as engine:
                watch.engine = engine
                await self._watch(engine, watch, key)
        except ShardliftError as error:
            _log.warning("the disks are no longer watched", snapshot=key[1], error=error.message)
        finally:
            self._running.pop(key, None)

    async def _watch(self, engine: Engine, watch: SnapshotDiskWatch, key: _Key) -> None:
        since_s = read_at_s = engine.clock.elapsed_s()
        copied: int | None = 0
        while watch.is_needed:  # the engine always finishes a snapshot
            try:
                if (start_s := engine.clock.elapsed_s()) >= read_at_s:
                    copied = await fetch_copied_bytes(engine, key[1])
                    read_at_s = schedule_progress_read(since_s, start_s, engine.clock.elapsed_s())
                if copied is None:
                    return
                if danger := await watch.find_danger(copied):
                    await self._cancel(engine, watch, key, danger)
                    return
                if (pause_s := watch.pause_s) < math.inf:
                    await engine.clock.sleep(pause_s)
            except EngineError as error:
                if not error.is_retryable:
                    raise
                await engine.clock.sleep(_RETRY_DELAY_S)

    async def _cancel(self, engine: Engine, watch: SnapshotDiskWatch, key: _Key, reason: str) -> None:
        name = key[1]
        found = (await engine.fetch_snapshots(watch.repository, [name], indices=False)).get(name)
        if found is None or found.state is not SnapshotState.RUNNING:
            return
        self._reasons.put(key, reason)
        _log.warning("canceling a snapshot", cluster=watch.cluster.name, snapshot=name, reason=reason)
        delete = partial(engine.delete_snapshot, watch.repository, name)
        await delete()
        await delete_leftovers(watch.cluster, engine, watch.repository, name, delete)
