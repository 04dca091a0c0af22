"""Rotation of snapshot repositories to an empty subdirectory after a rollback. No snapshot is deleted.

A repository keeps its name, so SLM, SM and Shardlift's own schedule need no change.
"""

from __future__ import annotations

import posixpath
from dataclasses import dataclass

from shardlift.engine.protocol import Engine, ProbeError
from shardlift.errors import BusyError, EngineError, RefusedError, report_completed
from shardlift.execution.downtime.repositories import fetch_writable_locations, verify_repositories
from shardlift.execution.undo_log import REPOSITORY, UndoLog
from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import quote_name
from shardlift.model.abandoned_history import Definition, get_repository_location
from shardlift.store.rollback_journal import RollbackJournal

_PATH_SETTING = {"fs": "location", "hdfs": "path", "s3": "base_path", "gcs": "base_path", "azure": "base_path"}


@dataclass(frozen=True, slots=True)
class Rotation:
    """The result of rotating a snapshot repository.

    `repository` now writes to `location`. Its earlier snapshots are in the read-only repository `archive`.
    """

    repository: str
    location: str
    archive: str


async def rotate_repositories(engine: Engine, journal: RollbackJournal) -> tuple[Rotation, ...]:
    """Point each repository affected by a rollback at an empty location. Safe to repeat.

    If one cannot be rotated, RefusedError is raised after the others are done.
    """
    done: list[str] = []
    with report_completed(done):
        return await _rotate_affected_repositories(engine, journal, done)


async def _rotate_affected_repositories(
    engine: Engine, journal: RollbackJournal, done: list[str]
) -> tuple[Rotation, ...]:
    if not (histories := await journal.load_abandoned_history()):
        return ()
    history = histories[-1]
    undo_log = UndoLog(journal, engine, history.task_id)
    await undo_log.revert_changes(kind=REPOSITORY)  # finishes an interrupted rotation
    affected = await verify_repositories(engine, journal)
    if affected and await engine.is_snapshot_running():
        raise BusyError("a snapshot is running", remedy="wait for it to finish, then try again")
    definitions = await engine.fetch_repository_definitions()
    rotated = []
    refused = []
    for name in affected:
        old = definitions[name]
        if obstacle := await _find_obstacle(engine, name, old):
            refused.append(f"repository {quote_name(name)} cannot be rotated: {obstacle}")
            continue
        key = _PATH_SETTING[str(old["type"])]
        new, archive = _append_subdirectory(old, key, history.directory), f"{name}-before-{history.task_id[:8]}"
        try:
            await undo_log.changes.reregister_repository(archive, _copy_with_setting(old, "readonly", "true"))
        except ProbeError as error:
            refused.append(f"repository {quote_name(name)} cannot be rotated: {error.message}")
            continue
        problems = await undo_log.reregister_repositories({name: new})
        if problems or (await fetch_writable_locations(engine)).get(name) != get_repository_location(new):
            remedy = "; ".join(problems) or "try again when no snapshot, restore or deletion is using it"
            raise EngineError(
                f"repository {quote_name(name)} could not be registered at {get_repository_location(new)}",
                remedy=remedy,
            )
        rotated.append(Rotation(name, get_repository_location(new), archive))
        done.append(f"repository {quote_name(name)} was rotated, and {quote_name(archive)} has its earlier snapshots")
    if refused:
        raise RefusedError(
            "; ".join(refused),
            remedy=f"register a new repository whose path ends in {history.directory}, and use it for new snapshots "
            "(`shardlift docs snapshots`)",
        )
    return tuple(rotated)


async def _find_obstacle(engine: Engine, name: str, definition: Definition) -> str:
    if definition["type"] not in _PATH_SETTING:
        return f"the type {quote_name(definition['type'])} is not supported"
    try:
        snapshots = await engine.list_snapshots(name, ())
    except EngineError as error:
        return error.message
    mounted = [
        quote_name(mount.index)
        for mount in await engine.list_mounted_indices()
        if any(map(mount.is_backed_by, snapshots))
    ]
    return f"searchable snapshots are mounted from it: {format_names(mounted)}" if mounted else ""


def _append_subdirectory(definition: Definition, key: str, directory: str) -> Definition:
    return _copy_with_setting(definition, key, posixpath.join(definition.get("settings", {}).get(key, ""), directory))


def _copy_with_setting(definition: Definition, key: str, value: str) -> Definition:
    return {**definition, "settings": {**definition.get("settings", {}), key: value}}
