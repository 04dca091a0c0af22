"""Assignment of nodes to new zones."""

from collections import Counter
from collections.abc import Collection, Iterable, Sequence

from shardlift.model import InstanceType, Node


def plan_zone_changes(nodes: Iterable[Node], sources: Collection[str], zones: Sequence[str]) -> dict[str, str]:
    """Return the new zone of each node that must move to spread every node type evenly over `zones`.

    Only nodes in `sources` move, and as few as possible. If the numbers do not divide evenly, the fullest zones keep
    one extra node. A moving node goes to the emptiest zone, or the first listed in a tie.
    """
    nodes = tuple(nodes)
    moves: dict[str, str] = {}
    for instance_type in InstanceType:
        moves |= _spread_nodes([node for node in nodes if node.instance_type is instance_type], sources, zones)
    return moves


def _spread_nodes(nodes: Sequence[Node], sources: Collection[str], zones: Sequence[str]) -> dict[str, str]:
    now = Counter(node.zone for node in nodes)
    assigned = Counter(node.zone for node in nodes if node.zone not in sources)
    movable = [node for node in nodes if node.zone in sources]
    quota = assigned.copy()
    for _ in movable:
        quota[min(zones, key=lambda zone: (quota[zone], -now[zone]))] += 1
    movers = []
    for node in movable:
        if assigned[node.zone] < quota[node.zone]:
            assigned[node.zone] += 1
        else:
            movers.append(node)
    moves = {}
    for node in movers:
        zone = min((zone for zone in zones if assigned[zone] < quota[zone]), key=assigned.__getitem__)
        assigned[zone] += 1
        moves[node.name] = zone
    return moves
