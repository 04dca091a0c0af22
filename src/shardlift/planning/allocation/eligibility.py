"""The nodes that can hold each index, according to their roles and the index's allocation filters and tiers."""

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import replace

from shardlift.model import ClusterSettings, Observation
from shardlift.planning.allocation.deciders import is_eligible_node
from shardlift.planning.allocation.state import build_allocation_state
from shardlift.planning.lifecycle_work import find_pinned_indices

_PLACEMENT_SETTINGS = (
    *(f"index.routing.allocation.{kind}." for kind in ("require", "include", "exclude")),
    "index.store.type",
    "index.store.snapshot.partial",
)


def find_eligible_nodes(observation: Observation) -> Mapping[str, frozenset[str]]:
    """Return the names of the responding nodes that can hold each index, by index name.

    Temporary restrictions do not count: cluster-wide filters, and a lifecycle policy's pin for a shrink.
    """
    if not observation.nodes:
        return {index.name: frozenset() for index in observation.indices}
    indices = observation.indices
    pins = find_pinned_indices(observation)
    placements = [
        tuple(
            (key, value)
            for key, value in index.settings.items()
            if key.startswith(_PLACEMENT_SETTINGS) and key != pins.get(index.name)
        )
        for index in indices
    ]
    samples = {  # thousands of indices have only a few placements
        placement: replace(index, settings=dict(placement))
        for placement, index in dict(zip(placements, indices, strict=True)).items()
    }
    bare = replace(observation, indices=tuple(samples.values()), shards=(), settings=ClusterSettings())
    state = build_allocation_state(bare, (), observation.nodes[0].release)
    eligible = {
        placement: frozenset(
            name
            for name, node in state.nodes.items()
            if is_eligible_node(state, state.indices[index.name].constraints, node)
        )
        for placement, index in samples.items()
    }
    return {index.name: eligible[placement] for index, placement in zip(indices, placements, strict=True)}


def count_allocatable_copies(copies: int, nodes: Counter[str], other_zones: Iterable[str]) -> int:
    """Return how many copies of one shard can be allocated under zone awareness.

    `nodes`: the number of eligible nodes in each zone.
    `other_zones`: the forced zones, and those of other data nodes. They lower each zone's share too.
    """
    ceiling = -(-copies // max(len(nodes.keys() | {*other_zones}), 1))
    return sum(min(count, ceiling) for count in nodes.values())
