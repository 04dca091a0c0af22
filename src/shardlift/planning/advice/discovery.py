"""Advice for changing a node's discovery settings.

Elasticsearch's packages write no other discovery setting than the initial master nodes. Without any, a node fails the
discovery bootstrap check. If its transport is on loopback, it starts, but can bootstrap a cluster by itself.
"""

import json
from collections.abc import Collection, Mapping, Sequence

from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import Remedy, advise
from shardlift.model import ObservedNode
from shardlift.model.discovery import SEED_HOSTS, DiscoveryConfig

BOOTSTRAP_REMOVAL = (
    "make sure that discovery.seed_hosts or an equivalent setting lists the master-eligible nodes, and remove "
    "cluster.initial_master_nodes or cluster.initial_cluster_manager_nodes"
)
_ELASTICSEARCH_6 = 6


def advise_seed_hosts(
    config: DiscoveryConfig,
    masters: Collection[ObservedNode],
    containers: Collection[str],
    configs: Mapping[str, DiscoveryConfig],
) -> str:
    """Return the advice to list the masters as a node's seed hosts.

    A container's address is not permanent, so the advice uses its service name from `configs`.
    """
    current, legacy = SEED_HOSTS  # the engine rejects a node that has both
    is_legacy = legacy in config.settings or any(node.version.major == _ELASTICSEARCH_6 for node in masters)
    key = legacy if is_legacy and current not in config.settings else current
    services = {node.name: configs[node.name].service for node in masters if node.name in configs}
    if masters and all(services.get(node.name) for node in masters):
        seeds = (f"{services[node.name]}:{node.address.rpartition(':')[2]}" for node in masters)
        return advise_setting(config, key, ",".join(seeds))
    if not masters or config.service or any(node.name in containers for node in masters):
        return f"set {key} to the host or service names of the master-eligible nodes, in {config.location}"
    return advise_setting(config, key, json.dumps([node.address for node in masters]))


def describe_start_order(first: Sequence[str]) -> str:
    """Return the instruction to start these nodes before the others. It continues the caller's sentence."""
    subject = "it responds" if len(first) == 1 else "they respond"
    return (
        f"start {', '.join(map(quote_name, first))} first, and start no other node until {subject} over HTTP, "
        "even with an error"
    )


def advise_setting(config: DiscoveryConfig, key: str, value: str) -> str:
    """Return the advice to give a setting this YAML value. The engine rejects a file that has a setting twice."""
    line = f"{key}: {value}"
    action = f"replace the existing {key} with" if key in config.settings else "add the line"
    return advise("in {}, {} `{}`", config.location, action, Remedy(line, [line]))
