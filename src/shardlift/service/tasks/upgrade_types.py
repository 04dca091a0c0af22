"""The upgrades that a cluster supports: the three CSS upgrade types, their images, and host access requirements.

Listing targets and starting an upgrade use the same functions, so every listed image is accepted.
"""

from collections.abc import Sequence

from shardlift.errors import UsageError
from shardlift.hosts.protocol import Driver, Hosts, Provisioner
from shardlift.messages.remedy import advise
from shardlift.model import Cluster, EngineKind, Image, Policy, Strategy, Version
from shardlift.planning.paths.upgrade_path import choose_next_release
from shardlift.planning.paths.versions import is_upgrade_supported
from shardlift.releases.references import parse_release_reference


class NoHostAccessError(UsageError):
    """Raised when Shardlift has no host access and the request specifies no other way to perform the host steps."""


def get_upgrade_type(cluster: Cluster, image: Image) -> str:
    """Return the CSS upgrade type for a target image: `same`, `cross` or `cross-engine`."""
    if cluster.engine is not image.engine:
        return "cross-engine"
    return "same" if cluster.version == image.version else "cross"


def filter_upgrade_targets(cluster: Cluster, upgrade_type: str, images: Sequence[Image]) -> tuple[Image, ...]:
    """Return the images that are valid targets for the upgrade type, in the given order."""
    releases = _get_node_releases(cluster, images)
    return tuple(
        image
        for image in images
        if get_upgrade_type(cluster, image) == upgrade_type
        and any(node.image_id != image.id for node in cluster.nodes)
        and (upgrade_type != "same" or _is_newer(image, cluster, images))
        and all(is_upgrade_supported(*release, image.engine, image.version) for release in releases)
    )


def choose_default_target(cluster: Cluster, images: Sequence[Image]) -> str:
    """Return the release to use when a request does not specify a target."""
    return "{}:{}".format(*choose_next_release(_get_node_releases(cluster, images), images))


def require_upgrade_type(cluster: Cluster, image: Image, upgrade_type: str, images: Sequence[Image]) -> None:
    """Raise UsageError unless the upgrade has the given type.

    The type `same` also requires an image newer than the current one. Otherwise, a script that regularly installs the
    first listed image would alternate between two images.
    """
    actual = get_upgrade_type(cluster, image)
    if actual != upgrade_type:
        raise UsageError(
            f"an upgrade from {cluster.engine}:{cluster.version} to {image.reference} has the type {actual}, not "
            f"{upgrade_type}",
            field="upgrade_type",
            value=upgrade_type,
            remedy=f"specify {actual}, or choose an image from the list for {upgrade_type}",
        )
    if upgrade_type == "same" and not _is_newer(image, cluster, images):
        raise UsageError(
            f"the image {image.display_name} is not newer than the one that cluster {cluster.name} runs",
            field="target_image_id",
            value=image.id,
            remedy=advise(
                "choose an image from the list for same, or run `shardlift upgrade {} --to {}`, which accepts older "
                "images of the same version",
                cluster.name,
                image.display_name,
            ),
        )


def _is_newer(image: Image, cluster: Cluster, images: Sequence[Image]) -> bool:
    """Return whether the image is newer than the cluster's image of the same version.

    The catalog lists newer images first. An image that is no longer listed counts as the oldest.
    """
    order = [candidate.id for candidate in images]
    return cluster.image_id not in order or order.index(image.id) < order.index(cluster.image_id)


def _get_node_releases(cluster: Cluster, images: Sequence[Image]) -> set[tuple[EngineKind, Version]]:
    """Return the releases that the nodes run. There are two after a partial upgrade."""
    plain = filter(None, map(parse_release_reference, {node.image_id for node in cluster.nodes}))
    known = {image.id: (image.engine, image.version) for image in (*plain, *images)}
    return {known.get(node.image_id, (cluster.engine, cluster.version)) for node in cluster.nodes}


def validate_host_options(cluster: Cluster, hosts: Hosts, policy: Policy, strategy: Strategy) -> None:
    """Raise UsageError if the policy or strategy is incompatible with Shardlift's access to the hosts.

    Without host access, the request must specify manual steps or a host command.
    """
    if not isinstance(hosts, Driver) and not policy.is_operator_managed:
        raise NoHostAccessError(
            f"Shardlift has no access to the hosts of {cluster.name}",
            field="cluster",
            value=cluster.name,
            remedy=advise(
                "add --by-hand to run the commands yourself, or --host-command to use your own script; or give "
                "Shardlift access with `shardlift cluster adopt {} URL --ssh USER@`",
                cluster.name,
            ),
        )
    if not isinstance(hosts, Provisioner) and strategy is Strategy.SURGE:
        raise UsageError(
            f"Shardlift cannot add nodes to {cluster.name}, because it is an adopted cluster",
            field="strategy",
            value=str(Strategy.SURGE),
            remedy="choose a different strategy",
        )
    if isinstance(hosts, Provisioner) and (policy.host_command or (policy.by_hand and not hosts.by_hand)):
        raise UsageError(
            f"Shardlift manages the hosts of {cluster.name} itself",
            field="cluster",
            value=cluster.name,
            remedy="omit --by-hand and --host-command, which are only for adopted clusters",
        )


def require_host_access(cluster: Cluster, hosts: Hosts) -> None:
    """Raise UsageError unless Shardlift can log in to the cluster's hosts."""
    if not hosts.inspects:
        raise UsageError(
            f"Shardlift has no access to the hosts of {cluster.name}",
            field="cluster",
            value=cluster.name,
            remedy=advise("run `shardlift cluster adopt {} URL --ssh USER@`", cluster.name)
            if not isinstance(hosts, Provisioner)
            else advise("run `shardlift cluster show {}` to see the nodes that Shardlift created", cluster.name),
        )
