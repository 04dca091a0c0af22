"""Tests that the summary trials pass, and that they notice a false alarm."""

from pathlib import Path
from unittest.mock import patch

import pytest

from shardlift.summary.cluster_state import ClusterState
from tests.support.clusters.trials import template
from trials.pool import run_trial

__all__ = ["template"]

pytestmark = pytest.mark.slow
_HANDOVER_SEED, _REMOVED_GATE_SEED = 4_000_004, 4_000_008


@pytest.mark.long
def test_slow_operator_who_removes_a_gate_sees_no_false_statement(tmp_path: Path, template: Path) -> None:
    result = run_trial(_REMOVED_GATE_SEED, tmp_path, template)
    assert (result.violations, any("removes the gates" in line for line in result.transcript)) == ((), True)


@pytest.mark.long
def test_alarm_during_a_master_handover_is_found(tmp_path: Path, template: Path) -> None:
    with patch.object(ClusterState, "is_electing", property(lambda state: bool(state.expected_down_nodes))):
        violation = run_trial(_HANDOVER_SEED, tmp_path, template).violations[0]
    assert "has no elected master" in violation


@pytest.mark.long_cases(
    "check and snapshot during a path", "just approved", "aborted while paused", "finalize needs a repair"
)
@pytest.mark.parametrize(
    "seed",
    [4_000_079, 4_000_205, 4_000_007, 4_000_052, 4_050_000],
    ids=[
        "silent cluster with a stopped node",
        "just approved",
        "finalize needs a repair",
        "aborted while paused",
        "check and snapshot during a path",
    ],
)
def test_summary_offers_only_what_is_possible(seed: int, tmp_path: Path, template: Path) -> None:
    assert run_trial(seed, tmp_path, template).violations == ()
