"""Selected trials of restores, rebuilds and paths in clusters with ISM policies."""

from pathlib import Path

import pytest

from tests.support.clusters.trials import template
from trials.pool import run_trial

__all__ = ["template"]

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", [*range(8_000_000, 8_000_012), *range(5_004_000, 5_004_004), 5_024_000, 1_024_001])
def test_indices_keep_their_policies(seed: int, tmp_path: Path, template: Path) -> None:
    assert run_trial(seed, tmp_path, template).violations == ()
