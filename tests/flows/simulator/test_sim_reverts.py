"""Seeded trials in which the new version fails on one node during a rolling upgrade."""

from pathlib import Path

import pytest

from tests.support.clusters.trials import template
from trials.pool import run_trial

pytestmark = pytest.mark.slow

__all__ = ["template"]


@pytest.mark.parametrize(
    ("seed", "outcome"),
    [(3_000_003, "SUCCESS after a revert"), (3_000_005, "SUCCESS")],
    ids=["the old version starts", "the old version refuses the data"],
)
def test_failed_node_is_reverted_and_upgraded_on_retry(template: Path, seed: int, outcome: str) -> None:
    verdict = run_trial(seed, template.parent, template)
    assert (verdict.outcome, verdict.violations) == (outcome, ())
    assert "did host.revert" in "\n".join(verdict.transcript)
