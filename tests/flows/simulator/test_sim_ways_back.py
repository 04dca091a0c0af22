"""Selected trials that restore each way back."""

from pathlib import Path

import pytest

from tests.support.clusters.trials import template
from trials.pool import run_trial

__all__ = ["template"]

pytestmark = pytest.mark.slow


@pytest.mark.long_cases("aborted after a rebuild", "repeated upgrade", "a node is on the target already")
@pytest.mark.parametrize(
    "seed",
    [7_000_008, 7_000_088, 7_000_091, 7_000_162],
    ids=["half of the indices", "aborted after a rebuild", "repeated upgrade", "a node is on the target already"],
)
def test_offered_ways_back_are_true(seed: int, tmp_path: Path, template: Path) -> None:
    result = run_trial(seed, tmp_path, template)
    assert result.violations == ()
    assert any("offered for" in line for line in result.transcript)
