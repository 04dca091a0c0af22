"""Inspects snapshot repositories before and after a rollback. See `model.abandoned_history`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress

from shardlift.engine.protocol import Engine
from shardlift.errors import EngineError
from shardlift.execution.context import StepContext
from shardlift.execution.undo_log import RETRYABLE_STATUSES
from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import quote_name
from shardlift.model import ObservedSnapshot
from shardlift.model.abandoned_history import find_unsafe_period_start, get_repository_location, list_snapshots_since
from shardlift.planning.rules.backups import advise_repository_rotation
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


async def repair_repositories(ctx: StepContext, journal: RollbackJournal) -> tuple[str, ...]:
    """Re-register the snapshot repositories that the new version changed.

    Returns notes about the remaining steps for the operator.
    """
    history = (await journal.load_abandoned_history())[-1]
    exposed = history.exposed or {}
    try:
        definitions = await ctx.engine.fetch_repository_definitions()
    except EngineError as error:
        if error.status in RETRYABLE_STATUSES:
            raise
        return (f"Shardlift cannot check the snapshot repositories: {error.message}",)
    # The engine disables such a repository. If it was empty before the upgrade, it may still be listed as empty.
    stale = {}
    for name, definition in definitions.items():
        try:
            if not await ctx.engine.list_snapshots(name, detailed=()) and exposed.get(
                get_repository_location(definition)
            ):
                stale[name] = definition
        except EngineError:
            stale[name] = definition
    notes = await ctx.undo_log.reregister_repositories(stale)
    affected = await verify_repositories(ctx.engine, journal)
    registered = set(map(get_repository_location, definitions.values()))
    affected |= {location: names for location, names in exposed.items() if names and location not in registered}
    return *notes, *_describe_affected_repositories(ctx.cluster.name, affected)


async def verify_repositories(engine: Engine, journal: RollbackJournal, only: str = "") -> dict[str, Sequence[str]]:
    """Check the writable repositories for snapshots that a rollback has made unsafe.

    Unaffected repositories are recorded in the journal. Returns the names of the unsafe snapshots in each affected
    repository.
    """
    affected: dict[str, Sequence[str]] = {}
    if not await journal.load_abandoned_history():
        return affected
    for name, location in (await fetch_writable_locations(engine)).items():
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


async def fetch_writable_locations(engine: Engine) -> dict[str, str]:
    """Return the location of each writable repository, by name."""
    writable = {repo.name for repo in await engine.list_repositories() if not repo.read_only}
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


def _describe_affected_repositories(cluster: str, affected: Mapping[str, Sequence[str]]) -> tuple[str, ...]:
    notes = tuple(
        f"snapshots in repository {quote_name(repository)} since the upgrade "
        f"({format_names([*map(quote_name, names)]) or 'unreadable'}) "
        "do not count as backups, nor do new ones, which may reuse their files"
        for repository, names in affected.items()
    )
    return (*notes, advise_repository_rotation(cluster)) if notes else ()
