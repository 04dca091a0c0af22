"""Tests of the order and the capacity rules on clusters in which not every node can hold every shard."""

from dataclasses import replace

import pytest

from shardlift.model import ClusterSettings, Severity, Strategy, TaskKind
from shardlift.planning.plan.dry_run import plan_and_forecast
from shardlift.planning.plan.planner import build_draft_plan
from shardlift.planning.rules.registry import check_node
from shardlift.planning.rules.rule_input import RuleInput
from shardlift.planning.rules.zones import should_enable_awareness
from tests.support.clusters.observations import AWARENESS, get_rule_ids
from tests.support.planning.topologies import (
    REQUIRE_BOX,
    TIER_PREFERENCE,
    list_batches,
    list_findings,
    make_nodes,
    make_topology,
    place_index,
)

ES_7, ES_8 = "elasticsearch:7.17.28", "elasticsearch:8.19.0"
DEFAULT_ROLES = "data data_content data_hot data_warm data_cold data_frozen"
HOT, WARM = {REQUIRE_BOX: "hot"}, {REQUIRE_BOX: "warm"}
MOUNTED = {"index.store.type": "remote_snapshot"}
POLICY = {"index.lifecycle.name": "logs"}
DRAIN = Strategy.DRAIN
HOT_NODES, WARM_NODES = make_nodes("h1 h2", "data", box_type="hot"), make_nodes("w1 w2", "data", box_type="warm")


def list_subjects(rule_input: RuleInput, rule: str, severity: Severity) -> list[str]:
    return [finding.subject for finding in list_findings(rule_input, rule) if finding.severity is severity]


def limit_shards(limit: int) -> ClusterSettings:
    return ClusterSettings({"cluster.max_shards_per_node": str(limit)})


@pytest.mark.parametrize("roles", ["data", DEFAULT_ROLES])
def test_attribute_tiers_are_ordered_from_cold_to_hot(roles: str) -> None:
    nodes = [node for tier in ("hot", "Warm", "cold") for node in make_nodes(tier, roles, temp=tier)]
    assert list_batches(make_topology(nodes, release=ES_7))[:3] == ["cold", "Warm", "hot"]


@pytest.mark.parametrize("roles", ["data_hot data_warm data_content", DEFAULT_ROLES])
def test_node_with_several_tiers_follows_the_nodes_that_receive_its_data(roles: str) -> None:
    nodes = [*make_nodes("h1", roles), *make_nodes("w1", "data_warm")]
    assert list_batches(make_topology(nodes, release=ES_8))[:2] == ["w1", "h1"]


def test_tier_role_takes_precedence_over_attribute() -> None:
    nodes = [*make_nodes("h1", "data_hot", data="cold"), *make_nodes("w1", "data_warm", data="hot")]
    assert list_batches(make_topology(nodes, release=ES_8))[:2] == ["w1", "h1"]


def test_batch_stops_at_most_half_of_a_tier() -> None:
    nodes = [*make_nodes("h1 h2 h3 h4", "data", box_type="hot"), *WARM_NODES]
    assert list_batches(make_topology(nodes, batch_size=3))[:4] == ["w1", "w2", "h1 h2", "h3 h4"]


def test_small_tier_does_not_prevent_other_batches() -> None:
    nodes = [*make_nodes("h1 h2 h3 h4", "data_hot"), *make_nodes("w1 w2", "data_warm")]
    assert list_batches(make_topology(nodes, release=ES_8, batch_size=2))[:4] == ["w1", "w2", "h1 h2", "h3 h4"]


def test_batch_leaves_a_node_for_each_filtered_index() -> None:
    nodes = [*make_nodes("s1 s2", "data", box_type="ssd"), *make_nodes("d1 d2", "data")]
    rule_input = make_topology(nodes, place_index("logs", "s1", {REQUIRE_BOX: "ssd"}), batch_size=2)
    assert list_batches(rule_input)[:2] == ["s1", "s2 d1"]
    assert plan_and_forecast(rule_input)[0] is not None


def test_only_node_of_attribute_tier_causes_warning() -> None:
    assert list_subjects(make_topology([*HOT_NODES, WARM_NODES[0]]), "tier_stays", Severity.WARN) == ["w1"]


def test_generic_data_nodes_keep_every_tier_available() -> None:
    nodes = [*make_nodes("h1", "data_hot"), *make_nodes("d1 d2", "data")]
    assert list_findings(make_topology(nodes, release=ES_8), "tier_stays") == []


def test_regular_shard_cannot_move_to_dedicated_frozen_node() -> None:
    nodes = [*make_nodes("d1", "data"), *make_nodes("f1 f2", "data_frozen")]
    rule_input = make_topology(nodes, place_index("logs", "d1"), release=ES_7)
    assert list_subjects(rule_input, "drain_can_end", Severity.BLOCK) == ["logs[0] on d1"]


def test_mounted_shard_cannot_move_to_search_node_of_opensearch_3() -> None:
    nodes = [*HOT_NODES, *make_nodes("w1", "warm"), *make_nodes("s1", "search")]
    rule_input = make_topology(nodes, place_index("old", "w1", MOUNTED), release="opensearch:3.4.0")
    assert list_subjects(rule_input, "drain_can_end", Severity.BLOCK) == ["old[0] on w1"]


@pytest.mark.parametrize("strategy", [DRAIN, Strategy.SURGE])
def test_evacuating_strategy_moves_last_copies_off_search_node(strategy: Strategy) -> None:
    nodes = [*make_nodes("d1 d2 d3", "data"), *make_nodes("s1 s2", "search")]
    plan = build_draft_plan(make_topology(nodes, place_index("old", "s1", MOUNTED), strategy=strategy))
    assert next(node for node in plan.nodes if node.name == "s1").moves_last_copies


@pytest.mark.parametrize("strategy", [Strategy.AUTO, Strategy.SURGE])
def test_search_node_is_evacuated_as_canary(strategy: Strategy) -> None:
    nodes = [*make_nodes("d1 d2 d3", "data master"), *make_nodes("s1 s2", "search")]
    rule_input = make_topology(nodes, place_index("old", "s1 s2", MOUNTED), canary=True, strategy=strategy)
    assert [finding.subject for finding in list_findings(rule_input, "canary_keeps_replicas")] == ["old"]


def test_replicas_of_mounted_index_need_no_data_nodes() -> None:
    nodes = [*make_nodes("d1 d2 d3", "data"), *make_nodes("s1 s2 s3", "search")]
    rule_input = make_topology(nodes, place_index("old", "s1 s2 s3", MOUNTED), strategy=DRAIN)
    assert list_findings(rule_input, "copies_fit") == []


def test_replacing_a_master_needs_no_room_for_copies() -> None:
    more = {"strategy": DRAIN, "kind": TaskKind.REPLACING, "selected_nodes": frozenset({"m2"})}
    assert list_findings(make_topology(HOT_NODES, place_index("logs", "h1 h2"), **more), "copies_fit") == []


def test_replica_that_its_tier_cannot_hold_during_evacuation_only_warns() -> None:
    rule_input = make_topology([*HOT_NODES, *WARM_NODES], place_index("logs", "w1 w2", WARM), strategy=DRAIN)
    assert list_subjects(rule_input, "drain_can_end", Severity.WARN) == ["logs[0] on w1", "logs[0] on w2"]
    assert plan_and_forecast(rule_input)[0] is not None


def test_replica_count_of_managed_index_is_left_to_its_policy() -> None:
    index = place_index("logs", "d1 d2 d3", POLICY)
    (finding,) = list_findings(make_topology(make_nodes("d1 d2 d3", "data"), index, strategy=DRAIN), "copies_fit")
    assert finding.commands == ()


def test_writes_that_need_every_copy_fail_in_small_tier() -> None:
    index = place_index("logs", "h1 h2", {**HOT, "index.write.wait_for_active_shards": "all"})
    rule_input = make_topology([*HOT_NODES, *WARM_NODES], index, strategy=DRAIN)
    assert list_subjects(rule_input, "writes_go_on", Severity.WARN) == ["logs"]


def test_restart_of_another_tier_does_not_affect_writes() -> None:
    index = place_index("logs", "h1 h2", {**HOT, "index.write.wait_for_active_shards": "all"})
    rule_input = make_topology([*HOT_NODES, *WARM_NODES], index, selected_nodes=frozenset({"w1"}))
    assert list_findings(rule_input, "writes_go_on") == []


def test_frozen_nodes_do_not_raise_shard_limit() -> None:
    nodes = [*make_nodes("d1 d2", "data"), *make_nodes("f1 f2", "data_frozen")]
    rule_input = make_topology(nodes, place_index("logs", "d1 d2"), release=ES_8, settings=limit_shards(1))
    assert len(list_subjects(rule_input, "shard_limit_room", Severity.BLOCK)) == 1


@pytest.mark.parametrize(("release", "role"), [("opensearch:2.19.4", "search"), ("opensearch:3.4.0", "warm")])
def test_search_nodes_raise_shard_limit(release: str, role: str) -> None:
    nodes = [*HOT_NODES, *make_nodes("s1 s2", role)]
    rule_input = make_topology(nodes, place_index("logs", "h1 h2"), release=release, settings=limit_shards(1))
    assert list_findings(rule_input, "shard_limit_room") == []


@pytest.mark.parametrize(("release", "blocks"), [("opensearch:3.3.2", 1), ("opensearch:3.4.0", 0)])
def test_mounted_shards_have_own_limit_since_opensearch_3_4(release: str, blocks: int) -> None:
    indices = [place_index(name, "s1 s2", MOUNTED) for name in ("old", "older")]
    nodes = [*HOT_NODES, *make_nodes("s1 s2", "warm")]
    rule_input = make_topology(nodes, *indices, release=release, settings=limit_shards(1))
    assert len(list_subjects(rule_input, "shard_limit_room", Severity.BLOCK)) == blocks


def test_restart_of_master_does_not_lower_shard_limit() -> None:
    more = {"settings": limit_shards(1), "selected_nodes": frozenset({"m2"})}
    rule_input = make_topology(HOT_NODES, place_index("logs", "h1 h2"), **more)
    assert list_subjects(rule_input, "shard_limit_room", Severity.BLOCK) == []


def test_batch_stays_within_shard_limit() -> None:
    indices = [place_index(f"logs-{at}", f"d{at} d{at + 3}") for at in (1, 2, 3)]
    nodes = make_nodes("d1 d2 d3 d4 d5 d6", "data")
    assert list_batches(make_topology(nodes, *indices, batch_size=3))[0] == "d1 d2 d3"
    assert list_batches(make_topology(nodes, *indices, batch_size=3, settings=limit_shards(2)))[0] == "d1 d2"


def test_free_space_in_another_attribute_tier_does_not_count() -> None:
    nodes = [*HOT_NODES, *make_nodes("w1 w2", "data", 500, box_type="warm")]
    indices = place_index("logs", "w1", WARM, 400), place_index(".kibana", "w1 h1")
    assert list_subjects(make_topology(nodes, *indices, strategy=DRAIN), "disk_room", Severity.BLOCK) == ["w1"]


def test_full_disks_in_another_attribute_tier_do_not_count() -> None:
    nodes = [*make_nodes("h1 h2", "data", 500, box_type="hot"), *make_nodes("w1 w2 w3", "data", 160, box_type="warm")]
    assert list_findings(make_topology(nodes, place_index("logs", "h1", HOT, 250), strategy=DRAIN), "disk_room") == []


def test_nodes_of_a_tier_share_disk_space_despite_different_roles() -> None:
    nodes = [*make_nodes("h1 h2", "data_hot data_content", 400), *make_nodes("h3", "data_hot")]
    index = place_index("logs", "h1", {TIER_PREFERENCE: "data_hot"}, 300)
    assert list_findings(make_topology(nodes, index, release=ES_8, strategy=DRAIN), "disk_room") == []


def test_mounted_shard_needs_no_disk_space() -> None:
    index = place_index("old", "d1", MOUNTED, 5000)
    assert list_findings(make_topology(make_nodes("d1 d2 d3", "data search"), index, strategy=DRAIN), "disk_room") == []


def test_node_that_a_shrink_has_filled_does_not_block_another_node() -> None:
    nodes = [*make_nodes("d1 d2 d3", "data"), *make_nodes("d4", "data", 180)]
    pinned = place_index("logs", "d1 d4", {**POLICY, "index.routing.allocation.require._id": "id-node-d4"})
    unreplicated = replace(pinned[0], replicas=0), pinned[1][:1]
    rule_input = make_topology(nodes, unreplicated, strategy=DRAIN)
    assert "disk_room" not in get_rule_ids(check_node(replace(rule_input, node=rule_input.cluster.nodes[0])))


@pytest.mark.parametrize(("selected", "severity"), [("h1", Severity.WARN), ("w2", Severity.BLOCK)])
def test_full_disk_blocks_only_tasks_in_its_tier(selected: str, severity: Severity) -> None:
    nodes = [*HOT_NODES, *make_nodes("w1", "data", 100, box_type="warm"), WARM_NODES[1]]
    rule_input = make_topology(nodes, selected_nodes=frozenset({selected}))
    assert list_subjects(rule_input, "disk_watermarks", severity) == ["w1"]


def make_zone_change(warm_zone: str, to_zones: dict[str, str], settings: dict[str, str], **more: object) -> RuleInput:
    nodes = [
        *(node for zone in "ab" for node in make_nodes(f"h{zone}", "data", box_type="hot", zone=zone)),
        WARM_NODES[0],
        *make_nodes("w2", "data", box_type="warm", zone=warm_zone),
    ]
    change = {"kind": TaskKind.AZ_MIGRATION, "selected_nodes": frozenset(to_zones), "to_zones": to_zones}
    return make_topology(nodes, place_index("logs", "w1 w2", settings), strategy=DRAIN, **change, **more)


@pytest.mark.parametrize(("settings", "requests"), [(WARM, 1), (WARM | POLICY, 0)], ids=["unmanaged", "managed"])
def test_zone_change_must_not_put_a_tier_into_one_zone(settings: dict[str, str], requests: int) -> None:
    rule_input = make_zone_change("b", {"w2": "a"}, settings)
    aware = replace(rule_input.observation, settings=ClusterSettings({AWARENESS + "attributes": "zone"}))
    (finding,) = list_findings(replace(rule_input, observation=aware), "zone_ceiling")
    assert (finding.severity, finding.subject) == (Severity.BLOCK, "logs")
    assert len(finding.commands) == requests


@pytest.mark.parametrize(("warm_zone", "enables"), [("a", False), ("b", True)])
def test_awareness_is_enabled_only_if_every_tier_spans_the_zones(warm_zone: str, enables: bool) -> None:
    assert should_enable_awareness(make_zone_change(warm_zone, {"m2": "b"}, WARM, spreads_over_zones=True)) is enables
