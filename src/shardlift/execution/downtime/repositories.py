"""Inspects snapshot repositories before and after a rollback. See `model.abandoned_history`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress

from shardlift.engine.protocol import Engine
from shardlift.errors import EngineError
from shardlift.execution.context import StepContext
from shardlift.execution.undo_log import PASSING
from shardlift.model import SnapshotSeen
from shardlift.model.abandoned_history import affected_since, locate, taken_since
from shardlift.planning.rules.backups import rotation_remedy
from shardlift.store.way_back import WayBackJournal
from shardlift.system.deadlines import active_timeout
from shardlift.text.printed import named
from shardlift.text.readable import some

_BEFORE_STOP_S = 15.0


async def record_exposed(ctx: StepContext, journal: WayBackJournal, upgrade_id: str) -> None:
    """Record the snapshot repositories that the new version uses, if the cluster responds.

    The rollback drops any that were registered since the upgrade.
    """
    since = await journal.upgraded_at(upgrade_id)
    exposed: dict[str, list[str]] | None = None
    with suppress(EngineError, TimeoutError):
        async with active_timeout(_BEFORE_STOP_S):
            # After an earlier attempt, the old version may be the one that responds.
            if {str(node.version) for node in await ctx.engine.nodes()} == {ctx.plan.from_version}:
                locations = {name: locate(one) for name, one in (await ctx.engine.repository_definitions()).items()}
                exposed = {location: [] for location in locations.values()}
                for name, location in (await writable_locations(ctx.engine)).items():
                    exposed[location] = taken_since(since, await ctx.engine.snapshots(name))
    await journal.record_repositories(ctx.task_id, exposed, frozenset())


async def repair_repositories(ctx: StepContext, journal: WayBackJournal) -> tuple[str, ...]:
    """Re-register the repositories that the new version changed. Return what the operator must still do."""
    history = (await journal.abandoned())[-1]
    exposed = history.exposed or {}
    try:
        definitions = await ctx.engine.repository_definitions()
    except EngineError as error:
        if error.status in PASSING:
            raise
        return (f"Shardlift cannot check the snapshot repositories: {error.message}",)
    # The engine disables such a repository. If it was empty before the upgrade, it may still be listed as empty.
    stale = {}
    for name, definition in definitions.items():
        try:
            if not await ctx.engine.snapshots(name, detailed=()) and exposed.get(locate(definition)):
                stale[name] = definition
        except EngineError:
            stale[name] = definition
    notes = await ctx.undo_log.register_again(stale)
    affected = await verify_repositories(ctx.engine, journal)
    registered = set(map(locate, definitions.values()))
    affected |= {location: names for location, names in exposed.items() if names and location not in registered}
    return *notes, *_describe(ctx.cluster.name, affected)


async def verify_repositories(engine: Engine, journal: WayBackJournal, only: str = "") -> dict[str, Sequence[str]]:
    """Record which writable repositories are clean. Return the others, with the names of their unsafe snapshots."""
    affected: dict[str, Sequence[str]] = {}
    if not await journal.abandoned():
        return affected
    for name, location in (await writable_locations(engine)).items():
        if only not in {"", name}:
            continue
        snapshots = None
        with suppress(EngineError):  # an unreadable repository is not proven clean
            snapshots = await engine.snapshots(name)
        if snapshots is not None:
            await _record(journal, location, snapshots)
        if since := affected_since(await journal.abandoned(), location, snapshots or ()):
            affected[name] = taken_since(since, snapshots or ())
    return affected


async def writable_locations(engine: Engine) -> dict[str, str]:
    """Return the location of each writable repository, by name."""
    writable = {one.name for one in await engine.repositories() if not one.read_only}
    return {name: locate(one) for name, one in (await engine.repository_definitions()).items() if name in writable}


async def _record(journal: WayBackJournal, location: str, snapshots: Sequence[SnapshotSeen]) -> None:
    for history in await journal.abandoned():
        exposed, clean = history.exposed, history.clean
        if not taken_since(history.since, snapshots):
            clean |= {location}
        elif history.affects(location, snapshots):  # remember this even after the affected snapshot is deleted
            exposed, clean = None if exposed is None else {location: [], **exposed}, clean - {location}
        if (exposed, clean) != (history.exposed, history.clean):
            await journal.record_repositories(history.task_id, exposed, clean)


def _describe(cluster: str, affected: Mapping[str, Sequence[str]]) -> tuple[str, ...]:
    notes = tuple(
        f"snapshots in repository {named(repository)} since the upgrade ({some([*map(named, names)]) or 'unreadable'}) "
        "do not count as backups, nor do new ones, which may reuse their files"
        for repository, names in affected.items()
    )
    return (*notes, rotation_remedy(cluster)) if notes else ()
