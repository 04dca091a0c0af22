"""Resolution of an upgrade request against the current cluster state, the first step of every check and start."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from shardlift.admission.checks.path_check import find_hops, make_no_upgrade_path_error
from shardlift.errors import EngineError, UsageError
from shardlift.execution.backend import ClusterBackend
from shardlift.model import Cluster, Image
from shardlift.model.requests import UpgradeKind, UpgradeRequest
from shardlift.planning.reindex.plan import list_incompatible_indices
from shardlift.service.tasks.upgrade_types import choose_default_target, require_upgrade_type


@dataclass(frozen=True, slots=True)
class ResolvedUpgrade:
    """An upgrade request whose cluster, target image and hops have been resolved.

    `hops` is empty if no upgrade path leads to the target.
    `old_indices`: the indices to rebuild before the first hop. It is empty unless the request allows that.
    `rehearse`: the original request's option, which a check may have turned off.
    """

    request: UpgradeRequest
    cluster: Cluster
    target: Image
    hops: tuple[Image, ...]
    old_indices: tuple[str, ...] = ()
    rehearse: bool | None = None

    def choose_kind(self, *, has_via: bool) -> UpgradeKind:
        """Return the simplest kind for the upgrade.

        If no upgrade path exists, the kind defaults to TASK, so that the checks for a single task report why the target
        cannot be reached.
        """
        return UpgradeKind.PATH if has_via or len(self.hops) > 1 or self.old_indices else UpgradeKind.TASK

    @property
    def kind(self) -> UpgradeKind:
        """The kind for the request's own options."""
        return self.choose_kind(has_via=bool(self.request.via))

    @property
    def needs_path(self) -> bool:
        """Whether the upgrade must be checked as an upgrade path. A single hop need not be, even after a rebuild."""
        return bool(self.request.via) or len(self.hops) > 1

    def require_upgrade_path(self) -> tuple[Image, ...]:
        """Return the hops. Raises RefusedError if there are none."""
        if not self.hops:
            raise make_no_upgrade_path_error(self.cluster, self.target, self.request.via)
        return self.hops


def resolve_images(backend: ClusterBackend, cluster: Cluster, request: UpgradeRequest) -> ResolvedUpgrade:
    """Find the target and the hops for the cluster's versions. Raises NotFoundError and UsageError.

    A request without an image selects the latest version within one hop.
    """
    releases = backend.list_releases(cluster)
    target = backend.get_target_image(cluster, request.image or choose_default_target(cluster, releases))
    if request.upgrade_type is not None:
        require_upgrade_type(cluster, target, request.upgrade_type, backend.list_images())
    via = [backend.get_target_image(cluster, ref) for ref in request.via]
    hops = find_hops(cluster, target, via, backend.list_images(), releases)
    return ResolvedUpgrade(request, cluster, target, hops, rehearse=request.rehearse)


async def add_old_indices(backend: ClusterBackend, upgrade: ResolvedUpgrade) -> ResolvedUpgrade:
    """Find the indices to rebuild before the first hop. If the cluster does not respond, the check reports that."""
    if not (upgrade.request.reindex and upgrade.hops):
        return upgrade
    with suppress(EngineError):
        async with backend.open_engine(upgrade.cluster) as engine:
            old = list_incompatible_indices(await engine.observe(), upgrade.hops[0])
            return replace(upgrade, old_indices=tuple(index.name for index in old))
    return upgrade


def validate_group(clusters: Sequence[Cluster]) -> None:
    """Raise UsageError unless the clusters are distinct and belong to the same project.

    Each cluster's status shows the name of the preceding cluster in the group. A group that spanned projects would
    therefore reveal cluster names to another project.
    """
    seen: set[str] = set()
    for cluster in clusters:
        if cluster.id in seen:
            raise UsageError(
                f"cluster {cluster.name} is listed twice", field="clusters", remedy="list each cluster once"
            )
        if cluster.project_id != clusters[0].project_id:
            raise UsageError(
                f"the clusters {clusters[0].name} and {cluster.name} are in different projects",
                field="clusters",
                remedy="upgrade each project's clusters as a separate group",
            )
        seen.add(cluster.id)
