"""Finds out which of a restore target's repositories may be another cluster's."""

from collections.abc import Collection

from shardlift.engine.protocol import Engine
from shardlift.engine.snapshot_search import SnapshotSearch
from shardlift.model import ObservedRepository
from shardlift.model.cluster_origin import RepositoryDefinition
from shardlift.model.snapshot import RepositoryWriter
from shardlift.model.snapshot_marks import SnapshotMarks
from shardlift.planning.restore.writing_policies import TargetRepositories


async def fetch_target_repositories(engine: Engine, used: Collection[str]) -> TargetRepositories:
    """A writable repository is the target's own if it is empty, or if the target has written its latest snapshot.

    That also holds for those in `used`, to which the target's policies wrote before the restore.
    """
    own = (
        repository.name
        for repository in await _list_writable_repositories(engine, used)
        if repository.name in used or repository.writer in {RepositoryWriter.NOBODY, RepositoryWriter.THIS_CLUSTER}
    )
    definitions = await engine.fetch_repository_definitions()
    printable = {name: RepositoryDefinition.without_secrets(body).body for name, body in definitions.items()}
    return TargetRepositories(printable, tuple(own))


async def may_have_own_repository(engine: Engine) -> bool:
    writable = await _list_writable_repositories(engine, ())
    return any(repository.writer is not RepositoryWriter.OTHER_CLUSTER for repository in writable)


async def _list_writable_repositories(engine: Engine, unread: Collection[str]) -> list[ObservedRepository]:
    writable = [repository for repository in await engine.list_repositories() if repository.can_receive_backups]
    search = SnapshotSearch(engine)
    await search.list_snapshots(repository.name for repository in writable if repository.name not in unread)
    return search.mark_repositories(writable, SnapshotMarks(), {})
