"""Undoes an unfinished rebuild: deletes the copy, and allows writes to the old index again.

No read can show that a swap will not be applied later. The first change of an undo is therefore a request that fails
after a swap, and after which a swap fails. The master applies only one of the two, whichever it receives first.

Deleting the copy is irreversible too. It stays if the original is damaged, or is gone and no policy explains that.
"""

from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from http import HTTPStatus

from shardlift.errors import EngineError
from shardlift.messages.remedy import advise
from shardlift.model import IndexBody
from shardlift.model.changes import ClusterChange, IndexResult, format_index_subject
from shardlift.model.cluster_objects import ILM_POLICY
from shardlift.model.reindexing import BLOCK_RECORD, UNBLOCKING
from shardlift.planning.advice.remedy_requests import format_index_deletion
from shardlift.planning.lifecycle_work import ISM_PIN
from shardlift.planning.reindex.marker import (
    RebuildOwner,
    get_rebuild_marker,
    has_replaced,
    is_original_gone,
    is_replacement_for,
    list_guard_aliases,
    make_guard_alias,
)
from shardlift.planning.reindex.policies import is_replacing_index, may_have_removed_original
from shardlift.reindex.copier import DocumentCopier
from shardlift.reindex.requests import RebuildRequests


class LeftoverCopyError(EngineError):
    """The copy remains, but it blocks nothing."""


class DamagedOriginalError(EngineError):
    """The copy must stay, because it may have documents that the original has lost."""


@dataclass(slots=True)
class RebuildUndo:
    """The undo of the rebuild of the index `old` into the index `new`.

    `may_be_swapping`: false once `run` has found that no swap can be pending.
    `has_deleted_orphan`: `run` has deleted the copy of an index that a policy has removed.
    """

    requests: RebuildRequests
    copier: DocumentCopier
    owner: RebuildOwner
    old: str
    new: str
    may_be_swapping: bool = True
    has_deleted_orphan: bool = False

    async def run(self, *, keep_pending_swap: bool = False) -> None:
        """Undo the rebuild, unless it has a different owner or has been swapped. Safe to repeat. Raises EngineError.

        With `keep_pending_swap`, nothing changes if the marker records a swap that may still be applied.
        """
        await self.settle()
        old = await self.requests.find_index(self.old)  # first, so that a swap in between shows in the copy
        new = await self.requests.find_index(self.new)
        marker = None if new is None else get_rebuild_marker(new)
        if marker is not None and marker.is_foreign(self.owner):
            self.may_be_swapping = False
            return
        if new is None or marker is None or marker.rebuilds != self.old or has_replaced(new, old):
            self.may_be_swapping = False
        elif old is None or is_original_gone(new, old):
            self.may_be_swapping = False
            await self._remove_orphan(new)
        else:
            self.may_be_swapping = marker.swapping is not False
            if marker.swapping and keep_pending_swap:
                return
            await self.copier.stop_copying(self.new)
            try:
                await self._require_intact_original(old, new)
                await self._discard_copy(old, new)
            except EngineError as error:
                if await self._is_copy_unused():
                    await self._keep_copy(old, new, error)
            self.may_be_swapping = False
        await self.finish()

    async def settle(self) -> None:
        """Wait for the unanswered changes of both indices, except for a swap."""
        for index in (self.old, self.new):
            await self.requests.changes.settle(format_index_subject(index))

    async def finish(self) -> None:
        """Remove the write block and the guard alias once the copy is gone, whoever has deleted it."""
        if (old := await self.requests.find_index(self.old)) is None:
            return
        guards = sorted(list_guard_aliases(self.new) & old.aliases.keys())
        if make_guard_alias(self.new, unblocks=True) in guards:
            await self._allow_writes(old)
        elif BLOCK_RECORD in old.settings:
            new = await self.requests.find_index(self.new)
            if new is None or not is_replacement_for(new, old):
                await self.copier.stop_copying(self.new)
                await self._allow_writes(old)
        for guard in guards:
            await self.requests.remove_alias(self.old, guard)

    async def _require_intact_original(self, old: IndexBody, new: IndexBody) -> None:
        """Raise DamagedOriginalError if the copy may have documents that the original has lost."""
        requests = self.requests
        if (recorded := get_rebuild_marker(new).max_seq_nos) is None:  # the copy is still empty
            return
        try:
            current = await requests.retry(lambda: requests.indices.fetch_max_seq_nos(old.name, old.primaries))
            is_damaged = any(now < before for now, before in zip(current, recorded, strict=True))
        except EngineError:  # it may only be closed
            shards = await requests.retry(requests.engine.fetch_shards)
            is_damaged = any(copy.index == old.name and copy.primary and not copy.is_serving for copy in shards)
        if is_damaged:
            raise DamagedOriginalError(
                f"{old.name} has lost a shard, whose documents {new.name} may still have",
                status=HTTPStatus.CONFLICT,
                remedy=advise(
                    "start the shard's node, or recover the documents from a snapshot or from {}; only then {}",
                    new.name,
                    format_index_deletion(new.name),
                ),
            )

    async def _discard_copy(self, old: IndexBody, new: IndexBody) -> None:
        indices = self.requests.indices
        guard = make_guard_alias(self.new, unblocks=_has_unrecorded_block(new))
        delete = partial(indices.delete_copy, self.new, self.old, guard)
        if old.data_stream is not None:
            # A backing index cannot get an alias, and an index with an alias cannot become a backing index.
            delete = partial(indices.delete_standalone, self.new)
            if guard not in new.aliases:
                result = IndexResult(self.new, aliases={guard: True})
                fence = ClusterChange.of_index(self.new, f"add the alias {guard}", result)
                await self.requests.send(fence, lambda: indices.add_alias(self.new, guard))
            self.may_be_swapping = False
            await self._lift_own_block(old, new)
        await self.requests.retry(lambda: self.requests.changes.send(self._deletion, delete), resends=False)

    @property
    def _deletion(self) -> ClusterChange:
        return ClusterChange.of_index(self.new, f"delete {self.new}", IndexResult(self.new, exists=False))

    async def _remove_orphan(self, new: IndexBody) -> None:
        """Delete the copy of an index that a policy has removed. Otherwise, give it up and raise LeftoverCopyError.

        An operator may have deleted the original in order to use the copy.
        """
        requests = self.requests
        await self.copier.stop_copying(self.new)
        objects = await requests.retry(requests.engine.objects.read_metadata)
        now_ms = int(requests.clock.now().timestamp() * 1000)
        is_in_use = new.data_stream or objects.aliases.get(self.new, {}).keys() - list_guard_aliases(self.new)
        if not is_in_use and may_have_removed_original(self.old, get_rebuild_marker(new), objects, now_ms):
            delete = partial(requests.indices.delete_standalone, self.new)
            await requests.retry(lambda: requests.changes.send(self._deletion, delete), resends=False)
            self.has_deleted_orphan = True
            return
        await requests.remove_marker(self.new)
        raise LeftoverCopyError(
            f"another client deleted {self.old} during its rebuild. Its copy {self.new} remains, and may be incomplete",
            status=HTTPStatus.CONFLICT,
            remedy=advise(
                "to use the copy, give it the aliases and the lifecycle policy; otherwise {}",
                format_index_deletion(self.new),
            ),
        )

    async def _is_copy_unused(self) -> bool:
        """Return whether the copy still exists, and has not replaced the old index."""
        old = await self.requests.find_index(self.old)
        new = await self.requests.find_index(self.new)
        return new is not None and not has_replaced(new, old)

    async def _keep_copy(self, old: IndexBody, new: IndexBody, error: EngineError) -> None:
        """Raise the error of a failed deletion. First allow writes, if the marker proves that no swap is pending.

        Otherwise a snapshot, which prevents the deletion, would block clients for hours.
        """
        if not self.may_be_swapping:
            with suppress(EngineError):
                await self._lift_own_block(old, new)
                error = LeftoverCopyError(
                    f"the incomplete index {self.new} remains, because {error.message}",
                    status=error.status,
                    types=error.types,
                    remedy=error.remedy
                    if isinstance(error, DamagedOriginalError)
                    else "fix the cause, then repeat the rebuild, which replaces that index",
                )
        raise error

    async def _lift_own_block(self, old: IndexBody, new: IndexBody) -> None:
        if BLOCK_RECORD in old.settings or _has_unrecorded_block(new):
            await self._allow_writes(old)

    async def _allow_writes(self, old: IndexBody) -> None:
        """Remove the write block and its record. The block stays if a policy has come to rely on it."""
        requests = self.requests
        has_policy = ILM_POLICY in old.settings
        step = await requests.retry(lambda: requests.indices.fetch_policy_step(old.name)) if has_policy else None
        is_needed = is_replacing_index(step) or await self._is_shrinking(old)
        await requests.put_settings(old.name, {BLOCK_RECORD: None} if is_needed else UNBLOCKING)

    async def _is_shrinking(self, old: IndexBody) -> bool:
        """Return whether ISM has pinned the index for a shrink."""
        if ISM_PIN not in old.settings:
            return False
        with suppress(EngineError):  # without ISM, the filter is an operator's
            position = (await self.requests.engine.ism.read(old.name)).positions.get(old.name)
            return position is not None and position.action == "shrink" and not position.has_failed
        return False


def _has_unrecorded_block(new: IndexBody) -> bool:
    """Return whether an earlier release has blocked the original, and has recorded that only in this copy."""
    marker = get_rebuild_marker(new)
    return marker.is_from_earlier_release and not marker.blocked
