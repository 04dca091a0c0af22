"""Tests that the canary is the node whose exclusion leaves the most shard copies."""

import pytest

from shardlift.model import ClusterSettings
from tests.support.clusters.observations import AWARENESS
from tests.support.planning.topologies import (
    REQUIRE_BOX,
    list_batches,
    list_findings,
    make_nodes,
    make_topology,
    place_index,
)

AWARE = ClusterSettings({AWARENESS + "attributes": "zone"})


@pytest.mark.parametrize("batch_size", [1, 2])
def test_canary_is_not_the_only_node_of_its_zone(batch_size: int) -> None:
    nodes = [*make_nodes("a1 a2", "data master"), *make_nodes("b1", "data master", zone="b")]
    rule_input = make_topology(nodes, place_index("logs", "a2 b1"), settings=AWARE, canary=True, batch_size=batch_size)
    assert list_batches(rule_input) == ["a2", "b1", "a1"]
    assert list_findings(rule_input, "canary_keeps_replicas") == []


def test_order_is_unchanged_if_no_canary_loses_copies() -> None:
    nodes = [*make_nodes("a1 a2", "data master"), *make_nodes("b1", "data master", zone="b")]
    assert list_batches(make_topology(nodes, place_index("logs", "a2 b1"), canary=True)) == ["b1", "a2", "a1"]


def test_canary_avoids_nodes_that_an_index_depends_on() -> None:
    nodes = [*make_nodes("s1 s2", "data", box_type="ssd"), *make_nodes("h1", "data", box_type="hdd")]
    index = place_index("logs", "s1 s2", {REQUIRE_BOX: "ssd"})
    assert list_batches(make_topology(nodes, index, canary=True))[0] == "h1"


def test_canary_leaves_the_most_copies_if_every_choice_loses_some() -> None:
    nodes = [*make_nodes("s1 s2", "data", box_type="ssd"), *make_nodes("h1 h2", "data", box_type="hdd")]
    fast = [place_index(name, "s1 s2", {REQUIRE_BOX: "ssd"}) for name in ("logs", "metrics")]
    slow = place_index("archive", "h1 h2", {REQUIRE_BOX: "hdd"})
    assert list_batches(make_topology(nodes, *fast, slow, canary=True))[0] == "h1"


@pytest.mark.parametrize(
    ("first", "others"),
    [("data_warm", "data_hot"), ("data", "data master"), ("data", "data ml")],
    ids=["tier", "master eligibility", "machine learning"],
)
def test_order_takes_precedence_over_copies(first: str, others: str) -> None:
    nodes = [*make_nodes("a1 a2 a3", others), *make_nodes("b1", first, zone="b")]
    more = {"settings": AWARE, "canary": True, "active_features": frozenset({"ml"})}
    assert list_batches(make_topology(nodes, place_index("logs", "a2 b1"), **more))[0] == "b1"
