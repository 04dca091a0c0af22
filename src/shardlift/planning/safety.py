"""The core safety checks: which nodes may stop together without losing data or the master.

Invariant: while Shardlift has stopped nodes, every shard that they hold has a started copy on a running node, and the
running nodes can elect a master.

All code that stops a node, or plans to, uses these two checks:

- `find_last_copies`: which shards lose their last started copy if these nodes stop now?
- `Electorate.find_quorum_problem`: can the remaining nodes still elect a master?

Definitions:
*Stopping* nodes are all that may be down at the same time: the whole batch, and any spare node that stops with it.
A copy is *started* if the routing table shows it as STARTED or RELOCATING on a node. The engine acknowledges a write
only when all these copies have it. An initializing copy may never start, so it does not count.
A *vote* is a node of the committed voting configuration that is in the cluster.

Unknown never counts as healthy:
A voting configuration that could not be read has no votes. If no copy of a shard is started, its only data may be on a
stopping node, so `find_last_copies` reports the shard.

Assumptions, and what ensures them:
1. All other nodes are running: `nodes_present`, `unavailable_budget`, and the last check before SIGTERM.
2. Other nodes keep their copies and votes: rebalancing is off, and the task's moves are done. A lifecycle policy may
   still move a copy, so the last check before SIGTERM uses `find_endangered_shards`.
3. The next batch starts only after this one has rejoined and recovered its copies: the "Cluster rejoin" sub-step.

Proof for shard copies:
Consider a shard with a copy on a stopping node. If `find_last_copies` does not report it, another node has a started
copy. That node is running (1) and keeps the copy (2), with every acknowledged write. All copies recover before the next
batch (3), so the same argument applies to every batch.

Proof for the master:
Nodes that stop together leave no time to shrink the voting configuration, so they count against the current one (2).
The engine elects a master with more than half of its votes. If `Electorate.find_quorum_problem` returns None, the
running nodes (1) have that many, and one of them can be elected. Elasticsearch 6 has no voting configuration. It needs
`discovery.zen.minimum_master_nodes` master-eligible nodes, so the check counts those instead.

Batches:
If a batch may stop, so may any subset of it, because more copies and votes remain. Neither the order within a batch nor
a crash partway through affects safety.
"""

from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, replace

from shardlift.messages.formatting import pluralize
from shardlift.model import ObservedNode, ShardCopy, Version, VotingConfig

MINIMUM_MASTERS = "discovery.zen.minimum_master_nodes"
# One of three voters may stop. With two nodes, only one has a vote, and the cluster halts without it
# (`Reconfigurator`).
MASTERS_MIN = 3
_FIRST_VOTING = (False, Version(7, 0, 0))

Shard = tuple[str, int]


def find_last_copies(copies: Collection[ShardCopy], stopping: Collection[str]) -> frozenset[Shard]:
    """Return the shards that have a copy on a stopping node and no started copy on any other node.

    `copies` must include every copy of the shards concerned.
    """
    started_on: dict[Shard, list[str]] = {copy.group: [] for copy in copies if copy.node in stopping}
    for copy in copies:
        if copy.is_serving and copy.node is not None and copy.group in started_on:
            started_on[copy.group].append(copy.node)
    return frozenset(shard for shard, nodes in started_on.items() if is_last_copy_lost(nodes, stopping.__contains__))


def find_endangered_shards(copies: Collection[ShardCopy], stopping: Collection[str]) -> frozenset[Shard]:
    """Like `find_last_copies`, but count a copy that is relocating to a stopping node as if it had arrived."""
    arrived = [replace(copy, node=copy.relocating_to) if copy.relocating_to in stopping else copy for copy in copies]
    return find_last_copies(arrived, stopping)


def format_shard_names(shards: Iterable[Shard]) -> list[str]:
    """Format each shard as `index[number]`, in sorted order."""
    return [f"{index}[{number}]" for index, number in sorted(shards)]


def is_last_copy_lost[N](started_on: Iterable[N], stops: Callable[[N], bool]) -> bool:
    """Return whether every node with a started copy of the shard is stopping.

    This is also true if no copy is started, because the only data may then be on a stopping node's disk.
    """
    return all(stops(node) for node in started_on)


def compute_majority(voters: int) -> int:
    return voters // 2 + 1


def has_legacy_discovery(nodes: Iterable[ObservedNode]) -> bool:
    """Return whether any node runs Elasticsearch 6, which has no voting configuration."""
    return any(node.release < _FIRST_VOTING for node in nodes)


@dataclass(frozen=True, slots=True)
class Electorate:
    """The names of the nodes that take part in a master election.

    `electable`: the nodes that can become master, which excludes `voting_only` nodes.
    `quorum`: the number of votes required.
    `source`: where that number comes from, for use as evidence.
    """

    voters: frozenset[str]
    electable: frozenset[str]
    quorum: int
    source: str

    def find_quorum_problem(self, stopping: Collection[str]) -> str | None:
        """Return the reason why stopping the given nodes now would prevent a master election, or None."""
        staying = len(self.voters.difference(stopping))
        if staying < self.quorum:
            votes = pluralize(self.quorum, "vote is", "votes are")
            return f"{self.source}: {votes} required, but only {staying} would remain"
        if self.electable <= frozenset(stopping):
            return "the remaining nodes can vote, but none of them can be elected"
        return None


def supports_rolling_restart(masters: int, data_nodes: int) -> bool:
    """Return whether a cluster of this size stays available while any one node is down."""
    return masters >= MASTERS_MIN and data_nodes > 1


def build_electorate(
    nodes: Collection[ObservedNode], voting: VotingConfig | None, minimum: str | None = None
) -> Electorate:
    """Return the current voters and quorum. `minimum` is `discovery.zen.minimum_master_nodes`, if known."""
    masters = [node for node in nodes if node.is_master_eligible]
    full = [node for node in masters if "voting_only" not in node.roles]
    config = frozenset() if voting is None else voting.config_ids
    if not config and has_legacy_discovery(nodes):
        names = frozenset(node.name for node in masters)
        return build_electorate_from_minimum(names, frozenset(node.name for node in full), minimum)
    excluded = frozenset() if voting is None else voting.excluded_names
    return Electorate(
        voters=frozenset(node.name for node in nodes if node.id in config),
        # As in `nodeMayWinElection`: an exclusion counts once the node has lost its vote.
        electable=frozenset(node.name for node in full if node.id in config or node.name not in excluded),
        quorum=compute_majority(len(config)),
        source=f"the voting configuration has {pluralize(len(config), 'node')}",
    )


def build_electorate_from_minimum(
    masters: frozenset[str], electable: frozenset[str], minimum: str | None
) -> Electorate:
    """Build an electorate that requires `minimum` votes, or a majority of `masters` if that is not set."""
    if minimum is not None and minimum.isdecimal():
        return Electorate(masters, electable, int(minimum), f"{MINIMUM_MASTERS} is {minimum}")
    return Electorate(
        masters,
        electable,
        compute_majority(len(masters)),
        f"{pluralize(len(masters), 'node is', 'nodes are')} master-eligible",
    )
