"""Which of the examined nodes form a cluster, and which release that cluster requires. Performs no I/O."""

from collections.abc import Sequence

from shardlift.diagnosis.evidence import NodeEvidence
from shardlift.releases.engine_release import EngineRelease

_LOOPBACK = ("localhost", "127.0.0.1", "::1")


def list_cluster_members(node: NodeEvidence, nodes: Sequence[NodeEvidence]) -> list[NodeEvidence]:
    """Return the nodes that may belong to this node's cluster, including the node itself."""
    if node.is_single_node:
        return [node]
    return [
        other
        for other in nodes
        if not other.is_single_node and (other.cluster_name == node.cluster_name or not other.is_config_known)
    ]


def has_unexamined_members(members: Sequence[NodeEvidence]) -> bool:
    """Return whether the discovery settings suggest that the cluster has nodes outside `members`."""
    seed_hosts = {host for node in members for host in node.seed_hosts}
    has_unmatched = not all(any(_has_address(node, host) for node in members) for host in seed_hosts)
    return has_unmatched or any("discovery.seed_providers" in node.settings for node in members)


def is_linked_to_upgraded_node(node: NodeEvidence, members: Sequence[NodeEvidence]) -> bool:
    """Return whether the seed hosts connect the node to a newer one. Separate clusters can have the same name."""
    return any(
        _has_address(seed, host) and (seed.host == other.host or not host.lstrip("[").startswith(_LOOPBACK))
        for upgraded in members
        if _excludes(upgraded.written_by, node.written_by)
        for seed, other in ((node, upgraded), (upgraded, node))
        for host in other.seed_hosts
    )


def find_required_release(node: NodeEvidence, members: Sequence[NodeEvidence]) -> EngineRelease | None:
    """Return the release of the other members, if they have left the node's version behind.

    That is the case if all of them are upgraded, or if most are and no old one can still be in the cluster.
    """
    upgraded = [other.written_by for other in members if _excludes(other.written_by, node.written_by)]
    remaining = [other for other in members if not _excludes(other.written_by, node.written_by)]
    is_outvoted = len(upgraded) > len(remaining) and all(other.needs_recovery for other in remaining)
    if len(remaining) == 1 or is_outvoted or node.is_refused:
        return max(filter(None, upgraded), default=None)
    return None


def _excludes(cluster: EngineRelease | None, joining: EngineRelease | None) -> bool:
    return cluster is not None and joining is not None and cluster.refuses(joining)


def _has_address(node: NodeEvidence, seed_host: str) -> bool:
    """Return whether the seed host refers to this node. A name also matches without its domain."""
    names = {*_LOOPBACK, node.host, node.service, *node.aliases}
    names |= {node.settings.get(name, "") for name in ("node.name", "network.host", "network.publish_host")}
    host = seed_host.removesuffix(f":{node.settings.get('transport.port', 9300)}").strip("[]")
    return host in names or (":" not in host and host.partition(".")[0] in names)
