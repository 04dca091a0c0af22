"""Tests that the allocation deciders allow and reject the same shard moves as the engine."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

import pytest

from shardlift.model import ClusterSettings, EngineKind, IndexSeen, NodeSeen, ShardCopy, Version, size_bytes
from shardlift.planning.allocation.deciders import objections
from shardlift.planning.allocation.filters import filters_of
from shardlift.planning.allocation.limits import most_used_bytes, whole
from shardlift.planning.allocation.state import State, build_state
from shardlift.planning.plan.explicit_moves import departures
from tests.support.clusters.observations import CLUSTER, NAMES, copy, index, member, rule_input, seen

A, B, C = NAMES
TARGET = (True, Version(3, 4, 0))
ROUTING = "index.routing.allocation."
CLUSTER_ROUTING = "cluster.routing.allocation."


def nodes(**changes: Mapping[str, object]) -> tuple[NodeSeen, ...]:
    """Return three nodes. The keyword arguments `a`, `b` and `c` override the attributes of each node."""
    return tuple(member(name, **changes.get(letter, {})) for letter, name in zip("abc", NAMES, strict=True))


def against(
    target: str,
    *,
    indices: tuple[IndexSeen, ...] = (index(),),
    shards: tuple[ShardCopy, ...] | None = None,
    members: tuple[NodeSeen, ...] | None = None,
    persistent: Mapping[str, str] | None = None,
    replica: bool = False,
) -> dict[str, str]:
    """Return the deciders that reject a move to `target`, with their explanations.

    By default, the primary is on node A and its replica on node B.
    """
    shards = shards or (copy(A, primary=True), copy(B, primary=False))
    observed = seen(
        indices=indices,
        shards=shards,
        nodes=members or nodes(),
        settings=ClusterSettings(persistent=dict(persistent or {})),
    )
    state = build_state(observed, CLUSTER.nodes, TARGET)
    moved = next(one for one in state.groups[shards[0].group].copies if one.primary is not replica)
    return {one.decider: one.explanation for one in objections(state, moved, state.places[target])}


def own(**settings: str) -> tuple[IndexSeen, ...]:
    return (index(settings={key.replace("__", "."): value for key, value in settings.items()}),)


def test_a_free_node_can_take_a_copy():
    assert against(C) == {}


def test_a_node_never_has_two_copies_of_a_shard():
    assert against(B).keys() == {"same_shard"}


def test_no_copy_moves_to_an_older_node_than_its_primary():
    newer = {"version": "3.4.0"}
    assert against(C, members=nodes(a=newer)).keys() == {"node_version"}
    assert against(C, members=nodes(a=newer), replica=True).keys() == {"node_version"}
    assert against(C, members=nodes(b=newer), replica=True) == {}, (
        "the replica may move to an older node that is as new as its primary's"
    )
    assert against(C, members=nodes(c=newer)) == {}


def test_opensearch_is_newer_than_elasticsearch():
    elder = {"engine": EngineKind.ELASTICSEARCH, "version": "7.10.2"}
    younger = {"version": "1.3.20"}
    assert against(C, members=nodes(a=elder, b=elder, c=younger)) == {}
    assert against(C, members=nodes(a=younger, b=elder, c=elder)).keys() == {"node_version"}


def test_the_engine_moves_a_segment_replicated_primary_to_a_newer_node():
    """The engine's version decider does not detect segment replication.

    The decider reads the replication type from the node settings, where the engine does not allow that setting.
    """
    segments = (index(settings={"index.replication.type": "SEGMENT"}),)
    assert against(C, indices=segments, members=nodes(c={"version": "3.4.0"})) == {}


@pytest.mark.parametrize(("others", "target"), [((), C), (("old-4-1",), "old-4-1")])
def test_a_segment_replicated_primary_goes_to_a_newer_node_only_if_no_other_takes_it(
    others: tuple[str, ...], target: str
):
    asked = rule_input(
        nodes=(*nodes(c={"version": "3.4.0"}), *map(member, others)),
        indices=(index(settings={"index.replication.type": "SEGMENT"}),),
    )
    assert [move.target for move in departures(asked, A, {("books", 0)}, preferred={C}).moves] == [target]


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
def test_filters_of_index_and_cluster(key: str, value: str, allowed: bool):
    assert against(C, indices=(index(settings={ROUTING + key: value}),)).keys() == (set() if allowed else {"filter"})
    assert against(C, persistent={CLUSTER_ROUTING + key: value}).keys() == (set() if allowed else {"filter"})


def test_exclude_and_include_need_one_match_and_require_needs_all():
    node = member(C)
    both = {f"{ROUTING}%s._name": C, f"{ROUTING}%s.zone": "zone-b"}
    verdicts = {}
    for kind in ("exclude", "require", "include"):
        (made,) = filters_of({key % kind: value for key, value in both.items()}, "index")
        verdicts[kind] = made.objection(node)
    assert verdicts["include"] is None
    assert "matches" in verdicts["exclude"]
    assert "does not match" in verdicts["require"]


def test_awareness_counts_existing_and_forced_zones():
    zones = {"a": {"attributes": {"zone": "1"}}, "b": {"attributes": {"zone": "2"}}, "c": {"attributes": {"zone": "2"}}}
    aware = {f"{CLUSTER_ROUTING}awareness.attributes": "zone"}
    assert against(C, members=nodes(**zones), persistent=aware).keys() == {"awareness"}
    assert against(C, members=nodes(**zones), persistent=aware, replica=True) == {}, (
        "the replica is already in this zone"
    )
    single = {letter: {"attributes": {"zone": "1"}} for letter in "abc"}
    assert against(C, members=nodes(**single), persistent=aware) == {}
    forced = {**aware, f"{CLUSTER_ROUTING}awareness.force.zone.values": "1,9"}
    assert against(C, members=nodes(**single), persistent=forced).keys() == {"awareness"}
    bare = {**zones, "c": {"attributes": {}}}
    assert "does not contain" in against(C, members=nodes(**bare), persistent=aware)["awareness"]
    everywhere = own(index__auto_expand_replicas="0-all")
    for version, objecting in ((Version(3, 6, 0), {"awareness"}), (Version(3, 8, 0), set[str]())):
        members = tuple(replace(one, version=version) for one in nodes(**zones))
        assert against(C, members=members, persistent=aware, indices=everywhere).keys() == objecting


def test_total_shards_per_node():
    shards = (copy(A, primary=True), copy(B, primary=False), copy(C, primary=True, shard=1))
    assert against(C, shards=shards, indices=own(**{f"{ROUTING}total_shards_per_node": "1"})).keys() == {"shards_limit"}
    assert against(C, shards=shards, indices=own(**{f"{ROUTING}total_shards_per_node": "2"})) == {}
    assert against(C, shards=shards, persistent={f"{CLUSTER_ROUTING}total_shards_per_node": "1"}).keys() == {
        "shards_limit"
    }
    assert against(C, shards=shards, persistent={f"{CLUSTER_ROUTING}total_shards_per_node": "-1"}) == {}


def test_a_disk_above_its_low_watermark_takes_no_copy():
    assert against(C, members=nodes(c={"disk_available_bytes": 160})) == {}
    assert against(C, members=nodes(c={"disk_available_bytes": 159})).keys() == {"disk_threshold"}
    assert against(C, members=nodes(c={"disk_available_bytes": None})) == {}, (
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
def test_low_watermarks(settings: dict[str, str], most: int | None):
    keys = {f"{CLUSTER_ROUTING}disk.{key}": value for key, value in settings.items()}
    assert most_used_bytes(ClusterSettings(persistent=keys), 1000) == most


def test_a_default_headroom_counts_only_with_the_default_watermark():
    low = f"{CLUSTER_ROUTING}disk.watermark.low"
    defaults = {low: "85%", f"{low}.max_headroom": "100b"}
    assert most_used_bytes(ClusterSettings(defaults=defaults), 1000) == 900
    assert most_used_bytes(ClusterSettings(persistent={low: "85%"}, defaults=defaults), 1000) == 850


def test_sizes_and_limits():
    assert [size_bytes(text) for text in ("1kb", "1.5m", "2gb", "7", "-1", "much")] == [
        1024,
        1536 * 1024,
        2 * 2**30,
        7,
        None,
        None,
    ]
    assert [whole(text) for text in ("3", "-1", None, "many")] == [3, 0, 0, 0]


@pytest.mark.parametrize(("value", "primary", "replica"), [("all", 1, 1), ("primaries", 1, 0), ("none", 0, 0)])
def test_allocation_enable_limits_moves(value: str, primary: int, replica: int):
    key = "routing.allocation.enable"
    for given in ({"persistent": {f"cluster.{key}": value}}, {"indices": (index(settings={f"index.{key}": value}),)}):
        assert against(C, **given).keys() == (set() if primary else {"enable"})
        assert against(C, replica=True, **given).keys() == (set() if replica else {"enable"})
    outdone = {"persistent": {f"cluster.{key}": "none"}, "indices": (index(settings={f"index.{key}": "all"}),)}
    assert against(C, **outdone) == {}


def test_a_closed_index_moves_only_if_the_engine_verified_it():
    assert against(C, indices=(index(closed=True),)).keys() == {"closed_index"}
    assert against(C, indices=(index(closed=True, settings={"index.verified_before_close": "true"}),)) == {}


def elastic(*roles: str) -> dict[str, object]:
    return {"engine": EngineKind.ELASTICSEARCH, "version": "8.19.0", "roles": frozenset(roles)}


def test_tiers_of_elasticsearch():
    hot_warm = nodes(a=elastic("data_warm"), b=elastic("data_hot"), c=elastic("data_hot"))
    prefers = own(**{f"{ROUTING}include._tier_preference": "data_warm,data_hot"})
    assert against(C, members=hot_warm, indices=prefers).keys() == {"data_tier"}, (
        "there is a warm node, the one to evacuate"
    )
    assert (
        against(C, members=hot_warm, indices=own(**{f"{ROUTING}include._tier_preference": "data_cold,data_hot"})) == {}
    )
    assert against(C, members=hot_warm, indices=own(**{f"{ROUTING}require._tier": "data_warm"})).keys() == {"data_tier"}
    whole_data = nodes(a=elastic("data_warm"), b=elastic("data_hot"), c=elastic("data"))
    assert against(C, members=whole_data, indices=prefers) == {}
    assert against(C, indices=prefers) == {}, "OpenSearch has no tiers"


def test_only_nodes_with_the_right_role_can_take_a_copy():
    assert against(C, members=nodes(c={"roles": frozenset({"ingest"})})).keys() == {"data_role"}
    remote = own(index__store__type="remote_snapshot")
    assert against(C, indices=remote).keys() == {"data_role"}
    assert against(C, indices=remote, members=nodes(c={"roles": frozenset({"search"})})) == {}
    partial = own(index__store__type="snapshot", index__store__snapshot__partial="true")
    assert against(C, indices=partial).keys() == {"data_role"}
    assert against(C, indices=partial, members=nodes(c=elastic("data_frozen"))).keys() == {"node_version"}


def test_a_replica_needs_its_primary():
    lost = (copy(None, primary=True), copy(B, primary=False))
    assert against(C, shards=lost, replica=True).keys() == {"replica_after_primary_active"}


def test_a_moving_copy_counts_at_its_target():
    moving = copy(A, primary=True, relocating_to=C, state="RELOCATING")
    state: State = build_state(seen(shards=(moving,)), CLUSTER.nodes, TARGET)
    assert [place.name for place in state.places.values() if place.copies] == [C]
    assert state.places[C].used_bytes == 110
