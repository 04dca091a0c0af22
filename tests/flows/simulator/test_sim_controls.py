"""Selected trials that send random controls."""

from pathlib import Path

import pytest

from tests.support.clusters.trials import template
from trials.pool import run_trial

__all__ = ["template"]

pytestmark = pytest.mark.slow


@pytest.mark.long_cases("a window before the second hop", "a group")
@pytest.mark.parametrize(
    "seed",
    [10_000_031, 11_000_011, 11_000_035, 11_000_029, 12_000_001, 12_000_465],
    ids=[
        "a refused approval",
        "a pause before a rebuild",
        "a late abort",
        "a window before the second hop",
        "a group",
        "a pause while the snapshot fails",
    ],
)
def test_what_the_operator_was_told_holds(seed: int, tmp_path: Path, template: Path) -> None:
    result = run_trial(seed, tmp_path, template)
    assert result.violations == ()
    assert any("ACCEPTED" in line for line in result.transcript)
