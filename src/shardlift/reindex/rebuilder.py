"""Rebuilds indices one at a time, so that a newer version can open them.

All state is in the cluster, so any process can continue after a crash:

1. Check that the account can read all of the old index, and can remove a write block.
2. Create the new index. Its mapping records which old index it replaces.
3. Block writes to the old index, and have the engine copy the documents.
4. Check the account again, and compare the shard statistics, which security filters do not affect.
5. Delete the old index and give its name to the new one, in a single request.

If the old index has no write block, the new one may lack recent documents, so Shardlift deletes it and starts over. The
same applies to a copy that an earlier release started, because it may hold filtered documents.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from http import HTTPStatus
from typing import TypeVar

import structlog

from shardlift.engine.protocol import Engine, IndicesApi
from shardlift.errors import EngineError, FencedError, RefusedError, ShardliftError, report_completed
from shardlift.messages.formatting import pluralize
from shardlift.messages.quoting import request
from shardlift.messages.remedy import advise
from shardlift.model import WRITE_BLOCK, Gates, IndexBody, ObservedNode, Rebuild
from shardlift.planning.estimates.recovery_rate import assess_load
from shardlift.planning.reindex.copy_evidence import (
    UNFILTERED_ACCOUNT,
    CopyObstacle,
    build_protected_index_obstacle,
    find_filter_obstacle,
)
from shardlift.planning.reindex.index_conversion import convert_definition
from shardlift.planning.reindex.obstacles import has_complete_source
from shardlift.planning.reindex.plan import (
    RATE_INITIAL,
    build_deferred_settings,
    build_replacement_aliases,
    build_replacement_index,
    compute_next_reindex_rate,
    find_rollover_alias,
    find_template_settings,
    get_rebuild_marker,
    is_replacement_for,
)
from shardlift.planning.rules.rule_input import format_index_setting_request
from shardlift.reindex.copy_checks import check_document_visibility
from shardlift.timing.clock import Clock

T = TypeVar("T")
ProgressCallback = Callable[[int, int], None]

_log = structlog.get_logger(__name__)

_POLL_INTERVAL_S = 2.0
_POLLS_PER_LOAD_CHECK = 5
_TRIES = 3
_RETRY_TIMEOUT_S = 120.0  # for a temporarily unreachable cluster
_REPLICA_TIMEOUT_S = 1800.0
_SNAPSHOT_TIMEOUT_S = 7200.0


class IndexRebuilder:
    """Rebuilds an index by reindexing it into a new one, which then takes its name.

    `check_lease` raises FencedError once this process has lost the cluster lease. `report` receives the copied and
    total document counts of the current index.
    """

    def __init__(self, engine: Engine, clock: Clock, check_lease: Callable[[], None], report: ProgressCallback) -> None:
        self._engine = engine
        self._clock = clock
        self._check_lease = check_lease
        self._report = report
        self._rate = RATE_INITIAL
        self._nodes: tuple[ObservedNode, ...] = ()

    @property
    def _write_api(self) -> IndicesApi:
        """The index API for requests that make changes. Each access checks the cluster lease."""
        self._check_lease()
        return self._engine.indices

    async def rebuild_index(self, rebuild: Rebuild) -> None:
        """Rebuild an index, or resume an interrupted rebuild. Does nothing if it is already done.

        After a failure or a cancellation, the old index is unchanged and the new one is deleted.
        """
        old = await self._retry_while_unreachable(lambda: self._engine.indices.fetch_index(rebuild.index))
        if old is None:
            return
        if rebuild.new is None:
            await self._write_api.delete(old.name)
            return
        new = await self._find_resumable_copy(old, rebuild.new)
        if new is not None and new.data_stream is not None and old.data_stream is None:
            if not get_rebuild_marker(new).get("unfiltered"):
                await self._verify_copy(old, new.name)
            await self._write_api.delete(old.name)  # the process was killed between the last two steps
            return
        blocked = (
            old.is_write_blocked if new is None else bool(get_rebuild_marker(new).get("blocked"))
        )  # a block that the user set
        try:
            await self._require_access(old)
            if new is not None and not get_rebuild_marker(new).get("unfiltered"):
                await self._discard_copy(old.name, new.name, blocked=blocked)
                old, new = await self._fetch_index(old.name), None
            if new is None:
                await self._create_new_index(old, rebuild.new)
            await self._copy_and_swap(old, rebuild.new, blocked=blocked)
        except FencedError:
            raise  # another process continues
        except (ShardliftError, asyncio.CancelledError) as error:
            undo_error = await asyncio.shield(self._undo_rebuild(old.name, rebuild.new, blocked=blocked))
            if undo_error is None or isinstance(error, asyncio.CancelledError):
                raise
            raise ShardliftError(f"{error.message}; {undo_error.message}", remedy=undo_error.remedy) from error

    async def cancel_rebuild(self, rebuild: Rebuild) -> None:
        """Restore an index to its original state if its rebuild was left unfinished. Raises if that fails."""
        new = None if rebuild.new is None else await self._engine.indices.fetch_index(rebuild.new)
        old = None if new is None else await self._engine.indices.fetch_index(rebuild.index)
        if old is None or new is None or not is_replacement_for(new, old):
            return
        if new.data_stream is not None and old.data_stream is None:  # clients already use the new index
            if get_rebuild_marker(new).get("unfiltered"):
                await self._write_api.delete(old.name)
        elif error := await self._undo_rebuild(
            old.name, new.name, blocked=bool(get_rebuild_marker(new).get("blocked"))
        ):
            raise error

    async def _find_resumable_copy(self, old: IndexBody, name: str) -> IndexBody | None:
        """Return the new index that an earlier process created, if it is still usable. Otherwise delete it."""
        new = await self._engine.indices.fetch_index(name)
        if new is None:
            return None
        if not is_replacement_for(new, old):
            raise RefusedError(
                f"the rebuilt index for {old.name} needs the name {name}, which is already in use",
                remedy=advise("{} if it is no longer needed, then try again", request("DELETE {}", name)),
            )
        if new.data_stream is None and not old.is_write_blocked:
            await self._delete_incomplete_index(name)
            return None
        return new

    async def _fetch_index(self, name: str) -> IndexBody:
        index = await self._retry_while_unreachable(lambda: self._engine.indices.fetch_index(name))
        if index is None:
            raise ShardliftError(f"another client deleted {name}", remedy="try again")
        return index

    async def _require_access(self, old: IndexBody) -> None:
        """Raise RefusedError unless the account can read all of the index, and remove a write block from it."""
        await self._require_readable(old)
        if old.is_write_blocked:
            return
        try:  # This changes nothing. The security plugin lets an account block a protected index, but not unblock it.
            await self._retry_while_unreachable(lambda: self._write_api.put_settings(old.name, {WRITE_BLOCK: None}))
        except EngineError as error:
            if error.status == HTTPStatus.FORBIDDEN:
                _raise_if_rebuild_blocked(old, build_protected_index_obstacle(error.message))
            raise

    async def _require_readable(self, old: IndexBody) -> None:
        _raise_if_rebuild_blocked(
            old, find_filter_obstacle(old, await self._retry_while_unreachable(self._engine.indices.fetch_read_filters))
        )
        _raise_if_rebuild_blocked(
            old, await self._retry_while_unreachable(lambda: check_document_visibility(self._engine.indices, old))
        )

    async def _verify_copy(self, old: IndexBody, new: str) -> None:
        """Raise ShardliftError if the new index has fewer documents than the old one.

        The counts come from shard statistics, which the account's read filters do not affect.
        """
        await self._require_readable(old)  # the account's roles may have changed during the copy
        indices = self._engine.indices
        stored = await self._retry_while_unreachable(lambda: indices.count_stored_documents(old.name, old.primaries))
        copied = await self._retry_while_unreachable(lambda: indices.count_stored_documents(new, old.primaries))
        if copied < stored:  # it has more if a nested field was mapped after documents with that field were indexed
            raise ShardliftError(
                f"the shards of {new} store {pluralize(copied, 'document')}, but those of {old.name} store {stored}, "
                f"so the account cannot read them all; {old.name} was not deleted",
                remedy=UNFILTERED_ACCOUNT,
            )

    async def _create_new_index(self, old: IndexBody, new: str) -> None:
        # Roll over first, so that clients write to an index that the engine names. A name derived from ours would match
        # no template.
        name = find_rollover_alias(old)
        if old.data_stream is not None and await self._engine.indices.fetch_write_index(old.data_stream) == old.name:
            name = old.data_stream
        if name is not None:
            await self._retry_while_unreachable(lambda: self._write_api.rollover(name, old.name))
        if not (nodes := await self._retry_while_unreachable(self._engine.fetch_nodes)):
            raise EngineError("no node reported its version", remedy="try again when the nodes respond")
        oldest = min(nodes, key=lambda node: node.release)
        definition = convert_definition(build_replacement_index(old, new), oldest.engine, oldest.version)
        try:
            await self._write_api.create(definition)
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

    async def _override_template_settings(self, new: str) -> None:
        """Override any index template settings that would alter documents copied into the new index.

        Raises RefusedError if a template disables or filters `_source`.
        """
        created = await self._fetch_index(new)
        if not has_complete_source(created):
            raise RefusedError(
                f"an index template disables or filters _source in {new}, so the copy would lose fields",
                remedy=f"change the template's index patterns so that they do not match {new}, then try again",
            )
        if settings := find_template_settings(created):
            await self._write_api.put_settings(new, settings)

    async def _copy_and_swap(self, old: IndexBody, new: str, *, blocked: bool) -> None:
        """Copy the documents and replace the old index. If `blocked`, the new index gets a write block too."""
        await self._override_template_settings(new)
        # Do this even after a crash, or if an operator set the block, because earlier writes may still be in flight.
        await self._retry_while_unreachable(lambda: self._write_api.block_writes(old.name))
        await self._copy_documents(old.name, new)
        await self._wait_for_replicas(old.name, new)
        rolled_over_ms = await self._retry_while_unreachable(
            lambda: self._engine.indices.fetch_rollover_time_ms(old.name)
        )
        settings = build_deferred_settings(old, blocked=blocked, rolled_over_ms=rolled_over_ms)
        if settings:
            await self._write_api.put_settings(new, settings)
        current = await self._retry_while_unreachable(lambda: self._engine.indices.fetch_index(old.name))
        if current is None or not current.is_write_blocked:
            raise ShardliftError(
                f"another client removed the write block on {old.name}, so the rebuilt index may be missing documents",
                remedy="try again, and do not modify the index until it has been rebuilt",
            )
        await self._verify_copy(current, new)
        await self._swap_indices(old, new)
        if old.data_stream is not None:
            with report_completed([f"{new} has replaced {old.name} in its data stream"]):
                await self._write_api.delete(old.name)
        _log.info("index rebuilt", index=old.name, new=new)

    async def _swap_indices(self, old: IndexBody, new: str) -> None:
        """Replace the old index with the new one, retrying while a running snapshot prevents it."""
        end_s = self._clock.elapsed_s() + _SNAPSHOT_TIMEOUT_S
        while True:  # bounded by the deadline
            overdue = self._clock.elapsed_s() >= end_s
            try:
                if old.data_stream is None:
                    # Others may have changed the aliases while the documents were copied.
                    current = await self._engine.indices.fetch_index(old.name)
                    await self._write_api.replace(old.name, new, build_replacement_aliases(current or old))
                else:
                    await self._write_api.replace_backing_index(old.data_stream, old.name, new)
            except EngineError as error:
                if await self._is_swap_complete(old, new):
                    return
                if "snapshot_in_progress" not in error.message or overdue:
                    raise
                await self._clock.sleep(_POLL_INTERVAL_S)
            else:
                return

    async def _is_swap_complete(self, old: IndexBody, new: str) -> bool:
        """Return whether the engine has swapped the indices, in case its response was lost."""
        old_index = await self._retry_while_unreachable(lambda: self._engine.indices.fetch_index(old.name))
        new_index = await self._retry_while_unreachable(lambda: self._engine.indices.fetch_index(new))
        return new_index is not None and (
            old_index is None or (old.data_stream is not None and old_index.data_stream is None)
        )

    async def _copy_documents(self, old: str, new: str) -> None:
        """Reindex until both indices have the same document count. Writes to the old index must be blocked."""
        total = await self._retry_while_unreachable(lambda: self._engine.indices.count(old))
        copied = 0
        failure = ""
        task = await self._retry_while_unreachable(lambda: self._engine.indices.find_reindex_task(new))
        for tries in range(_TRIES + 1):
            while task is not None:
                failure = await self._wait_for_reindex(task) or failure
                task = await self._retry_while_unreachable(lambda: self._engine.indices.find_reindex_task(new))
            copied = await self._retry_while_unreachable(lambda: self._engine.indices.count(new))
            self._report(copied, total)
            if copied == total:
                return
            if tries < _TRIES:
                task = await self._write_api.start_reindex(old, new, self._rate)
        raise ShardliftError(
            f"the rebuilt index for {old} has {pluralize(copied, 'document')} instead of {total}: "
            f"{failure or 'the engine gave no reason'}",
            remedy="fix the cause, then try again; the old index is unchanged",
        )

    async def _wait_for_reindex(self, task: str) -> str:
        """Wait for a reindex task, throttling it by cluster load. Returns its error, or an empty string."""
        polls = 0
        while True:  # every reindex task ends eventually
            status = await self._retry_while_unreachable(lambda: self._engine.indices.fetch_reindex_task(task))
            self._report(status.copied, status.total)
            if not status.running:
                return status.failure
            if polls % _POLLS_PER_LOAD_CHECK == 0:
                await self._adjust_throttle(task)
            polls += 1
            await self._clock.sleep(_POLL_INTERVAL_S)

    async def _adjust_throttle(self, task: str) -> None:
        nodes = await self._retry_while_unreachable(self._engine.fetch_nodes_with_load)
        status, self._nodes = assess_load(self._nodes, nodes, Gates()), nodes
        rate = compute_next_reindex_rate(self._rate, status.load)
        if rate != self._rate:
            _log.info("speed of reindexing", documents_per_s=rate, reason=status.reason)
            await self._write_api.rethrottle(task, rate)
            self._rate = rate

    async def _wait_for_replicas(self, old: str, new: str) -> None:
        """Wait until each shard of the new index has as many started copies as that of the old one."""
        end_s = self._clock.elapsed_s() + _REPLICA_TIMEOUT_S
        while True:  # bounded by the deadline
            overdue = self._clock.elapsed_s() >= end_s
            copies = Counter(
                copy.group for copy in await self._retry_while_unreachable(self._engine.fetch_shards) if copy.is_serving
            )
            if all(copies[new, shard] >= count for (index, shard), count in copies.items() if index == old):
                return
            if overdue:
                raise ShardliftError(
                    f"replicas of {new} did not start within {_REPLICA_TIMEOUT_S:.0f} s",
                    remedy="find the cause with GET _cluster/allocation/explain, fix it, then try again",
                )
            await self._clock.sleep(_POLL_INTERVAL_S)

    async def _undo_rebuild(self, old: str, new: str, *, blocked: bool) -> ShardliftError | None:
        """Unblock writes to the old index and delete the new one, unless they were already swapped.

        An error is returned instead of raised. The next attempt then continues from the state that was left.
        """
        try:
            await self._discard_copy(old, new, blocked=blocked)
        except FencedError:
            return None  # another process continues
        except ShardliftError as error:
            remedy = advise("try again, or allow writes: {}", format_index_setting_request(old, WRITE_BLOCK, None))
            if isinstance(error, EngineError) and error.status == HTTPStatus.FORBIDDEN:
                remedy += ". On OpenSearch, a protected index accepts this request only with the admin certificate"
            _log.error("index may reject writes", index=old, error=error.message, remedy=remedy)
            return ShardliftError(f"{old} may still reject writes, because {error.message}", remedy=remedy)
        return None

    async def _discard_copy(self, old: str, new: str, *, blocked: bool) -> None:
        body = await self._retry_while_unreachable(lambda: self._engine.indices.fetch_index(new))
        old_index = await self._retry_while_unreachable(lambda: self._engine.indices.fetch_index(old))
        if old_index is None or (body is not None and body.data_stream is not None):
            return
        if old_index.is_write_blocked and not blocked:
            await self._retry_while_unreachable(lambda: self._write_api.put_settings(old, {WRITE_BLOCK: None}))
        if body is not None:
            await self._delete_incomplete_index(new)

    async def _delete_incomplete_index(self, new: str) -> None:
        """Delete an incomplete new index, first canceling any reindex task that would recreate it."""
        while task := await self._retry_while_unreachable(
            lambda: self._engine.indices.find_reindex_task(new)
        ):  # every reindex task ends eventually
            await self._write_api.cancel_reindex(task)
            await self._clock.sleep(_POLL_INTERVAL_S)
        await self._retry_while_unreachable(lambda: self._write_api.delete(new))

    async def _retry_while_unreachable(self, call: Callable[[], Awaitable[T]]) -> T:
        """Retry a request for up to two minutes while the cluster is unavailable. Other errors are raised."""
        end_s = self._clock.elapsed_s() + _RETRY_TIMEOUT_S
        while True:  # bounded by the deadline
            overdue = self._clock.elapsed_s() >= end_s
            try:
                return await call()
            except EngineError as error:
                if not error.is_retryable or overdue:
                    raise
            await self._clock.sleep(_POLL_INTERVAL_S)


def _raise_if_rebuild_blocked(index: IndexBody, obstacle: CopyObstacle | None) -> None:
    if obstacle is not None:
        message = f"Shardlift cannot rebuild {index.name}: {obstacle.reason} ({obstacle.evidence})"
        raise RefusedError(message, remedy=obstacle.remedy)
