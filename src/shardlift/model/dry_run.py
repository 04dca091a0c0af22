"""The result of a dry run: where the copies of each node go, and which copies cannot move."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from shardlift.model.cluster import Strategy
from shardlift.model.observation import Decision, Move
from shardlift.model.plan import FinalBalancing, Leaving


@dataclass(frozen=True, slots=True)
class Inflow:
    """The copies that one node receives from an evacuated one."""

    node: str
    copies: int
    size_bytes: int


@dataclass(frozen=True, slots=True)
class NodeForecast:
    """What happens to the copies on one node of the plan.

    `batch` counts from 1. `copies` and `size_bytes` move away before the node stops. `targets` are the nodes that
    receive most of them, and `other_targets` counts the others. Copies that cannot move are `kept` if they are started
    on another node too, else `held`. The engine removes `dropped` copies while the node is excluded
    (`auto_expand_replicas`). It makes `rebuilt` copies (`rebuilt_bytes`) once the node is back. With `in_place`,
    `waiting` copies stay on the disk of the node; `alone` counts those of them that are started nowhere else.
    """

    name: str
    batch: int
    drained: bool
    copies: int = 0
    size_bytes: int = 0
    targets: tuple[Inflow, ...] = ()
    other_targets: int = 0
    kept: int = 0
    held: int = 0
    dropped: int = 0
    rebuilt: int = 0
    rebuilt_bytes: int = 0
    waiting: int = 0
    alone: int = 0
    canary: bool = False


@dataclass(frozen=True, slots=True)
class Stuck:
    """Shard copies of one index on one node that cannot move, mainly because of the allocation decider `decider`.

    `held`: no other node has them started, so the evacuation cannot end. `shards` has the numbers of the first ones.
    `decisions` explain the first copy: one answer per decider, which counts the nodes.
    """

    index: str
    node: str
    decider: str
    held: bool
    copies: int
    shards: tuple[int, ...]
    decisions: tuple[Decision, ...]


@dataclass(frozen=True, slots=True)
class DiskPeak:
    """The largest use of a node's disk at any time of the plan. `total_bytes` is None if the size is unknown."""

    node: str
    used_bytes: int
    total_bytes: int | None


@dataclass(frozen=True, slots=True)
class Forecast:
    """The dry run of a plan.

    `stuck` lists up to 100 entries that block an evacuation, then up to 100 others. The `unlisted` fields count the
    copies beyond that. `first_moves` are the moves off the first evacuated node, which the engine can confirm.
    `waiting` counts copies that have no node in the end. `exhaustive` is False if the dry run did not try every node
    for every copy; a `stuck` copy may then have a place after all. `leaving` has, by node name, what moves before the
    node stops. The field `balancing` has the final balancing after the last node, None if none is necessary.
    """

    strategy: Strategy
    nodes: tuple[NodeForecast, ...]
    stuck: tuple[Stuck, ...]
    unlisted_held: int
    unlisted_kept: int
    peaks: tuple[DiskPeak, ...]
    first_moves: tuple[Move, ...]
    waiting: int
    exhaustive: bool
    leaving: Mapping[str, Leaving] = field(default_factory=dict)
    balancing: FinalBalancing | None = None

    @property
    def copies(self) -> int:
        """Return the number of copies that move or are rebuilt."""
        return sum(node.copies + node.rebuilt for node in self.nodes)

    @property
    def size_bytes(self) -> int:
        """Return the bytes that the nodes copy."""
        return sum(node.size_bytes + node.rebuilt_bytes for node in self.nodes)

    @property
    def ends(self) -> bool:
        """Return whether every evacuation can end."""
        return not self.unlisted_held and not any(one.held for one in self.stuck)
