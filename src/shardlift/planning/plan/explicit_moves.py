"""Planning of the explicit shard moves that evacuate a node in the cluster's current state."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

from shardlift.model import EngineKind, Finding, Move
from shardlift.planning.advice.blocked_copies import held_findings
from shardlift.planning.allocation.chooser import Chooser
from shardlift.planning.allocation.evacuation import drain
from shardlift.planning.allocation.state import Copy, build_state
from shardlift.planning.rules.rule_input import RuleInput

Group = tuple[str, int]


@dataclass(frozen=True, slots=True)
class Departures:
    """The relocations that evacuate a node.

    `moves`: the relocations, in the order in which they should start.
    `sizes_bytes`: the size of each.
    `stuck`: findings about copies that cannot move, one per index and decider.
    """

    moves: tuple[Move, ...]
    sizes_bytes: tuple[int, ...]
    stuck: tuple[Finding, ...]


def departures(
    rule_input: RuleInput,
    source: str,
    groups: Collection[Group],
    *,
    preferred: Collection[str],
    first: Collection[str] = (),
    closed: Collection[str] = (),
) -> Departures:
    """Plan the moves that take the copies of the given shards off `source`.

    Targets are chosen from `first`, then from `preferred`, the upgraded nodes, so that nothing moves twice. Nodes in
    `closed` receive nothing. Large copies move first, which minimizes the total time. With segment replication, the
    primary moves after its replicas, because an older node may be unable to read a newer node's segments.
    """
    release = rule_input.image.engine is EngineKind.OPENSEARCH, rule_input.image.version
    state = build_state(rule_input.seen, rule_input.cluster.nodes, release)
    place = state.places.get(source)
    if place is None:
        return Departures((), (), ())
    place.open = False
    for name in closed:
        if name in state.places:
            state.places[name].open = False
    wanted = frozenset(groups)
    chooser = Chooser(state)
    tiers = [[state.places[name] for name in names if name in state.places] for names in (first, preferred)]
    moved = drain(state, chooser, place, lambda copy: _group(copy) in wanted and copy.started, tiers=tiers).moved
    order = sorted(moved, key=_order)
    left = [copy for copy in place.copies if _group(copy) in wanted]
    return Departures(
        moves=tuple(Move(*_group(copy), source, moved[copy].name) for copy in order),
        sizes_bytes=tuple(copy.size_bytes for copy in order),
        stuck=held_findings(rule_input, state, place, left),
    )


def _order(copy: Copy) -> tuple[bool, int, str, int]:
    index = copy.group.index
    return index.segment and copy.primary, -copy.size_bytes, index.name, copy.group.shard


def _group(copy: Copy) -> Group:
    return copy.group.index.name, copy.group.shard
