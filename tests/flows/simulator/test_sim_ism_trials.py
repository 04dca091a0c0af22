"""Selected trials of restores, rebuilds and paths in clusters with ISM policies."""

from pathlib import Path

import pytest

from tests.support.clusters.trials import template
from trials.pool import run_trial

__all__ = ["template"]

pytestmark = pytest.mark.slow

# In 8000201, a rollover cannot be skipped at first. In 8000211, a template attaches a policy between two requests.
# In 8000280, an overwritten index has almost reached the age at which it leaves its state.
RESTORE_SEEDS = (*range(8_000_000, 8_000_012), 8_000_201, 8_000_211, 8_000_280, *range(8_001_000, 8_001_004))
# In 1024040, an old index is the result of a shrink that has not ended.
# In 1024313, a hop is due while the replica of a new index recovers.
# In 1024473, the cluster refuses the request that confirms a complete snapshot.
PATH_SEEDS = (1_024_001, 1_024_040, 1_024_313, 1_024_473)


@pytest.mark.long_cases("1024*", "800000[4-9]", "800001?", "8001*")
@pytest.mark.parametrize("seed", [*RESTORE_SEEDS, *range(5_004_000, 5_004_004), 5_024_000, *PATH_SEEDS])
def test_indices_keep_their_policies(seed: int, tmp_path: Path, template: Path) -> None:
    assert run_trial(seed, tmp_path, template).violations == ()
