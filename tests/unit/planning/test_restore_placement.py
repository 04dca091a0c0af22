"""Which allocation filters a restore drops, and how many replicas it expects to stay unassigned."""

from dataclasses import replace

import pytest

from shardlift.model import ClusterSettings, EngineKind, InstanceType, Node
from shardlift.model.observation import Members, UnresponsiveNode
from shardlift.planning.restore.parts import RestorePart, list_filters_to_put_back, split_restore
from shardlift.planning.restore.placement import Placement, assess_placements, list_candidates
from tests.support.clusters.observations import make_observed_node

PREFIX = "index.routing.allocation."
TIER = "include._tier_preference"
ES = {"version": "8.19.21", "engine": EngineKind.ELASTICSEARCH}
HOT = make_observed_node("hot-1", **ES, address="10.0.0.1:9300", roles={"data_hot"}, attributes={"box": "hot"})
WARM = make_observed_node("warm-1", **ES, address="10.0.0.2:9300", roles={"data_warm"}, attributes={"box": "warm"})
MASTER = make_observed_node("master-1", **ES, roles={"master"}, attributes={"box": "master"})
FROZEN = make_observed_node("frozen-1", **ES, roles={"data_frozen"}, attributes={"box": "frozen"})
MEMBERS = Members((HOT, WARM, MASTER, FROZEN))


def make_stored_node(name: str, *roles: str, kind: InstanceType = InstanceType.ESS) -> Node:
    return Node(name, "c", name, kind, roles, "", "10.0.0.9", 9200, 9300, "image")


def assess(filters: dict[str, str], *stored: Node, members=MEMBERS, cluster=None, **more: str) -> Placement:
    settings = {PREFIX + key: value for key, value in filters.items()} | {f"index.{k}": v for k, v in more.items()}
    nodes = list_candidates(members, stored, {HOT.id: "hot.example", WARM.id: "warm.example"})
    return assess_placements({"logs": settings}, nodes, ClusterSettings(cluster or {}))["logs"]


def list_unmet(placement: Placement) -> list[str]:
    return sorted(key.removeprefix(PREFIX) for key in placement.unmet)


@pytest.mark.parametrize(
    ("key", "met", "unmet"),
    [
        ("require.box", "w*", "cold"),
        ("require.box", "hot", "hot,warm"),
        ("require.box", "hot", "master"),
        ("require.box", "hot", "frozen"),
        ("require.rack", "", "a"),
        ("include.box", "cold,hot", "cold,ssd"),
        ("exclude.box", "hot", "hot,warm"),
        ("require._id", HOT.id, "replaced"),
        ("include._name", "warm-*", "cold-*"),
        ("exclude._name", "hot-1", "*"),
        ("require._ip", "10.0.0.2", "10.0.0.3"),
        ("require._host", "hot.*", "old.example"),
        ("include._host", "10.0.0.1", "10.0.0.3,old.example"),
        ("exclude._host", "hot.example", "hot.example,10.0.0.2"),
        (TIER, "data_cold,data_warm", "data_cold"),
    ],
)
def test_filter_is_dropped_only_if_no_data_node_meets_it(key: str, met: str, unmet: str) -> None:
    assert list_unmet(assess({key: met})) == []
    assert assess({key: unmet}).unmet == {PREFIX + key: unmet}


@pytest.mark.parametrize(
    ("filters", "dropped"),
    [
        ({"require.box": "hot", "require.rack": "a"}, ["require.rack"]),
        ({"include.box": "hot", "include.rack": "a"}, []),
        ({"include.box": "cold", "include.rack": "a"}, ["include.box", "include.rack"]),
        ({"require.box": "warm", "require._id": HOT.id}, ["require._id"]),
        ({TIER: "data_warm,data_hot", "require.box": "hot"}, ["require.box"]),
        ({"initial_recovery._id": "replaced"}, []),
    ],
)
def test_as_few_filters_as_possible_are_dropped(filters: dict[str, str], dropped: list[str]) -> None:
    assert list_unmet(assess(filters)) == dropped


def test_opensearch_ignores_the_tier_preference() -> None:
    members = Members((replace(HOT, engine=EngineKind.OPENSEARCH),))
    assert list_unmet(assess({TIER: "data_cold"}, members=members)) == []


@pytest.mark.parametrize("members", [MEMBERS, Members((HOT,))], ids=["frozen tier", "none"])
def test_partially_mounted_index_keeps_its_tier(members: Members) -> None:
    assert list_unmet(assess({TIER: "data_frozen"}, members=members, **{"store.snapshot.partial": "true"})) == []


@pytest.mark.parametrize(
    "filters", [{"require.box": "cold"}, {"require._id": "x"}, {"require._name": "cold-1"}, {TIER: "data_cold"}]
)
def test_absent_node_may_meet_a_filter(filters: dict[str, str]) -> None:
    placement = assess(filters, make_stored_node("cold-1", "data_cold"))
    assert (placement.unmet, placement.awaited) == ({}, ("cold-1",))


def test_unresponsive_member_counts_as_absent() -> None:
    members = replace(MEMBERS, unresponsive=(UnresponsiveNode("slow", "id", "e", "10.0.0.5:9300"),))
    assert assess({"require.box": "cold"}, members=members).awaited == ("slow",)


@pytest.mark.parametrize(
    ("filters", "node"),
    [
        ({"require._name": "old"}, make_stored_node("cold-1")),
        ({TIER: "data_cold"}, make_stored_node("hot-2", "data_hot")),
        ({"require.box": "cold"}, make_stored_node("master-2", "master")),
        ({"require.box": "cold"}, make_stored_node("client-1", kind=InstanceType.CLIENT)),
    ],
)
def test_absent_node_that_cannot_meet_a_filter_does_not_keep_it(filters: dict[str, str], node: Node) -> None:
    assert list_unmet(assess(filters, node)) == [*filters]


def test_index_does_not_wait_if_a_present_node_meets_its_filter() -> None:
    assert assess({"require.box": "hot"}, make_stored_node("hot-2")).awaited == ()


@pytest.mark.parametrize(
    ("filters", "more", "unplaced"),
    [
        ({}, {}, 0),
        ({"require.box": "hot"}, {}, 3),
        ({"require.box": "cold"}, {}, 0),
        ({}, {"number_of_replicas": "3"}, 6),
        ({}, {"number_of_replicas": "5", "auto_expand_replicas": "0-all"}, 0),
        ({"total_shards_per_node": "2"}, {}, 2),
        ({}, {"cluster": {"cluster.routing.allocation.exclude._name": "hot-1"}}, 3),
    ],
)
def test_replicas_need_enough_nodes(filters: dict[str, str], more: dict, unplaced: int) -> None:
    assert assess(filters, **{"number_of_shards": "3", "number_of_replicas": "1"} | more).unplaced_copies == unplaced


def test_indices_share_a_request_only_if_they_lose_the_same_settings() -> None:
    unmet = {"a": {"box": "x"}, "b": {"box": "y"}, "c": {"box": "x", "id": "z"}, "old": {"box": "x"}}
    assert split_restore(["a", "b", "c", "d", "old", "new", "stream"], {"stream": ["old", "new"]}, unmet) == [
        RestorePart(("c",), ("box", "id")),
        RestorePart(("a", "b", "old", "new", "stream"), ("box",)),
        RestorePart(("d",)),
    ]


def test_backing_index_gets_back_the_filter_that_it_lost_with_its_stream() -> None:
    settings = {"old": {"box": "gone"}, "new": {"box": "hot", "rack": "a"}, "other": {"box": "hot"}}
    streams = {"stream": ["old", "plain", "new"], "second": ["other"]}
    assert list_filters_to_put_back(streams, settings, {"old": settings["old"]}) == {"new": {"box": "hot"}}
