"""Inspects snapshot repositories before and after a rollback. See `model.abandoned_history`."""

from collections.abc import Collection, Sequence
from contextlib import suppress

from shardlift.engine.protocol import Engine
from shardlift.errors import EngineError
from shardlift.execution.context import StepContext
from shardlift.model import ObservedSnapshot
from shardlift.model.abandoned_history import (
    AbandonedHistory,
    find_unsafe_period_start,
    get_repository_location,
    list_snapshots_since,
    list_unrotated,
)
from shardlift.store.rollback_journal import RollbackJournal
from shardlift.timing.deadlines import active_timeout

_INSPECTION_TIMEOUT_S = 15.0


async def record_repositories_used_by_new_version(ctx: StepContext, journal: RollbackJournal, upgrade_id: str) -> None:
    """Record the snapshot repositories that the new version uses, if the cluster responds.

    This must happen before the rollback, which discards any repository registration made since the upgrade.
    """
    since = await journal.load_upgrade_time(upgrade_id)
    exposed: dict[str, list[str]] | None = None
    with suppress(EngineError, TimeoutError):
        async with active_timeout(_INSPECTION_TIMEOUT_S):
            # After an earlier attempt, the old version may be the one that responds.
            if {str(node.version) for node in await ctx.engine.fetch_nodes()} == {ctx.plan.from_version}:
                locations = {
                    name: get_repository_location(repo)
                    for name, repo in (await ctx.engine.fetch_repository_definitions()).items()
                }
                exposed = {location: [] for location in locations.values()}
                for name, location in (await fetch_writable_locations(ctx.engine)).items():
                    exposed[location] = list_snapshots_since(since, await ctx.engine.list_snapshots(name))
    await journal.record_repositories(ctx.task_id, exposed, frozenset())


async def reload_stale_repositories(ctx: StepContext, history: AbandonedHistory) -> tuple[str, ...]:
    """Re-register the snapshot repositories that the new version changed. Return a note for each that fails."""
    exposed = history.exposed or {}
    # The engine disables such a repository. If it was empty before the upgrade, it may still be listed as empty.
    stale = {}
    for name, definition in (await ctx.engine.fetch_repository_definitions()).items():
        try:
            if not await ctx.engine.list_snapshots(name, detailed=()) and exposed.get(
                get_repository_location(definition)
            ):
                stale[name] = definition
        except EngineError:
            stale[name] = definition
    return await ctx.undo_log.reregister_repositories(stale)


async def verify_repositories(engine: Engine, journal: RollbackJournal, only: str = "") -> dict[str, Sequence[str]]:
    """Check the writable and the locked repositories for snapshots that a rollback has made unsafe.

    Unaffected repositories are recorded in the journal. Returns the names of the unsafe snapshots in each affected
    repository.
    """
    affected: dict[str, Sequence[str]] = {}
    if not (histories := await journal.load_abandoned_history()):
        return affected
    locked = {entry.name for entry in list_unrotated(histories) if entry.is_locked}
    for name, location in (await fetch_writable_locations(engine, locked)).items():
        if only not in {"", name}:
            continue
        snapshots = None
        with suppress(EngineError):  # an unreadable repository is not proven clean
            snapshots = await engine.list_snapshots(name)
        if snapshots is not None:
            await _record_repository_state(journal, location, snapshots)
        if since := find_unsafe_period_start(await journal.load_abandoned_history(), location, snapshots or ()):
            affected[name] = list_snapshots_since(since, snapshots or ())
    return affected


async def fetch_writable_locations(engine: Engine, also: Collection[str] = ()) -> dict[str, str]:
    """Return the location of each writable repository, and of those in `also`, by name."""
    writable = {repo.name for repo in await engine.list_repositories() if not repo.read_only or repo.name in also}
    return {
        name: get_repository_location(repo)
        for name, repo in (await engine.fetch_repository_definitions()).items()
        if name in writable
    }


async def _record_repository_state(
    journal: RollbackJournal, location: str, snapshots: Sequence[ObservedSnapshot]
) -> None:
    for history in await journal.load_abandoned_history():
        exposed = history.exposed
        clean = history.clean
        if not list_snapshots_since(history.since, snapshots):
            clean |= {location}
        elif history.has_affected_location(
            location, snapshots
        ):  # remember this even after the affected snapshot is deleted
            exposed, clean = None if exposed is None else {location: [], **exposed}, clean - {location}
        if (exposed, clean) != (history.exposed, history.clean):
            await journal.record_repositories(history.task_id, exposed, clean)
