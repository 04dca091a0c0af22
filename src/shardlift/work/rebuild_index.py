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

from shardlift.engine.protocol import Engine, Indices
from shardlift.errors import EngineError, FencedError, RefusedError, ShardliftError
from shardlift.model import WRITE_BLOCK, Gates, IndexBody, NodeSeen, Rebuild
from shardlift.planning.estimates.recovery_rate import judge_load
from shardlift.planning.paths.copy_evidence import (
    UNFILTERED_ACCOUNT,
    CopyObstacle,
    build_protection_obstacle,
    find_filter_obstacle,
)
from shardlift.planning.paths.reindexing import (
    RATE_FIRST,
    find_template_settings,
    late_settings,
    mark_of,
    new_aliases,
    new_body,
    next_rate,
    replaces,
    rollover_alias,
    stores_complete_source,
)
from shardlift.planning.rules.rule_input import put_index
from shardlift.system.clock import Clock
from shardlift.text.printed import request
from shardlift.text.remedy import advise
from shardlift.work.copy_checks import check_visibility

T = TypeVar("T")
Report = Callable[[int, int], None]

_log = structlog.get_logger(__name__)

_LOOK_S = 2.0
_LOAD_LOOKS = 5
_TRIES = 3
_PATIENCE_S = 120.0  # for a temporarily unreachable cluster
_REPLICAS_S = 1800.0
_SNAPSHOT_S = 7200.0


class Reindexing:
    """Rebuilds an index by reindexing it into a new one, which then takes its name.

    `check` raises FencedError once this process has lost the cluster lease. `report` receives the copied and total
    document counts of the current index.
    """

    def __init__(self, engine: Engine, clock: Clock, check: Callable[[], None], report: Report) -> None:
        self._engine = engine
        self._clock = clock
        self._check = check
        self._report = report
        self._rate = RATE_FIRST
        self._nodes: tuple[NodeSeen, ...] = ()

    @property
    def _act(self) -> Indices:
        """The index API for requests that make changes. Each access checks the cluster lease."""
        self._check()
        return self._engine.indices

    async def rebuild(self, wanted: Rebuild) -> None:
        """Rebuild an index, or resume an interrupted rebuild. Does nothing if it is already done.

        After a failure or a cancellation, the old index is unchanged and the new one is deleted.
        """
        old = await self._patiently(lambda: self._engine.indices.read(wanted.index))
        if old is None:
            return
        if wanted.new is None:
            await self._act.delete(old.name)
            return
        new = await self._begun(old, wanted.new)
        if new is not None and new.data_stream is not None and old.data_stream is None:
            if not mark_of(new).get("unfiltered"):
                await self._verify_copy(old, new.name)
            await self._act.delete(old.name)  # the process was killed between the last two steps
            return
        blocked = old.blocked if new is None else bool(mark_of(new).get("blocked"))  # a block that the user set
        try:
            await self._require_access(old)
            if new is not None and not mark_of(new).get("unfiltered"):
                await self._discard_copy(old.name, new.name, blocked=blocked)
                old, new = await self._read(old.name), None
            if new is None:
                await self._create(old, wanted.new)
            await self._exchange(old, wanted.new, blocked=blocked)
        except FencedError:
            raise  # another process continues
        except (ShardliftError, asyncio.CancelledError) as error:
            left = await asyncio.shield(self._undo(old.name, wanted.new, blocked=blocked))
            if left is None or isinstance(error, asyncio.CancelledError):
                raise
            raise ShardliftError(f"{error.message}; {left.message}", remedy=left.remedy) from error

    async def give_up(self, wanted: Rebuild) -> None:
        """Restore an index to its original state if its rebuild was left unfinished. Raises if that fails."""
        new = None if wanted.new is None else await self._engine.indices.read(wanted.new)
        old = None if new is None else await self._engine.indices.read(wanted.index)
        if old is None or new is None or not replaces(new, old):
            return
        if new.data_stream is not None and old.data_stream is None:  # clients already use the new index
            if mark_of(new).get("unfiltered"):
                await self._act.delete(old.name)
        elif error := await self._undo(old.name, new.name, blocked=bool(mark_of(new).get("blocked"))):
            raise error

    async def _begun(self, old: IndexBody, name: str) -> IndexBody | None:
        """Return the new index that an earlier process created, if it is still usable. Otherwise delete it."""
        new = await self._engine.indices.read(name)
        if new is None:
            return None
        if not replaces(new, old):
            raise RefusedError(
                f"the rebuilt index for {old.name} needs the name {name}, which is already in use",
                remedy=advise("{} if it is no longer needed, then try again", request("DELETE {}", name)),
            )
        if new.data_stream is None and not old.blocked:
            await self._remove(name)
            return None
        return new

    async def _read(self, name: str) -> IndexBody:
        found = await self._patiently(lambda: self._engine.indices.read(name))
        if found is None:
            raise ShardliftError(f"another client deleted {name}", remedy="try again")
        return found

    async def _require_access(self, old: IndexBody) -> None:
        """Raise RefusedError unless the account can read all of the index, and remove a write block from it."""
        await self._require_readable(old)
        if old.blocked:
            return
        try:  # This changes nothing. The security plugin lets an account block a protected index, but not unblock it.
            await self._patiently(lambda: self._act.put_settings(old.name, {WRITE_BLOCK: None}))
        except EngineError as error:
            if error.status == HTTPStatus.FORBIDDEN:
                _refuse(old, build_protection_obstacle(error.message))
            raise

    async def _require_readable(self, old: IndexBody) -> None:
        _refuse(old, find_filter_obstacle(old, await self._patiently(self._engine.indices.read_filters)))
        _refuse(old, await self._patiently(lambda: check_visibility(self._engine.indices, old)))

    async def _verify_copy(self, old: IndexBody, new: str) -> None:
        """Raise unless the copy is complete, using shard statistics that the account's filters cannot affect."""
        await self._require_readable(old)  # the account's roles may have changed during the copy
        indices = self._engine.indices
        stored = await self._patiently(lambda: indices.count_stored(old.name, old.primaries))
        copied = await self._patiently(lambda: indices.count_stored(new, old.primaries))
        if copied < stored:  # it has more if a nested field was mapped after documents with that field were indexed
            raise ShardliftError(
                f"the shards of {new} store {copied} documents, but those of {old.name} store {stored}, so the account "
                f"cannot read them all; {old.name} was not deleted",
                remedy=UNFILTERED_ACCOUNT,
            )

    async def _create(self, old: IndexBody, new: str) -> None:
        # Roll over first, so that clients write to an index that the engine names. A name derived from ours would match
        # no template.
        name = rollover_alias(old)
        if old.data_stream is not None and await self._engine.indices.write_index(old.data_stream) == old.name:
            name = old.data_stream
        if name is not None:
            await self._patiently(lambda: self._act.rollover(name, old.name))
        await self._act.create(new_body(old, new))

    async def _neutralize_templates(self, new: str) -> None:
        """Keep an index template that matches the new index from changing the documents that are copied into it."""
        created = await self._read(new)
        if not stores_complete_source(created):
            raise RefusedError(
                f"an index template disables or filters _source in {new}, so the copy would lose fields",
                remedy=f"change the template's index patterns so that they do not match {new}, then try again",
            )
        if settings := find_template_settings(created):
            await self._act.put_settings(new, settings)

    async def _exchange(self, old: IndexBody, new: str, *, blocked: bool) -> None:
        """Copy the documents and replace the old index. If `blocked`, the new index gets a write block too."""
        await self._neutralize_templates(new)
        # Do this even after a crash, or if an operator set the block, because earlier writes may still be in flight.
        await self._patiently(lambda: self._act.block_writes(old.name))
        await self._fill(old.name, new)
        await self._replicated(old.name, new)
        rolled_over_ms = await self._patiently(lambda: self._engine.indices.rolled_over_ms(old.name))
        settings = late_settings(old, blocked=blocked, rolled_over_ms=rolled_over_ms)
        if settings:
            await self._act.put_settings(new, settings)
        now = await self._patiently(lambda: self._engine.indices.read(old.name))
        if now is None or not now.blocked:
            raise ShardliftError(
                f"another client removed the write block on {old.name}, so the rebuilt index may be missing documents",
                remedy="try again, and do not modify the index until it has been rebuilt",
            )
        await self._verify_copy(now, new)
        await self._take_over(old, new)
        if old.data_stream is not None:
            await self._act.delete(old.name)
        _log.info("index rebuilt", index=old.name, new=new)

    async def _take_over(self, old: IndexBody, new: str) -> None:
        """Replace the old index with the new one, retrying while a running snapshot prevents it."""
        end_s = self._clock.elapsed_s() + _SNAPSHOT_S
        while True:  # bounded by the deadline
            overdue = self._clock.elapsed_s() >= end_s
            try:
                if old.data_stream is None:
                    # Others may have changed the aliases while the documents were copied.
                    now = await self._engine.indices.read(old.name)
                    await self._act.replace(old.name, new, new_aliases(now or old))
                else:
                    await self._act.replace_in_stream(old.data_stream, old.name, new)
            except EngineError as error:
                if await self._replaced(old, new):
                    return
                if "snapshot_in_progress" not in error.message or overdue:
                    raise
                await self._clock.sleep(_LOOK_S)
            else:
                return

    async def _replaced(self, old: IndexBody, new: str) -> bool:
        """Return whether the engine has swapped the indices, in case its response was lost."""
        left = await self._patiently(lambda: self._engine.indices.read(old.name))
        found = await self._patiently(lambda: self._engine.indices.read(new))
        return found is not None and (left is None or (old.data_stream is not None and left.data_stream is None))

    async def _fill(self, old: str, new: str) -> None:
        """Reindex until both indices have the same document count. Writes to the old index must be blocked."""
        total = await self._patiently(lambda: self._engine.indices.count(old))
        copied, failure = 0, ""
        task = await self._patiently(lambda: self._engine.indices.find_reindex(new))
        for tries in range(_TRIES + 1):
            while task is not None:
                failure = await self._follow(task) or failure
                task = await self._patiently(lambda: self._engine.indices.find_reindex(new))
            copied = await self._patiently(lambda: self._engine.indices.count(new))
            self._report(copied, total)
            if copied == total:
                return
            if tries < _TRIES:
                task = await self._act.begin_reindex(old, new, self._rate)
        raise ShardliftError(
            f"the rebuilt index for {old} has {copied} documents instead of {total}: "
            f"{failure or 'the engine gave no reason'}",
            remedy="fix the cause, then try again; the old index is unchanged",
        )

    async def _follow(self, task: str) -> str:
        """Wait for a reindex task, throttling it by cluster load. Returns its error, or an empty string."""
        looks = 0
        while True:  # every reindex task ends eventually
            seen = await self._patiently(lambda: self._engine.indices.reindex_task(task))
            self._report(seen.copied, seen.total)
            if not seen.running:
                return seen.failure
            if looks % _LOAD_LOOKS == 0:
                await self._adapt(task)
            looks += 1
            await self._clock.sleep(_LOOK_S)

    async def _adapt(self, task: str) -> None:
        nodes = await self._patiently(self._engine.nodes_with_load)
        seen, self._nodes = judge_load(self._nodes, nodes, Gates()), nodes
        rate = next_rate(self._rate, seen.load)
        if rate != self._rate:
            _log.info("speed of reindexing", documents_per_s=rate, reason=seen.why)
            await self._act.rethrottle(task, rate)
            self._rate = rate

    async def _replicated(self, old: str, new: str) -> None:
        """Wait until each shard of the new index has as many started copies as that of the old one."""
        end_s = self._clock.elapsed_s() + _REPLICAS_S
        while True:  # bounded by the deadline
            overdue = self._clock.elapsed_s() >= end_s
            copies = Counter(copy.group for copy in await self._patiently(self._engine.shards) if copy.serving)
            if all(copies[new, shard] >= count for (index, shard), count in copies.items() if index == old):
                return
            if overdue:
                raise ShardliftError(
                    f"replicas of {new} did not start within {_REPLICAS_S:.0f} s",
                    remedy="find the cause with GET _cluster/allocation/explain, fix it, then try again",
                )
            await self._clock.sleep(_LOOK_S)

    async def _undo(self, old: str, new: str, *, blocked: bool) -> ShardliftError | None:
        """Unblock writes to the old index and delete the new one, unless they were already swapped.

        Returns the error if that fails, in which case the next attempt continues.
        """
        try:
            await self._discard_copy(old, new, blocked=blocked)
        except FencedError:
            return None  # another process continues
        except ShardliftError as error:
            remedy = advise("try again, or allow writes: {}", put_index(old, WRITE_BLOCK, None))
            if isinstance(error, EngineError) and error.status == HTTPStatus.FORBIDDEN:
                remedy += ". On OpenSearch, a protected index accepts this request only with the admin certificate"
            _log.error("index may reject writes", index=old, error=error.message, remedy=remedy)
            return ShardliftError(f"{old} may still reject writes, because {error.message}", remedy=remedy)
        return None

    async def _discard_copy(self, old: str, new: str, *, blocked: bool) -> None:
        body = await self._patiently(lambda: self._engine.indices.read(new))
        left = await self._patiently(lambda: self._engine.indices.read(old))
        if left is None or (body is not None and body.data_stream is not None):
            return
        if left.blocked and not blocked:
            await self._patiently(lambda: self._act.put_settings(old, {WRITE_BLOCK: None}))
        if body is not None:
            await self._remove(new)

    async def _remove(self, new: str) -> None:
        """Delete an incomplete new index, first canceling any reindex task that would recreate it."""
        while task := await self._patiently(
            lambda: self._engine.indices.find_reindex(new)
        ):  # every reindex task ends eventually
            await self._act.cancel_reindex(task)
            await self._clock.sleep(_LOOK_S)
        await self._patiently(lambda: self._act.delete(new))

    async def _patiently(self, ask: Callable[[], Awaitable[T]]) -> T:
        """Retry a request for up to two minutes while the cluster is unavailable. Other errors are raised."""
        end_s = self._clock.elapsed_s() + _PATIENCE_S
        while True:  # bounded by the deadline
            overdue = self._clock.elapsed_s() >= end_s
            try:
                return await ask()
            except EngineError as error:
                if not error.may_pass or overdue:
                    raise
            await self._clock.sleep(_LOOK_S)


def _refuse(index: IndexBody, obstacle: CopyObstacle | None) -> None:
    if obstacle is not None:
        message = f"Shardlift cannot rebuild {index.name}: {obstacle.reason} ({obstacle.evidence})"
        raise RefusedError(message, remedy=obstacle.remedy)
