"""Tests for the evacuation dry run.

The dry run must predict only valid moves, account for every shard copy, and give a working remedy for each obstacle.
"""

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
    Move,
    ObservedIndex,
    Plan,
    Severity,
    ShardCopy,
    Strategy,
    TaskKind,
    Version,
)
from shardlift.planning.plan.dry_run import plan_and_forecast, simulate_plan
from shardlift.planning.plan.planner import build_draft_plan
from shardlift.planning.rules.rule_input import RuleInput
from shardlift.simulator.builder import make_sim_image
from tests.support.clusters.dry_run_clusters import AWARE, ROUTING, MoveValidator, make_zoned_nodes
from tests.support.clusters.observations import (
    CLUSTER,
    NAMES,
    NEW,
    make_observed_index,
    make_observed_node,
    make_rule_input,
    make_shard_copy,
)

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
def draw_cluster(draw: st.DrawFn) -> RuleInput:
    count = draw(st.integers(3, 7))
    names = [f"node-{at}" for at in range(count)]
    nodes, members = make_zoned_nodes(names, draw(st.integers(1, 3)))
    members = tuple(
        replace(member, disk_available_bytes=draw(st.sampled_from([900, 300, 200, 900]))) for member in members
    )
    shards: list[ShardCopy] = []
    indices: list[ObservedIndex] = []
    for at in range(draw(st.integers(1, 5))):
        index_settings = draw(st.sampled_from(SETTINGS))
        primaries, replicas = draw(st.integers(1, 3)), draw(st.integers(0, min(2, count - 1)))
        indices.append(make_observed_index(f"i{at}", primaries=primaries, replicas=replicas, settings=index_settings))
        for shard in range(primaries):
            holders = draw(st.permutations(names))[: replicas + 1]
            size = draw(st.integers(0, 40))
            shards += [
                make_shard_copy(holder, primary=number == 0, index=f"i{at}", shard=shard, size_bytes=size)
                for number, holder in enumerate(holders)
            ]
    aware = ClusterSettings(persistent=AWARE if draw(st.booleans()) else {})
    observed = replace(
        make_rule_input().observation,
        nodes=members,
        elected_master=names[-1],
        shards=tuple(shards),
        indices=tuple(indices),
        settings=aware,
    )
    return RuleInput(observation=observed, cluster=replace(CLUSTER, nodes=nodes), image=NEW, strategy=Strategy.DRAIN)


@pytest.mark.slow
@settings(max_examples=100)
@given(draw_cluster())
def test_dry_run_makes_valid_moves_and_accounts_for_all_copies(rule_input: RuleInput):
    plan = build_draft_plan(rule_input)
    naive = MoveValidator(rule_input, plan)
    result = simulate_plan(rule_input, plan, naive.record_move)
    assert not naive.violations
    assert result == simulate_plan(rule_input, plan), "the same input gives the same forecast"
    assert sum(node.copies for node in result.nodes) == naive.moves
    first = result.nodes[0]
    assert first.copies + first.kept + first.held + first.dropped == len(
        rule_input.observation.get_node_copies(first.name)
    )
    if result.ends and not result.stuck and not any(node.dropped for node in result.nodes):
        assert not naive.ended, "a node was left with copies on it"
        assert result.waiting == 0
    assert_stuck_copies_have_no_target(rule_input, replace(plan, batches=plan.batches[:1]))


def assert_stuck_copies_have_no_target(inputs: RuleInput, plan: Plan) -> None:
    naive = MoveValidator(inputs, plan)
    for stuck in simulate_plan(inputs, plan, naive.record_move).stuck:
        for shard in stuck.shards:
            if stuck.node not in naive.placements[stuck.index, shard]:
                continue
            for target in naive.members:
                if target != stuck.node:
                    assert naive.describe_violations(Move(stuck.index, shard, stuck.node, target)), (
                        stuck,
                        shard,
                        target,
                    )


def perform_dry_run(**given: object) -> tuple[Forecast, list[str], str]:
    """Return the forecast, the severities of its findings, and the text of the first finding."""
    plan, result, findings = plan_and_forecast(make_rule_input(**given))
    assert result is not None
    drain_findings = [finding for finding in findings if finding.rule == "drain_can_end"]
    if any(finding.severity is Severity.BLOCK for finding in findings):
        assert plan is None
    return (
        result,
        [str(finding.severity) for finding in drain_findings],
        str(drain_findings[0]) if drain_findings else "",
    )


PRIMARY_ONLY = (make_shard_copy(A, primary=True),)


def test_healthy_cluster_can_be_drained():
    result, severities, _ = perform_dry_run()
    assert result.ends
    assert severities == []
    assert [node.copies for node in result.nodes] == [1, 1, 1]
    assert result.size_bytes == 30
    assert result.first_moves == (Move("books", 0, B, C),)
    assert {peak.node: peak.used_bytes for peak in result.peaks} == {A: 100, B: 100, C: 110}


def test_shards_per_node_limit_applies_after_node_takes_over_spare_node_data():
    """The last node holds two shards of an index limited to one per node, so its spare node can take only one."""
    names = ("node-0", "node-1", "node-2")
    nodes, members = make_zoned_nodes(names, 3)
    limited = make_observed_index(primaries=2, settings={f"{ROUTING}total_shards_per_node": "1"})
    shards = (
        make_shard_copy("node-0", primary=True, shard=0),
        make_shard_copy("node-0", primary=True, shard=1),
        make_shard_copy("node-1", primary=False, shard=0),
        make_shard_copy("node-2", primary=False, shard=1),
    )
    inputs = make_rule_input(
        Strategy.SURGE,
        cluster=replace(CLUSTER, nodes=nodes),
        nodes=members,
        elected_master="node-0",
        indices=(limited,),
        shards=shards,
        settings=ClusterSettings(persistent=AWARE),
    )
    plan = build_draft_plan(inputs)
    assert [(node.name, node.takes_over) for node in plan.nodes] == [
        ("node-1", True),
        ("node-2", True),
        ("node-0", True),
    ]
    result = simulate_plan(inputs, plan)
    assert [node.kept for node in result.nodes] == [0, 0, 1]


def test_index_pinned_to_node_blocks_until_filter_is_removed():
    pinned = {f"{ROUTING}require._name": A}
    result, severities, text = perform_dry_run(
        indices=(make_observed_index(replicas=0, settings=pinned),), shards=PRIMARY_ONLY
    )
    assert not result.ends
    assert severities == ["block"]
    assert f'PUT books/_settings {{"{ROUTING}require._name": null}}' in text
    assert perform_dry_run(indices=(make_observed_index(replicas=0),), shards=PRIMARY_ONLY)[0].ends, (
        "without the filter, the copy can leave"
    )


def test_unmovable_shard_copy_is_only_a_warning_if_another_copy_is_started():
    three = (*PRIMARY_ONLY, make_shard_copy(B, primary=False), make_shard_copy(C, primary=False))
    result, severities, text = perform_dry_run(
        indices=(make_observed_index(replicas=2),), shards=three, kind=TaskKind.REPLACING
    )
    assert result.ends
    assert severities == ["warn"] * 3
    assert "same_shard" in text
    assert [(node.kept, node.rebuilt) for node in result.nodes] == [(1, 1)] * 3
    assert result.waiting == 0


def test_unmovable_shard_copy_blocks_upgrade_while_other_copies_are_initializing():
    initializing = CopyState.INITIALIZING
    replicas = (
        make_shard_copy(A, primary=False, state=initializing),
        make_shard_copy(C, primary=False, state=initializing),
    )
    result, severities, _ = perform_dry_run(
        indices=(make_observed_index(replicas=2),), shards=(make_shard_copy(B, primary=True), *replicas)
    )
    assert not result.ends, "Shardlift upgrades B first"
    assert severities[0] == "block"


@pytest.mark.parametrize("value", ["1", "2"])
def test_remedy_suggests_sufficient_shards_per_node_limit(value: str):
    shards = tuple(make_shard_copy(node, primary=True, shard=at) for at, node in enumerate([A, B, C] * int(value)))
    key = f"{ROUTING}total_shards_per_node"
    limited = make_observed_index(primaries=len(shards), replicas=0, settings={key: value})
    result, severities, text = perform_dry_run(indices=(limited,), shards=shards)
    assert not result.ends
    assert severities == ["block"] * 3
    match = re.search(r"PUT books/_settings (\{[^}]*\})", text)
    assert match is not None
    followed = replace(limited, settings={key: str(json.loads(match[1])[key])})
    assert perform_dry_run(indices=(followed,), shards=shards)[0].ends


def test_draining_only_node_in_zone_warns_about_allocation_awareness(wording):
    nodes = tuple(make_observed_node(name, attributes={"zone": zone}) for name, zone in zip(NAMES, "112", strict=True))
    inputs = make_rule_input(
        nodes=nodes,
        shards=(*PRIMARY_ONLY, make_shard_copy(C, primary=False)),
        settings=ClusterSettings(persistent=AWARE),
    )
    _, result, findings = plan_and_forecast(inputs)
    assert result.ends, "the copy in the other zone stays"
    finding = next(candidate for candidate in findings if candidate.rule == "drain_can_end")
    assert finding.severity is Severity.WARN
    assert "awareness" in finding.evidence
    assert finding.remedy == wording


def test_closed_index_blocks_drain_and_remedy_opens_it():
    result, severities, text = perform_dry_run(
        indices=(make_observed_index(replicas=0, closed=True),), shards=PRIMARY_ONLY
    )
    assert not result.ends
    assert severities == ["block"]
    assert "POST books/_open" in text


def test_disabled_allocation_blocks_drain_and_remedy_enables_it():
    off = ClusterSettings(transient={"cluster.routing.allocation.enable": "none"})
    _, severities, text = perform_dry_run(indices=(make_observed_index(replicas=0),), shards=PRIMARY_ONLY, settings=off)
    assert severities == ["block"]
    assert 'PUT _cluster/settings {"transient": {"cluster.routing.allocation.enable": null}}' in text


def test_last_node_in_tier_cannot_be_drained():
    elasticsearch = {"version": "8.18.0", "engine": EngineKind.ELASTICSEARCH}
    nodes = tuple(
        make_observed_node(name, roles=frozenset({tier, "master"}), **elasticsearch)
        for name, tier in zip(NAMES, ("data_warm", "data_hot", "data_hot"), strict=True)
    )
    warm = make_observed_index(replicas=0, settings={f"{ROUTING}include._tier_preference": "data_warm,data_hot"})
    target = make_sim_image("8.19.21", EngineKind.ELASTICSEARCH)
    _, severities, text = perform_dry_run(nodes=nodes, indices=(warm,), shards=PRIMARY_ONLY, image=target)
    assert severities == ["block"]
    assert "data_tier" in text


def test_auto_expanded_replicas_are_dropped_and_rebuilt():
    everywhere = make_observed_index(replicas=2, settings={"index.auto_expand_replicas": "0-all"})
    shards = (*PRIMARY_ONLY, make_shard_copy(B, primary=False), make_shard_copy(C, primary=False))
    result, severities, _ = perform_dry_run(indices=(everywhere,), shards=shards)
    assert severities == []
    assert [(node.dropped, node.rebuilt) for node in result.nodes] == [(1, 1)] * 3
    assert result.waiting == 0


def simulate_evacuation(node: str, **given: object) -> tuple[Forecast, dict[str, str]]:
    """Return the forecast for evacuating a single node, and the target node of each index."""
    moves: list[Move] = []
    inputs = make_rule_input(**given)
    batches = tuple(batch for batch in build_draft_plan(inputs).batches if batch[0].name == node)
    result = simulate_plan(inputs, replace(build_draft_plan(inputs), batches=batches), moves.append)
    return result, {move.index: move.target for move in moves}


def test_dry_run_reassigns_small_copy_to_fit_large_copy():
    """Only node B has space for the large copy, so the small copy first assigned to B must go to C instead."""
    nodes = (
        make_observed_node(A),
        make_observed_node(B, disk_available_bytes=190),
        make_observed_node(C, disk_available_bytes=170),
    )
    indices = (
        make_observed_index("small", replicas=0, settings={f"{ROUTING}exclude._name": "nobody"}),
        make_observed_index("large", replicas=0),
    )
    shards = (
        make_shard_copy(A, primary=True, index="small", size_bytes=15),
        make_shard_copy(A, primary=True, index="large", size_bytes=35),
    )
    result, targets = simulate_evacuation(A, nodes=nodes, indices=indices, shards=shards)
    assert not result.stuck
    assert targets == {"small": C, "large": B}


def test_nearly_full_node_still_accepts_small_copy():
    nodes = (
        make_observed_node(A),
        make_observed_node(B, disk_available_bytes=165),
        make_observed_node(C, disk_available_bytes=180),
    )
    indices = tuple(make_observed_index(name, replicas=0) for name in ("large", "middle", "small"))
    shards = (
        make_shard_copy(C, primary=True, index="large", size_bytes=200),
        make_shard_copy(A, primary=True, index="middle", size_bytes=30),
        make_shard_copy(A, primary=True, index="small", size_bytes=10),
    )
    result, targets = simulate_evacuation(A, nodes=nodes, indices=indices, shards=shards)
    assert not result.stuck
    assert targets == {"middle": C, "small": B}


def test_id_filter_no_longer_matches_upgraded_node():
    """An upgraded node gets a new ID, so it no longer matches an allocation filter on `_id`.

    The index is restricted to two nodes. Its copy can leave the first one but can never return.
    """
    names = ["node-a", "node-b", "node-c", "node-d"]
    nodes, members = make_zoned_nodes(names, 1)
    bound = make_observed_index("bound", replicas=0, settings={f"{ROUTING}include._id": "id-node-c,id-node-d"})
    other = make_observed_index("other", replicas=0)
    shards = (
        make_shard_copy("node-b", primary=True, index="bound"),
        make_shard_copy("node-c", primary=True, index="other", size_bytes=50),
    )
    result, severities, text = perform_dry_run(
        cluster=replace(CLUSTER, nodes=nodes),
        nodes=members,
        elected_master="node-a",
        indices=(bound, other),
        shards=shards,
    )
    assert [(node.name, node.copies, node.held) for node in result.nodes] == [
        ("node-b", 1, 0),
        ("node-c", 1, 0),
        ("node-d", 0, 1),
        ("node-a", 0, 0),
    ]
    assert severities == ["block"]
    assert "include._id" in text


def test_missing_node_is_upgraded_first_and_gets_unassigned_copy():
    shards = (make_shard_copy(A, primary=True), make_shard_copy(None, primary=False, unassigned_reason="NODE_LEFT"))
    result, _, _ = perform_dry_run(nodes=(make_observed_node(A), make_observed_node(B)), shards=shards)
    assert result.nodes[0].name == C
    assert [node.rebuilt for node in result.nodes] == [1, 0, 0]
    assert result.waiting == 0


def test_unassigned_primary_is_not_rebuilt():
    result, _, _ = perform_dry_run(shards=(make_shard_copy(None, primary=True), make_shard_copy(B, primary=False)))
    assert result.waiting == 1
    assert not any(node.rebuilt for node in result.nodes)


def test_in_place_forecast_counts_offline_copies_and_shards_without_other_copy():
    result, severities, _ = perform_dry_run(
        strategy=Strategy.IN_PLACE, shards=(*PRIMARY_ONLY, make_shard_copy(B, primary=False, shard=1))
    )
    by_name = {node.name: node for node in result.nodes}
    assert (by_name[A].waiting, by_name[A].alone) == (1, 1)
    assert result.size_bytes == 0
    assert severities == [], "the rule last_started_copy reports it"


def test_dry_run_is_skipped_for_upgraded_cluster():
    nodes = tuple(replace(node, image_id=NEW.id) for node in CLUSTER.nodes)
    plan, result, findings = plan_and_forecast(make_rule_input(cluster=replace(CLUSTER, nodes=nodes)))
    assert plan is None
    assert result is None
    assert findings


def test_number_of_stuck_copy_findings_is_capped():
    indices = tuple(
        make_observed_index(f"i{at}", replicas=0, settings={f"{ROUTING}require._name": A}) for at in range(300)
    )
    shards = tuple(make_shard_copy(A, primary=True, index=index.name, size_bytes=0) for index in indices)
    result, severities, _ = perform_dry_run(indices=indices, shards=shards)
    assert len(severities) == 21
    assert (len(result.stuck), result.unlisted_held) == (100, 200)
    assert not result.ends


def test_replica_cannot_move_to_node_older_than_primary():
    """With the primary on the only upgraded node, its replica cannot leave an old node, but does not need to."""
    nodes = (make_observed_node(A, "3.4.0"), make_observed_node(B), make_observed_node(C))
    cluster = replace(
        CLUSTER, nodes=tuple(replace(node, image_id=NEW.id) if node.name == A else node for node in CLUSTER.nodes)
    )
    result, severities, text = perform_dry_run(nodes=nodes, cluster=cluster)
    assert nodes[0].version > Version(3, 0, 0)
    assert severities == ["warn"]
    assert "node_version" in text
    assert [(node.kept, node.rebuilt) for node in result.nodes] == [(1, 1), (0, 0)]
