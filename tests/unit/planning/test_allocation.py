"""Tests that the allocation deciders allow and reject the same shard moves as the engine."""

from collections.abc import Mapping
from dataclasses import replace

import pytest

from shardlift.model import (
    ClusterSettings,
    EngineKind,
    ObservedIndex,
    ObservedNode,
    ShardCopy,
    Version,
    parse_size_setting,
)
from shardlift.planning.allocation.deciders import list_objections
from shardlift.planning.allocation.filters import parse_allocation_filters
from shardlift.planning.allocation.limits import compute_max_used_bytes, parse_limit_setting
from shardlift.planning.allocation.state import AllocationState, build_allocation_state
from shardlift.planning.plan.explicit_moves import plan_evacuation
from tests.support.clusters.observations import (
    CLUSTER,
    NAMES,
    make_observation,
    make_observed_index,
    make_observed_node,
    make_rule_input,
    make_shard_copy,
)

A, B, C = NAMES
TARGET = (True, Version(3, 4, 0))
ROUTING = "index.routing.allocation."
CLUSTER_ROUTING = "cluster.routing.allocation."


def make_nodes(**changes: Mapping[str, object]) -> tuple[ObservedNode, ...]:
    """Return three nodes. The keyword arguments `a`, `b` and `c` override the attributes of each node."""
    return tuple(make_observed_node(name, **changes.get(letter, {})) for letter, name in zip("abc", NAMES, strict=True))


def find_objections(
    target: str,
    *,
    indices: tuple[ObservedIndex, ...] = (make_observed_index(),),
    shards: tuple[ShardCopy, ...] | None = None,
    members: tuple[ObservedNode, ...] | None = None,
    persistent: Mapping[str, str] | None = None,
    replica: bool = False,
) -> dict[str, str]:
    """Return the deciders that reject a move to `target`, with their explanations.

    By default, the primary is on node A and its replica on node B.
    """
    shards = shards or (make_shard_copy(A, primary=True), make_shard_copy(B, primary=False))
    observed = make_observation(
        indices=indices,
        shards=shards,
        nodes=members or make_nodes(),
        settings=ClusterSettings(persistent=dict(persistent or {})),
    )
    state = build_allocation_state(observed, CLUSTER.nodes, TARGET)
    moved = next(copy for copy in state.groups[shards[0].group].copies if copy.is_primary is not replica)
    return {
        objection.decider: objection.explanation for objection in list_objections(state, moved, state.nodes[target])
    }


def make_indices(**settings: str) -> tuple[ObservedIndex, ...]:
    return (make_observed_index(settings={key.replace("__", "."): value for key, value in settings.items()}),)


def test_empty_node_accepts_shard_copy():
    assert find_objections(C) == {}


def test_node_cannot_hold_two_copies_of_same_shard():
    assert find_objections(B).keys() == {"same_shard"}


def test_copy_cannot_move_to_node_older_than_primary():
    newer = {"version": "3.4.0"}
    assert find_objections(C, members=make_nodes(a=newer)).keys() == {"node_version"}
    assert find_objections(C, members=make_nodes(a=newer), replica=True).keys() == {"node_version"}
    assert find_objections(C, members=make_nodes(b=newer), replica=True) == {}, (
        "the replica may move to an older node that is as new as its primary's"
    )
    assert find_objections(C, members=make_nodes(c=newer)) == {}


def test_opensearch_is_treated_as_newer_than_elasticsearch():
    older = {"engine": EngineKind.ELASTICSEARCH, "version": "7.10.2"}
    newer = {"version": "1.3.20"}
    assert find_objections(C, members=make_nodes(a=older, b=older, c=newer)) == {}
    assert find_objections(C, members=make_nodes(a=newer, b=older, c=older)).keys() == {"node_version"}


def test_segment_replicated_primary_can_move_to_newer_node():
    """The engine's version decider does not detect segment replication.

    The decider reads the replication type from the node settings, where the engine does not allow that setting.
    """
    segments = (make_observed_index(settings={"index.replication.type": "SEGMENT"}),)
    assert find_objections(C, indices=segments, members=make_nodes(c={"version": "3.4.0"})) == {}


@pytest.mark.parametrize(("others", "target"), [((), C), (("old-4-1",), "old-4-1")])
def test_segment_replicated_primary_uses_newer_node_as_last_resort(others: tuple[str, ...], target: str):
    inputs = make_rule_input(
        nodes=(*make_nodes(c={"version": "3.4.0"}), *map(make_observed_node, others)),
        indices=(make_observed_index(settings={"index.replication.type": "SEGMENT"}),),
    )
    assert [move.target for move in plan_evacuation(inputs, A, {("books", 0)}, preferred={C}).moves] == [target]


@pytest.mark.parametrize(
    ("key", "value", "allowed"),
    [
        ("require._name", C, True),
        ("require._name", A, False),
        ("include._name", f"{A},{C}", True),
        ("exclude._name", "lab-1-ess-esn-3-*", False),
        ("exclude._name", "lab-1-ess-esn-?-1", True),  # only `*` is a wildcard
        ("exclude._id", f"id-{C}", False),
        ("exclude._id", "id-*", True),  # IDs must match exactly
        ("require._ip", "10.*", True),
        ("require._ip", "11.*", False),
        ("require.zone", "zone-a", True),
        ("require.zone", "zone-b", False),
        ("require.box", "hot", False),
        ("include.box", "hot", False),
        ("exclude.box", "hot", True),
        ("require._host", "some-host", True),  # host names are unknown; Shardlift also queries the engine
        ("exclude._name", "", True),
    ],
)
def test_index_and_cluster_allocation_filters_are_applied(key: str, value: str, allowed: bool):
    assert find_objections(C, indices=(make_observed_index(settings={ROUTING + key: value}),)).keys() == (
        set() if allowed else {"filter"}
    )
    assert find_objections(C, persistent={CLUSTER_ROUTING + key: value}).keys() == (set() if allowed else {"filter"})


def test_include_and_exclude_match_any_but_require_matches_all(wording):
    node = make_observed_node(C)
    both = {f"{ROUTING}%s._name": C, f"{ROUTING}%s.zone": "zone-b"}
    verdicts = {}
    for kind in ("exclude", "require", "include"):
        (node_filter,) = parse_allocation_filters({key % kind: value for key, value in both.items()}, "index")
        verdicts[kind] = node_filter.find_mismatch_reason(node)
    assert verdicts["include"] is None
    assert None not in (verdicts["exclude"], verdicts["require"])
    assert [verdicts["exclude"], verdicts["require"]] == wording


def test_awareness_counts_existing_and_forced_zones(wording):
    zones = {"a": {"attributes": {"zone": "1"}}, "b": {"attributes": {"zone": "2"}}, "c": {"attributes": {"zone": "2"}}}
    aware = {f"{CLUSTER_ROUTING}awareness.attributes": "zone"}
    assert find_objections(C, members=make_nodes(**zones), persistent=aware).keys() == {"awareness"}
    assert find_objections(C, members=make_nodes(**zones), persistent=aware, replica=True) == {}, (
        "the replica is already in this zone"
    )
    single = {letter: {"attributes": {"zone": "1"}} for letter in "abc"}
    assert find_objections(C, members=make_nodes(**single), persistent=aware) == {}
    forced = {**aware, f"{CLUSTER_ROUTING}awareness.force.zone.values": "1,9"}
    assert find_objections(C, members=make_nodes(**single), persistent=forced).keys() == {"awareness"}
    bare = {**zones, "c": {"attributes": {}}}
    assert find_objections(C, members=make_nodes(**bare), persistent=aware)["awareness"] == wording
    everywhere = make_indices(index__auto_expand_replicas="0-all")
    for version, objecting in ((Version(3, 6, 0), {"awareness"}), (Version(3, 8, 0), set[str]())):
        members = tuple(replace(member, version=version) for member in make_nodes(**zones))
        assert find_objections(C, members=members, persistent=aware, indices=everywhere).keys() == objecting


def test_total_shards_per_node_limit_is_enforced():
    shards = (
        make_shard_copy(A, primary=True),
        make_shard_copy(B, primary=False),
        make_shard_copy(C, primary=True, shard=1),
    )
    assert find_objections(
        C, shards=shards, indices=make_indices(**{f"{ROUTING}total_shards_per_node": "1"})
    ).keys() == {"shards_limit"}
    assert find_objections(C, shards=shards, indices=make_indices(**{f"{ROUTING}total_shards_per_node": "2"})) == {}
    assert find_objections(C, shards=shards, persistent={f"{CLUSTER_ROUTING}total_shards_per_node": "1"}).keys() == {
        "shards_limit"
    }
    assert find_objections(C, shards=shards, persistent={f"{CLUSTER_ROUTING}total_shards_per_node": "-1"}) == {}


def test_node_above_low_watermark_rejects_copy():
    assert find_objections(C, members=make_nodes(c={"disk_available_bytes": 160})) == {}
    assert find_objections(C, members=make_nodes(c={"disk_available_bytes": 159})).keys() == {"disk_threshold"}
    assert find_objections(C, members=make_nodes(c={"disk_available_bytes": None})) == {}, (
        "like the engine; the rule disk_room blocks"
    )


@pytest.mark.parametrize(
    ("settings", "most"),
    [
        ({}, 850),
        ({"watermark.low": "90%"}, 900),
        ({"watermark.low": "0.7"}, 700),
        ({"watermark.low": "200b"}, 800),
        ({"watermark.low": "85%", "watermark.low.max_headroom": "100b"}, 900),
        ({"watermark.low.max_headroom": "-1"}, 850),
        ({"threshold_enabled": "false"}, None),
    ],
)
def test_low_watermark_is_converted_to_bytes(settings: dict[str, str], most: int | None):
    keys = {f"{CLUSTER_ROUTING}disk.{key}": value for key, value in settings.items()}
    assert compute_max_used_bytes(ClusterSettings(persistent=keys), 1000) == most


def test_default_headroom_applies_only_to_default_watermark():
    low = f"{CLUSTER_ROUTING}disk.watermark.low"
    defaults = {low: "85%", f"{low}.max_headroom": "100b"}
    assert compute_max_used_bytes(ClusterSettings(defaults=defaults), 1000) == 900
    assert compute_max_used_bytes(ClusterSettings(persistent={low: "85%"}, defaults=defaults), 1000) == 850


def test_byte_sizes_and_integer_limits_are_parsed():
    assert [parse_size_setting(text) for text in ("1kb", "1.5m", "2gb", "7", "-1", "much")] == [
        1024,
        1536 * 1024,
        2 * 2**30,
        7,
        None,
        None,
    ]
    assert [parse_limit_setting(text) for text in ("3", "-1", None, "many")] == [3, 0, 0, 0]


@pytest.mark.parametrize(("value", "primary", "replica"), [("all", 1, 1), ("primaries", 1, 0), ("none", 0, 0)])
def test_allocation_enable_setting_restricts_moves(value: str, primary: int, replica: int):
    key = "routing.allocation.enable"
    for settings in (
        {"persistent": {f"cluster.{key}": value}},
        {"indices": (make_observed_index(settings={f"index.{key}": value}),)},
    ):
        assert find_objections(C, **settings).keys() == (set() if primary else {"enable"})
        assert find_objections(C, replica=True, **settings).keys() == (set() if replica else {"enable"})
    overridden = {
        "persistent": {f"cluster.{key}": "none"},
        "indices": (make_observed_index(settings={f"index.{key}": "all"}),),
    }
    assert find_objections(C, **overridden) == {}


def test_closed_index_moves_only_if_verified_before_close():
    assert find_objections(C, indices=(make_observed_index(closed=True),)).keys() == {"closed_index"}
    assert (
        find_objections(
            C, indices=(make_observed_index(closed=True, settings={"index.verified_before_close": "true"}),)
        )
        == {}
    )


def make_elasticsearch_overrides(*roles: str) -> dict[str, object]:
    return {"engine": EngineKind.ELASTICSEARCH, "version": "8.19.0", "roles": frozenset(roles)}


@pytest.mark.parametrize(
    ("kind", "tier", "role", "is_rejected"),
    [
        ("require", "data_warm", "data_hot", True),
        ("include", "data_warm,data_hot", "data_hot", False),
        ("exclude", "data_hot", "data_hot", True),
        ("exclude", "data_cold", "data_hot", False),
        ("exclude", "data_cold", "data", True),
    ],
)
def test_tier_filters_of_elasticsearch_7_apply_to_index_and_cluster(kind, tier, role, is_rejected):
    members = make_nodes(c=make_elasticsearch_overrides(role) | {"version": "7.17.29"})
    for where in (
        {"indices": make_indices(**{f"{ROUTING}{kind}._tier": tier})},
        {"persistent": {f"cluster.routing.allocation.{kind}._tier": tier}},
    ):
        assert ("data_tier" in find_objections(C, members=members, **where)) is is_rejected


def test_data_tier_decider_applies_only_to_elasticsearch():
    hot_warm = make_nodes(
        a=make_elasticsearch_overrides("data_warm"),
        b=make_elasticsearch_overrides("data_hot"),
        c=make_elasticsearch_overrides("data_hot"),
    )
    prefers = make_indices(**{f"{ROUTING}include._tier_preference": "data_warm,data_hot"})
    assert find_objections(C, members=hot_warm, indices=prefers).keys() == {"data_tier"}, (
        "there is a warm node, the one to evacuate"
    )
    assert (
        find_objections(
            C, members=hot_warm, indices=make_indices(**{f"{ROUTING}include._tier_preference": "data_cold,data_hot"})
        )
        == {}
    )
    generic_data = make_nodes(
        a=make_elasticsearch_overrides("data_warm"),
        b=make_elasticsearch_overrides("data_hot"),
        c=make_elasticsearch_overrides("data"),
    )
    assert find_objections(C, members=generic_data, indices=prefers) == {}
    assert find_objections(C, indices=prefers) == {}, "OpenSearch has no tiers"


def test_target_node_must_have_matching_data_role():
    assert find_objections(C, members=make_nodes(c={"roles": frozenset({"ingest"})})).keys() == {"data_role"}
    remote = make_indices(index__store__type="remote_snapshot")
    assert find_objections(C, indices=remote).keys() == {"data_role"}
    assert find_objections(C, indices=remote, members=make_nodes(c={"roles": frozenset({"search"})})) == {}
    partial = make_indices(index__store__type="snapshot", index__store__snapshot__partial="true")
    assert find_objections(C, indices=partial).keys() == {"data_role"}
    assert find_objections(
        C, indices=partial, members=make_nodes(c=make_elasticsearch_overrides("data_frozen"))
    ).keys() == {"node_version"}


def test_replica_cannot_move_without_active_primary():
    lost = (make_shard_copy(None, primary=True), make_shard_copy(B, primary=False))
    assert find_objections(C, shards=lost, replica=True).keys() == {"replica_after_primary_active"}


def test_relocating_copy_is_counted_on_target_node():
    moving = make_shard_copy(A, primary=True, relocating_to=C, state="RELOCATING")
    state: AllocationState = build_allocation_state(make_observation(shards=(moving,)), CLUSTER.nodes, TARGET)
    assert [node.name for node in state.nodes.values() if node.copies] == [C]
    assert state.nodes[C].used_bytes == 110
