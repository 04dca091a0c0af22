"""Tests for the evacuation dry run.

The dry run must predict only valid moves, account for every shard copy, and give a working remedy for each obstacle.
"""

from __future__ import annotations

import json
import re
from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from shardlift.model import (
    ClusterSettings,
    CopyState,
    EngineKind,
    Forecast,
    IndexSeen,
    Move,
    Plan,
    Severity,
    ShardCopy,
    Strategy,
    TaskKind,
    Version,
)
from shardlift.planning.plan.dry_run import forecast, plan_and_forecast
from shardlift.planning.plan.planner import draft_plan
from shardlift.planning.rules.rule_input import RuleInput
from tests.support.clusters.dry_run_clusters import AWARE, ROUTING, Naive, many
from tests.support.clusters.observations import CLUSTER, NAMES, NEW, copy, index, member, rule_input

A, B, C = NAMES
SETTINGS: tuple[dict[str, str], ...] = (
    {},
    {"index.replication.type": "SEGMENT"},
    {f"{ROUTING}total_shards_per_node": "1"},
    {f"{ROUTING}total_shards_per_node": "2"},
    {f"{ROUTING}require.zone": "zone-0"},
    {f"{ROUTING}exclude._name": "node-0,node-2"},
    {"index.auto_expand_replicas": "0-all"},
    {"index.auto_expand_replicas": "0-1"},
)


@st.composite
def clusters(draw: st.DrawFn) -> RuleInput:
    count = draw(st.integers(3, 7))
    names = [f"node-{at}" for at in range(count)]
    nodes, members = many(names, draw(st.integers(1, 3)))
    members = tuple(replace(one, disk_available_bytes=draw(st.sampled_from([900, 300, 200, 900]))) for one in members)
    shards: list[ShardCopy] = []
    indices: list[IndexSeen] = []
    for at in range(draw(st.integers(1, 5))):
        own = draw(st.sampled_from(SETTINGS))
        primaries, replicas = draw(st.integers(1, 3)), draw(st.integers(0, min(2, count - 1)))
        indices.append(index(f"i{at}", primaries=primaries, replicas=replicas, settings=own))
        for shard in range(primaries):
            homes = draw(st.permutations(names))[: replicas + 1]
            size = draw(st.integers(0, 40))
            shards += [
                copy(home, primary=number == 0, index=f"i{at}", shard=shard, size_bytes=size)
                for number, home in enumerate(homes)
            ]
    aware = ClusterSettings(persistent=AWARE if draw(st.booleans()) else {})
    observed = replace(
        rule_input().seen,
        nodes=members,
        elected=names[-1],
        shards=tuple(shards),
        indices=tuple(indices),
        settings=aware,
    )
    return RuleInput(seen=observed, cluster=replace(CLUSTER, nodes=nodes), image=NEW, strategy=Strategy.DRAIN)


@settings(max_examples=100)
@given(clusters())
def test_every_move_is_legal_no_copy_is_forgotten_and_stuck_ones_have_no_target(asked: RuleInput):
    plan = draft_plan(asked)
    naive = Naive(asked, plan)
    result = forecast(asked, plan, naive.move)
    assert not naive.wrong
    assert result == forecast(asked, plan), "the same input gives the same forecast"
    assert sum(node.copies for node in result.nodes) == naive.moves
    first = result.nodes[0]
    assert first.copies + first.kept + first.held + first.dropped == len(asked.seen.copies_on(first.name))
    if result.ends and not result.stuck and not any(node.dropped for node in result.nodes):
        assert not naive.ended, "a node was left with copies on it"
        assert result.waiting == 0
    stuck_copies_have_no_legal_target(asked, replace(plan, batches=plan.batches[:1]))


def stuck_copies_have_no_legal_target(asked: RuleInput, plan: Plan) -> None:
    naive = Naive(asked, plan)
    for stuck in forecast(asked, plan, naive.move).stuck:
        for shard in stuck.shards:
            if stuck.node not in naive.where[stuck.index, shard]:
                continue
            for target in naive.members:
                if target != stuck.node:
                    assert naive.objection(Move(stuck.index, shard, stuck.node, target)), (stuck, shard, target)


def dry_run_of(**given: object) -> tuple[Forecast, list[str], str]:
    """Return the forecast, the severities of its findings, and the text of the first finding."""
    plan, result, findings = plan_and_forecast(rule_input(**given))
    assert result is not None
    mine = [finding for finding in findings if finding.rule == "drain_can_end"]
    if any(finding.severity is Severity.BLOCK for finding in findings):
        assert plan is None
    return result, [str(finding.severity) for finding in mine], str(mine[0]) if mine else ""


ALONE = (copy(A, primary=True),)


def test_a_healthy_cluster_can_be_drained():
    result, severities, _ = dry_run_of()
    assert result.ends
    assert severities == []
    assert [node.copies for node in result.nodes] == [1, 1, 1]
    assert result.size_bytes == 30
    assert result.first_moves == (Move("books", 0, B, C),)
    assert {peak.node: peak.used_bytes for peak in result.peaks} == {A: 100, B: 100, C: 110}


def test_a_node_that_took_over_its_spare_nodes_data_is_as_full_as_before():
    """The last node holds two shards of an index limited to one per node, so its spare node can take only one."""
    names = ("node-0", "node-1", "node-2")
    nodes, members = many(names, 3)
    limited = index(primaries=2, settings={f"{ROUTING}total_shards_per_node": "1"})
    shards = (
        copy("node-0", primary=True, shard=0),
        copy("node-0", primary=True, shard=1),
        copy("node-1", primary=False, shard=0),
        copy("node-2", primary=False, shard=1),
    )
    asked = rule_input(
        Strategy.SURGE,
        cluster=replace(CLUSTER, nodes=nodes),
        nodes=members,
        elected="node-0",
        indices=(limited,),
        shards=shards,
        settings=ClusterSettings(persistent=AWARE),
    )
    plan = draft_plan(asked)
    assert [(node.name, node.takes_over) for node in plan.nodes] == [
        ("node-1", True),
        ("node-2", True),
        ("node-0", True),
    ]
    result = forecast(asked, plan)
    assert [node.kept for node in result.nodes] == [0, 0, 1]


def test_an_index_bound_to_a_node_blocks_and_the_remedy_has_the_request():
    held = {f"{ROUTING}require._name": A}
    result, severities, text = dry_run_of(indices=(index(replicas=0, settings=held),), shards=ALONE)
    assert not result.ends
    assert severities == ["block"]
    assert f'PUT books/_settings {{"{ROUTING}require._name": null}}' in text
    assert dry_run_of(indices=(index(replicas=0),), shards=ALONE)[0].ends, "without the filter, the copy can leave"


def test_a_stuck_copy_only_warns_if_another_copy_is_started():
    three = (*ALONE, copy(B, primary=False), copy(C, primary=False))
    result, severities, text = dry_run_of(indices=(index(replicas=2),), shards=three, kind=TaskKind.REPLACING)
    assert result.ends
    assert severities == ["warn"] * 3
    assert "same_shard" in text
    assert [(node.kept, node.rebuilt) for node in result.nodes] == [(1, 1)] * 3
    assert result.waiting == 0


def test_a_stuck_copy_blocks_if_the_other_copies_still_recover():
    coming = CopyState.INITIALIZING
    twins = (copy(A, primary=False, state=coming), copy(C, primary=False, state=coming))
    result, severities, _ = dry_run_of(indices=(index(replicas=2),), shards=(copy(B, primary=True), *twins))
    assert not result.ends, "Shardlift upgrades B first"
    assert severities[0] == "block"


@pytest.mark.parametrize("value", ["1", "2"])
def test_the_remedy_names_a_sufficient_limit_of_shards_per_node(value: str):
    shards = tuple(copy(node, primary=True, shard=at) for at, node in enumerate([A, B, C] * int(value)))
    key = f"{ROUTING}total_shards_per_node"
    limited = index(primaries=len(shards), replicas=0, settings={key: value})
    result, severities, text = dry_run_of(indices=(limited,), shards=shards)
    assert not result.ends
    assert severities == ["block"] * 3
    found = re.search(r"PUT books/_settings (\{[^}]*\})", text)
    assert found is not None
    followed = replace(limited, settings={key: str(json.loads(found[1])[key])})
    assert dry_run_of(indices=(followed,), shards=shards)[0].ends


def test_forced_awareness_with_one_zone_missing_and_one_node_in_the_zone():
    nodes = tuple(member(name, attributes={"zone": zone}) for name, zone in zip(NAMES, "112", strict=True))
    result, severities, text = dry_run_of(
        nodes=nodes, shards=(*ALONE, copy(C, primary=False)), settings=ClusterSettings(persistent=AWARE)
    )
    assert result.ends, "the copy in the other zone stays"
    assert "warn" in severities
    assert "awareness" in text
    assert "add a data node with the same zone" in text


def test_a_closed_index_blocks_and_the_remedy_opens_it():
    result, severities, text = dry_run_of(indices=(index(replicas=0, closed=True),), shards=ALONE)
    assert not result.ends
    assert severities == ["block"]
    assert "POST books/_open" in text


def test_disabled_allocation_blocks_and_the_remedy_enables_it():
    off = ClusterSettings(transient={"cluster.routing.allocation.enable": "none"})
    _, severities, text = dry_run_of(indices=(index(replicas=0),), shards=ALONE, settings=off)
    assert severities == ["block"]
    assert 'PUT _cluster/settings {"transient": {"cluster.routing.allocation.enable": null}}' in text


def test_the_last_node_of_a_tier_cannot_be_drained():
    elder = {"version": "8.18.0", "engine": EngineKind.ELASTICSEARCH}
    nodes = tuple(
        member(name, roles=frozenset({tier, "master"}), **elder)
        for name, tier in zip(NAMES, ("data_warm", "data_hot", "data_hot"), strict=True)
    )
    warm = index(replicas=0, settings={f"{ROUTING}include._tier_preference": "data_warm,data_hot"})
    _, severities, text = dry_run_of(nodes=nodes, indices=(warm,), shards=ALONE)
    assert severities == ["block"]
    assert "data_tier" in text


def test_an_index_on_all_nodes_shrinks_and_grows_again():
    everywhere = index(replicas=2, settings={"index.auto_expand_replicas": "0-all"})
    shards = (*ALONE, copy(B, primary=False), copy(C, primary=False))
    result, severities, _ = dry_run_of(indices=(everywhere,), shards=shards)
    assert severities == []
    assert [(node.dropped, node.rebuilt) for node in result.nodes] == [(1, 1)] * 3
    assert result.waiting == 0


def evacuation_of(node: str, **given: object) -> tuple[Forecast, dict[str, str]]:
    """Return the forecast for evacuating a single node, and the target node of each index."""
    moves: list[Move] = []
    asked = rule_input(**given)
    batches = tuple(batch for batch in draft_plan(asked).batches if batch[0].name == node)
    result = forecast(asked, replace(draft_plan(asked), batches=batches), moves.append)
    return result, {move.index: move.target for move in moves}


def test_the_dry_run_moves_a_small_copy_to_make_room_for_a_large_one():
    """Only node B has space for the large copy, so the small copy first assigned to B must go to C instead."""
    nodes = (member(A), member(B, disk_available_bytes=190), member(C, disk_available_bytes=170))
    indices = (
        index("small", replicas=0, settings={f"{ROUTING}exclude._name": "nobody"}),
        index("large", replicas=0),
    )
    shards = (copy(A, primary=True, index="small", size_bytes=15), copy(A, primary=True, index="large", size_bytes=35))
    result, targets = evacuation_of(A, nodes=nodes, indices=indices, shards=shards)
    assert not result.stuck
    assert targets == {"small": C, "large": B}


def test_a_node_with_too_little_room_for_most_copies_still_takes_a_small_one():
    nodes = (member(A), member(B, disk_available_bytes=165), member(C, disk_available_bytes=180))
    indices = tuple(index(name, replicas=0) for name in ("large", "middle", "small"))
    shards = (
        copy(C, primary=True, index="large", size_bytes=200),
        copy(A, primary=True, index="middle", size_bytes=30),
        copy(A, primary=True, index="small", size_bytes=10),
    )
    result, targets = evacuation_of(A, nodes=nodes, indices=indices, shards=shards)
    assert not result.stuck
    assert targets == {"middle": C, "small": B}


def test_an_upgraded_node_has_another_id():
    """An upgraded node gets a new ID, so it no longer matches an allocation filter on `_id`.

    The index is restricted to two nodes. Its copy can leave the first one but can never return.
    """
    names = ["node-a", "node-b", "node-c", "node-d"]
    nodes, members = many(names, 1)
    bound = index("bound", replicas=0, settings={f"{ROUTING}include._id": "id-node-c,id-node-d"})
    other = index("other", replicas=0)
    shards = (copy("node-b", primary=True, index="bound"), copy("node-c", primary=True, index="other", size_bytes=50))
    result, severities, text = dry_run_of(
        cluster=replace(CLUSTER, nodes=nodes), nodes=members, elected="node-a", indices=(bound, other), shards=shards
    )
    assert [(node.name, node.copies, node.held) for node in result.nodes] == [
        ("node-b", 1, 0),
        ("node-c", 1, 0),
        ("node-d", 0, 1),
        ("node-a", 0, 0),
    ]
    assert severities == ["block"]
    assert "include._id" in text


def test_a_missing_node_comes_first_and_gets_the_unassigned_copy():
    shards = (copy(A, primary=True), copy(None, primary=False, unassigned_reason="NODE_LEFT"))
    result, _, _ = dry_run_of(nodes=(member(A), member(B)), shards=shards)
    assert result.nodes[0].name == C
    assert [node.rebuilt for node in result.nodes] == [1, 0, 0]
    assert result.waiting == 0


def test_a_red_shard_stays_red():
    result, _, _ = dry_run_of(shards=(copy(None, primary=True), copy(B, primary=False)))
    assert result.waiting == 1
    assert not any(node.rebuilt for node in result.nodes)


def test_in_place_counts_copies_that_wait_and_last_copies():
    result, severities, _ = dry_run_of(strategy=Strategy.IN_PLACE, shards=(*ALONE, copy(B, primary=False, shard=1)))
    by_name = {node.name: node for node in result.nodes}
    assert (by_name[A].waiting, by_name[A].alone) == (1, 1)
    assert result.size_bytes == 0
    assert severities == [], "the rule last_started_copy reports it"


def test_an_upgraded_cluster_has_no_dry_run():
    nodes = tuple(replace(node, image_id=NEW.id) for node in CLUSTER.nodes)
    plan, result, findings = plan_and_forecast(rule_input(cluster=replace(CLUSTER, nodes=nodes)))
    assert plan is None
    assert result is None
    assert findings


def test_many_obstacles_make_few_findings():
    indices = tuple(index(f"i{at}", replicas=0, settings={f"{ROUTING}require._name": A}) for at in range(300))
    shards = tuple(copy(A, primary=True, index=one.name, size_bytes=0) for one in indices)
    result, severities, _ = dry_run_of(indices=indices, shards=shards)
    assert len(severities) == 21
    assert (len(result.stuck), result.unlisted_held) == (100, 200)
    assert not result.ends


def test_a_replica_cannot_go_to_an_older_node_than_its_primary():
    """With the primary on the only upgraded node, its replica cannot leave an old node, but does not need to."""
    nodes = (member(A, "3.4.0"), member(B), member(C))
    cluster = replace(
        CLUSTER, nodes=tuple(replace(node, image_id=NEW.id) if node.name == A else node for node in CLUSTER.nodes)
    )
    result, severities, text = dry_run_of(nodes=nodes, cluster=cluster)
    assert nodes[0].version > Version(3, 0, 0)
    assert severities == ["warn"]
    assert "node_version" in text
    assert [(node.kept, node.rebuilt) for node in result.nodes] == [(1, 1), (0, 0)]
