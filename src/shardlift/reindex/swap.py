"""The request that replaces an old index with its copy once `reindex.precondition` holds.

A swap without a response may still be applied, whatever a read shows. The copy's marker therefore records the intent
first, and only a refusal clears it. Repeating the swap is safe, because it fails once the old index is gone. The swap
is a subject of its own for `execution.changes`, so that an undo can overtake it.
"""

from dataclasses import replace

from shardlift.engine.failures import SNAPSHOT_IN_PROGRESS
from shardlift.engine.outcomes import UnknownOutcomeError
from shardlift.errors import EngineError, ShardliftError
from shardlift.model import IndexBody
from shardlift.model.changes import ClusterChange, IndexResult
from shardlift.planning.reindex.definitions import build_replacement_aliases, find_updated_settings
from shardlift.planning.reindex.marker import get_rebuild_marker, has_replaced
from shardlift.reindex.precondition import IndexCopy, UnusableCopyError, require_deletable
from shardlift.reindex.requests import POLL_INTERVAL_S, RebuildRequests

_SNAPSHOT_TIMEOUT_S = 7200.0
_PAUSE_MAX_S = 30.0
_ATTEMPTS_MAX = 3


class UnfinishedSwapError(ShardliftError):
    """The swap may still be applied. Both indices and the write block must stay."""

    def __init__(self, old: str, new: str, cause: ShardliftError) -> None:
        super().__init__(
            f"the cluster has not confirmed that {new} replaced {old}: {cause.message}. No document is lost, but "
            f"{old} rejects writes until the swap is applied",
            remedy=f"repeat the rebuild when the cluster responds. Do not delete {new}, and keep the write block",
        )


def is_snapshot_refusal(error: ShardliftError) -> bool:
    """Return whether the engine refused to delete an index because a running snapshot contains it."""
    return isinstance(error, EngineError) and SNAPSHOT_IN_PROGRESS in error.types


def format_swap_subject(new: str) -> str:
    return f"swap {new}"


class IndexSwap:
    """The swap of an old index and its copy. With `waits`, it waits for a running snapshot and the copy's shards."""

    def __init__(self, requests: RebuildRequests, old: IndexBody, new: IndexBody, *, waits: bool = True) -> None:
        self._requests = requests
        self._waits = waits
        self._old = self._copied = old
        self._new = new
        self._marker = get_rebuild_marker(new)
        self._has_unanswered_swap = bool(self._marker.swapping)  # an earlier process may have sent one

    async def run(self) -> None:
        """Swap the indices, retrying while a running snapshot prevents it.

        Raises UnfinishedSwapError or a retryable EngineError if the outcome is unknown. After any other error, the
        rebuild should be undone.
        """
        clock = self._requests.clock
        end_s = clock.elapsed_s() + (_SNAPSHOT_TIMEOUT_S if self._waits else 0)
        pause_s = POLL_INTERVAL_S
        while (refusal := await self._try_swap()) is not None:
            if not self._has_unanswered_swap and is_snapshot_refusal(refusal):  # it may also prevent an undo
                await self._record_intent(swapping=False)
            if not is_snapshot_refusal(refusal) or clock.elapsed_s() >= end_s:
                raise refusal
            await clock.sleep(pause_s)
            pause_s = min(2 * pause_s, _PAUSE_MAX_S)

    async def _try_swap(self) -> ShardliftError | None:
        """Send the swap until its outcome is known. Return why it was not applied, or None if it was."""
        if not self._marker.swapping:  # until the intent is recorded, an abort can end a wait with an undo
            await self._copy_updated_settings()
            await self._requests.retry(lambda: self._require_deletable(waits=self._waits))
            await self._record_intent(swapping=True)
        old, new = self._old, self._new.name
        result = (
            IndexResult(new, data_stream=old.data_stream) if old.data_stream else IndexResult(old.name, exists=False)
        )
        change = ClusterChange(format_swap_subject(new), f"replace {old.name} with {new}", result)
        attempts = 0
        while True:  # bounded by the number of attempts
            try:
                await self._requests.changes.send(change, self._check_and_send, self._watch_pending_swap)
            except (EngineError, UnusableCopyError) as error:
                if await self._requests.retry(self._is_applied):  # an earlier request has made this one fail
                    return None
                if not (isinstance(error, EngineError) and error.is_retryable):
                    return error
                if (attempts := attempts + 1) == _ATTEMPTS_MAX:
                    raise UnfinishedSwapError(old.name, new, error) from error
                if not await self._requests.lift_flood_blocks(error):
                    await self._requests.clock.sleep(_PAUSE_MAX_S)
            else:
                return None

    async def _copy_updated_settings(self) -> None:
        """Give the copy the settings that an operator or a policy has changed in the original meanwhile."""
        current = await self._requests.find_index(self._old.name)
        if current is not None and current.uuid == self._old.uuid:
            if updates := find_updated_settings(self._copied, current):
                await self._requests.put_settings(self._new.name, updates)
            self._copied = current

    async def _check_and_send(self) -> None:
        indices = self._requests.indices
        old = await self._requests.retry(lambda: self._require_deletable(waits=self._waits))
        self._requests.changes.check_lease()
        try:
            if old.data_stream is None:
                await indices.replace(old.name, self._new.name, build_replacement_aliases(old))
            else:
                await indices.replace_backing_index(old.data_stream, old.name, self._new.name)
        except UnknownOutcomeError:
            self._has_unanswered_swap = True
            raise

    async def _watch_pending_swap(self) -> bool:
        """Return whether the swap has been applied. Raises UnusableCopyError if an undo must try to overtake it."""
        if await self._is_applied():
            return True
        try:
            await self._require_deletable(waits=False)
        except UnusableCopyError:
            if await self._is_applied():
                return True
            raise
        return False

    async def _require_deletable(self, *, waits: bool) -> IndexBody:
        copy = IndexCopy(self._requests, self._new, waits)
        return await require_deletable(self._requests, self._old, self._marker.max_seq_nos, copy)

    async def _is_applied(self) -> bool:
        indices = self._requests.indices
        old = await indices.fetch_index(self._old.name)
        return has_replaced(await indices.fetch_index(self._new.name), old)

    async def _record_intent(self, *, swapping: bool) -> None:
        if self._marker.swapping is not swapping:
            self._marker = replace(self._marker, swapping=swapping)
            await self._requests.write_marker(self._new, self._marker)
