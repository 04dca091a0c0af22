"""Dry run results: where each node's shard copies would move, and which cannot move."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from shardlift.model.cluster import Strategy
from shardlift.model.observation import Decision, Move
from shardlift.model.plan import FinalBalancing, OutgoingCopies


@dataclass(frozen=True, slots=True)
class Inflow:
    """The shard copies that a node receives from an evacuated node."""

    node: str
    copies: int
    size_bytes: int


@dataclass(frozen=True, slots=True)
class NodeForecast:
    """The predicted shard movements for one node of a plan.

    `batch`: the node's batch number, starting at 1.
    `copies`, `size_bytes`: the number and size of the shard copies that move off the node before it stops.
    `targets`: the nodes that receive most of these copies. `other_targets` counts the remaining nodes.
    `kept`: copies that cannot move, but whose shard has a started copy on another node.
    `held`: copies that cannot move, and are the only started copy of their shard.
    `dropped`: copies that the engine removes while the node is excluded from allocation (`auto_expand_replicas`).
    `rebuilt`, `rebuilt_bytes`: copies that the engine creates after the node rejoins.
    `waiting`: copies that stay on the node's disk with the `in_place` strategy.
    `alone`: waiting copies that are the only started copy of their shard.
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
class StuckCopies:
    """Shard copies of one index that cannot move off a node.

    `decider`: the allocation decider that is mainly responsible.
    `held`: no other node has a started copy, so the evacuation cannot finish.
    `shards`: the first few shard numbers.
    `decisions`: the explanation for the first copy, with one entry per decider that includes a node count.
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
    """A node's peak disk usage during a plan. `total_bytes` is None if the disk size is unknown."""

    node: str
    used_bytes: int
    total_bytes: int | None


@dataclass(frozen=True, slots=True)
class Forecast:
    """The result of a plan's dry run.

    `stuck`: groups of shard copies that cannot move. Up to 100 groups that block an evacuation come first, followed by
    up to 100 that do not.
    `unlisted_held`, `unlisted_kept`: the number of blocking and non-blocking copies omitted because of these limits.
    `first_moves`: the moves off the first evacuated node, which the engine can validate.
    `waiting`: the number of copies that remain unassigned at the end.
    `exhaustive`: whether every node was tried as a target for every copy. If not, a stuck copy may still be movable.
    `leaving`: the copies that move off each node before it stops, by node name.
    `balancing`: the final rebalancing after the last node, or None if none is needed.
    `single_copy_indices`: the replicated indices in which a shard has only one copy while the canary waits.
    """

    strategy: Strategy
    nodes: tuple[NodeForecast, ...]
    stuck: tuple[StuckCopies, ...]
    unlisted_held: int
    unlisted_kept: int
    peaks: tuple[DiskPeak, ...]
    first_moves: tuple[Move, ...]
    waiting: int
    exhaustive: bool
    leaving: Mapping[str, OutgoingCopies] = field(default_factory=dict)
    balancing: FinalBalancing | None = None
    single_copy_indices: tuple[str, ...] = ()

    @property
    def copies(self) -> int:
        """The number of shard copies that are moved or rebuilt."""
        return sum(node.copies + node.rebuilt for node in self.nodes)

    @property
    def size_bytes(self) -> int:
        """The total bytes transferred between nodes."""
        return sum(node.size_bytes + node.rebuilt_bytes for node in self.nodes)

    @property
    def ends(self) -> bool:
        """Whether every node evacuation can finish."""
        return not self.unlisted_held and not any(group.held for group in self.stuck)
