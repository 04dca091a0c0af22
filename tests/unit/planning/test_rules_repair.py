"""Tests that a missing node is repaired first and that no healthy node stops while one is missing."""

from dataclasses import replace

import pytest

from shardlift.model import (
    ClusterSettings,
    CopyState,
    EngineKind,
    Health,
    ObservedHealth,
    Severity,
    Strategy,
    VotingConfig,
)
from shardlift.planning.rules.registry import check_batches, check_node, check_plan
from shardlift.planning.rules.rule_input import RuleInput
from tests.support.clusters.observations import (
    CLUSTER,
    NAMES,
    NEW,
    get_rule_ids,
    make_input_with_roles,
    make_observed_node,
    make_rule_input,
    make_shard_copy,
)
from tests.support.clusters.worlds import make_cluster

BLOCK, WARN = Severity.BLOCK, Severity.WARN
FIRST, SECOND, LAST = CLUSTER.nodes
TWO_MEMBERS = tuple(make_observed_node(name) for name in NAMES[:2])
YELLOW = ObservedHealth(Health.YELLOW, 2, 1, 0, 0, 1, 0, timed_out=False)
LEFT = make_shard_copy(None, primary=False, unassigned_reason="NODE_LEFT")
# The last node is missing, along with the replica that it held.
ONE_MISSING = make_rule_input(nodes=TWO_MEMBERS, shards=(make_shard_copy(NAMES[0], primary=True), LEFT), health=YELLOW)
FIVE = make_cluster("p" * 32, 5, ("zone-a",))


@pytest.mark.parametrize("strategy", list(Strategy))
def test_missing_node_is_repaired_first_and_does_not_block_plan(strategy: Strategy, wording) -> None:
    inputs = replace(ONE_MISSING, strategy=strategy)
    (finding,) = check_plan(inputs)
    assert (finding.rule, finding.severity, finding.subject) == ("nodes_present", WARN, LAST.name)
    assert finding.reason == wording
    assert check_batches(inputs, ([LAST], [SECOND], [FIRST])) == ()


def test_other_nodes_cannot_stop_before_repair() -> None:
    assert get_rule_ids(check_node(replace(ONE_MISSING, node=LAST)), BLOCK) == set()
    for node in (FIRST, SECOND):
        rule_ids = get_rule_ids(check_node(replace(ONE_MISSING, node=node)), BLOCK)
        assert {"nodes_present", "unavailable_budget", "one_master_at_a_time", "cluster_healthy"} <= rule_ids
    assert get_rule_ids(check_batches(ONE_MISSING, ([SECOND], [LAST], [FIRST])), BLOCK) == {
        "unavailable_budget",
        "one_master_at_a_time",
    }


def test_repair_does_not_wait_for_initializing_copies() -> None:
    busy = replace(ONE_MISSING, observation=replace(ONE_MISSING.observation, health=replace(YELLOW, initializing=1)))
    assert get_rule_ids(check_plan(busy), WARN) == {"nodes_present", "cluster_healthy"}
    assert get_rule_ids(check_plan(busy), BLOCK) == set()
    assert check_node(replace(busy, node=LAST)) == ()


def make_input_with_replica_in_recovery() -> RuleInput:
    """Return the state once the engine has stopped waiting for the last node, and recreates its replica elsewhere."""
    replica = replace(make_shard_copy(NAMES[1], primary=False), state=CopyState.INITIALIZING)
    observation = replace(
        ONE_MISSING.observation,
        shards=(make_shard_copy(NAMES[0], primary=True), replica),
        health=replace(YELLOW, initializing=1, unassigned=0),
    )
    return replace(ONE_MISSING, observation=observation, strategy=Strategy.IN_PLACE)


def test_replica_that_is_recreated_elsewhere_does_not_block_repair_in_place() -> None:
    assert get_rule_ids(check_plan(make_input_with_replica_in_recovery()), BLOCK) == set()


def test_replica_that_is_recreated_elsewhere_does_not_let_its_primary_stop() -> None:
    inputs = replace(make_input_with_replica_in_recovery(), node=FIRST)
    assert "last_started_copy" in get_rule_ids(check_node(inputs), BLOCK)


@pytest.mark.parametrize(
    "waiting",
    [
        replace(LEFT, unassigned_reason="ALLOCATION_FAILED"),
        replace(LEFT, unassigned_reason="INDEX_CREATED"),
        replace(LEFT, index="other"),  # no node has its primary
    ],
)
def test_unrelated_unassigned_copies_block_repair(waiting: object) -> None:
    shards = (make_shard_copy(NAMES[0], primary=True), waiting)
    inputs = replace(ONE_MISSING, observation=replace(ONE_MISSING.observation, shards=shards))
    assert get_rule_ids(check_plan(inputs), BLOCK) == {"cluster_healthy"}
    assert get_rule_ids(check_node(replace(inputs, node=LAST)), BLOCK) == {"cluster_healthy"}


def test_red_cluster_blocks_repair() -> None:
    """The missing primary may be on the disk that a repair with the `drain` strategy would replace."""
    red = replace(YELLOW, status=Health.RED)
    inputs = replace(
        ONE_MISSING,
        observation=replace(ONE_MISSING.observation, health=red, shards=(make_shard_copy(None, primary=True),)),
    )
    assert get_rule_ids(check_plan(inputs), BLOCK) == {"cluster_healthy"}
    assert "cluster_healthy" in get_rule_ids(check_node(replace(inputs, node=LAST)), BLOCK)


def test_unassigned_replica_blocks_if_no_node_is_missing() -> None:
    three = (*TWO_MEMBERS, make_observed_node(LAST.name))
    assert get_rule_ids(
        check_plan(replace(ONE_MISSING, observation=replace(ONE_MISSING.observation, nodes=three))), BLOCK
    ) == {"cluster_healthy"}


def test_two_missing_nodes_block_new_plan_but_not_repair() -> None:
    members = tuple(make_observed_node(node.name) for node in FIVE.nodes[:3])
    inputs = make_rule_input(cluster=FIVE, nodes=members, elected_master=members[0].name, shards=(), indices=())
    assert get_rule_ids(check_plan(inputs), BLOCK) == {"unavailable_budget"}
    assert get_rule_ids(check_node(replace(inputs, node=FIVE.nodes[4])), BLOCK) == set()
    assert get_rule_ids(check_node(replace(inputs, node=FIVE.nodes[4])), WARN) == {"nodes_present"}
    assert "unavailable_budget" in get_rule_ids(check_node(replace(inputs, node=FIVE.nodes[0])), BLOCK)


def test_missing_node_counts_toward_cluster_size() -> None:
    """A three-node cluster must not be reported as too small just because one node is down."""
    assert not {"data_nodes_minimum", "master_quorum", "copies_fit"} & get_rule_ids(check_plan(ONE_MISSING), BLOCK)
    dedicated = replace(CLUSTER, nodes=(FIRST, SECOND, replace(LAST, roles=("ingest",))))
    assert {"data_nodes_minimum", "master_quorum"} <= get_rule_ids(
        check_plan(replace(ONE_MISSING, cluster=dedicated)), BLOCK
    )


def test_empty_zone_of_missing_node_does_not_block_repair() -> None:
    key = "cluster.routing.allocation.awareness."
    settings = ClusterSettings({key + "attributes": "zone", key + "force.zone.values": "zone-a,zone-b"})
    zoned = replace(CLUSTER, nodes=(FIRST, SECOND, replace(LAST, zone="zone-b")))
    inputs = replace(ONE_MISSING, cluster=zoned, observation=replace(ONE_MISSING.observation, settings=settings))
    assert get_rule_ids(check_plan(inputs), BLOCK) == set()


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
def test_node_can_stop_only_if_quorum_remains(config: set[str], stops: object, *, allowed: bool) -> None:
    inputs = make_rule_input(node=stops, voting=VotingConfig(frozenset(config), frozenset()))
    assert ("master_quorum" not in get_rule_ids(check_node(inputs), BLOCK)) is allowed


@pytest.mark.parametrize(("minimum", "allowed"), [("2", True), ("3", False), ("-1", True)])
def test_elasticsearch_6_quorum_uses_minimum_master_nodes(minimum: str, *, allowed: bool) -> None:
    nodes = tuple(make_observed_node(name, "6.8.23", engine=EngineKind.ELASTICSEARCH) for name in NAMES)
    settings = ClusterSettings(defaults={"discovery.zen.minimum_master_nodes": minimum})
    inputs = make_rule_input(nodes=nodes, voting=None, settings=settings)
    for findings in (check_plan(inputs), check_node(replace(inputs, node=FIRST))):
        assert ("master_quorum" not in get_rule_ids(findings, BLOCK)) is allowed


def test_last_old_master_cannot_stop_while_old_nodes_remain() -> None:
    inputs = make_input_with_roles("master+data", "data", "data", shards=())
    assert "last_old_master" in get_rule_ids(check_node(replace(inputs, node=FIRST)), BLOCK)
    done = (inputs.observation.nodes[0], *(replace(node, version=NEW.version) for node in inputs.observation.nodes[1:]))
    mixed = replace(inputs, node=FIRST, observation=replace(inputs.observation, nodes=done))
    assert "last_old_master" not in get_rule_ids(check_node(mixed), BLOCK)


def test_stopping_only_node_in_data_tier_causes_warning() -> None:
    inputs = make_input_with_roles("data_hot+master", "data_hot+master", "data_cold+master", shards=())
    findings = check_batches(inputs, ([LAST], [SECOND], [FIRST]))
    assert [(finding.rule, finding.severity, finding.subject) for finding in findings] == [
        ("tier_stays", WARN, LAST.name)
    ]


def test_batch_can_share_auto_expanded_index_if_one_copy_remains() -> None:
    everywhere = replace(
        ONE_MISSING.observation.indices[0], settings={"index.auto_expand_replicas": "0-all"}, replicas=2
    )
    copies = tuple(make_shard_copy(name, primary=at == 0) for at, name in enumerate(NAMES))
    base = make_rule_input(
        nodes=make_input_with_roles("data", "data", "data+master").observation.nodes,
        indices=(everywhere,),
        shards=copies,
    )
    assert check_batches(replace(base, max_nodes_down=2), ([FIRST, SECOND],)) == ()
    two_copies = replace(base, max_nodes_down=2, observation=replace(base.observation, shards=copies[:2]))
    assert get_rule_ids(check_batches(two_copies, ([FIRST, SECOND],)), BLOCK) == {"no_shared_shards"}
