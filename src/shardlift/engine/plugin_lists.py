"""Remembers the plugins of running nodes, because they are four fifths of a large cluster's node details.

A process never changes its plugins, and each process has a new ephemeral ID. All clients therefore share one cache.
"""

from dataclasses import replace
from typing import Any

from shardlift.cache import Cache
from shardlift.model import ObservedNode, ObservedPlugin
from shardlift.model.observation import LARGE_CLUSTER_NODES

_PROCESSES_MAX = 20_000

_plugins: Cache[str, tuple[ObservedPlugin, ...]] = Cache(_PROCESSES_MAX)


def find_known_plugins(state: Any) -> dict[str, tuple[ObservedPlugin, ...]]:
    """Return the plugins of all members in a cluster state by ephemeral ID, or nothing if one of them is unknown."""
    processes = [entry["ephemeral_id"] for entry in state["nodes"].values()]
    known = {process: plugins for process in processes if (plugins := _plugins.get(process)) is not None}
    return known if LARGE_CLUSTER_NODES <= len(known) == len(processes) else {}


def complete_plugins(
    nodes: tuple[ObservedNode, ...], known: dict[str, tuple[ObservedPlugin, ...]]
) -> tuple[ObservedNode, ...]:
    """Add the `known` plugins to the nodes. If there are none, the nodes have their own, which are remembered."""
    if known:
        return tuple(replace(node, plugins=known[node.ephemeral_id]) for node in nodes)
    for node in nodes:
        _plugins.put(node.ephemeral_id, node.plugins)
    return nodes
