"""Assignment of nodes to new zones."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

from shardlift.model import InstanceType, Node


def plan_zone_changes(nodes: Iterable[Node], zones: Sequence[str]) -> Mapping[str, str]:
    """Return the new zone of each node that must move to spread every node type evenly over `zones`.

    As few nodes as possible move. If the numbers do not divide evenly, the fullest zones keep one extra node. A moving
    node goes to the emptiest zone, or the first listed in a tie.
    """
    nodes = tuple(nodes)
    return {
        name: zone
        for instance_type in InstanceType
        for name, zone in _spread_nodes([node for node in nodes if node.instance_type is instance_type], zones).items()
    }


def _spread_nodes(nodes: Sequence[Node], zones: Sequence[str]) -> dict[str, str]:
    least, odd = divmod(len(nodes), len(zones))
    now = Counter(node.zone for node in nodes)
    fullest = sorted(zones, key=lambda zone: (-now[zone], zones.index(zone)))
    quota = {zone: least + (at < odd) for at, zone in enumerate(fullest)}
    assigned: Counter[str] = Counter()
    movers = []
    for node in nodes:
        if assigned[node.zone] < quota.get(node.zone, 0):
            assigned[node.zone] += 1
        else:
            movers.append(node)
    moves = {}
    for node in movers:
        zone = min(
            (zone for zone in zones if assigned[zone] < quota[zone]),
            key=lambda candidate: (assigned[candidate], zones.index(candidate)),
        )
        assigned[zone] += 1
        moves[node.name] = zone
    return moves
