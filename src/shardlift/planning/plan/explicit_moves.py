"""Planning of the explicit shard moves that evacuate a node in the cluster's current state."""

from collections.abc import Collection
from dataclasses import dataclass

from shardlift.model import EngineKind, Finding, Move
from shardlift.planning.advice.blocked_copies import report_blocked_copies
from shardlift.planning.allocation.evacuation import simulate_evacuation
from shardlift.planning.allocation.node_selector import NodeSelector
from shardlift.planning.allocation.state import AllocationCopy, build_allocation_state
from shardlift.planning.rules.rule_input import RuleInput

Group = tuple[str, int]


@dataclass(frozen=True, slots=True)
class EvacuationPlan:
    """The relocations that evacuate a node.

    `moves`: the relocations, in the order in which they should start.
    `sizes_bytes`: the size of each.
    `stuck`: findings about copies that cannot move, one per index and decider.
    """

    moves: tuple[Move, ...]
    sizes_bytes: tuple[int, ...]
    stuck: tuple[Finding, ...]


def plan_evacuation(
    rule_input: RuleInput,
    source: str,
    groups: Collection[Group],
    *,
    preferred: Collection[str],
    first: Collection[str] = (),
    closed: Collection[str] = (),
) -> EvacuationPlan:
    """Plan the relocations that move copies of the given shards off the `source` node.

    Large copies move first, which minimizes the total time. With segment replication, the primary moves after its
    replicas, because an older node may be unable to read a newer node's segments.

    `first`: the target nodes to try first.
    `preferred`: the upgraded nodes, which are tried next so that no copy has to move twice.
    `closed`: the nodes that must not receive copies.
    """
    release = rule_input.image.engine is EngineKind.OPENSEARCH, rule_input.image.version
    state = build_allocation_state(rule_input.observation, rule_input.cluster.nodes, release)
    source_node = state.nodes.get(source)
    if source_node is None:
        return EvacuationPlan((), (), ())
    source_node.accepts_copies = False
    for name in closed:
        if name in state.nodes:
            state.nodes[name].accepts_copies = False
    wanted = frozenset(groups)
    selector = NodeSelector(state)
    tiers = [[state.nodes[name] for name in names if name in state.nodes] for names in (first, preferred)]
    moved = simulate_evacuation(
        state, selector, source_node, lambda copy: _get_shard_key(copy) in wanted and copy.started, tiers=tiers
    ).moved
    order = sorted(moved, key=_rank_move)
    remaining = [copy for copy in source_node.copies if _get_shard_key(copy) in wanted]
    return EvacuationPlan(
        moves=tuple(Move(*_get_shard_key(copy), source, moved[copy].name) for copy in order),
        sizes_bytes=tuple(copy.size_bytes for copy in order),
        stuck=report_blocked_copies(rule_input, state, source_node, remaining),
    )


def _rank_move(copy: AllocationCopy) -> tuple[bool, int, str, int]:
    index = copy.group.index
    return index.has_segment_replication and copy.is_primary, -copy.size_bytes, index.name, copy.group.shard


def _get_shard_key(copy: AllocationCopy) -> Group:
    return copy.group.index.name, copy.group.shard
