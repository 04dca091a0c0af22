"""Undoes an unfinished rebuild: deletes the copy, and allows writes to the old index again.

No read can show that a swap will not be applied later. The first change of an undo is therefore a request that fails
after a swap, and after which a swap fails. The master applies only one of the two, whichever it receives first.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from shardlift.errors import EngineError
from shardlift.model import WRITE_BLOCK, IndexBody
from shardlift.model.changes import ClusterChange, IndexResult, format_index_subject
from shardlift.planning.reindex.marker import (
    RebuildOwner,
    get_rebuild_marker,
    has_replaced,
    is_replacement_for,
    make_guard_alias,
)
from shardlift.reindex.copier import DocumentCopier
from shardlift.reindex.requests import RebuildRequests


class LeftoverCopyError(EngineError):
    """The old index is back in its original state, but the engine refused to delete the copy."""

    def __init__(self, new: str, refusal: EngineError) -> None:
        super().__init__(
            f"the incomplete index {new} remains, because {refusal.message}",
            status=refusal.status,
            types=refusal.types,
            remedy="fix the cause, then repeat the rebuild, which replaces that index",
        )


@dataclass(slots=True)
class RebuildUndo:
    """The undo of the rebuild of the index `old` into the index `new`.

    `may_be_swapping`: false once `run` has found that no swap can be pending.
    """

    requests: RebuildRequests
    copier: DocumentCopier
    owner: RebuildOwner
    old: str
    new: str
    may_be_swapping: bool = True

    async def run(self, *, keep_pending_swap: bool = False) -> None:
        """Undo the rebuild, unless it has a different owner or has been swapped. Safe to repeat. Raises EngineError.

        With `keep_pending_swap`, nothing changes if the marker records a swap that may still be applied.
        """
        await self.settle()
        new = await self.requests.find_index(self.new)
        old = await self.requests.find_index(self.old)
        if new is not None and get_rebuild_marker(new).is_foreign(self.owner):
            self.may_be_swapping = False
            return
        if old is None or new is None or not is_replacement_for(new, old) or has_replaced(new, old):
            self.may_be_swapping = False
        else:
            swapping = get_rebuild_marker(new).swapping
            self.may_be_swapping = swapping is not False
            if swapping and keep_pending_swap:
                return
            await self.copier.stop_copying(self.new)
            try:
                await self._discard_copy(old, new)
            except EngineError as error:
                if await self._is_copy_unused():
                    await self._keep_copy(new, error)
            self.may_be_swapping = False
        await self.finish()

    async def settle(self) -> None:
        """Wait for the unanswered changes of both indices, except for a swap."""
        for index in (self.old, self.new):
            await self.requests.changes.settle(format_index_subject(index))

    async def finish(self) -> None:
        """Remove the write block and the guard alias after the copy has been deleted, also by an earlier process."""
        old = await self.requests.find_index(self.old)
        for unblocks in (True, False):
            guard = make_guard_alias(self.new, unblocks=unblocks)
            if old is not None and guard in old.aliases:
                if unblocks:
                    await self._allow_writes()
                result = IndexResult(self.old, aliases={guard: False})
                change = ClusterChange.of_index(self.old, f"remove the alias {guard}", result)
                await self.requests.send(change, partial(self.requests.indices.remove_alias, self.old, guard))

    async def _discard_copy(self, old: IndexBody, new: IndexBody) -> None:
        indices = self.requests.indices
        unblocks = not get_rebuild_marker(new).blocked
        guard = make_guard_alias(self.new, unblocks=unblocks)
        delete = partial(indices.delete_copy, self.new, self.old, guard)
        if old.data_stream is not None:
            # A backing index cannot get an alias, and an index with an alias cannot become a backing index.
            delete = partial(indices.delete_standalone, self.new)
            if guard not in new.aliases:
                result = IndexResult(self.new, aliases={guard: True})
                fence = ClusterChange.of_index(self.new, f"add the alias {guard}", result)
                await self.requests.send(fence, lambda: indices.add_alias(self.new, guard))
            self.may_be_swapping = False
            if unblocks:
                await self._allow_writes()
        deletion = ClusterChange.of_index(self.new, f"delete {self.new}", IndexResult(self.new, exists=False))
        await self.requests.retry(lambda: self.requests.changes.send(deletion, delete), resends=False)

    async def _is_copy_unused(self) -> bool:
        """Return whether the copy still exists beside the old index."""
        old = await self.requests.find_index(self.old)
        new = await self.requests.find_index(self.new)
        return new is not None and not has_replaced(new, old)

    async def _keep_copy(self, new: IndexBody, error: EngineError) -> None:
        """Raise the error of a failed deletion. First allow writes, if the marker proves that no swap is pending.

        Otherwise a snapshot, which prevents the deletion, would block clients for hours.
        """
        if not self.may_be_swapping:
            with suppress(EngineError):
                if not get_rebuild_marker(new).blocked:
                    await self._allow_writes()
                error = LeftoverCopyError(self.new, error)
        raise error

    async def _allow_writes(self) -> None:
        await self.requests.retry(lambda: self.requests.changes.put_index_settings(self.old, {WRITE_BLOCK: None}))
