"""Exhaustive comparison of the safety kernel with a naive implementation.

The tests cover every small cluster and every set of nodes that can be stopped.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain, combinations, combinations_with_replacement, product

import pytest

from shardlift.model import ClusterSettings, CopyState, EngineKind, NodeSeen, ShardCopy, VotingSeen
from shardlift.planning.allocation.state import build_state
from shardlift.planning.plan.votes import masters_at_once
from shardlift.planning.roles import expected_masters
from shardlift.planning.safety import Electorate, Shard, electorate, last_copies
from tests.support.clusters.observations import NEW, index, member, rule_input, seen

NAMES = ("node-a-1", "node-b-1", "node-c-1", "node-d-1", "node-e-1")
DATA, MASTER, ONLY_VOTES = frozenset({"data"}), frozenset({"master", "data"}), frozenset({"master", "voting_only"})


def subsets(names: tuple[str, ...]) -> Iterator[frozenset[str]]:
    return map(frozenset, chain.from_iterable(combinations(names, size) for size in range(len(names) + 1)))


# Shards that lose their last started copy

ON_A_NODE = (None, CopyState.STARTED, CopyState.RELOCATING, CopyState.INITIALIZING)
# For each shard, the state of its copy on each of four nodes, and whether one more copy is unassigned.
PLACEMENTS = tuple(product(product(ON_A_NODE, repeat=4), (False, True)))


def every_shard() -> tuple[ShardCopy, ...]:
    """Return the shard copies of one index that has a shard for every possible placement."""
    copies = []
    for shard, (states, unassigned) in enumerate(PLACEMENTS):
        for name, state in zip(NAMES, states, strict=False):
            if state is not None:
                copies.append(ShardCopy("books", shard, primary=False, state=state, node=name))
        if unassigned:
            copies.append(ShardCopy("books", shard, primary=False, state=CopyState.UNASSIGNED, node=None))
    return tuple(copies)


def lost_by_definition(stopping: frozenset[str]) -> set[Shard]:
    """Return the shards that are left without a started copy if the given nodes stop."""
    lost = set()
    for shard, (states, _) in enumerate(PLACEMENTS):
        table = {name: state for name, state in zip(NAMES, states, strict=False) if state is not None}
        left = {state for name, state in table.items() if name not in stopping}
        if table.keys() & stopping and not left & {CopyState.STARTED, CopyState.RELOCATING}:
            lost.add(("books", shard))
    return lost


@pytest.mark.parametrize("stopping", [*subsets(NAMES[:4])], ids=lambda names: "+".join(sorted(names)))
def test_every_placement_of_copies_on_four_nodes(stopping: frozenset[str]) -> None:
    copies = every_shard()
    lost = last_copies(copies, stopping)
    assert lost == lost_by_definition(stopping)
    for part in subsets(tuple(stopping)):
        assert last_copies(copies, part) <= lost, "each part of a safe batch is safe"


@pytest.mark.parametrize(
    "stopping", [names for names in subsets(NAMES[:4]) if names], ids=lambda names: "+".join(sorted(names))
)
def test_the_dry_run_gives_the_same_answer(stopping: frozenset[str]) -> None:
    copies = every_shard()
    observation = seen(nodes=tuple(map(member, NAMES[:4])), shards=copies, indices=(index(replicas=4),))
    state = build_state(observation, (), (True, NEW.version))
    for name in stopping:
        state.places[name].open = False
    last = {
        (copy.group.index.name, copy.group.shard)
        for name in stopping
        for copy in state.places[name].copies
        if copy.last
    }
    assert last == last_copies(copies, stopping)


# Master election by the remaining nodes


def elects_by_definition(
    nodes: tuple[NodeSeen, ...], config: frozenset[str], excluded: frozenset[str], stopping: frozenset[str]
) -> bool:
    """Return whether any running node can win a master election, by counting the votes for each candidate."""
    running = [node for node in nodes if node.name not in stopping]
    for candidate in running:
        may_win = "master" in candidate.roles and "voting_only" not in candidate.roles
        may_win = may_win and not (candidate.name in excluded and candidate.id not in config)
        if may_win and 2 * sum(voter.id in config for voter in running) > len(config):
            return True
    return False


def clusters(size: int) -> Iterator[tuple[tuple[NodeSeen, ...], frozenset[str]]]:
    """Yield every combination of node roles and voting configuration. One voter may have left the cluster."""
    names = NAMES[:size]
    for roles in combinations_with_replacement((DATA, MASTER, ONLY_VOTES), size):
        nodes = tuple(member(name, roles=own) for name, own in zip(names, roles, strict=True))
        for config in subsets((*(node.id for node in nodes), "left")):
            yield nodes, config


@pytest.mark.parametrize("size", [1, 2, 3, 4, 5])
def test_every_voting_configuration_of_up_to_five_nodes(size: int) -> None:
    stops = tuple(subsets(NAMES[:size]))
    for nodes, config in clusters(size):
        for excluded in stops if size < 4 else (frozenset(),):
            asked = electorate(nodes, VotingSeen(config, excluded))
            allowed = {stopping for stopping in stops if asked.problem(stopping) is None}
            assert allowed == {one for one in stops if elects_by_definition(nodes, config, excluded, one)}
            assert all(stopping - {name} in allowed for stopping in allowed for name in stopping)


def test_an_unknown_voting_configuration_cannot_elect() -> None:
    nodes = tuple(map(member, NAMES))
    for voting in (None, VotingSeen(frozenset(), frozenset())):
        assert electorate(nodes, voting).problem(frozenset()) is not None


@pytest.mark.parametrize("minimum", [None, "-1", "1", "2", "3", "4"])
def test_elasticsearch_6_needs_its_minimum_of_masters(minimum: str | None) -> None:
    """If `minimum_master_nodes` is not set, a majority is required."""
    for size in range(1, 6):
        names = NAMES[:size]
        nodes = [member(name, "6.8.23", engine=EngineKind.ELASTICSEARCH) for name in names]
        needed = int(minimum) if minimum in {"1", "2", "3", "4"} else size // 2 + 1
        for stopping in subsets(names):
            staying = size - len(stopping)
            asked = electorate(nodes, None, minimum)
            assert (asked.problem(stopping) is None) == (staying >= needed)


@pytest.mark.parametrize("size", range(5, 9))
def test_the_allowed_number_of_masters_leaves_a_majority(size: int) -> None:
    """Try every voting configuration, because the engine may choose any master-eligible nodes as voters."""
    names = tuple(f"node-{at}-1" for at in range(size))
    asked = rule_input(nodes=tuple(map(member, names)), cluster=rule_input().cluster, settings=ClusterSettings())
    most = masters_at_once(asked, expected_masters(asked) & frozenset(names))
    for voters in combinations(names, size - (size % 2 == 0)):
        elects = Electorate(frozenset(voters), frozenset(names), len(voters) // 2 + 1, "")
        assert all(elects.problem(going) is None for going in combinations(names, most))


def test_messages_name_the_votes_that_are_missing() -> None:
    nodes = tuple(member(name, roles=MASTER) for name in NAMES[:3])
    voting = VotingSeen(frozenset(node.id for node in nodes), frozenset())
    assert electorate(nodes, voting).problem(NAMES[:2]) == (
        "the voting configuration has 3 nodes: 2 votes are required, but only 1 would remain"
    )
    elder = [member(name, "6.8.23", engine=EngineKind.ELASTICSEARCH) for name in NAMES[:3]]
    assert electorate(elder, None, "3").problem(NAMES[:1]) == (
        "discovery.zen.minimum_master_nodes is 3: 3 votes are required, but only 2 would remain"
    )
