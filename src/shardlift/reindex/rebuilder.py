"""Rebuilds indices one at a time, so that a newer version can open them.

All state is in the cluster, so any process can continue after a crash:

1. Check that the account can read all of the old index, and can remove a write block.
2. Create the new index. Its marker records which old index it replaces.
3. Block writes to the old index, record its sequence numbers in the marker, and have the engine copy the documents.
4. Check the account again, and compare the indexed values of a sample (`reindex.value_checks`).
5. Check both indices (`reindex.precondition`). Delete the old one and give its name to the new one, in a single request
   (`reindex.swap`).

An unfinished copy is used only if the old index is still blocked, and has the recorded sequence numbers. Otherwise
Shardlift deletes it (`reindex.undo`) and starts over.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import replace
from http import HTTPStatus

import structlog

from shardlift.errors import EngineError, FencedError, RefusedError, ShardliftError, report_completed
from shardlift.execution.changes import ChangeSender
from shardlift.messages.quoting import request
from shardlift.messages.remedy import advise
from shardlift.model import WRITE_BLOCK, IndexBody, Rebuild
from shardlift.model.changes import ClusterChange, IndexResult
from shardlift.planning.reindex.copy_evidence import (
    CopyObstacle,
    build_protected_index_obstacle,
    find_filter_obstacle,
)
from shardlift.planning.reindex.date_obstacle import DATE_REASON, find_date_obstacle
from shardlift.planning.reindex.index_conversion import (
    convert_definition,
    find_inexact_date_formats,
    is_from_version_6,
    list_date_formats,
)
from shardlift.planning.reindex.marker import (
    RebuildOwner,
    add_rebuild_marker,
    get_rebuild_marker,
    has_replaced,
    is_replacement_for,
    make_guard_alias,
)
from shardlift.planning.reindex.obstacles import has_complete_source
from shardlift.planning.reindex.plan import (
    build_deferred_settings,
    build_replacement_index,
    find_rollover_alias,
    find_template_settings,
)
from shardlift.planning.rules.rule_input import format_index_setting_request
from shardlift.reindex.copier import DocumentCopier, ProgressCallback
from shardlift.reindex.copy_checks import check_document_visibility
from shardlift.reindex.precondition import IndexCopy, UnusableCopyError, require_deletable
from shardlift.reindex.requests import RebuildRequests
from shardlift.reindex.swap import (
    IndexSwap,
    UnfinishedSwapError,
    format_swap_subject,
    is_snapshot_refusal,
    write_marker,
)
from shardlift.reindex.undo import LeftoverCopyError, RebuildUndo
from shardlift.reindex.value_checks import require_same_values

_READ_BLOCK = "index.blocks.read"

_log = structlog.get_logger(__name__)


class IndexRebuilder:
    """Rebuilds an index by reindexing it into a new one, which then takes its name.

    The caller holds the claim on the cluster for `owner`. `report` receives the copied and total document counts of the
    current index.
    """

    def __init__(self, changes: ChangeSender, owner: RebuildOwner, report: ProgressCallback) -> None:
        self._changes = changes
        self._owner = owner
        self._requests = requests = RebuildRequests(changes)
        self._indices = requests.indices
        self.copier = DocumentCopier(requests, report)

    async def rebuild_index(self, rebuild: Rebuild) -> None:
        """Rebuild an index, or resume an interrupted rebuild. Does nothing if it is already done.

        After a failure or a cancellation, the old index is unchanged and the new one is deleted. The exception is a
        swap that may still be applied, which `cancel_rebuild` or the next rebuild completes.
        """
        if rebuild.new is None:
            await self._delete_index(rebuild.index)
            return
        undo = RebuildUndo(self._requests, self.copier, self._owner, rebuild.index, rebuild.new)
        try:
            await self._advance(undo)
        except (FencedError, UnfinishedSwapError):
            raise
        except asyncio.CancelledError:
            await asyncio.shield(self._undo_rebuild(undo, keep_pending_swap=True))
            raise
        except ShardliftError as error:
            is_unavailable = isinstance(error, EngineError) and error.is_retryable
            if undo_error := await asyncio.shield(self._undo_rebuild(undo, keep_pending_swap=is_unavailable)):
                raise ShardliftError(f"{error.message}; {undo_error.message}", remedy=undo_error.remedy) from error
            if undo.may_be_swapping and is_unavailable:
                raise UnfinishedSwapError(undo.old, undo.new, error) from error
            raise

    async def cancel_rebuild(self, rebuild: Rebuild) -> None:
        """End an unfinished rebuild: complete it if its swap has begun, and otherwise undo it. Raises if that fails."""
        if rebuild.new is None:
            return
        undo = RebuildUndo(self._requests, self.copier, self._owner, rebuild.index, rebuild.new)
        await undo.settle()
        new = await self._requests.find_index(rebuild.new)
        if new is not None and get_rebuild_marker(new).is_foreign(self._owner):
            return
        old = await self._requests.find_index(rebuild.index)
        if old and new and get_rebuild_marker(new).swapping and is_replacement_for(new, old):
            await self._complete_swap(old, new)
        error = await self._undo_rebuild(undo)
        is_final = isinstance(error, LeftoverCopyError) and not (error.is_retryable or is_snapshot_refusal(error))
        if error is not None and not is_final:
            raise error
        with suppress(UnusableCopyError):  # both indices stay, and the next rebuild reports why
            await self._delete_replaced_backing_index(rebuild.index, rebuild.new)

    async def _complete_swap(self, old: IndexBody, new: IndexBody) -> None:
        """Complete a swap that may have been sent. Returns without an error if it was refused, and must be undone."""
        try:
            if not has_replaced(new, old) and await self._is_resumable(old, new):
                await IndexSwap(self._requests, old, new, waits=False).run()
        except (EngineError, UnusableCopyError) as error:
            if isinstance(error, EngineError) and error.is_retryable:
                raise

    async def _advance(self, undo: RebuildUndo) -> None:
        requests = self._requests
        await undo.settle()
        await undo.finish()
        new = await requests.find_index(undo.new)
        if (old := await requests.find_index(undo.old)) is None:
            return
        if new is not None and not is_replacement_for(new, old):
            raise _make_name_conflict_error(old.name, new.name)
        if new is not None and (marker := get_rebuild_marker(new)).is_foreign(self._owner):  # it has lost its claim
            new = await write_marker(requests, new, marker.assign(self._owner))
        if new is not None and not has_replaced(new, old) and not await self._is_resumable(old, new):
            await undo.run()
            new, old = await requests.find_index(undo.new), await requests.find_index(undo.old)
        if old is not None and not has_replaced(new, old):
            if new is None or not get_rebuild_marker(new).swapping:
                _require_exact_date_formats(old)
                await self._require_access(old)
                new = await self._copy_index(old, new or await self._create_new_index(old, undo.new))
            await IndexSwap(requests, old, new).run()
        await self._delete_replaced_backing_index(undo.old, undo.new)
        _log.info("index rebuilt", index=undo.old, new=undo.new)

    async def _is_resumable(self, old: IndexBody, new: IndexBody) -> bool:
        """Return whether the old index has not changed since an earlier process began to copy it."""
        recorded = get_rebuild_marker(new).max_seq_nos
        is_half_undone = any(make_guard_alias(new.name, unblocks=value) in new.aliases for value in (True, False))
        if recorded is None or not old.is_write_blocked or is_half_undone or _has_untranslated_dates(old, new):
            return False
        return recorded == await self._fetch_max_seq_nos(old)

    async def _fetch_max_seq_nos(self, index: IndexBody) -> list[int]:
        return await self._requests.retry(lambda: self._indices.fetch_max_seq_nos(index.name, index.primaries))

    async def _require_access(self, old: IndexBody) -> None:
        """Raise RefusedError unless the account can read all of the index, and remove a write block from it."""
        await self._require_readable(old)
        if old.is_write_blocked:
            return
        try:
            await self._requests.retry(lambda: self._probe_settings_privilege(old.name))
        except EngineError as error:
            if error.status == HTTPStatus.FORBIDDEN:
                _raise_if_rebuild_blocked(old, build_protected_index_obstacle(error.message))
            raise

    async def _probe_settings_privilege(self, index: str) -> None:
        """Remove a block that the index lacks, which is harmless however late the request arrives.

        The security plugin lets an account block a protected index, but not unblock it.
        """
        self._changes.check_lease()
        await self._indices.put_settings(index, {_READ_BLOCK: None})

    async def _require_readable(self, old: IndexBody) -> None:
        retry = self._requests.retry
        _raise_if_rebuild_blocked(old, find_filter_obstacle(old, await retry(self._indices.fetch_read_filters)))
        _raise_if_rebuild_blocked(old, await retry(lambda: check_document_visibility(self._indices, old)))

    async def _create_new_index(self, old: IndexBody, new: str) -> IndexBody:
        await self._changes.settle(format_swap_subject(new))  # the swap of an undone copy must not meet this one
        await self._roll_over(old)
        if not (nodes := await self._requests.retry(self._requests.engine.fetch_nodes)):
            raise EngineError("no node reported its version", remedy="try again when the nodes respond")
        oldest = min(nodes, key=lambda node: node.release)
        definition = convert_definition(build_replacement_index(old, new), oldest.engine, oldest.version)
        marker = get_rebuild_marker(definition).assign(self._owner)
        definition = replace(definition, mappings=add_rebuild_marker(definition.mappings, marker))
        change = ClusterChange.of_index(new, f"create {new}", IndexResult(new))
        try:
            await self._requests.send(change, lambda: self._indices.create(definition))
        except EngineError as error:
            if error.status != HTTPStatus.BAD_REQUEST:
                raise
            raise EngineError(
                f"the engine refused to create a copy of {old.name}, which is unchanged: {error.message}",
                status=error.status,
                remedy=advise(
                    "fix that and try again, or reindex it into an index with a corrected definition; "
                    "`shardlift docs paths#old-indices` shows how, and when a write block is enough"
                ),
            ) from error
        created = await self._requests.fetch_index(new)
        if not is_replacement_for(created, old):
            raise _make_name_conflict_error(old.name, new)
        return created

    async def _roll_over(self, old: IndexBody) -> None:
        """Make clients write to a new index that the engine names. A name derived from ours would match no template."""
        name = find_rollover_alias(old)
        stream = old.data_stream
        if stream and await self._requests.retry(lambda: self._indices.fetch_write_index(stream)) == old.name:
            name = stream
        if name is not None:
            await self._requests.retry(lambda: self._changes.roll_over(name, old.name), resends=False)

    async def _copy_index(self, old: IndexBody, new: IndexBody) -> IndexBody:
        """Block writes, fill and verify the new index, and return it with its current marker."""
        requests = self._requests
        await self._override_template_settings(new)
        # Do this even after a crash, or if an operator set the block, because earlier writes may still be in flight.
        await requests.retry(lambda: self._changes.block_writes(old.name))
        if (marker := get_rebuild_marker(new)).max_seq_nos is None:
            new = await write_marker(requests, new, replace(marker, max_seq_nos=await self._fetch_max_seq_nos(old)))
        await self.copier.copy_documents(old.name, new.name)
        rolled_over_ms = await requests.retry(lambda: self._indices.fetch_rollover_time_ms(old.name))
        if settings := build_deferred_settings(old, blocked=marker.blocked, rolled_over_ms=rolled_over_ms):
            await requests.retry(lambda: self._changes.put_index_settings(new.name, settings))
        await self._require_readable(old)  # the account's roles may have changed during the copy
        copy = IndexCopy(requests, new)
        await requests.retry(lambda: require_deletable(requests, old, get_rebuild_marker(new).max_seq_nos, copy))
        await require_same_values(requests, old, new.name)
        return new

    async def _override_template_settings(self, new: IndexBody) -> None:
        """Override any index template settings that would alter documents copied into the new index.

        Raises RefusedError if a template disables or filters `_source`.
        """
        if not has_complete_source(new):
            raise RefusedError(
                f"an index template disables or filters _source in {new.name}, so the copy would lose fields",
                remedy=f"change the template's index patterns so that they do not match {new.name}, then try again",
            )
        if settings := find_template_settings(new):
            await self._requests.retry(lambda: self._changes.put_index_settings(new.name, settings))

    async def _delete_replaced_backing_index(self, old_name: str, new_name: str) -> None:
        """Delete a backing index that has left its data stream. Raises UnusableCopyError if it must stay."""
        old = await self._requests.find_index(old_name)
        new = None if old is None else await self._requests.find_index(new_name)
        if old is None or new is None or not (is_replacement_for(new, old) and has_replaced(new, old)):
            return
        requests = self._requests
        max_seq_nos = get_rebuild_marker(new).max_seq_nos

        async def check_and_delete() -> None:
            await require_deletable(requests, old, max_seq_nos, IndexCopy(requests, new))
            await self._changes.delete_index(old.name)

        with report_completed([f"{new.name} has replaced {old.name} in its data stream"]):
            await requests.retry(check_and_delete, resends=False)

    async def _delete_index(self, name: str) -> None:
        await self._requests.retry(lambda: self._changes.delete_index(name), resends=False)

    async def _undo_rebuild(self, undo: RebuildUndo, *, keep_pending_swap: bool = False) -> ShardliftError | None:
        """Undo the rebuild, and return an error instead of raising it. The next attempt continues from there."""
        try:
            await undo.run(keep_pending_swap=keep_pending_swap)
        except FencedError:
            return None  # another process continues
        except LeftoverCopyError as error:
            _log.warning("incomplete index remains", index=undo.new, error=error.message)
            return error
        except ShardliftError as error:
            remedy = advise("try again, or allow writes: {}", format_index_setting_request(undo.old, WRITE_BLOCK, None))
            if undo.may_be_swapping:
                remedy = advise("try again. Do not delete {}, and keep the write block", undo.new)
            elif isinstance(error, EngineError) and error.status == HTTPStatus.FORBIDDEN:
                remedy += ". On OpenSearch, a protected index accepts this request only with the admin certificate"
            _log.error("index may reject writes", index=undo.old, error=error.message, remedy=remedy)
            return ShardliftError(f"{undo.old} may still reject writes, because {error.message}", remedy=remedy)
        return None


def _make_name_conflict_error(old: str, new: str) -> RefusedError:
    return RefusedError(
        f"the rebuilt index for {old} needs the name {new}, which is already in use",
        remedy=advise("{} if it is no longer needed, then try again", request("DELETE {}", new)),
    )


def _require_exact_date_formats(old: IndexBody) -> None:
    """Raise RefusedError for a date pattern that the job's plan did not see, or that an earlier release accepted."""
    if is_from_version_6(old) and (finding := find_date_obstacle(old, None)) is not None:
        _raise_if_rebuild_blocked(old, CopyObstacle(DATE_REASON, finding.evidence, finding.remedy))


def _has_untranslated_dates(old: IndexBody, new: IndexBody) -> bool:
    """Return whether an earlier release created the copy, with Joda patterns that java.time may have misread."""
    if not is_from_version_6(old):
        return False
    expected = list_date_formats(build_replacement_index(old, new.name).mappings)
    return bool(find_inexact_date_formats(old.mappings)) or not set(expected) <= set(list_date_formats(new.mappings))


def _raise_if_rebuild_blocked(index: IndexBody, obstacle: CopyObstacle | None) -> None:
    if obstacle is not None:
        message = f"Shardlift cannot rebuild {index.name}: {obstacle.reason} ({obstacle.evidence})"
        raise RefusedError(message, remedy=obstacle.remedy)
