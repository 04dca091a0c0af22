"""Tests that the dry run stays complete and valid on large clusters."""

import pytest

from shardlift.model import Strategy
from shardlift.planning.plan.dry_run import simulate_plan
from shardlift.planning.plan.planner import build_draft_plan
from tests.support.clusters.dry_run_clusters import MoveValidator, make_large_cluster

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("kind", ["plain", "aware", "limited", "segment"])
def test_dry_run_handles_5000_copies_on_100_nodes(kind: str):
    rule_input = make_large_cluster(nodes=100, copies=5000, kind=kind)
    plan = build_draft_plan(rule_input)
    naive = MoveValidator(rule_input, plan)
    result = simulate_plan(rule_input, plan, naive.record_move)
    assert [node.name for node in result.nodes] == [node.name for node in plan.nodes]
    assert result.ends
    assert result.exhaustive
    assert not naive.violations
    # The dry run accounts for every copy.
    assert sum(node.copies for node in result.nodes) == naive.moves
    assert result.copies >= 5000
    assert result.waiting == 0


def test_in_place_upgrade_moves_no_copies():
    rule_input = make_large_cluster(nodes=100, copies=5000, kind="plain", strategy=Strategy.IN_PLACE)
    result = simulate_plan(rule_input, build_draft_plan(rule_input))
    assert (result.copies, result.size_bytes) == (0, 0)
    assert sum(node.waiting for node in result.nodes) == 5000
    assert not any(node.alone for node in result.nodes)
