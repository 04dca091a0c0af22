"""Tests that a missing node is repaired first and that no healthy node stops while one is missing."""

from __future__ import annotations

from dataclasses import replace

import pytest

from shardlift.model import ClusterSettings, EngineKind, Health, HealthSeen, Severity, Strategy, VotingSeen
from shardlift.planning.rules.lists import check_batches, check_node, check_plan
from tests.support.clusters.observations import CLUSTER, NAMES, NEW, copy, member, rule_input, rules_of, with_roles
from tests.support.clusters.worlds import make_cluster

BLOCK, WARN = Severity.BLOCK, Severity.WARN
FIRST, SECOND, LAST = CLUSTER.nodes
TWO_HERE = tuple(member(name) for name in NAMES[:2])
YELLOW = HealthSeen(Health.YELLOW, 2, 1, 0, 0, 1, 0, timed_out=False)
LEFT = copy(None, primary=False, unassigned_reason="NODE_LEFT")
# The last node is missing, along with the replica that it held.
ONE_MISSING = rule_input(nodes=TWO_HERE, shards=(copy(NAMES[0], primary=True), LEFT), health=YELLOW)
FIVE = make_cluster("p" * 32, 5, ("zone-a",))


@pytest.mark.parametrize("strategy", list(Strategy))
def test_a_missing_node_comes_first_and_does_not_block_the_plan(strategy: Strategy) -> None:
    asked = replace(ONE_MISSING, strategy=strategy)
    (finding,) = check_plan(asked)
    assert (finding.rule, finding.severity, finding.subject) == ("nodes_present", WARN, LAST.name)
    assert "will repair it first" in finding.reason
    assert check_batches(asked, ([LAST], [SECOND], [FIRST])) == ()


def test_no_other_node_may_stop_before_the_repair() -> None:
    assert rules_of(check_node(replace(ONE_MISSING, node=LAST)), BLOCK) == set()
    for node in (FIRST, SECOND):
        found = rules_of(check_node(replace(ONE_MISSING, node=node)), BLOCK)
        assert {"nodes_present", "unavailable_budget", "one_master_at_a_time", "cluster_healthy"} <= found
    assert rules_of(check_batches(ONE_MISSING, ([SECOND], [LAST], [FIRST])), BLOCK) == {
        "unavailable_budget",
        "one_master_at_a_time",
    }


def test_a_repair_does_not_wait_for_moving_copies() -> None:
    busy = replace(ONE_MISSING, seen=replace(ONE_MISSING.seen, health=replace(YELLOW, initializing=1)))
    assert rules_of(check_plan(busy), WARN) == {"nodes_present", "cluster_healthy"}
    assert rules_of(check_plan(busy), BLOCK) == set()
    assert check_node(replace(busy, node=LAST)) == ()


@pytest.mark.parametrize(
    "waiting",
    [
        replace(LEFT, unassigned_reason="ALLOCATION_FAILED"),
        replace(LEFT, unassigned_reason="INDEX_CREATED"),
        replace(LEFT, index="other"),  # no node has its primary
    ],
)
def test_other_unassigned_copies_block_the_repair(waiting: object) -> None:
    shards = (copy(NAMES[0], primary=True), waiting)
    asked = replace(ONE_MISSING, seen=replace(ONE_MISSING.seen, shards=shards))
    assert rules_of(check_plan(asked), BLOCK) == {"cluster_healthy"}
    assert rules_of(check_node(replace(asked, node=LAST)), BLOCK) == {"cluster_healthy"}


def test_a_red_cluster_blocks_even_a_repair() -> None:
    """The missing primary may be on the disk that a repair with the `drain` strategy would replace."""
    red = replace(YELLOW, status=Health.RED)
    asked = replace(ONE_MISSING, seen=replace(ONE_MISSING.seen, health=red, shards=(copy(None, primary=True),)))
    assert rules_of(check_plan(asked), BLOCK) == {"cluster_healthy"}
    assert "cluster_healthy" in rules_of(check_node(replace(asked, node=LAST)), BLOCK)


def test_an_unassigned_replica_blocks_if_no_node_is_missing() -> None:
    three = (*TWO_HERE, member(LAST.name))
    assert rules_of(check_plan(replace(ONE_MISSING, seen=replace(ONE_MISSING.seen, nodes=three))), BLOCK) == {
        "cluster_healthy"
    }


def test_two_missing_nodes_block_a_new_plan_but_not_their_repair() -> None:
    here = tuple(member(node.name) for node in FIVE.nodes[:3])
    asked = rule_input(cluster=FIVE, nodes=here, elected=here[0].name, shards=(), indices=())
    assert rules_of(check_plan(asked), BLOCK) == {"unavailable_budget"}
    assert rules_of(check_node(replace(asked, node=FIVE.nodes[4])), BLOCK) == set()
    assert rules_of(check_node(replace(asked, node=FIVE.nodes[4])), WARN) == {"nodes_present"}
    assert "unavailable_budget" in rules_of(check_node(replace(asked, node=FIVE.nodes[0])), BLOCK)


def test_a_missing_node_counts_as_a_node_of_the_cluster() -> None:
    """A three-node cluster must not be reported as too small just because one node is down."""
    assert not {"data_nodes_minimum", "master_quorum", "copies_fit"} & rules_of(check_plan(ONE_MISSING), BLOCK)
    dedicated = replace(CLUSTER, nodes=(FIRST, SECOND, replace(LAST, roles=("ingest",))))
    assert {"data_nodes_minimum", "master_quorum"} <= rules_of(
        check_plan(replace(ONE_MISSING, cluster=dedicated)), BLOCK
    )


def test_the_zone_of_a_missing_node_does_not_block_its_repair() -> None:
    key = "cluster.routing.allocation.awareness."
    settings = ClusterSettings({key + "attributes": "zone", key + "force.zone.values": "zone-a,zone-b"})
    zoned = replace(CLUSTER, nodes=(FIRST, SECOND, replace(LAST, zone="zone-b")))
    asked = replace(ONE_MISSING, cluster=zoned, seen=replace(ONE_MISSING.seen, settings=settings))
    assert rules_of(check_plan(asked), BLOCK) == set()


@pytest.mark.parametrize(
    ("config", "stops", "allowed"),
    [
        ({"id-" + NAMES[0], "id-" + NAMES[1], "id-" + NAMES[2]}, FIRST, True),
        ({"id-" + NAMES[0], "id-" + NAMES[1], "gone"}, FIRST, False),  # two of three can vote: neither may stop
        ({"id-" + NAMES[0], "id-" + NAMES[1], "gone"}, LAST, True),  # this node does not vote
        ({"id-" + NAMES[0]}, FIRST, False),
        (set(), FIRST, False),  # the configuration is unknown
    ],
)
def test_a_node_may_stop_only_if_the_others_can_elect_a_master(
    config: set[str], stops: object, *, allowed: bool
) -> None:
    asked = rule_input(node=stops, voting=VotingSeen(frozenset(config), frozenset()))
    assert ("master_quorum" not in rules_of(check_node(asked), BLOCK)) is allowed


@pytest.mark.parametrize(("minimum", "allowed"), [("2", True), ("3", False), ("-1", True)])
def test_elasticsearch_6_needs_its_minimum_of_masters(minimum: str, *, allowed: bool) -> None:
    nodes = tuple(member(name, "6.8.23", engine=EngineKind.ELASTICSEARCH) for name in NAMES)
    settings = ClusterSettings(defaults={"discovery.zen.minimum_master_nodes": minimum})
    asked = rule_input(nodes=nodes, voting=None, settings=settings)
    for found in (check_plan(asked), check_node(replace(asked, node=FIRST))):
        assert ("master_quorum" not in rules_of(found, BLOCK)) is allowed


def test_the_last_old_master_may_not_stop_before_older_nodes() -> None:
    asked = with_roles("master+data", "data", "data", shards=())
    assert "last_old_master" in rules_of(check_node(replace(asked, node=FIRST)), BLOCK)
    done = (asked.seen.nodes[0], *(replace(node, version=NEW.version) for node in asked.seen.nodes[1:]))
    mixed = replace(asked, node=FIRST, seen=replace(asked.seen, nodes=done))
    assert "last_old_master" not in rules_of(check_node(mixed), BLOCK)


def test_the_order_warns_of_a_tier_with_a_single_node() -> None:
    asked = with_roles("data_hot+master", "data_hot+master", "data_cold+master", shards=())
    found = check_batches(asked, ([LAST], [SECOND], [FIRST]))
    assert [(finding.rule, finding.severity, finding.subject) for finding in found] == [("tier_stays", WARN, LAST.name)]


def test_a_batch_may_share_an_index_on_all_nodes_if_a_copy_stays_outside() -> None:
    everywhere = replace(ONE_MISSING.seen.indices[0], settings={"index.auto_expand_replicas": "0-all"}, replicas=2)
    copies = tuple(copy(name, primary=at == 0) for at, name in enumerate(NAMES))
    base = rule_input(nodes=with_roles("data", "data", "data+master").seen.nodes, indices=(everywhere,), shards=copies)
    assert check_batches(replace(base, budget=2), ([FIRST, SECOND],)) == ()
    alone = replace(base, budget=2, seen=replace(base.seen, shards=copies[:2]))
    assert rules_of(check_batches(alone, ([FIRST, SECOND],)), BLOCK) == {"no_shared_shards"}
