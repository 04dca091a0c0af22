"""Selected trials that restore a whole Elasticsearch cluster into an empty one."""

from pathlib import Path

import pytest

from tests.support.clusters.trials import template
from trials.pool import run_trial

__all__ = ["template"]

pytestmark = pytest.mark.slow

SEEDS = {
    "edited built-in objects": 8_002_000,
    "index without a phase": 8_002_001,
    "interrupted force merge": 8_002_002,
    "global state afterward": 8_002_003,
    "step that keeps failing": 8_002_008,
    "snapshot policy in the global state": 8_002_010,
    "canary and two kills": 8_002_048,
}


@pytest.mark.long_cases("canary*")
@pytest.mark.parametrize("case", SEEDS)
def test_restored_cluster_matches_the_original(case: str, tmp_path: Path, template: Path) -> None:
    assert run_trial(SEEDS[case], tmp_path, template).violations == ()
