"""Tests that several masters can stop together only if the remaining nodes can elect a master."""

from collections.abc import Sequence
from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from shardlift.model import (
    Cluster,
    ClusterSettings,
    EngineKind,
    Finding,
    Node,
    ObservedNode,
    Severity,
    Strategy,
    Version,
    VotingConfig,
)
from shardlift.planning.plan.batches import make_batches
from shardlift.planning.plan.planner import plan_upgrade
from shardlift.planning.plan.votes import count_stoppable_masters
from shardlift.planning.roles import get_expected_masters
from shardlift.planning.rules.registry import check_batches, check_node, check_plan
from shardlift.planning.rules.rule_input import RuleInput
from tests.support.clusters.observations import NEW, make_observed_node, make_rule_input
from tests.support.clusters.worlds import make_cluster

ZONES = ("zone-a", "zone-b", "zone-c")
PLAIN = frozenset({"data", "ingest", "cluster_manager"})
DATA, MASTER, CLIENT = frozenset({"data"}), frozenset({"cluster_manager"}), frozenset({"ingest"})
HOT, WARM = PLAIN | {"data_hot"}, PLAIN | {"data_warm"}
ES = EngineKind.ELASTICSEARCH


def make_input_with_roles(
    *roles: frozenset[str], zones: Sequence[str] = ZONES, elected: int = 0, **more: object
) -> RuleInput:
    """Return rule input for an empty cluster whose nodes have the given roles and are spread across the zones."""
    cluster = make_cluster("p" * 32, len(roles), tuple(zones))
    nodes = tuple(
        make_observed_node(node.name, roles=node_roles, attributes={"zone": node.zone})
        for node, node_roles in zip(cluster.nodes, roles, strict=True)
    )
    defaults: dict[str, object] = {
        "nodes": nodes,
        "elected_master": nodes[elected].name,
        "shards": (),
        "indices": (),
        "cluster": cluster,
        "max_nodes_down": 9,
        "batch_size": 9,
    }
    return make_rule_input(Strategy.IN_PLACE, **{**defaults, **more})


def get_blocking_rules(findings: Sequence[Finding]) -> set[str]:
    return {finding.rule for finding in findings if finding.severity is Severity.BLOCK}


def at_once(inputs: RuleInput) -> int:
    return count_stoppable_masters(inputs, get_expected_masters(inputs))


@pytest.mark.parametrize(
    ("masters", "most"), [(1, 1), (2, 1), (3, 1), (4, 1), (5, 2), (6, 2), (7, 3), (8, 3), (9, 4), (40, 10)]
)
def test_concurrent_master_stops_are_limited_by_cluster_size(masters: int, most: int) -> None:
    """A majority and at least three masters must remain. The engine accepts at most ten voting exclusions."""
    inputs = make_input_with_roles(*[PLAIN] * masters)
    assert at_once(inputs) == most
    nodes = inputs.cluster.nodes
    for number in range(2, masters):
        findings = check_batches(replace(inputs, max_nodes_down=masters), (nodes[:number],))
        assert ("one_master_at_a_time" not in get_blocking_rules(findings)) is (number <= most)


@pytest.mark.parametrize(
    ("changed", "most"),
    [
        ({}, 2),
        ({"settings": ClusterSettings({"cluster.auto_shrink_voting_configuration": "false"})}, 1),
        ({"settings": ClusterSettings(defaults={"cluster.auto_shrink_voting_configuration": "false"})}, 1),
        ({"settings": ClusterSettings({"cluster.auto_shrink_voting_configuration": "true"})}, 2),
        ({"settings": ClusterSettings({"cluster.max_voting_config_exclusions": "1"})}, 1),
    ],
)
def test_masters_stop_one_at_a_time_if_voting_config_cannot_shrink(changed: dict[str, object], most: int) -> None:
    inputs = make_input_with_roles(*[PLAIN] * 6, **changed)
    assert at_once(inputs) == most
    assert max(map(len, plan_batch_names(inputs))) == most


def test_masters_stop_one_at_a_time_on_elasticsearch_6() -> None:
    inputs = make_input_with_roles(*[PLAIN] * 6, voting=None)
    legacy_nodes = [replace(node, engine=ES, version=Version(6, 8, 23)) for node in inputs.observation.nodes]
    assert at_once(replace(inputs, observation=replace(inputs.observation, nodes=tuple(legacy_nodes)))) == 1
    mixed = tuple(replace(node, engine=ES, version=Version(7, 10, 2)) for node in inputs.observation.nodes)
    assert at_once(replace(inputs, observation=replace(inputs.observation, nodes=mixed))) == 2
    assert at_once(replace(inputs, observation=replace(inputs.observation, nodes=(*mixed[1:], legacy_nodes[0])))) == 1


@pytest.mark.parametrize(("full", "only_vote", "most"), [(5, 0, 2), (4, 1, 1), (4, 2, 1), (5, 1, 2), (6, 1, 3)])
def test_batch_must_leave_three_electable_masters(full: int, only_vote: int, most: int) -> None:
    roles = [frozenset({"master", "data"})] * full + [frozenset({"master", "voting_only"})] * only_vote
    assert at_once(make_input_with_roles(*roles)) == most


def test_only_electable_master_cannot_stop() -> None:
    """The other two nodes form a majority, but both are voting-only."""
    full, only_votes = frozenset({"master", "data"}), frozenset({"master", "voting_only", "data"})
    inputs = make_input_with_roles(full, only_votes, only_votes, batch_size=1)
    first, second, _ = inputs.cluster.nodes
    assert "master_quorum" in get_blocking_rules(check_plan(inputs))
    assert "master_quorum" in get_blocking_rules(check_node(replace(inputs, node=first)))
    assert "master_quorum" not in get_blocking_rules(check_node(replace(inputs, node=second)))


def test_master_cannot_stop_while_another_is_down() -> None:
    inputs = make_input_with_roles(*[PLAIN] * 7)
    missing = inputs.cluster.nodes[6]
    degraded = replace(inputs, observation=replace(inputs.observation, nodes=inputs.observation.nodes[:6]))
    pair, rest = inputs.cluster.nodes[:2], inputs.cluster.nodes[2:4]
    assert "one_master_at_a_time" in get_blocking_rules(check_batches(degraded, (pair, rest)))
    assert "one_master_at_a_time" in get_blocking_rules(
        check_node(replace(degraded, node=pair[0], batch_peers=frozenset({pair[1].name})))
    )
    assert "one_master_at_a_time" in get_blocking_rules(check_node(replace(degraded, node=pair[0])))
    assert "one_master_at_a_time" not in get_blocking_rules(check_batches(degraded, ((missing,), pair, rest))), (
        "the repair comes first"
    )


IDS = [f"id-lab-1-ess-esn-{at}-1" for at in range(1, 7)]


@pytest.mark.parametrize(
    ("config", "allowed"),
    [
        ({0, 1, 2, 3, 4}, True),  # three of five voters remain
        ({1, 2, 3, 4, 5}, True),
        ({0, 1, 2}, False),
        ({0, 2, 3}, True),
        ({2, 3, 4}, True),  # neither stopping node is a voter
        ({0, 1, 2, 3}, False),
    ],
)
def test_batch_can_stop_if_majority_of_voters_remains(config: set[int], *, allowed: bool) -> None:
    voting = VotingConfig(frozenset(IDS[at] for at in config), frozenset())
    inputs = make_input_with_roles(*[PLAIN] * 6, voting=voting)
    first, second = inputs.cluster.nodes[:2]
    for node, mate in ((first, second), (second, first)):
        findings = check_node(replace(inputs, node=node, batch_peers=frozenset({mate.name}), max_nodes_down=2))
        assert ("master_quorum" not in get_blocking_rules(findings)) is allowed


def test_last_old_version_masters_cannot_stop_before_other_nodes_are_upgraded() -> None:
    inputs = make_input_with_roles(*[PLAIN] * 6, DATA)
    nodes, other = inputs.cluster.nodes[:6], inputs.cluster.nodes[6]
    pairs = [nodes[0:2], nodes[2:4], nodes[4:6]]
    assert "last_old_master" in get_blocking_rules(check_batches(inputs, [*pairs, [other]]))
    for order in ([[other], *pairs], [pairs[0], [other], *pairs[1:]], [*pairs[:2], [*pairs[2], other]]):
        assert "last_old_master" not in get_blocking_rules(check_batches(inputs, order))
    done = tuple(replace(node, version=NEW.version) for node in inputs.observation.nodes[:4])
    late = replace(inputs, observation=replace(inputs.observation, nodes=(*done, *inputs.observation.nodes[4:])))
    peers = frozenset({nodes[5].name})
    assert "last_old_master" in get_blocking_rules(check_node(replace(late, node=nodes[4], batch_peers=peers)))
    assert "last_old_master" not in get_blocking_rules(check_node(replace(late, node=nodes[4])))


def plan_batch_names(inputs: RuleInput) -> list[set[str]]:
    plan, findings = plan_upgrade(inputs)
    assert plan is not None, findings
    return [{node.name for node in batch} for batch in plan.batches]


@pytest.mark.parametrize("elected", range(6))
def test_six_nodes_in_three_zones_are_batched_in_pairs(elected: int) -> None:
    inputs = make_input_with_roles(*[PLAIN] * 6, elected=elected, batch_size=2)
    batches = plan_batch_names(inputs)
    assert [len(batch) for batch in batches] == [2, 2, 2]
    assert inputs.observation.elected_master in batches[-1]
    plan, _ = plan_upgrade(inputs)
    assert plan is not None
    assert plan.nodes[-1].name == inputs.observation.elected_master


@pytest.mark.parametrize(
    ("roles", "zones", "sizes"),
    [
        ([PLAIN] * 3, ZONES[:1], [1, 1, 1]),
        ([PLAIN] * 4, ZONES[:1], [1, 1, 1, 1]),  # two of three votes are a majority
        ([PLAIN] * 4, ZONES[:2], [1, 1, 1, 1]),
        ([PLAIN] * 5, ZONES, [2, 2, 1]),
        ([PLAIN] * 6, ZONES[:2], [2, 1, 2, 1]),  # three of five votes would be too many
        ([PLAIN] * 7, ZONES, [2, 2, 3]),
        ([PLAIN] * 3 + [DATA] * 3, ZONES[:1], [3, 1, 1, 1]),  # at most half of the data nodes
        ([PLAIN] * 9, ZONES, [3, 3, 3]),
        ([DATA] * 6 + [MASTER] * 3, ZONES, [2, 2, 2, 1, 1, 1]),
        ([DATA] * 6 + [MASTER] * 3, ZONES[:1], [3, 3, 1, 1, 1]),
        ([DATA] * 6 + [MASTER] * 5, ZONES, [2, 2, 2, 2, 2, 1]),
        ([PLAIN] * 6 + [CLIENT], ZONES, [2, 2, 1, 2]),
        ([HOT, HOT, HOT, WARM, WARM, WARM] * 2, ZONES, [2] * 6),
    ],
)
def test_batch_sizes_depend_on_roles_and_zones(
    roles: list[frozenset[str]], zones: tuple[str, ...], sizes: list[int]
) -> None:
    leaders = [at for at, node_roles in enumerate(roles) if node_roles & MASTER]
    batches = plan_batch_names(make_input_with_roles(*roles, zones=zones, elected=leaders[0]))
    assert sorted(map(len, batches)) == sorted(sizes)


kinds = st.sampled_from([PLAIN, PLAIN, DATA, MASTER, CLIENT, HOT, WARM])
voters_only = st.just(frozenset({"cluster_manager", "voting_only"}))


@st.composite
def draw_cluster(draw: st.DrawFn) -> RuleInput:
    """Generate a cluster with identical or random node roles in up to three zones, and pick its elected master."""
    uniform = st.integers(3, 12).map(lambda count: [PLAIN] * count)
    roles = draw(st.one_of(uniform, st.lists(st.one_of(kinds, kinds, kinds, voters_only), min_size=3, max_size=12)))
    zones = ZONES[: draw(st.integers(1, 3))]
    cluster = make_cluster("p" * 32, len(roles), zones)
    round_robin = [zones[at % len(zones)] for at in range(len(roles))]
    places = draw(
        st.one_of(st.just(round_robin), st.lists(st.sampled_from(zones), min_size=len(roles), max_size=len(roles)))
    )
    nodes = tuple(replace(node, zone=zone) for node, zone in zip(cluster.nodes, places, strict=True))
    cluster = replace(cluster, nodes=nodes)
    seen = tuple(
        make_observed_node(node.name, roles=node_roles, attributes={"zone": node.zone})
        for node, node_roles in zip(nodes, roles, strict=True)
    )
    leaders = [node.name for node in seen if can_become_master(node)]
    elected = draw(st.sampled_from(leaders)) if leaders else None
    return make_rule_input(
        Strategy.IN_PLACE,
        nodes=seen,
        elected_master=elected,
        shards=(),
        indices=(),
        cluster=cluster,
        batch_size=draw(st.integers(1, 8)),
    )


def can_become_master(node: ObservedNode) -> bool:
    return "cluster_manager" in node.roles and "voting_only" not in node.roles


@pytest.mark.slow
@given(draw_cluster())
def test_every_planned_batch_preserves_quorum(rule_input: RuleInput) -> None:
    """Count the votes naively, assuming the worst voting configuration that the engine could choose."""
    batches = make_batches(rule_input)
    votes = {node.name for node in rule_input.observation.nodes if "cluster_manager" in node.roles}
    electable = {node.name for node in rule_input.observation.nodes if can_become_master(node)}
    size = len(votes) if len(votes) % 2 else len(votes) - 1
    for batch in batches:
        stopping = {node.name for node in batch} & votes
        if len(stopping) < 2:
            continue
        assert 2 * (size - len(stopping)) > size, "in the worst case, each of them has a vote"
        assert len(electable - stopping) >= 3
    if rule_input.observation.elected_master is not None:
        assert batches[-1][-1].name == rule_input.observation.elected_master, "the elected master changes once"
    stopped = [node.name for batch in batches for node in batch]
    assert sorted(stopped) == sorted(node.name for node in rule_input.cluster.nodes), "each node stops exactly once"


@pytest.mark.slow
@given(draw_cluster(), st.data())
def test_batch_never_stops_majority_of_voters(rule_input: RuleInput, data: st.DataObject) -> None:
    """The quorum must hold for any voting configuration, even if other nodes are down."""
    names = [node.name for node in rule_input.observation.nodes]
    batch = data.draw(
        st.one_of(st.sampled_from(make_batches(rule_input)), st.lists(st.sampled_from(rule_input.cluster.nodes)))
    )
    node: Node = data.draw(st.sampled_from(batch or rule_input.cluster.nodes))
    peers = frozenset(peer.name for peer in batch) - {node.name}
    down = data.draw(st.just(frozenset()) | st.frozensets(st.sampled_from(names), max_size=2)) - {node.name}
    eligible = {member.name for member in rule_input.observation.nodes if member.is_master_eligible}
    voters = data.draw(st.frozensets(st.sampled_from(sorted(eligible) or names), min_size=1))
    members = tuple(member for member in rule_input.observation.nodes if member.name not in down)
    voting = VotingConfig(frozenset(f"id-{name}" for name in voters), frozenset())
    findings = check_node(
        replace(
            rule_input,
            observation=replace(rule_input.observation, nodes=members, voting=voting),
            node=node,
            batch_peers=peers,
            max_nodes_down=len(peers) + 1,
        )
    )
    if {"master_quorum", "one_master_at_a_time"} & get_blocking_rules(findings) or not get_observed_node(
        rule_input, node
    ).is_master_eligible:
        return
    stopping = {node.name, *peers}
    if stopping & voters - down:
        staying = voters - stopping - down
        assert 2 * len(staying) > len(voters)
    if len(stopping & eligible) > 1:
        assert len({member.name for member in members if can_become_master(member)} - stopping) >= 3
        assert not (down & eligible) - stopping


def get_observed_node(inputs: RuleInput, node: Node) -> ObservedNode:
    observed = inputs.observation.find_node(node.name)
    assert observed is not None
    return observed


@pytest.mark.slow
def test_generated_clusters_include_multi_master_batches() -> None:
    """The property tests above would pass vacuously if no generated batch contained two masters."""
    clusters: list[Cluster] = []

    @settings(max_examples=100, database=None)
    @given(draw_cluster())
    def collect_example(asked: RuleInput) -> None:
        votes = {node.name for node in asked.observation.nodes if node.is_master_eligible}
        if any(len({node.name for node in batch} & votes) > 1 for batch in make_batches(asked)):
            clusters.append(asked.cluster)

    collect_example()
    assert len(clusters) > 5
