"""Copies the documents of a write-blocked index, at a rate that adapts to the cluster's load."""

import math
from collections.abc import Callable
from functools import partial

import structlog

from shardlift.errors import EngineError, ShardliftError
from shardlift.messages.formatting import pluralize
from shardlift.model import Gates, IndexBody, ObservedNode
from shardlift.model.changes import ClusterChange
from shardlift.planning.estimates.recovery_rate import assess_load
from shardlift.planning.reindex.indexed_fields import get_hits_max
from shardlift.planning.reindex.plan import RATE_INITIAL, compute_next_reindex_rate
from shardlift.reindex.disk_watch import DiskWatch
from shardlift.reindex.requests import POLL_INTERVAL_S, RebuildRequests, iter_poll_intervals
from shardlift.timing.deadlines import Deadline

ProgressCallback = Callable[[int, int], None]

_log = structlog.get_logger(__name__)

_LOAD_CHECK_INTERVAL_S = 10.0
_TRIES = 3
_CANCEL_POLLS_MAX = 10
_CANCEL_TIMEOUT_S = 600.0
_STALL_TIMEOUT_S = 3600.0


class DocumentCopier:
    """Runs the engine's reindex tasks.

    `report` receives the copied and total document counts of the current index. `rate` is in documents per second.
    """

    def __init__(self, requests: RebuildRequests, report: ProgressCallback) -> None:
        self._requests = requests
        self._report = report
        self.rate = RATE_INITIAL
        self._nodes: tuple[ObservedNode, ...] = ()

    async def copy_documents(self, old: IndexBody, new: str, size_bytes: int | None) -> None:
        """Reindex until both indices have the same document count. Writes to the old index must be blocked.

        `size_bytes` is the expected size of all shard copies, if known. Raises ShardliftError before a disk is full.
        """
        requests = self._requests
        disks = DiskWatch(requests, old.name, new, math.inf if size_bytes is None else size_bytes)
        total = await requests.retry(lambda: requests.indices.count(old.name))
        copied = 0
        failure = ""
        task = await self._find_task(new)
        for tries in range(_TRIES + 1):
            while task is not None:
                failure = await self._wait_for_reindex(task, disks) or failure
                task = await self._find_task(new)
            copied = await requests.retry(lambda: requests.indices.count(new))
            self._report(copied, total)
            if copied == total:
                return
            if tries < _TRIES:
                task = await self._start_task(old, new, copied)
        raise ShardliftError(
            f"the rebuilt index for {old.name} has {pluralize(copied, 'document')} instead of {total}: "
            f"{failure or 'the engine gave no reason'}",
            remedy="fix the cause, then try again; the old index is unchanged",
        )

    async def stop_copying(self, new: str) -> None:
        """Cancel all reindex tasks that write to the index, because they would recreate it after its deletion.

        Raises a retryable EngineError if a task does not end.
        """
        requests = self._requests
        deadline = Deadline(_CANCEL_TIMEOUT_S, requests.clock.elapsed_s)
        while task := await self._find_task(new):
            if deadline.has_expired():
                raise EngineError(
                    f"the reindex task {task} still writes to {new}, {_CANCEL_TIMEOUT_S:.0f} s after its cancellation",
                    remedy="check the log of the node that runs it; a restart of that node ends the task",
                )
            await requests.retry(partial(self._cancel_task, task))
            for _ in range(_CANCEL_POLLS_MAX):  # for a request that it has already sent
                await requests.clock.sleep(POLL_INTERVAL_S)
                if not (await requests.retry(partial(requests.indices.fetch_reindex_task, task))).running:
                    break

    async def _start_task(self, old: IndexBody, new: str, copied: int) -> str | None:
        """Start a reindex task, and return its ID. Returns None if its response was lost, and it has ended since."""
        indices = self._requests.indices

        async def has_started() -> bool:
            return await indices.find_reindex_task(new) is not None or await indices.count(new) != copied

        change = ClusterChange.of_index(new, f"copy the documents of {old.name}")
        start = partial(indices.start_reindex, old.name, new, self.rate, get_hits_max(old))
        task = await self._requests.send(change, start, has_started)
        return task or await self._find_task(new)

    async def _cancel_task(self, task: str) -> None:
        self._requests.changes.check_lease()
        await self._requests.indices.cancel_reindex(task)

    async def _find_task(self, new: str) -> str | None:
        return await self._requests.retry(lambda: self._requests.indices.find_reindex_task(new))

    async def _wait_for_reindex(self, task: str, disks: DiskWatch) -> str:
        """Wait for a reindex task, throttling it and watching the disks. Returns its error, or an empty string.

        Raises ShardliftError if it has stalled, because the old index rejects writes meanwhile.
        """
        requests = self._requests
        pauses_s = iter_poll_intervals()
        load_due_s = disks_due_s = requests.clock.elapsed_s()
        fetch_settings = partial(requests.engine.fetch_settings, defaults=True)
        settings = None
        copied, deadline = 0, Deadline(_STALL_TIMEOUT_S, requests.clock.elapsed_s)
        while True:  # bounded by the documents and the deadline
            status = await requests.retry(lambda: requests.indices.fetch_reindex_task(task))
            self._report(status.copied, status.total)
            if not status.running:
                return status.failure
            if status.copied > copied:
                copied, deadline = status.copied, Deadline(_STALL_TIMEOUT_S, requests.clock.elapsed_s)
            elif deadline.has_expired():
                raise ShardliftError(
                    f"the reindex task {task} has copied no document for {_STALL_TIMEOUT_S:.0f} s",
                    remedy="check the logs of the data nodes, then try again; the old index is unchanged",
                )
            if (now_s := requests.clock.elapsed_s()) >= disks_due_s:
                nodes = await requests.retry(requests.engine.fetch_nodes_with_load)
                if settings is None or now_s >= load_due_s:
                    settings = await requests.retry(fetch_settings)
                    await requests.retry(partial(self._adjust_throttle, task, nodes))
                    load_due_s = now_s + _LOAD_CHECK_INTERVAL_S
                await disks.require_room(nodes, settings)
                disks_due_s = now_s + POLL_INTERVAL_S
            await requests.clock.sleep(next(pauses_s))

    async def _adjust_throttle(self, task: str, nodes: tuple[ObservedNode, ...]) -> None:
        status, self._nodes = assess_load(self._nodes, nodes, Gates()), nodes
        rate = compute_next_reindex_rate(self.rate, status.load)
        if rate != self.rate:
            _log.info("speed of reindexing", documents_per_s=rate, reason=status.reason)
            self._requests.changes.check_lease()
            await self._requests.indices.rethrottle(task, rate)
            self.rate = rate
