"""Copies the documents of a write-blocked index, at a rate that adapts to the cluster's load."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import structlog

from shardlift.errors import ShardliftError
from shardlift.messages.formatting import pluralize
from shardlift.model import Gates, ObservedNode
from shardlift.model.changes import ClusterChange
from shardlift.planning.estimates.recovery_rate import assess_load
from shardlift.planning.reindex.plan import RATE_INITIAL, compute_next_reindex_rate
from shardlift.reindex.requests import POLL_INTERVAL_S, RebuildRequests

ProgressCallback = Callable[[int, int], None]

_log = structlog.get_logger(__name__)

_POLLS_PER_LOAD_CHECK = 5
_TRIES = 3


class DocumentCopier:
    """Runs the engine's reindex tasks.

    `report` receives the copied and total document counts of the current index. `rate` is in documents per second.
    """

    def __init__(self, requests: RebuildRequests, report: ProgressCallback) -> None:
        self._requests = requests
        self._report = report
        self.rate = RATE_INITIAL
        self._nodes: tuple[ObservedNode, ...] = ()

    async def copy_documents(self, old: str, new: str) -> None:
        """Reindex until both indices have the same document count. Writes to the old index must be blocked."""
        requests = self._requests
        total = await requests.retry(lambda: requests.indices.count(old))
        copied = 0
        failure = ""
        task = await self._find_task(new)
        for tries in range(_TRIES + 1):
            while task is not None:
                failure = await self._wait_for_reindex(task) or failure
                task = await self._find_task(new)
            copied = await requests.retry(lambda: requests.indices.count(new))
            self._report(copied, total)
            if copied == total:
                return
            if tries < _TRIES:
                task = await self._start_task(old, new, copied)
        raise ShardliftError(
            f"the rebuilt index for {old} has {pluralize(copied, 'document')} instead of {total}: "
            f"{failure or 'the engine gave no reason'}",
            remedy="fix the cause, then try again; the old index is unchanged",
        )

    async def stop_copying(self, new: str) -> None:
        """Cancel all reindex tasks that write to the index, because they would recreate it after its deletion."""
        while task := await self._find_task(new):  # every reindex task ends eventually
            await self._requests.retry(partial(self._cancel_task, task))
            await self._requests.clock.sleep(POLL_INTERVAL_S)

    async def _start_task(self, old: str, new: str, copied: int) -> str | None:
        """Start a reindex task, and return its ID. Returns None if its response was lost, and it has ended since."""
        indices = self._requests.indices

        async def has_started() -> bool:
            return await indices.find_reindex_task(new) is not None or await indices.count(new) != copied

        change = ClusterChange.of_index(new, f"copy the documents of {old}")
        task = await self._requests.send(change, lambda: indices.start_reindex(old, new, self.rate), has_started)
        return task or await self._find_task(new)

    async def _cancel_task(self, task: str) -> None:
        self._requests.changes.check_lease()
        await self._requests.indices.cancel_reindex(task)

    async def _find_task(self, new: str) -> str | None:
        return await self._requests.retry(lambda: self._requests.indices.find_reindex_task(new))

    async def _wait_for_reindex(self, task: str) -> str:
        """Wait for a reindex task, throttling it by cluster load. Returns its error, or an empty string."""
        requests = self._requests
        polls = 0
        while True:  # every reindex task ends eventually
            status = await requests.retry(lambda: requests.indices.fetch_reindex_task(task))
            self._report(status.copied, status.total)
            if not status.running:
                return status.failure
            if polls % _POLLS_PER_LOAD_CHECK == 0:
                await requests.retry(lambda: self._adjust_throttle(task))
            polls += 1
            await requests.clock.sleep(POLL_INTERVAL_S)

    async def _adjust_throttle(self, task: str) -> None:
        nodes = await self._requests.engine.fetch_nodes_with_load()
        status, self._nodes = assess_load(self._nodes, nodes, Gates()), nodes
        rate = compute_next_reindex_rate(self.rate, status.load)
        if rate != self.rate:
            _log.info("speed of reindexing", documents_per_s=rate, reason=status.reason)
            self._requests.changes.check_lease()
            await self._requests.indices.rethrottle(task, rate)
            self.rate = rate
