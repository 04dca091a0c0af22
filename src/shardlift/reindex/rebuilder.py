"""Rebuilds indices one at a time, so that a newer version can open them.

All state is in the cluster, so any process can continue after a crash:

1. Check that the account can read all of the old index and remove a write block, and that no role gains access.
2. Create the new index (`reindex.creation`). Its marker records which old index it replaces.
3. Block writes to the old index, record its sequence numbers in the marker, and have the engine copy the documents.
4. Check the roles again, and compare documents (`reindex.source_checks`) and indexed values (`reindex.value_checks`).
5. Check both indices (`reindex.precondition`). Delete the old one and give its name to the new one, in a single request
   (`reindex.swap`).
6. Attach the lifecycle policy, and remove the marker (`reindex.handover`).

An unfinished copy is used only if the old index is still blocked, and has the recorded definition and sequence numbers.
Otherwise Shardlift deletes it (`reindex.undo`) and starts over.
"""

import asyncio
from contextlib import suppress
from dataclasses import replace
from http import HTTPStatus

import structlog

from shardlift.errors import EngineError, FencedError, ShardliftError, report_completed
from shardlift.execution.changes import ChangeSender
from shardlift.messages.quoting import request
from shardlift.messages.remedy import advise
from shardlift.model import IndexBody, Rebuild
from shardlift.model.reindexing import BLOCK_RECORD, UNBLOCKING, RebuildResult
from shardlift.planning.advice.remedy_requests import format_index_deletion, format_index_update
from shardlift.planning.reindex.definitions import build_deferred_settings, compute_definition_digest
from shardlift.planning.reindex.marker import (
    RebuildOwner,
    get_rebuild_marker,
    has_replaced,
    is_original_gone,
    is_replacement_for,
    list_guard_aliases,
)
from shardlift.reindex.copier import DocumentCopier, ProgressCallback
from shardlift.reindex.copy_checks import require_copyable, require_readable, require_unexposed
from shardlift.reindex.creation import create_copy, make_name_conflict_error
from shardlift.reindex.handover import RebuildHandover
from shardlift.reindex.precondition import (
    DamagedCopyError,
    IndexCopy,
    OutdatedCopyError,
    UnusableCopyError,
    require_deletable,
)
from shardlift.reindex.requests import DeletedIndexError, RebuildRequests
from shardlift.reindex.source_checks import require_same_sources
from shardlift.reindex.swap import IndexSwap, UnfinishedSwapError, is_snapshot_refusal
from shardlift.reindex.template_shield import remove_shield
from shardlift.reindex.undo import DamagedOriginalError, LeftoverCopyError, RebuildUndo
from shardlift.reindex.value_checks import require_same_values

_CREATIONS_MAX = 3

_log = structlog.get_logger(__name__)


class IndexRebuilder:
    """Rebuilds an index by reindexing it into a new one, which then takes its name.

    The caller holds the claim on the cluster for `owner`. `report` receives the copied and total document counts of the
    current index.
    """

    def __init__(self, changes: ChangeSender, owner: RebuildOwner, report: ProgressCallback) -> None:
        self._changes = changes
        self._owner = owner
        self._handover = RebuildHandover()
        self.copier = DocumentCopier(RebuildRequests(changes), report)

    async def rebuild_index(self, rebuild: Rebuild) -> RebuildResult:
        """Rebuild an index, or resume an interrupted rebuild. Changes nothing if it is already done.

        After a failure or a cancellation, the old index is unchanged and the new one is deleted. The exception is a
        swap that may have been applied, which `cancel_rebuild` or the next rebuild completes.
        """
        if rebuild.new is None:
            await self._delete_disposable_index(rebuild)
            return RebuildResult(rebuild.index, None)
        undo = self._create_undo(rebuild.index, rebuild.new)
        try:
            return await self._advance(rebuild, undo)
        except FencedError, UnfinishedSwapError, DamagedOriginalError:
            raise
        except asyncio.CancelledError:
            await asyncio.shield(_undo_rebuild(undo, keep_pending_swap=True))
            raise
        except ShardliftError as error:
            is_unavailable = isinstance(error, EngineError) and error.is_retryable
            undo_error = await asyncio.shield(_undo_rebuild(undo, keep_pending_swap=is_unavailable))
            if undo_error is not None and not isinstance(error, LeftoverCopyError):
                raise ShardliftError(f"{error.message}; {undo_error.message}", remedy=undo_error.remedy) from error
            if undo.has_deleted_orphan or (undo_error is None and await _was_deleted_before_copy(undo, error)):
                return _report_missing_index(rebuild.index)
            if undo.may_be_swapping and is_unavailable:
                raise UnfinishedSwapError(undo.old, undo.new, error) from error
            raise

    async def cancel_rebuild(self, rebuild: Rebuild) -> RebuildResult | None:
        """End an unfinished rebuild: complete it if its swap has begun, and otherwise undo it. Raises if that fails.

        Returns a result if the index has its new name, even if it was finished earlier.
        """
        if rebuild.new is None:
            return None
        undo = self._create_undo(rebuild.index, rebuild.new)
        requests = undo.requests
        await undo.settle()
        new = await requests.find_index(rebuild.new)
        if new is not None and get_rebuild_marker(new).is_foreign(self._owner):
            return None
        old = await requests.find_index(rebuild.index)
        if old and new and get_rebuild_marker(new).swapping and is_replacement_for(new, old):
            await _complete_swap(requests, old, new)
        error = await _undo_rebuild(undo)
        is_final = isinstance(error, LeftoverCopyError) and not (error.is_retryable or is_snapshot_refusal(error))
        if error is not None and not is_final:
            raise error
        with suppress(UnusableCopyError):  # both indices stay, and the next rebuild reports why
            warning = await self._finish_swapped_index(undo, waits=False)
            if (
                new is not None
                and (current := await requests.find_index(rebuild.new))
                and (current.aliases or current.data_stream)
            ):
                return None if await requests.find_index(rebuild.index) else RebuildResult(undo.old, undo.new, warning)
        return None

    def _create_undo(self, old: str, new: str) -> RebuildUndo:
        return RebuildUndo(RebuildRequests(self._changes, (old, new)), self.copier, self._owner, old, new)

    async def _advance(self, rebuild: Rebuild, undo: RebuildUndo) -> RebuildResult:
        requests = undo.requests
        await undo.settle()
        await undo.finish()
        old, new = await requests.find_index(undo.old), await requests.find_index(undo.new)
        if new is not None and (marker := get_rebuild_marker(new)).rebuilds == undo.old:
            if marker.is_foreign(self._owner):  # it has lost its claim
                new = await requests.write_marker(new, marker.assign(self._owner))
            if not has_replaced(new, old) and not (old and await _is_resumable(requests, old, new)):
                await undo.run()
                old, new = await requests.find_index(undo.old), await requests.find_index(undo.new)
        if old is None and new is None:
            return _report_missing_index(undo.old)
        if old is not None and not has_replaced(new, old):
            if new is None:
                await require_copyable(requests, old)
                await require_unexposed(requests, old, undo.new)
                old, new = await self._create_and_block(rebuild, undo)
            elif not is_replacement_for(new, old):
                raise make_name_conflict_error(old.name, new.name)
            if not get_rebuild_marker(new).swapping:
                new = await self._copy_index(requests, rebuild, old, new)
            await IndexSwap(requests, old, new).run()
        warning = await self._finish_swapped_index(undo, waits=True)
        _log.info("index rebuilt", index=undo.old, new=undo.new)
        return RebuildResult(undo.old, undo.new, warning)

    async def _create_and_block(self, rebuild: Rebuild, undo: RebuildUndo) -> tuple[IndexBody, IndexBody]:
        """Create the copy, and block writes to the original. Return both, with the same definition.

        Until the block, a client's document can still add a field to the original's mapping.
        """
        requests = undo.requests
        for _ in range(_CREATIONS_MAX):
            new = await create_copy(requests, self._owner, rebuild, undo.new)
            if not (await requests.fetch_index(undo.old)).is_write_blocked:
                await requests.put_settings(undo.old, {BLOCK_RECORD: undo.new})
            # Do this even if an operator has set the block, because earlier writes may still be in flight.
            await requests.retry(lambda: self._changes.block_writes(undo.old))
            old = await requests.fetch_index(undo.old)
            if is_replacement_for(new, old) and get_rebuild_marker(new).digest == compute_definition_digest(old):
                max_seq_nos = await _fetch_max_seq_nos(requests, old)
                return old, await requests.write_marker(new, replace(get_rebuild_marker(new), max_seq_nos=max_seq_nos))
            await undo.run()
        raise OutdatedCopyError(f"keeps changing the mapping or the settings of {undo.old}")

    async def _copy_index(
        self, requests: RebuildRequests, rebuild: Rebuild, old: IndexBody, new: IndexBody
    ) -> IndexBody:
        """Fill and verify the new index, and return it."""
        deferred = build_deferred_settings(old)
        await requests.put_settings(new.name, dict.fromkeys(deferred))  # an earlier attempt may have added them
        await self.copier.copy_documents(old, new.name, rebuild.size_bytes)
        await remove_shield(requests)
        await requests.put_settings(new.name, deferred)
        await require_readable(requests, old)  # the roles may have changed during the copy
        await require_unexposed(requests, old, new.name)
        max_seq_nos = get_rebuild_marker(new).max_seq_nos
        # The sample would only report the symptoms of an incomplete copy.
        await requests.retry(lambda: require_deletable(requests, old, max_seq_nos, IndexCopy(requests, new)))
        await require_same_sources(requests, old, new.name, rebuild.size_bytes)
        await require_same_values(requests, old, new.name, rebuild.size_bytes)
        return new

    async def _finish_swapped_index(self, undo: RebuildUndo, *, waits: bool) -> str:
        """Take the steps that follow the swap, if it has happened. Return a warning, or an empty string."""
        requests = undo.requests
        old, new = await requests.find_index(undo.old), await requests.find_index(undo.new)
        if new is None or get_rebuild_marker(new).rebuilds != undo.old or not has_replaced(new, old):
            return ""
        with report_completed([f"{new.name} has replaced {undo.old}"]):
            if old is not None and not is_original_gone(new, old):
                await _delete_replaced_backing_index(requests, old, IndexCopy(requests, new, waits))
            warning = await self._handover.run(requests, new.name)
        if warning:
            _log.warning("rebuilt index needs attention", index=new.name, warning=warning)
        return warning

    async def _delete_disposable_index(self, rebuild: Rebuild) -> None:
        """Delete an index whose documents are not needed, unless the engine has already created it again."""
        requests = RebuildRequests(self._changes)
        old = await requests.find_index(rebuild.index)
        if old is not None and rebuild.uuid in {None, old.uuid}:
            await _delete_original(requests, old, None, None)


async def _is_resumable(requests: RebuildRequests, old: IndexBody, new: IndexBody) -> bool:
    """Return whether the old index has not changed since an earlier process began to copy it."""
    marker = get_rebuild_marker(new)
    is_half_undone = not list_guard_aliases(new.name).isdisjoint(new.aliases)
    is_same = is_replacement_for(new, old) and marker.digest == compute_definition_digest(old)
    if marker.max_seq_nos is None or not is_same or not old.is_write_blocked or is_half_undone:
        return False
    return marker.max_seq_nos == await _fetch_max_seq_nos(requests, old)


async def _fetch_max_seq_nos(requests: RebuildRequests, index: IndexBody) -> list[int]:
    return await requests.retry(lambda: requests.indices.fetch_max_seq_nos(index.name, index.primaries))


async def _complete_swap(requests: RebuildRequests, old: IndexBody, new: IndexBody) -> None:
    """Complete a swap that may have been sent. Returns without an error if it was refused, and must be undone."""
    try:
        if not has_replaced(new, old) and await _is_resumable(requests, old, new):
            await IndexSwap(requests, old, new, waits=False).run()
    except (EngineError, UnusableCopyError) as error:
        if isinstance(error, EngineError) and error.is_retryable:
            raise


async def _delete_replaced_backing_index(requests: RebuildRequests, old: IndexBody, copy: IndexCopy) -> None:
    """Delete a backing index that has left its data stream. Raises UnusableCopyError if it must stay."""
    new = copy.index
    try:
        await _delete_original(requests, old, get_rebuild_marker(new).max_seq_nos, copy)
    except UnusableCopyError as error:
        actions = [
            {action: {"data_stream": new.data_stream, "index": index.name}}
            for action, index in (("remove_backing_index", new), ("add_backing_index", old))
        ]
        error.remedy = (
            advise(
                "repair the copy, or put the original back with {} and only then {}; then try again",
                request("POST _data_stream/_modify", body={"actions": actions}),
                format_index_deletion(new.name),
            )
            if isinstance(error, DamagedCopyError)
            else advise(
                "copy any changes to {}; only then {}, and try again", new.name, format_index_deletion(old.name)
            )
        )
        raise


async def _delete_original(
    requests: RebuildRequests, old: IndexBody, max_seq_nos: list[int] | None, copy: IndexCopy | None
) -> None:
    async def check_and_delete() -> None:
        await require_deletable(requests, old, max_seq_nos, copy)
        await requests.changes.delete_index(old.name)

    await requests.retry(check_and_delete, resends=False)


async def _was_deleted_before_copy(undo: RebuildUndo, error: ShardliftError) -> bool:
    """Return whether a rebuild that has been undone has failed because its original is gone, as after its retention."""
    is_not_found = isinstance(error, EngineError) and error.status == HTTPStatus.NOT_FOUND
    if undo.may_be_swapping or not (is_not_found or isinstance(error, DeletedIndexError)):
        return False
    return not (await undo.requests.find_index(undo.old) or await undo.requests.find_index(undo.new))


def _report_missing_index(name: str) -> RebuildResult:
    warning = f"{name} was not rebuilt, because it no longer exists. If a policy has replaced it, repeat the rebuild"
    _log.warning("index not rebuilt", index=name, warning=warning)
    return RebuildResult(name, None, warning)


async def _undo_rebuild(undo: RebuildUndo, *, keep_pending_swap: bool = False) -> ShardliftError | None:
    """Undo the rebuild, and return an error instead of raising it. The next attempt continues from there."""
    try:
        await undo.run(keep_pending_swap=keep_pending_swap)
    except FencedError:
        return None  # another process continues
    except (LeftoverCopyError, DamagedOriginalError) as error:
        _log.warning("incomplete index remains", index=undo.new, error=error.message)
        return error
    except ShardliftError as error:
        remedy = advise("try again, or allow writes: {}", format_index_update([undo.old], UNBLOCKING))
        if undo.may_be_swapping:
            remedy = advise("try again. Do not delete {}, and keep the write block", undo.new)
        elif isinstance(error, EngineError) and error.status == HTTPStatus.FORBIDDEN:
            remedy += ". On OpenSearch, a protected index accepts this request only with the admin certificate"
        _log.error("index may reject writes", index=undo.old, error=error.message, remedy=remedy)
        return ShardliftError(f"{undo.old} may still reject writes, because {error.message}", remedy=remedy)
    return None
