"""Rotation of snapshot repositories to an empty subdirectory after a rollback. No snapshot is deleted.

A repository keeps its name, so SLM, SM and Shardlift's own schedule need no change.
"""

from __future__ import annotations

import posixpath
from dataclasses import dataclass

from shardlift.engine.protocol import Engine, ProbeError
from shardlift.errors import BusyError, EngineError, RefusedError
from shardlift.execution.downtime.repositories import verify_repositories, writable_locations
from shardlift.execution.undo_log import REPOSITORY, UndoLog
from shardlift.model.abandoned_history import Definition, locate
from shardlift.store.way_back import WayBackJournal
from shardlift.text.printed import named
from shardlift.text.readable import some

_PATH_SETTING = {"fs": "location", "hdfs": "path", "s3": "base_path", "gcs": "base_path", "azure": "base_path"}


@dataclass(frozen=True, slots=True)
class Rotation:
    """The result of rotating a snapshot repository.

    `repository` now writes to `location`. Its earlier snapshots are in the read-only repository `archive`.
    """

    repository: str
    location: str
    archive: str


async def rotate_repositories(engine: Engine, journal: WayBackJournal) -> tuple[Rotation, ...]:
    """Move each repository affected by a rollback to an empty location. Safe to repeat.

    If one cannot be rotated, RefusedError is raised after the others are done.
    """
    if not (histories := await journal.abandoned()):
        return ()
    history = histories[-1]
    undo_log = UndoLog(journal, engine, history.task_id)
    await undo_log.restore(kind=REPOSITORY)  # finishes an interrupted rotation
    affected = await verify_repositories(engine, journal)
    if affected and await engine.snapshot_runs():
        raise BusyError("a snapshot is running", remedy="wait for it to finish, then try again")
    definitions, rotated, refused = await engine.repository_definitions(), [], []
    for name in affected:
        old = definitions[name]
        if obstacle := await _find_obstacle(engine, name, old):
            refused.append(f"repository {named(name)} cannot be rotated: {obstacle}")
            continue
        key = _PATH_SETTING[str(old["type"])]
        new, archive = _in_subdirectory(old, key, history.directory), f"{name}-before-{history.task_id[:8]}"
        journal.lease.check()
        try:
            await engine.register_again(archive, _with_setting(old, "readonly", "true"))
        except ProbeError as error:
            refused.append(f"repository {named(name)} cannot be rotated: {error.message}")
            continue
        problems = await undo_log.register_again({name: new})
        if problems or (await writable_locations(engine)).get(name) != locate(new):
            remedy = "; ".join(problems) or "try again when no snapshot, restore or deletion is using it"
            raise EngineError(f"repository {named(name)} could not be registered at {locate(new)}", remedy=remedy)
        rotated.append(Rotation(name, locate(new), archive))
    if refused:
        raise RefusedError(
            "; ".join([*refused, *(f"repository {named(one.repository)} was rotated" for one in rotated)]),
            remedy=f"register a new repository whose path ends in {history.directory}, and use it for new snapshots "
            "(`shardlift docs snapshots`)",
        )
    return tuple(rotated)


async def _find_obstacle(engine: Engine, name: str, definition: Definition) -> str:
    if definition["type"] not in _PATH_SETTING:
        return f"the type {named(definition['type'])} is not supported"
    try:
        snapshots = await engine.snapshots(name, ())
    except EngineError as error:
        return error.message
    mounted = [named(mount.index) for mount in await engine.mounts() if any(map(mount.needs, snapshots))]
    return f"searchable snapshots are mounted from it: {some(mounted)}" if mounted else ""


def _in_subdirectory(definition: Definition, key: str, directory: str) -> Definition:
    return _with_setting(definition, key, posixpath.join(definition.get("settings", {}).get(key, ""), directory))


def _with_setting(definition: Definition, key: str, value: str) -> Definition:
    return {**definition, "settings": {**definition.get("settings", {}), key: value}}
