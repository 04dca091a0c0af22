"""Selection, registration and safety checks of the repository that receives a cluster's snapshots."""

import posixpath
from collections.abc import Sequence
from contextlib import suppress

from shardlift.engine.protocol import Engine
from shardlift.engine.snapshot_policies import mark_remote_stores
from shardlift.engine.snapshot_search import SnapshotSearch
from shardlift.errors import (
    EngineError,
    RefusedError,
)
from shardlift.execution.backend import ClusterBackend
from shardlift.execution.changes import REPOSITORIES, ChangeSender
from shardlift.hosts.kinds import get_cluster_type
from shardlift.hosts.protocol import Provisioner, require_capability
from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import advise
from shardlift.model import (
    Cluster,
    EngineKind,
    ObservedRepository,
    ObservedSnapshot,
)
from shardlift.model.abandoned_history import (
    DIRECTORY_PREFIX,
    find_original_repository,
    find_unsafe_period_start,
    get_repository_location,
    list_snapshots_since,
)
from shardlift.model.backups import REPOSITORY
from shardlift.model.changes import ClusterChange
from shardlift.model.snapshot import CREATE_SNAPSHOT, RepositoryWriter, VerificationResult
from shardlift.model.snapshot_marks import SnapshotMarks
from shardlift.model.snapshot_order import find_last_writer
from shardlift.planning.repositories import (
    RepositoryChoice,
    advise_repository_repair,
    advise_repository_rotation,
    advise_upgrade_role,
    choose_repository,
    find_explicit_repository,
)
from shardlift.store.store import Store


class NoRepositoryError(RefusedError):
    """The cluster has no usable snapshot directory, or no repository that is clearly its own."""


def require_working_repository(cluster: Cluster, repository: str, verification: VerificationResult | None) -> None:
    if verification and verification.failure:
        raise RefusedError(
            f"repository {quote_name(repository)} failed verification: {verification.failure}",
            remedy=advise_repository_repair(cluster.name),
        )


async def fetch_repository_choice(
    cluster: Cluster, engine: Engine, requested: str = "", default: str = REPOSITORY
) -> RepositoryChoice:
    """Choose the repository for a new snapshot. Without an explicit choice, this reads the latest snapshots of each.

    The result has no problem that only Shardlift's records show, such as a failed verification.
    """
    repositories: Sequence[ObservedRepository] = await engine.list_repositories()
    if repositories and cluster.engine is EngineKind.OPENSEARCH and not get_cluster_type(cluster.driver).is_provisioned:
        repositories = mark_remote_stores(repositories, await engine.fetch_nodes())
    if find_explicit_repository(cluster, repositories, requested) is None:
        writable = [repository.name for repository in repositories if repository.can_receive_backups]
        search = SnapshotSearch(engine)
        await search.list_snapshots(writable)
        needs_policies = bool(writable) and not requested
        with_policy = await engine.list_policy_repositories() if needs_policies else {}
        repositories = search.mark_repositories(repositories, SnapshotMarks(), with_policy)
    return choose_repository(cluster, repositories, requested, default)


async def resolve_repository(cluster: Cluster, engine: Engine, requested: str = "", default: str = REPOSITORY) -> str:
    """Return the name of the repository for a new snapshot. Raises NoRepositoryError."""
    choice = await fetch_repository_choice(cluster, engine, requested, default)
    if choice.repository is None or choice.problem:
        raise NoRepositoryError(f"{cluster.name} has no usable repository: {choice.problem}", remedy=choice.remedy)
    return choice.repository.name


async def fetch_repository_location(engine: Engine, repository: str) -> str:
    """Return the location of a repository, or an empty string if it is not registered."""
    definition = (await engine.fetch_repository_definitions()).get(repository)
    return get_repository_location(definition) if definition else ""


async def require_safe_repository(store: Store, cluster: Cluster, engine: Engine, repository: str) -> None:
    """Raise RefusedError if a new snapshot could reuse files from an upgrade that was rolled back."""
    if not (histories := (await store.load_cluster(cluster.id)).abandoned):
        return
    if location := await fetch_repository_location(engine, repository):
        snapshots = await engine.list_snapshots(repository)
        since = find_unsafe_period_start(histories, location, snapshots)
        names = list_snapshots_since(since, snapshots) if since else []
    else:  # the rollback dropped the registration, and the next snapshot adds it again
        names = [name for history in histories for known in (history.exposed or {}).values() for name in known]
    if names:
        raise RefusedError(
            "a new snapshot may reuse files from a rolled-back upgrade, "
            f"through {format_names([*map(quote_name, names)])}",
            remedy=advise_repository_rotation(cluster.name),
        )


async def require_snapshot_privilege(cluster: Cluster, engine: Engine) -> None:
    """Raise RefusedError if the account is known to lack the privilege to take a snapshot."""
    if get_cluster_type(cluster.driver).is_provisioned:
        return
    with suppress(EngineError):
        if CREATE_SNAPSHOT in await engine.restores.find_missing_privileges(cluster.engine):
            raise RefusedError(
                f"the account lacks the privilege {CREATE_SNAPSHOT}", remedy=advise_upgrade_role(cluster)
            )


async def require_deletable(cluster: Cluster, engine: Engine, snapshot: ObservedSnapshot) -> None:
    """Raise RefusedError unless the snapshot's repository is the cluster's own, because a deletion writes to it."""
    repositories = await engine.list_repositories()
    repository = next((entry for entry in repositories if entry.name == snapshot.repository), None)
    where = f"the snapshot {quote_name(snapshot.name)} is in"
    name = quote_name(snapshot.repository)
    if repository is None or repository == find_explicit_repository(cluster, repositories):
        return
    if repository.read_only and find_original_repository(cluster.abandoned, repository.name):
        raise RefusedError(
            f"{where} the read-only repository {name}, since a rollback",
            remedy=advise("`shardlift docs backups#after-a-rollback` explains how to free its space"),
        )
    elsewhere = "delete it through the cluster that writes to that repository"
    if repository.read_only:
        raise RefusedError(f"{where} the read-only repository {name}", remedy=elsewhere)
    search = SnapshotSearch(engine)
    await search.list_snapshots([repository.name])
    (repository,) = search.mark_repositories([repository], SnapshotMarks(), await engine.list_policy_repositories())
    has_evidence = repository.name == REPOSITORY or repository.has_policy or any(s.is_own for s in search.snapshots)
    if not has_evidence or repository.writer in {RepositoryWriter.UNKNOWN, RepositoryWriter.OTHER_CLUSTER}:
        raise RefusedError(f"{where} repository {name}, which may belong to another cluster", remedy=elsewhere)


async def is_only_writer(cluster: Cluster, engine: Engine, repository: str, ignored: str) -> bool:
    """Return whether there is evidence that no other cluster writes to a repository, apart from one snapshot.

    An operator's choice of the repository is no such evidence.
    """
    if get_cluster_type(cluster.driver).is_provisioned and repository == REPOSITORY:
        return True
    search = SnapshotSearch(engine)
    await search.list_snapshots([repository])
    writer = find_last_writer([snapshot for snapshot in search.snapshots if snapshot.name != ignored])
    if search.problems or writer in {RepositoryWriter.UNKNOWN, RepositoryWriter.OTHER_CLUSTER}:
        return False
    return writer is not RepositoryWriter.OTHER_TOOL or repository in await engine.list_policy_repositories()


async def add_repository(backend: ClusterBackend, changes: ChangeSender, cluster: Cluster) -> None:
    """Register a created cluster's own repository, unless the operator has given its name to another location."""
    engine = changes.engine
    provisioner = require_capability(
        backend.get_cluster_driver(cluster), Provisioner, "create a directory for snapshots"
    )
    directory = await provisioner.ensure_snapshot_dir(cluster.nodes[0])
    if (current := await fetch_repository_location(engine, REPOSITORY)).startswith(f"{directory}/{DIRECTORY_PREFIX}"):
        directory = current
    if current and current != posixpath.normpath(directory):
        return
    rates = {
        "max_snapshot_bytes_per_sec": cluster.snapshots.max_snapshot_rate,
        "max_restore_bytes_per_sec": cluster.snapshots.max_restore_rate,
    }
    settings = {"location": directory, **{key: rate for key, rate in rates.items() if rate}}

    async def is_registered() -> bool:
        return bool(await fetch_repository_location(engine, REPOSITORY))  # only the rates may still be on their way

    change = ClusterChange(REPOSITORIES, f"register the snapshot repository {REPOSITORY}")
    try:
        await changes.send(change, lambda: engine.add_repository(REPOSITORY, settings), is_registered)
    except EngineError as error:
        if "path.repo" not in error.message:
            raise
        raise NoRepositoryError(
            f"the nodes of cluster {cluster.name} cannot write snapshots: path.repo does not include {directory}",
            remedy=advise(
                "add {} to path.repo on each node, and run `shardlift restart {}`; an upgrade also adds it",
                directory,
                cluster.name,
            ),
        ) from None
