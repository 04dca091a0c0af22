"""Advice for removing the initial master nodes from a node's settings.

Elasticsearch's packages write no other discovery setting. Without any, a node fails the discovery bootstrap check. If
its transport is on loopback, it starts, but can bootstrap a cluster by itself.
"""

from __future__ import annotations

import json
from collections.abc import Iterable

from shardlift.model import ObservedNode
from shardlift.text.remedy import Remedy, advise

# The other settings that `ClusterBootstrapService.discoveryIsConfigured` accepts, in either engine.
SEED_SETTINGS = frozenset(
    {
        "discovery.seed_hosts",
        "discovery.seed_providers",
        "discovery.zen.hosts_provider",
        "discovery.zen.ping.unicast.hosts",
    }
)
BOOTSTRAP_REMOVAL = (
    "make sure that discovery.seed_hosts or an equivalent setting lists the master-eligible nodes, and remove "
    "cluster.initial_master_nodes or cluster.initial_cluster_manager_nodes"
)


def advise_seed_hosts(nodes: Iterable[ObservedNode], containers: frozenset[str]) -> str:
    """Return the advice to list the master-eligible nodes as seed hosts. A container's address is not permanent."""
    masters = [node for node in nodes if node.is_master_eligible]
    if not masters or any(node.name in containers for node in masters):
        return "set discovery.seed_hosts to the host or service names of the master-eligible nodes"
    line = f"discovery.seed_hosts: {json.dumps([node.address for node in masters])}"
    return advise("set `{}`", Remedy(line, [line]))
