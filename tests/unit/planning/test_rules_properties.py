"""Property tests for invariants that the rules must satisfy on any cluster."""

from __future__ import annotations

from dataclasses import replace

from hypothesis import given, settings
from hypothesis import strategies as st

from shardlift.model import (
    ClusterSettings,
    CopyState,
    Severity,
    Strategy,
)
from shardlift.planning.rules.lists import check_batches, check_node, check_plan
from shardlift.planning.rules.rule_input import RuleInput
from tests.support.planning.generated_inputs import (
    CLUSTER,
    rule_inputs,
)


@settings(max_examples=60)
@given(rule_inputs, st.permutations(CLUSTER.nodes))
def test_the_rules_keep_their_promises_for_every_cluster(asked: RuleInput, order: list) -> None:
    """Check all invariants in one test, because generating a cluster is slower than running the rules."""
    every_finding_is_complete(asked, order)
    no_node_with_a_last_started_copy_may_stop(asked)
    missing_information_blocks_the_plan(asked)
    a_data_node_with_an_unknown_disk_blocks_the_plan(asked)


def every_finding_is_complete(asked: RuleInput, order: list) -> None:
    found = [*check_plan(asked), *check_batches(asked, [order[:2], order[2:]])]
    for node in CLUSTER.nodes:
        found += check_node(replace(asked, node=node))
    for finding in found:
        assert all((finding.rule, finding.subject, finding.reason, finding.evidence, finding.remedy))


def no_node_with_a_last_started_copy_may_stop(asked: RuleInput) -> None:
    """Compare the last-copy rule with a naive implementation that does not use the safety kernel."""
    for node in CLUSTER.nodes:
        held = {one.group for one in asked.seen.shards if one.node == node.name}
        kept = {
            one.group
            for one in asked.seen.shards
            if one.node not in {None, node.name} and one.state in {CopyState.STARTED, CopyState.RELOCATING}
        }
        found = {finding.rule for finding in check_node(replace(asked, node=node))}
        assert ("last_started_copy" in found) == bool(held - kept)


def missing_information_blocks_the_plan(asked: RuleInput) -> None:
    for unknown in ("elected", "running_snapshots", "running_work", "snapshotted"):
        blind = replace(asked, backup_check=True, seen=replace(asked.seen, **{unknown: None}))
        assert any(finding.severity is Severity.BLOCK for finding in check_plan(blind)), unknown


def a_data_node_with_an_unknown_disk_blocks_the_plan(asked: RuleInput) -> None:
    nodes = tuple(replace(node, disk_total_bytes=None) for node in asked.seen.nodes)
    blind = replace(asked, strategy=Strategy.DRAIN, seen=replace(asked.seen, nodes=nodes, settings=ClusterSettings()))
    found = {finding.rule for finding in check_plan(blind) if finding.severity is Severity.BLOCK}
    assert ({"disk_room", "disk_watermarks"} <= found) == any(node.holds_data for node in nodes)
