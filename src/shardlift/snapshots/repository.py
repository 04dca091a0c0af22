"""Selection, registration and safety checks of the repository that receives a cluster's snapshots."""

from shardlift.engine.protocol import Engine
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
)
from shardlift.model.abandoned_history import (
    DIRECTORY_PREFIX,
    find_unsafe_period_start,
    get_repository_location,
    list_snapshots_since,
)
from shardlift.model.backups import REPOSITORY, choose_default_repository
from shardlift.model.changes import ClusterChange
from shardlift.model.snapshot import VerificationResult
from shardlift.planning.rules.backups import advise_repository_repair, advise_repository_rotation
from shardlift.store.store import Store


class NoRepositoryError(RefusedError):
    """The cluster has no usable snapshot directory, or no snapshot repository has been selected."""


def require_working_repository(cluster: Cluster, repository: str, verification: VerificationResult | None) -> None:
    if verification and verification.failure:
        raise RefusedError(
            f"repository {quote_name(repository)} failed verification: {verification.failure}",
            remedy=advise_repository_repair(cluster.name),
        )


async def resolve_repository(cluster: Cluster, engine: Engine, *, writes: bool = False) -> str:
    """Return the name of the cluster's snapshot repository.

    Raises NoRepositoryError if there is none, or if `writes` is set and it is read-only.
    """
    if get_cluster_type(cluster.driver).is_provisioned:
        return REPOSITORY
    repositories = await engine.list_repositories()
    default = choose_default_repository(repositories, cluster.snapshots.bucket)
    if default is not None and not (writes and default.read_only):
        return default.name
    if default is not None:
        has = f"the repository {quote_name(default.name)}, but it is read-only"
    elif repositories:
        has = f"several snapshot repositories: {format_names([repository.name for repository in repositories])}"
    else:
        has = "no snapshot repository"
    other = ", or specify one as `bucket` in the snapshot settings of the CSS API" if len(repositories) > 1 else ""
    raise NoRepositoryError(
        f"cluster {cluster.name} has {has}",
        remedy=f"register a writable repository named {REPOSITORY} (`shardlift docs snapshots`){other}",
    )


async def fetch_repository_location(cluster: Cluster, engine: Engine) -> str:
    """Return the location of the cluster's repository, or an empty string if it is not registered."""
    definition = (await engine.fetch_repository_definitions()).get(await resolve_repository(cluster, engine))
    return get_repository_location(definition) if definition else ""


async def require_safe_repository(store: Store, cluster: Cluster, engine: Engine) -> None:
    """Raise RefusedError if a new snapshot could reuse files from an upgrade that was rolled back."""
    if not (histories := (await store.load_cluster(cluster.id)).abandoned):
        return
    if location := await fetch_repository_location(cluster, engine):
        snapshots = await engine.list_snapshots(await resolve_repository(cluster, engine))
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


async def add_repository(backend: ClusterBackend, changes: ChangeSender, cluster: Cluster) -> None:
    engine = changes.engine
    provisioner = require_capability(
        backend.get_cluster_driver(cluster), Provisioner, "create a directory for snapshots"
    )
    directory = await provisioner.ensure_snapshot_dir(cluster.nodes[0])
    if (current := await fetch_repository_location(cluster, engine)).startswith(f"{directory}/{DIRECTORY_PREFIX}"):
        directory = current
    rates = {
        "max_snapshot_bytes_per_sec": cluster.snapshots.max_snapshot_rate,
        "max_restore_bytes_per_sec": cluster.snapshots.max_restore_rate,
    }
    settings = {"location": directory, **{key: rate for key, rate in rates.items() if rate}}

    async def is_registered() -> bool:
        return bool(await fetch_repository_location(cluster, engine))  # only the rates may still be on their way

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
