"""The rebuild of a system index under its own name, without copying its documents inside the cluster.

1. Record the rebuild, test the index definition on an empty index, and block writes.
2. Save and verify the documents in Shardlift's database. Check the requirements for deleting the index.
3. Delete the index and create it again. The new index rejects documents from other clients.
4. Write the documents back and verify them. Reload the security configuration.
5. Allow writes, wait for a replica, and delete the saved documents.

Each attempt uses the stored state and the index UUID to determine which step to resume from. An abort during steps 1
and 2 undoes them. Once the index has been deleted, an abort completes the rebuild instead.

The new index has the old one's name, so a late delete request could delete it too. Each such request therefore also
deletes an empty token index, and fails without it. An attempt deletes any remaining token before it reads the index.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from enum import StrEnum
from http import HTTPStatus

import structlog

from shardlift.engine.failures import INDEX_EXISTS, SNAPSHOT_IN_PROGRESS
from shardlift.engine.outcomes import ChangeRefusedError, UnknownOutcomeError
from shardlift.engine.protocol import Engine, IndicesApi, SystemIndicesApi
from shardlift.engine.state_recovery import GATEWAY_REMEDY, NOT_RECOVERED
from shardlift.errors import EngineError, FencedError, RefusedError, ShardliftError
from shardlift.execution.changes import ChangeSender
from shardlift.messages.formatting import format_names
from shardlift.model import WRITE_BLOCK, IndexBody, Rebuild
from shardlift.model.changes import ClusterChange, IndexResult, format_index_subject
from shardlift.model.reindexing import RebuildResult
from shardlift.model.system_indices import SavedIndex
from shardlift.planning.reindex.marker import is_replacement_for
from shardlift.planning.reindex.obstacles import has_complete_source
from shardlift.planning.reindex.templates import MatchingTemplate
from shardlift.reindex.copier import ProgressCallback
from shardlift.reindex.precondition import require_deletable
from shardlift.reindex.requests import RebuildRequests
from shardlift.reindex.system_indices.definitions import (
    build_final_settings,
    build_ingest_blocked_index,
    build_token_index,
    build_validation_index,
    demote_write_aliases,
    has_same_creation_version,
    is_guarded,
)
from shardlift.reindex.system_indices.documents import DocumentTransfer, SavedCopy
from shardlift.reindex.system_indices.requirements import build_certificate_obstacle, is_security_index
from shardlift.reindex.template_shield import add_shield, remove_shield, require_requested_definition
from shardlift.store.database import StoreError
from shardlift.store.saved_indices import SavedIndexJournal

_log = structlog.get_logger(__name__)

_POLL_INTERVAL_S = 2.0
_CREATE_INTERVAL_S = 0.005
_RETRY_TIMEOUT_S = 300.0  # long enough for a node to restart
_SNAPSHOT_POLL_INTERVAL_S = 30.0
_SNAPSHOT_TIMEOUT_S = 7200.0
_TRIES = 10
_NAME_CONFLICTS = frozenset({INDEX_EXISTS, "invalid_alias_name_exception", "invalid_index_name_exception"})


class RebuildStep(StrEnum):
    """A completed step, as shown in the log."""

    BLOCKED = "blocked"
    SAVED = "saved"
    CREATED = "created"
    WRITTEN = "written"
    VERIFIED = "verified"
    OPENED = "opened"


class SystemIndexRebuilder:
    """A rebuilder for system indices.

    `require_ready` is a callback that raises an error if the given index must not be deleted yet.
    """

    def __init__(
        self,
        engine: Engine,
        journal: SavedIndexJournal,
        require_ready: Callable[[IndexBody], Awaitable[None]],
        report: ProgressCallback,
    ) -> None:
        assert engine.system_indices is not None, "only such an engine has system indices in its plan"
        self._engine = engine
        self._system_api = engine.system_indices
        self._journal = journal
        self._clock = engine.clock
        self._changes = ChangeSender.from_journal(journal, engine)
        self._requests = RebuildRequests(self._changes)
        self._require_ready = require_ready
        self._documents = DocumentTransfer(engine.indices, engine.system_indices, journal, report)

    @property
    def _indices(self) -> IndicesApi:
        """The index API. Each access checks the cluster lease."""
        self._journal.lease.check()
        return self._engine.indices

    @property
    def _api(self) -> SystemIndicesApi:
        """The system index API. Each access checks the cluster lease."""
        self._journal.lease.check()
        return self._system_api

    async def rebuild_index(self, rebuild: Rebuild) -> RebuildResult:
        """Rebuild an index, or resume its rebuild. Changes nothing if it is already done."""
        try:
            await self._retry_while_unavailable(lambda: self._advance(rebuild))
        except FencedError, StoreError:
            raise
        except (ShardliftError, asyncio.CancelledError) as error:
            try:
                await asyncio.shield(self._complete_or_undo_rebuild(rebuild.index))
            except ShardliftError as failure:  # the job's cleanup tries again
                _log.warning("system index needs attention", index=rebuild.index, error=failure.message)
            if isinstance(error, asyncio.CancelledError) or await self._journal.load_state(rebuild.index) is None:
                raise
            raise ShardliftError(
                f"the rebuild of {rebuild.index} is unfinished, but its documents are safe: {error.message}",
                remedy=(error.remedy or "fix the cause") + "; then repeat the rebuild with --system-indices",
            ) from error
        return RebuildResult(rebuild.index, rebuild.new)

    async def cancel_rebuild(self, rebuild: Rebuild) -> None:
        """Make the index complete and writable if its rebuild is unfinished. Raises if that fails."""
        await self._retry_while_unavailable(lambda: self._complete_or_undo_rebuild(rebuild.index))

    async def _advance(self, rebuild: Rebuild) -> None:
        await self._require_unrestricted_access(rebuild.index)
        saved = await self._load_settled_state(rebuild.index)
        current = await self._find_index(rebuild.index)
        if saved is None and current is not None and current.uuid == rebuild.uuid:
            saved = SavedIndex(current, blocked=current.is_write_blocked, token="")
            await self._journal.save_state(saved)
        if saved is None:
            return
        if current is not None and current.uuid == saved.definition.uuid:
            await self._test_index_definition(current)
            max_seq_nos = await self._block_writes(current)
            _log_step(saved, RebuildStep.BLOCKED)
            saved = await self._save_original_documents(saved, current)
            saved = await self._replace_index(saved.definition, max_seq_nos, saved)
        if saved.documents is None:  # another client has deleted the index
            await self._complete_or_undo_rebuild(rebuild.index)
        else:
            await self._complete_rebuild(saved)

    async def _complete_or_undo_rebuild(self, name: str) -> None:
        """Undo the rebuild if the original index still exists. Otherwise complete it."""
        if await self._journal.load_state(name) is None:
            return
        await self._require_unrestricted_access(name)
        saved = await self._load_settled_state(name)
        assert saved is not None, "only the holder of the cluster lease discards it"
        await self._delete_trial_index(saved.definition)
        has_original = await self._has_original_index(saved)
        if has_original and not saved.blocked:
            await self._changes.put_index_settings(name, {WRITE_BLOCK: None})
        if saved.documents is None or has_original:
            await self._journal.discard(name)
        else:
            await self._complete_rebuild(saved)

    async def _load_settled_state(self, name: str) -> SavedIndex | None:
        """Load the state of a rebuild, and make sure that no earlier request can still change or delete the index."""
        await self._changes.settle(format_index_subject(name))
        if (saved := await self._journal.load_state(name)) is None:
            return None
        if saved.token is None:
            if saved.documents is not None and await self._has_original_index(saved):
                await self._clock.sleep(self._engine.pending_timeout_s)
            saved = replace(saved, token="")
            await self._journal.save_state(saved)
        if saved.token:
            await self._changes.delete_index(saved.token)
        return saved

    async def _issue_token(self, saved: SavedIndex) -> tuple[SavedIndex, str]:
        """Create the token for one delete request. Returns the updated state and the token's name."""
        token = build_token_index()
        saved = replace(saved, token=token.name)
        await self._journal.save_state(saved)
        await self._create_helper_index(token)
        return saved, token.name

    async def _create_helper_index(self, index: IndexBody) -> None:
        change = ClusterChange.of_index(index.name, f"create {index.name}", IndexResult(index.name))
        await self._changes.send(change, lambda: self._system_api.create_with_aliases(index))

    async def _block_writes(self, index: IndexBody) -> list[int]:
        """Block writes, and return the sequence numbers that the index must still have when it is deleted."""
        await self._changes.block_writes(index.name)
        return await self._indices.fetch_max_seq_nos(index.name, index.primaries)

    async def _require_unrestricted_access(self, name: str) -> None:
        if not await self._api.is_unrestricted():
            obstacle = build_certificate_obstacle()
            raise RefusedError(f"Shardlift cannot rebuild {name}: {obstacle.reason}", remedy=obstacle.remedy)

    async def _find_index(self, name: str) -> IndexBody | None:
        """Return the index, or None if it does not exist.

        Raises EngineError if the cluster state has not been recovered yet, because existing indices then appear to be
        missing.
        """
        if (index := await self._indices.fetch_index(name)) is not None:
            return index
        if not (await self._engine.fetch_health()).is_state_recovered:
            raise EngineError(NOT_RECOVERED, remedy=GATEWAY_REMEDY)
        return await self._indices.fetch_index(name)

    async def _has_original_index(self, saved: SavedIndex) -> bool:
        current = await self._find_index(saved.name)
        return current is not None and current.uuid == saved.definition.uuid

    async def _save_original_documents(self, saved: SavedIndex, old: IndexBody) -> SavedIndex:
        """Save the documents of the write-blocked original index.

        Documents saved by an earlier attempt are not reused, because the write block may have been removed in the
        meantime.
        """
        documents = await self._documents.save(await self._fetch_write_blocked_index(old), saved)
        await self._require_ready(old)
        replicated = await self._count_started_copies(old) > 1
        saved = replace(
            saved, definition=await self._fetch_write_blocked_index(old), documents=documents, replicated=replicated
        )
        await self._journal.save_state(saved)
        _log_step(saved, RebuildStep.SAVED)
        return saved

    async def _test_index_definition(self, old: IndexBody) -> None:
        trial = build_validation_index(old)
        await self._delete_trial_index(old)
        templates = await self._shield_from_templates(old)
        await self._create_helper_index(trial)
        await require_requested_definition(self._requests, old.name, trial, templates)
        copies = await self._count_started_copies(trial)
        await self._delete_trial_index(old)
        if not copies:
            raise RefusedError(
                f"the cluster did not allocate an empty index with the settings of {old.name}",
                remedy="check the disk watermarks and the allocation filters, then try again",
            )

    async def _shield_from_templates(self, index: IndexBody) -> list[MatchingTemplate]:
        names = (index.name, build_validation_index(index).name)
        return await add_shield(self._requests, names, await self._engine.objects.read_metadata())

    async def _delete_trial_index(self, old: IndexBody) -> None:
        name = build_validation_index(old).name
        await self._changes.settle(format_index_subject(name))
        trial = await self._find_index(name)
        if trial is not None and is_replacement_for(trial, old):
            await self._changes.delete_index(name)

    async def _fetch_write_blocked_index(self, index: IndexBody) -> IndexBody:
        current = await self._find_index(index.name)
        if current is None or current.uuid != index.uuid or not current.is_write_blocked:
            raise ShardliftError(
                f"another client replaced {index.name} or removed its write block",
                remedy="do not modify the index until it has been rebuilt",
            )
        return current

    async def _replace_index(self, obsolete: IndexBody, max_seq_nos: list[int], saved: SavedIndex) -> SavedIndex:
        """Delete a write-blocked index, and try to recreate it before a plugin does.

        Create requests are sent while the deletion is still in progress. The master processes requests in order, so one
        that is queued behind the deletion runs before any that a plugin sends in reaction to the deletion. A create
        request that arrives before the deletion fails without effect.
        """
        saved, token = await self._issue_token(saved)
        sets = (saved.documents, *saved.interim)  # a security index that the plugin has recreated is not saved
        copies = (
            SavedCopy(self._documents, saved.name, entry) for entry in sets if entry and entry.uuid == obsolete.uuid
        )
        await require_deletable(self._requests, obsolete, max_seq_nos, next(copies, None))
        new = build_ingest_blocked_index(saved.definition)
        deletion = asyncio.create_task(self._api.delete_with_token(obsolete.name, token))
        try:
            with suppress(UnknownOutcomeError):  # a late create request does the same, or fails
                while not (await asyncio.wait({deletion}, timeout=_CREATE_INTERVAL_S))[0]:
                    with suppress(ChangeRefusedError):  # `_create_index` reports a persistent error
                        await self._api.create_with_aliases(new)
                        break
            await deletion
        finally:
            deletion.cancel()
            await asyncio.gather(deletion, return_exceptions=True)
        return saved

    async def _complete_rebuild(self, saved: SavedIndex) -> None:
        """Create and fill the new index, replacing any index that a plugin has created under its name or aliases."""
        for _ in range(_TRIES):
            current = await self._find_index(saved.name)
            if current is not None and (is_guarded(current) or is_replacement_for(current, saved.definition)):
                return await self._finish_index(saved, current)
            if current is not None and current.uuid == saved.definition.uuid:
                raise EngineError(f"the cluster has not deleted {saved.name}")
            if current is not None and (saved.verified or has_same_creation_version(current, saved.definition)):
                # The finished index has no marker. Or a plugin has replaced it, or an operator has restored a snapshot.
                await remove_shield(self._requests)
                return await self._journal.discard(saved.name)
            if saved.verified:
                saved = replace(saved, verified=False)
                await self._journal.save_state(saved)
            if interim := current or await self._find_index_named_like_alias(saved):
                _log.warning("another client created an index during its rebuild", index=interim.name)
                await self._shield_from_templates(saved.definition)
                max_seq_nos = await self._block_writes(interim)
                interim = await self._fetch_write_blocked_index(interim)
                saved = await self._replace_index(interim, max_seq_nos, await self._save_interim_index(saved, interim))
            else:
                await self._shield_from_templates(saved.definition)
                await self._create_index(build_ingest_blocked_index(saved.definition))
        raise ShardliftError(
            f"another client keeps creating {saved.name}, or an alias with that name",
            remedy="stop the plugin or application that writes to it",
        )

    async def _find_index_named_like_alias(self, saved: SavedIndex) -> IndexBody | None:
        """Return an index that the engine has created automatically for a write to a missing alias."""
        for alias in saved.definition.aliases:
            if (index := await self._find_index(alias)) is not None:
                return index
        return None

    async def _save_interim_index(self, saved: SavedIndex, index: IndexBody) -> SavedIndex:
        if is_security_index(saved.definition):  # never keep a default configuration
            return saved
        _require_complete_source(index)
        documents = await self._documents.save(index, saved)
        saved = replace(saved, interim=(documents, *(entry for entry in saved.interim if entry.uuid != index.uuid)))
        await self._journal.save_state(saved)
        return saved

    async def _create_index(self, new: IndexBody) -> None:
        """Create the index, ignoring the error if another client has just taken its name or an alias name."""
        try:
            await self._api.create_with_aliases(new)
        except ChangeRefusedError as error:
            if (demoted := demote_write_aliases(new, error.message)) != new:
                await self._create_index(demoted)
            elif error.types.isdisjoint(_NAME_CONFLICTS):
                raise

    async def _finish_index(self, saved: SavedIndex, new: IndexBody) -> None:
        if not saved.verified:
            _log_step(saved, RebuildStep.CREATED)
            saved = await self._restore_and_verify_documents(saved, new)
            _log_step(saved, RebuildStep.VERIFIED)
        if is_security_index(saved.definition):
            await self._api.reload_security([node.name for node in await self._engine.fetch_all_nodes()])
        if is_guarded(new):
            await self._changes.put_index_settings(new.name, build_final_settings(saved))
            _log_step(saved, RebuildStep.OPENED)
        if await self._count_started_copies(new) < (2 if saved.replicated else 1):
            raise EngineError(
                f"shard copies of {new.name} have not started",
                remedy="find the cause with GET _cluster/allocation/explain, and fix it",
            )
        await remove_shield(self._requests)
        await self._requests.remove_marker(new.name)
        await self._journal.discard(saved.name)
        _log.info("index rebuilt", index=new.name, new=new.name)
        if saved.conflicts:
            raise ShardliftError(
                f"{new.name} was rebuilt with all its documents, but conflicting writes that a plugin made while it "
                f"was missing were discarded: {format_names(saved.conflicts)}",
                remedy="check these documents, and restart the plugin's nodes if it caches them",
            )

    async def _restore_and_verify_documents(self, saved: SavedIndex, new: IndexBody) -> SavedIndex:
        """Write all saved documents to the new index, and verify them.

        If a document that a plugin wrote during the rebuild conflicts with an original, the original is kept, because
        the plugin could not see it at the time.
        """
        if is_guarded(new) and not has_complete_source(new):
            saved, token = await self._issue_token(saved)
            await self._api.delete_with_token(new.name, token)  # it is still empty
        _require_complete_source(new)
        assert saved.documents is not None, "the index is deleted only after its documents are saved"
        rejected = await self._documents.restore_saved_documents(new.name, saved.documents, keeps_versions=True)
        conflicts = list[str]()
        for documents in saved.interim:
            await self._documents.restore_saved_documents(new.name, documents)
            conflicts += await self._documents.list_differences(new.name, documents, saved.documents)
        await self._indices.flush(new.name)  # its translog may be asynchronous
        await self._indices.count(new.name)  # refreshes the index
        _log_step(saved, RebuildStep.WRITTEN)
        if different := await self._documents.list_differences(new.name, saved.documents, saved.documents):
            names = format_names([f"{doc_id} ({rejected.get(doc_id, 'missing or changed')})" for doc_id in different])
            raise ShardliftError(
                f"the new {new.name} lacks documents: {names}",
                remedy="fix the cause, or replace the index with the one in its snapshot",
            )
        current = await self._find_index(new.name)
        if current is None or current.uuid != new.uuid:
            raise EngineError(f"another client deleted {new.name}")
        saved = replace(saved, verified=True, conflicts=tuple(dict.fromkeys(conflicts)))
        await self._journal.save_state(saved)
        return saved

    async def _count_started_copies(self, index: IndexBody) -> int:
        """Return the minimum number of started copies across the index's shards."""
        copies = Counter(copy.group for copy in await self._engine.fetch_shards() if copy.is_serving)
        return min(copies[index.name, shard] for shard in range(index.primaries))

    async def _retry_while_unavailable(self, attempt: Callable[[], Awaitable[None]]) -> None:
        """Repeat an attempt while nodes or shards are unavailable, or while a snapshot prevents the deletion."""
        first_failure_s = None
        while True:  # bounded by the timeouts
            try:
                return await attempt()
            except EngineError as error:
                if SNAPSHOT_IN_PROGRESS in error.types:
                    pause_s, timeout_s = _SNAPSHOT_POLL_INTERVAL_S, _SNAPSHOT_TIMEOUT_S
                elif error.is_retryable or error.status == HTTPStatus.NOT_FOUND:  # a scroll ends with its node
                    pause_s, timeout_s = _POLL_INTERVAL_S, _RETRY_TIMEOUT_S
                else:
                    raise
                if first_failure_s is None:
                    first_failure_s = self._clock.elapsed_s()
                if self._clock.elapsed_s() - first_failure_s >= timeout_s:
                    raise
                _log.info("system index rebuild is waiting", error=error.message)
            await self._clock.sleep(pause_s)


def _require_complete_source(index: IndexBody) -> None:
    if not has_complete_source(index):
        raise RefusedError(
            f"an index template disables or filters _source in {index.name}, so the rebuild would lose fields",
            remedy=f"change the template's index patterns so that they do not match {index.name}",
        )


def _log_step(saved: SavedIndex, step: RebuildStep) -> None:
    _log.info("system index step completed", index=saved.name, step=str(step))
