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
    """Return the repositories. `used` has those that the target's policies named before the restore.

    A repository is the target's own if it is empty, if the target has written its latest snapshot, or if it is used.
    """
    candidates = await list_possibly_own_repositories(engine)
    own = (
        repository.name
        for repository in candidates
        if repository.name in used or repository.writer in {RepositoryWriter.NOBODY, RepositoryWriter.THIS_CLUSTER}
    )
    definitions = await engine.fetch_repository_definitions()
    printable = {name: RepositoryDefinition.without_secrets(body).body for name, body in definitions.items()}
    return TargetRepositories(printable, tuple(own))


async def list_possibly_own_repositories(engine: Engine) -> list[ObservedRepository]:
    """Return the writable repositories, except those whose latest marked snapshot is another cluster's."""
    writable = [repository for repository in await engine.list_repositories() if repository.can_receive_backups]
    search = SnapshotSearch(engine)
    await search.list_snapshots(repository.name for repository in writable)
    marked = search.mark_repositories(writable, SnapshotMarks(), {})
    return [repository for repository in marked if repository.writer is not RepositoryWriter.OTHER_CLUSTER]
