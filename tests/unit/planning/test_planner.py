"""Tests that the plan contains every node exactly once, in a safe order, for any generated cluster."""

import uuid
from dataclasses import replace
from itertools import groupby

import pytest
from hypothesis import given
from hypothesis import strategies as st

from shardlift.model import InstanceType, Node, Plan, Severity, Strategy
from shardlift.planning.plan.batches import order_nodes
from shardlift.planning.plan.planner import build_draft_plan, plan_upgrade
from tests.support.clusters.observations import (
    CLUSTER,
    NAMES,
    NEW,
    make_observation,
    make_observed_node,
    make_rule_input,
    make_shard_copy,
)

TIERS = ["data_frozen", "data_cold", "data_warm", "data_hot", "data", "ingest", "cluster_manager"]
KINDS: tuple[tuple[InstanceType, tuple[str, ...]], ...] = (
    *((InstanceType.ESS, (tier,)) for tier in TIERS[:6]),
    *((InstanceType.ESS, (tier, "cluster_manager")) for tier in ("data_hot", "data")),
    (InstanceType.COLD, ("data_cold", "ingest")),
    (InstanceType.CLIENT, ("ingest",)),
    (InstanceType.MASTER, ("cluster_manager",)),
)
Case = tuple[tuple[Node, ...], dict[str, tuple[str, ...]], set[str], str | None]


@st.composite
def draw_cluster(draw: st.DrawFn) -> Case:
    """Generate nodes, their roles, the set of missing nodes and the elected master."""
    kinds = draw(st.lists(st.sampled_from(KINDS), min_size=1, max_size=12))
    nodes = tuple(
        replace(
            CLUSTER.nodes[0],
            id=str(uuid.uuid4()),
            name=f"node-{at}-1",
            instance_type=kind,
            zone=draw(st.sampled_from("abc")),
        )
        for at, (kind, _) in enumerate(kinds)
    )
    roles = {node.name: kind[1] for node, kind in zip(nodes, kinds, strict=True)}
    missing = draw(st.sets(st.sampled_from([node.name for node in nodes]), max_size=2))
    eligible = [name for name in roles if "cluster_manager" in roles[name] and name not in missing]
    return nodes, roles, missing, draw(st.none() | st.sampled_from(eligible)) if eligible else None


@pytest.mark.slow
@given(draw_cluster())
def test_nodes_are_ordered_by_availability_role_tier_and_zone(case: Case) -> None:
    nodes, roles, missing, elected = case
    members = tuple(
        make_observed_node(node.name, roles=frozenset(roles[node.name])) for node in nodes if node.name not in missing
    )
    ordered = order_nodes(nodes, make_observation(nodes=members, elected_master=elected))
    assert sorted(node.id for node in ordered) == sorted(node.id for node in nodes), "each node appears once"
    assert {node.name for node in ordered[: len(missing)]} == missing, "missing nodes come first"
    healthy = [node for node in ordered if node.name not in missing]
    eligible = ["cluster_manager" in roles[node.name] for node in healthy]
    assert eligible == sorted(eligible), "master-eligible nodes come last"
    if elected is not None:
        assert healthy[-1].name == elected
    for group in (False, True):
        same = [n for n in healthy if ("cluster_manager" in roles[n.name]) is group and n.name != elected]
        tiers = [TIERS.index(min(roles[n.name], key=TIERS.index)) for n in same]
        assert tiers == sorted(tiers), "frozen, cold, warm, hot, other data, no data, dedicated masters"
        for tier in set(tiers):
            zones = [n.zone for n, node_tier in zip(same, tiers, strict=True) if node_tier == tier]
            assert len(list(groupby(zones))) == len(set(zones)), "each zone is complete before the next one"


def test_canary_is_first_healthy_node() -> None:
    plan, _ = plan_upgrade(make_rule_input(Strategy.IN_PLACE, canary=True))
    assert plan is not None
    assert [(node.canary, node.drained, node.fresh_data) for node in plan.nodes] == [
        (True, True, False),
        (False, False, False),
        (False, False, False),
    ]


@pytest.mark.parametrize("strategy", list(Strategy))
def test_missing_node_is_planned_first_without_evacuation(strategy: Strategy) -> None:
    missing = NAMES[2]
    plan = build_draft_plan(
        make_rule_input(strategy, canary=True, nodes=tuple(make_observed_node(name) for name in NAMES[:2]))
    )
    first, second, _ = plan.nodes
    assert (first.name, first.repair, first.drained, first.canary, first.from_version) == (
        missing,
        True,
        False,
        False,
        "",
    )
    assert first.fresh_data is strategy.needs_evacuation
    assert (second.repair, second.canary) == (False, True)


@st.composite
def draw_placements(draw: st.DrawFn) -> dict[str, list[str]]:
    """Generate the nodes that hold each of up to 8 indices. The first node of each list holds the primary."""
    names = st.permutations(NAMES).flatmap(lambda p: st.integers(1, 3).map(lambda n: list(p[:n])))
    return {f"index-{at}": draw(names) for at in range(draw(st.integers(0, 8)))}


@pytest.mark.slow
@given(draw_placements(), st.sampled_from(list(Strategy)))
def test_plan_never_takes_last_shard_copy_offline(holders: dict[str, list[str]], strategy: Strategy) -> None:
    """An `in_place` plan must keep a started copy of every shard while any node is down."""
    shards = tuple(
        make_shard_copy(node, primary=at == 0, index=index)
        for index, nodes in holders.items()
        for at, node in enumerate(nodes)
    )
    plan, findings = plan_upgrade(make_rule_input(strategy, shards=shards, indices=()))
    assert (plan is None) is any(finding.severity is Severity.BLOCK for finding in findings)
    if plan is None:
        assert strategy is Strategy.IN_PLACE
        assert any(len(nodes) == 1 for nodes in holders.values())
        return
    assert_plan_is_valid(plan, strategy)
    if strategy is Strategy.IN_PLACE:
        for batch in plan.batches:
            down = {node.name for node in batch}
            assert all(set(nodes) - down for nodes in holders.values())


def assert_plan_is_valid(plan: Plan, strategy: Strategy) -> None:
    assert sorted(node.name for node in plan.nodes) == sorted(NAMES)
    assert all(len(batch) == 1 for batch in plan.batches)
    assert plan.nodes[-1].name == NAMES[0], "the elected master comes last"
    assert all(node.fresh_data is strategy.needs_evacuation for node in plan.nodes)


def test_plan_omits_upgraded_nodes() -> None:
    done = replace(CLUSTER.nodes[1], image_id=NEW.id)
    cluster = replace(CLUSTER, nodes=(CLUSTER.nodes[0], done, CLUSTER.nodes[2]))
    plan, _ = plan_upgrade(make_rule_input(cluster=cluster))
    assert plan is not None
    assert [node.name for node in plan.nodes] == [NAMES[2], NAMES[0]]


def test_dedicated_master_keeps_its_data_path() -> None:
    """A dedicated master needs the state in its data path to vote."""
    nodes = (
        *(make_observed_node(name) for name in NAMES),
        make_observed_node("m-1-1", roles=frozenset({"cluster_manager"})),
    )
    extra = replace(CLUSTER.nodes[0], id="m", name="m-1-1", instance_type=InstanceType.MASTER)
    plan, findings = plan_upgrade(make_rule_input(cluster=replace(CLUSTER, nodes=(*CLUSTER.nodes, extra)), nodes=nodes))
    assert plan is not None, findings
    assert {node.name: node.fresh_data for node in plan.nodes} == {**dict.fromkeys(NAMES, True), "m-1-1": False}
