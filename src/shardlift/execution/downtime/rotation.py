"""Rotation of snapshot repositories to an empty subdirectory after a rollback. No snapshot is deleted.

A repository keeps its name, so SLM, SM and Shardlift's own schedule need no change. One that cannot be rotated is
locked, which means that it is registered as read-only.
"""

from dataclasses import dataclass, field

from shardlift.engine.protocol import Engine, ProbeError
from shardlift.errors import BusyError, EngineError
from shardlift.execution.downtime.repositories import verify_repositories
from shardlift.execution.undo_log import REPOSITORY, RETRYABLE_STATUSES, UndoLog
from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import quote_name
from shardlift.model.abandoned_history import (
    AbandonedHistory,
    Definition,
    UnrotatedRepository,
    get_repository_location,
    list_unrotated,
)
from shardlift.model.repository_definitions import (
    make_read_only,
    make_writable,
    move_to_subdirectory,
    supports_subdirectories,
)
from shardlift.model.repository_probe import is_read_only
from shardlift.store.rollback_journal import RollbackJournal

_RUNNING = "a snapshot is running"


@dataclass(frozen=True, slots=True)
class Rotation:
    """The result of rotating a snapshot repository.

    `repository` now writes to `location`. Its earlier snapshots are in the read-only repository `archive`.
    """

    repository: str
    location: str
    archive: str


class _UnchangeableError(Exception):
    """Raised for a repository that must not be registered again, even as read-only."""


@dataclass
class RepositoryRotator:
    """Rotates the repositories that rollbacks have affected. `rotated` and `unrotated` hold the results so far."""

    engine: Engine
    journal: RollbackJournal
    rotated: list[Rotation] = field(default_factory=list)
    unrotated: dict[str, UnrotatedRepository] = field(default_factory=dict)

    async def rotate_all(self) -> None:
        """Rotate or lock each affected repository, unlock the others, and record what is left. Safe to repeat.

        Raises BusyError while a snapshot is running, and EngineError.
        """
        if not (histories := await self.journal.load_abandoned_history()):
            return
        history = histories[-1]
        undo_log = UndoLog(self.journal, self.engine, history.task_id)
        await undo_log.revert_changes(kind=REPOSITORY)  # finishes an interrupted rotation
        definitions = await self.engine.fetch_repository_definitions()
        self.unrotated = {
            entry.name: entry
            for entry in list_unrotated(histories)
            if entry.is_locked and is_read_only(definitions.get(entry.name, {}))
        }
        affected = await verify_repositories(self.engine, self.journal)
        if affected and await self.engine.is_snapshot_running():
            self.unrotated = {name: UnrotatedRepository(name, _RUNNING) for name in affected} | self.unrotated
            await self._record(history)
            raise BusyError(_RUNNING, remedy="wait for it to finish, then try again")
        for name in affected:
            await self._rotate_or_lock(undo_log, history, name, definitions[name])
        for name in self.unrotated.keys() - affected.keys():  # it was locked because it could not be read
            if not await undo_log.reregister_repositories({name: make_writable(definitions[name])}):
                del self.unrotated[name]
        await self._record(history)

    async def _rotate_or_lock(self, undo_log: UndoLog, history: AbandonedHistory, name: str, old: Definition) -> None:
        try:
            reason = await self._find_obstacle(name, old) or await self._rotate(undo_log, history, name, old)
        except _UnchangeableError as error:
            self.unrotated[name] = UnrotatedRepository(name, str(error), is_locked=is_read_only(old))
            return
        if not reason:
            self.unrotated.pop(name, None)
            return
        self.unrotated[name] = UnrotatedRepository(name, reason, is_locked=True)
        await self._record(history)
        await undo_log.reregister_repositories({name: make_read_only(old)})
        if not is_read_only((await self.engine.fetch_repository_definitions()).get(name, {})):
            self.unrotated[name] = UnrotatedRepository(name, reason)

    async def _find_obstacle(self, name: str, definition: Definition) -> str:
        """Return why the repository cannot be rotated, or an empty string."""
        mounts = await self.engine.list_mounted_indices()
        problem = ""
        try:
            snapshots = await self.engine.list_snapshots(name, ())
            mounts = tuple(mount for mount in mounts if any(map(mount.is_backed_by, snapshots)))
        except EngineError as error:
            problem = error.message
        if names := format_names([quote_name(mount.index) for mount in mounts]):
            raise _UnchangeableError(problem or f"searchable snapshots are mounted from it: {names}")
        if not supports_subdirectories(definition):
            return f"the type {quote_name(definition['type'])} is not supported"
        return problem

    async def _rotate(self, undo_log: UndoLog, history: AbandonedHistory, name: str, old: Definition) -> str:
        """Point the repository at a new subdirectory. Return why that has failed, or an empty string."""
        new, archive = move_to_subdirectory(old, history.directory), name + history.archive_suffix
        try:
            await undo_log.changes.reregister_repository(archive, make_read_only(old))
        except ProbeError as error:
            raise _UnchangeableError(error.message) from None
        except EngineError as error:
            if error.status in RETRYABLE_STATUSES:
                raise
            return error.message
        problems = await undo_log.reregister_repositories({name: new})
        location = get_repository_location((await self.engine.fetch_repository_definitions()).get(name, {}))
        if problems or location != get_repository_location(new):
            return f"it could not be registered at {get_repository_location(new)}"
        self.rotated.append(Rotation(name, location, archive))
        return ""

    async def _record(self, history: AbandonedHistory) -> None:
        await self.journal.record_unrotated(history.task_id, self.unrotated.values())
