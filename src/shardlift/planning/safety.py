"""The safety kernel: which nodes may stop together without a loss of data or of the master. Pure.

Invariant: while Shardlift has stopped nodes, every shard that they hold has a started copy on a running node, and the
running nodes can elect a master.

Two questions decide it. Everything that stops a node, or plans to, asks them here:

- `last_copies`: which shards lose their last started copy if these nodes stop now?
- `Electorate.problem`: can the remaining nodes still elect a master?

Definitions
    *Stopping* nodes are all that may be away at the same moment: the whole batch, and a spare node that goes with it.
    A copy is *started* if the routing table says STARTED or RELOCATING, and names its node. The engine acknowledges a
    write only when all these copies have it. A copy that initializes may never get there, so it does not count.
    A *vote* is a node of the committed voting configuration that is in the cluster.

Unknown never counts as healthy
    A voting configuration that nobody could read has no votes. If no copy of a shard is started, its only data may be
    on a stopping node, so `last_copies` names the shard.

Assumptions, each with the part that ensures it
    1. All other nodes run: `nodes_present`, `unavailable_budget`, and the last check before SIGTERM.
    2. The other nodes keep their copies and votes: rebalancing is off, our own moves have ended, the cluster is stable.
    3. The next batch begins when this one is back and the cluster is stable: the sub-step "Cluster rejoin".

Proof for the copies
    Take a shard with a copy on a stopping node. If `last_copies` does not name it, another node has a started copy.
    That node runs (1) and keeps the copy (2), with every acknowledged write. Before the next batch, all copies are
    back (3), and the same argument holds again. So it holds from the first batch to the last.

Proof for the master
    Nodes that stop at once leave no time to shrink the configuration, so they count against the one in force (2). The
    engine elects a master with more than half of its votes. If `problem` returns None, the running nodes (1) have that
    many, and one of them can be elected. Elasticsearch 6 has no voting configuration. It needs as many master-eligible
    nodes as `discovery.zen.minimum_master_nodes` says, and `problem` counts those.

Batches
    If a batch may stop, each part of it may: fewer nodes stop, and more copies and votes stay. So the order within a
    batch does not matter, nor does a crash halfway.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from typing import TypeVar

from shardlift.model import NodeSeen, ShardCopy, Version, VotingSeen

MINIMUM_MASTERS = "discovery.zen.minimum_master_nodes"
# Of three voters one may stop. Two have one vote between them, and the cluster halts without it (`Reconfigurator`).
MASTERS_MIN = 3
_FIRST_VOTING = (False, Version(7, 0, 0))

Shard = tuple[str, int]
N = TypeVar("N")


def last_copies(copies: Collection[ShardCopy], stopping: Collection[str]) -> frozenset[Shard]:
    """Return the shards that have a copy on the nodes `stopping`, and a started copy on no other node.

    `copies` must hold all copies of each shard in question.
    """
    started_on: dict[Shard, list[str]] = {copy.group: [] for copy in copies if copy.node in stopping}
    for copy in copies:
        if copy.serving and copy.node is not None and copy.group in started_on:
            started_on[copy.group].append(copy.node)
    return frozenset(shard for shard, nodes in started_on.items() if loses_last_copy(nodes, stopping.__contains__))


def shard_names(shards: Iterable[Shard]) -> list[str]:
    """Return `index[number]` of each shard, in order."""
    return [f"{index}[{number}]" for index, number in sorted(shards)]


def loses_last_copy(started_on: Iterable[N], stops: Callable[[N], bool]) -> bool:
    """Whether every node that has a started copy of the shard stops.

    So it is, too, if no copy is started: then the data may be on the disk of a stopping node alone.
    """
    return all(stops(node) for node in started_on)


def majority(voters: int) -> int:
    """How many of these voters decide."""
    return voters // 2 + 1


def lacks_voting(nodes: Iterable[NodeSeen]) -> bool:
    """Whether one of the nodes is Elasticsearch 6, which has no voting configuration."""
    return any(node.release < _FIRST_VOTING for node in nodes)


@dataclass(frozen=True, slots=True)
class Electorate:
    """The nodes that elect a master, by name. `needed`: votes that it takes. `source`: who says so, as evidence.

    `electable`: nodes that can become master; a node with the role `voting_only` cannot.
    """

    voters: frozenset[str]
    electable: frozenset[str]
    needed: int
    source: str

    def problem(self, stopping: Collection[str]) -> str | None:
        """Why the remaining nodes could not elect a master if these nodes stop now. None: they can."""
        staying = len(self.voters.difference(stopping))
        if staying < self.needed:
            return f"{self.source}: {self.needed} votes are required, but only {staying} would remain"
        if self.electable <= frozenset(stopping):
            return "the remaining nodes can vote, but none of them can be elected"
        return None


def can_roll(masters: int, data_nodes: int) -> bool:
    """Return whether a cluster with so many master-eligible and data nodes goes on while any one node is away."""
    return masters >= MASTERS_MIN and data_nodes > 1


def electorate(nodes: Collection[NodeSeen], voting: VotingSeen | None, minimum: str | None = None) -> Electorate:
    """Return who elects the master now. `minimum`: the value of `discovery.zen.minimum_master_nodes`, if known."""
    masters = [node for node in nodes if node.master_eligible]
    full = [node for node in masters if "voting_only" not in node.roles]
    config = frozenset() if voting is None else voting.config_ids
    if not config and lacks_voting(nodes):
        names = frozenset(node.name for node in masters)
        return by_minimum(names, frozenset(node.name for node in full), minimum)
    excluded = frozenset() if voting is None else voting.excluded_names
    return Electorate(
        voters=frozenset(node.name for node in nodes if node.id in config),
        # As in `nodeMayWinElection`: an exclusion counts once the node has lost its vote.
        electable=frozenset(node.name for node in full if node.id in config or node.name not in excluded),
        needed=majority(len(config)),
        source=f"the voting configuration has {len(config)} nodes",
    )


def by_minimum(masters: frozenset[str], electable: frozenset[str], minimum: str | None) -> Electorate:
    """Return the electorate of master-eligible nodes that count to `minimum`; to a majority if nobody has set it."""
    if minimum is not None and minimum.isdecimal():
        return Electorate(masters, electable, int(minimum), f"{MINIMUM_MASTERS} is {minimum}")
    return Electorate(masters, electable, majority(len(masters)), f"{len(masters)} nodes are master-eligible")
