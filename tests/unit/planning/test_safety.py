"""Exhaustive comparison of the safety kernel with a naive implementation.

The tests cover every small cluster and every set of nodes that can be stopped.
"""

import re
from collections.abc import Iterator
from itertools import chain, combinations, combinations_with_replacement, product

import pytest

from shardlift.model import ClusterSettings, CopyState, EngineKind, ObservedNode, ShardCopy, VotingConfig
from shardlift.planning.allocation.state import build_allocation_state
from shardlift.planning.plan.votes import count_stoppable_masters
from shardlift.planning.roles import get_expected_masters
from shardlift.planning.safety import Electorate, Shard, build_electorate, find_last_copies
from tests.support.clusters.observations import (
    NEW,
    make_observation,
    make_observed_index,
    make_observed_node,
    make_rule_input,
)

NAMES = ("node-a-1", "node-b-1", "node-c-1", "node-d-1", "node-e-1")
DATA, MASTER, VOTING_ONLY = frozenset({"data"}), frozenset({"master", "data"}), frozenset({"master", "voting_only"})


def iter_subsets(names: tuple[str, ...]) -> Iterator[frozenset[str]]:
    return map(frozenset, chain.from_iterable(combinations(names, size) for size in range(len(names) + 1)))


# Shards that lose their last started copy

COPY_STATES = (None, CopyState.STARTED, CopyState.RELOCATING, CopyState.INITIALIZING)
# For each shard, the state of its copy on each of four nodes, and whether one more copy is unassigned.
PLACEMENTS = tuple(product(product(COPY_STATES, repeat=4), (False, True)))


def make_all_placements() -> tuple[ShardCopy, ...]:
    """Return the shard copies of one index that has a shard for every possible placement."""
    copies = []
    for shard, (states, unassigned) in enumerate(PLACEMENTS):
        for name, state in zip(NAMES, states, strict=False):
            if state is not None:
                copies.append(ShardCopy("books", shard, primary=False, state=state, node=name))
        if unassigned:
            copies.append(ShardCopy("books", shard, primary=False, state=CopyState.UNASSIGNED, node=None))
    return tuple(copies)


def find_lost_shards_naively(stopping: frozenset[str]) -> set[Shard]:
    """Return the shards that are left without a started copy if the given nodes stop."""
    lost = set()
    for shard, (states, _) in enumerate(PLACEMENTS):
        table = {name: state for name, state in zip(NAMES, states, strict=False) if state is not None}
        remaining = {state for name, state in table.items() if name not in stopping}
        if table.keys() & stopping and not remaining & {CopyState.STARTED, CopyState.RELOCATING}:
            lost.add(("books", shard))
    return lost


@pytest.mark.parametrize("stopping", [*iter_subsets(NAMES[:4])], ids=lambda names: "+".join(sorted(names)))
def test_last_copy_detection_matches_naive_implementation(stopping: frozenset[str]) -> None:
    copies = make_all_placements()
    lost = find_last_copies(copies, stopping)
    assert lost == find_lost_shards_naively(stopping)
    for part in iter_subsets(tuple(stopping)):
        assert find_last_copies(copies, part) <= lost, "each part of a safe batch is safe"


@pytest.mark.parametrize(
    "stopping", [names for names in iter_subsets(NAMES[:4]) if names], ids=lambda names: "+".join(sorted(names))
)
def test_dry_run_finds_same_last_copies_as_safety_check(stopping: frozenset[str]) -> None:
    copies = make_all_placements()
    observation = make_observation(
        nodes=tuple(map(make_observed_node, NAMES[:4])), shards=copies, indices=(make_observed_index(replicas=4),)
    )
    state = build_allocation_state(observation, (), (True, NEW.version))
    for name in stopping:
        state.nodes[name].accepts_copies = False
    last = {
        (copy.group.index.name, copy.group.shard)
        for name in stopping
        for copy in state.nodes[name].copies
        if copy.is_last_copy
    }
    assert last == find_last_copies(copies, stopping)


# Master election by the remaining nodes


def can_elect_master(
    nodes: tuple[ObservedNode, ...], config: frozenset[str], excluded: frozenset[str], stopping: frozenset[str]
) -> bool:
    """Return whether any running node can win a master election, by counting the votes for each candidate."""
    running = [node for node in nodes if node.name not in stopping]
    for candidate in running:
        may_win = "master" in candidate.roles and "voting_only" not in candidate.roles
        may_win = may_win and not (candidate.name in excluded and candidate.id not in config)
        if may_win and 2 * sum(voter.id in config for voter in running) > len(config):
            return True
    return False


def iter_clusters(size: int) -> Iterator[tuple[tuple[ObservedNode, ...], frozenset[str]]]:
    """Yield every combination of node roles and voting configuration. One voter may have left the cluster."""
    names = NAMES[:size]
    for roles in combinations_with_replacement((DATA, MASTER, VOTING_ONLY), size):
        nodes = tuple(make_observed_node(name, roles=node_roles) for name, node_roles in zip(names, roles, strict=True))
        for config in iter_subsets((*(node.id for node in nodes), "left")):
            yield nodes, config


@pytest.mark.parametrize("size", [1, 2, 3, 4, 5])
def test_quorum_check_matches_naive_vote_count(size: int) -> None:
    stops = tuple(iter_subsets(NAMES[:size]))
    for nodes, config in iter_clusters(size):
        for excluded in stops if size < 4 else (frozenset(),):
            quorum = build_electorate(nodes, VotingConfig(config, excluded))
            allowed = {stopping for stopping in stops if quorum.find_quorum_problem(stopping) is None}
            assert allowed == {stopping for stopping in stops if can_elect_master(nodes, config, excluded, stopping)}
            assert all(stopping - {name} in allowed for stopping in allowed for name in stopping)


def test_unknown_voting_configuration_fails_quorum_check() -> None:
    nodes = tuple(map(make_observed_node, NAMES))
    for voting in (None, VotingConfig(frozenset(), frozenset())):
        assert build_electorate(nodes, voting).find_quorum_problem(frozenset()) is not None


@pytest.mark.parametrize("minimum", [None, "-1", "1", "2", "3", "4"])
def test_elasticsearch_6_requires_minimum_master_nodes(minimum: str | None) -> None:
    """If `minimum_master_nodes` is not set, a majority is required."""
    for size in range(1, 6):
        names = NAMES[:size]
        nodes = [make_observed_node(name, "6.8.23", engine=EngineKind.ELASTICSEARCH) for name in names]
        needed = int(minimum) if minimum in {"1", "2", "3", "4"} else size // 2 + 1
        for stopping in iter_subsets(names):
            staying = size - len(stopping)
            quorum = build_electorate(nodes, None, minimum)
            assert (quorum.find_quorum_problem(stopping) is None) == (staying >= needed)


@pytest.mark.parametrize("size", range(5, 9))
def test_stopping_allowed_number_of_masters_keeps_quorum(size: int) -> None:
    """Try every voting configuration, because the engine may choose any master-eligible nodes as voters."""
    names = tuple(f"node-{at}-1" for at in range(size))
    inputs = make_rule_input(
        nodes=tuple(map(make_observed_node, names)), cluster=make_rule_input().cluster, settings=ClusterSettings()
    )
    limit = count_stoppable_masters(inputs, get_expected_masters(inputs) & frozenset(names))
    for voters in combinations(names, size - (size % 2 == 0)):
        quorum = Electorate(frozenset(voters), frozenset(names), len(voters) // 2 + 1, "")
        assert all(quorum.find_quorum_problem(stopping) is None for stopping in combinations(names, limit))


def test_quorum_error_reports_required_and_remaining_votes(wording) -> None:
    nodes = tuple(make_observed_node(name, roles=MASTER) for name in NAMES[:3])
    voting = VotingConfig(frozenset(node.id for node in nodes), frozenset())
    problem = build_electorate(nodes, voting).find_quorum_problem(NAMES[:2])
    assert re.findall(r"\d+", problem) == ["3", "2", "1"]
    assert problem == wording
    legacy_nodes = [make_observed_node(name, "6.8.23", engine=EngineKind.ELASTICSEARCH) for name in NAMES[:3]]
    problem = build_electorate(legacy_nodes, None, "3").find_quorum_problem(NAMES[:1])
    assert re.findall(r"\d+", problem) == ["3", "3", "2"]
    assert problem == wording
