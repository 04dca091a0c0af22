"""Property tests for invariants that the rules must satisfy on any cluster."""

from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from shardlift.model import (
    ClusterSettings,
    CopyState,
    Severity,
    Strategy,
)
from shardlift.planning.rules.registry import check_batches, check_node, check_plan
from shardlift.planning.rules.rule_input import RuleInput
from tests.support.planning.generated_inputs import (
    CLUSTER,
    rule_inputs,
)

pytestmark = pytest.mark.slow


@settings(max_examples=60)
@given(rule_inputs, st.permutations(CLUSTER.nodes))
def test_rule_invariants_hold_for_any_cluster(rule_input: RuleInput, order: list) -> None:
    """Check all invariants in one test, because generating a cluster is slower than running the rules."""
    assert_findings_are_complete(rule_input, order)
    assert_last_copy_blocks_stop(rule_input)
    assert_missing_data_blocks_plan(rule_input)
    assert_unknown_disk_blocks_plan(rule_input)


def assert_findings_are_complete(inputs: RuleInput, order: list) -> None:
    findings = [*check_plan(inputs), *check_batches(inputs, [order[:2], order[2:]])]
    for node in CLUSTER.nodes:
        findings += check_node(replace(inputs, node=node))
    for finding in findings:
        assert all((finding.rule, finding.subject, finding.reason, finding.evidence, finding.remedy))


def assert_last_copy_blocks_stop(inputs: RuleInput) -> None:
    """Compare the last-copy rule with a naive implementation that does not use the safety kernel."""
    for node in CLUSTER.nodes:
        on_node = {copy.group for copy in inputs.observation.shards if copy.node == node.name}
        elsewhere = {
            copy.group
            for copy in inputs.observation.shards
            if copy.node not in {None, node.name} and copy.state in {CopyState.STARTED, CopyState.RELOCATING}
        }
        rule_ids = {finding.rule for finding in check_node(replace(inputs, node=node))}
        assert ("last_started_copy" in rule_ids) == bool(on_node - elsewhere)


def assert_missing_data_blocks_plan(inputs: RuleInput) -> None:
    for unknown in ("elected_master", "running_snapshots", "running_operations", "snapshotted_indices"):
        incomplete = replace(inputs, backup_check=True, observation=replace(inputs.observation, **{unknown: None}))
        assert any(finding.severity is Severity.BLOCK for finding in check_plan(incomplete)), unknown


def assert_unknown_disk_blocks_plan(inputs: RuleInput) -> None:
    nodes = tuple(replace(node, disk_total_bytes=None) for node in inputs.observation.nodes)
    incomplete = replace(
        inputs,
        strategy=Strategy.DRAIN,
        observation=replace(inputs.observation, nodes=nodes, settings=ClusterSettings()),
    )
    rule_ids = {finding.rule for finding in check_plan(incomplete) if finding.severity is Severity.BLOCK}
    assert ({"disk_room", "disk_watermarks"} <= rule_ids) == any(node.is_data_node for node in nodes)
