"""The last work of a rollback: make sure that no new snapshot reuses files from the discarded history."""

from collections.abc import Collection

from shardlift.errors import BusyError, EngineError
from shardlift.execution.context import StepContext
from shardlift.execution.downtime.repositories import reload_stale_repositories
from shardlift.execution.downtime.rotation import RepositoryRotator
from shardlift.execution.undo_log import RETRYABLE_STATUSES
from shardlift.hosts.kinds import get_cluster_type
from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import advise
from shardlift.model.abandoned_history import AbandonedHistory, UnrotatedRepository, get_repository_location
from shardlift.model.backups import REPOSITORY
from shardlift.planning.advice.rotation import advise_unrotated, describe_unrotated
from shardlift.store.rollback_journal import RollbackJournal


async def secure_repositories(ctx: StepContext, journal: RollbackJournal) -> tuple[str, ...]:
    """Rotate the affected repositories, record those that need an operator, and return notes about both.

    The cluster has been rolled back, so only a temporary error is raised.
    """
    history = (await journal.load_abandoned_history())[-1]
    rotator = RepositoryRotator(ctx.engine, journal)
    notes: tuple[str, ...] = ()
    try:
        notes += await _register_own_repository(ctx, history)
        notes += await reload_stale_repositories(ctx, history)
        await _rotate_when_idle(ctx, rotator)
        definitions = await ctx.engine.fetch_repository_definitions()
        notes += _describe_rotations(ctx.cluster.name, history, definitions.keys())
        others = [
            UnrotatedRepository(location, "the rollback has removed its registration")
            for location in _list_used_locations(history)
            if location not in map(get_repository_location, definitions.values())
        ]
    except EngineError as error:
        if error.status in RETRYABLE_STATUSES:
            raise
        others = [UnrotatedRepository("", error.message)]
    unrotated = [*rotator.unrotated.values(), *others]
    await journal.record_unrotated(history.task_id, unrotated)
    if unrotated:
        notes += (*map(describe_unrotated, unrotated), advise_unrotated(ctx.cluster.name, history))
    return notes


async def _register_own_repository(ctx: StepContext, history: AbandonedHistory) -> tuple[str, ...]:
    """Register a local cluster's repository if only the new version had it, because the next snapshot would."""
    locations = _list_used_locations(history)
    if len(locations) != 1 or not get_cluster_type(ctx.cluster.driver).is_provisioned:
        return ()
    if await ctx.engine.fetch_repository_definitions():
        return ()
    return await ctx.undo_log.reregister_repositories(
        {REPOSITORY: {"type": "fs", "settings": {"location": locations[0]}}}
    )


async def _rotate_when_idle(ctx: StepContext, rotator: RepositoryRotator) -> None:
    """Rotate once no snapshot is running. A policy may start one as soon as the cluster is back."""
    async for _ in ctx.poll_until_timeout(ctx.settings.safety_timeout_s):
        try:
            return await rotator.rotate_all()
        except BusyError:
            await ctx.report({"waiting_for": "a running snapshot to end, so that its repository can be rotated"})
    return None


def _list_used_locations(history: AbandonedHistory) -> list[str]:
    """Return the locations in which the new version is known to have taken a snapshot."""
    return [location for location, snapshots in (history.exposed or {}).items() if snapshots]


def _describe_rotations(cluster: str, history: AbandonedHistory, repositories: Collection[str]) -> tuple[str, ...]:
    """Describe the rotations by their archives, so that those from before a crash are included."""
    archives = [name for name in repositories if name.endswith(history.archive_suffix)]
    if not archives:
        return ()
    names = format_names([quote_name(name) for name in archives])
    return (
        advise(
            "new snapshots go to the subdirectory {}, and the earlier ones were archived as {}; to take a full "
            "snapshot now, run `shardlift snapshot create {}`",
            history.directory,
            names,
            cluster,
        ),
    )
