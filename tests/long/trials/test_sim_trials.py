"""Tests that fault injection trials detect each injected bug, and are reproducible from their seed.

`make sim` verifies that the same seeds find no violations without the bugs.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.clusters.mutations import MUTATIONS
from tests.support.clusters.path_mutations import PATH_MUTATIONS
from tests.support.clusters.recovery_mutations import RECOVERY_MUTATIONS
from tests.support.clusters.trials import template
from trials.__main__ import main
from trials.pool import run_trial, run_trials

__all__ = ["template"]

# For each bug, a seed that finds it.
SEED_BY_BUG = {
    "abort in the middle": 459,
    "canary takes shards": 86,
    "change before log": 128,
    "extra master keeps its vote": 10,
    "full spare goes": 45,
    "interrupted step is done": 2,
    "last copy unguarded": 22,
    "masters leave first": 10,
    "no fence": 6,
    "nobody waits for shards": 18,
    "old data goes early": 55,
    "old snapshot is written back": 37,
    "others away unguarded": 72,
    "raised limit stays": 19,
    "restored on paper": 13,
    "their limit is overruled": 2289,
    "too many votes": 56,
    "version unchecked": 1,
    "voting exclusion forgotten": 1,
    "whole list is deleted": 9,
}
# For each upgrade path bug, a seed that finds it and part of the expected violation message.
SEED_BY_PATH_BUG = {
    "abort is missed": (1_000_016, "begins after an abort"),
    "aborted hop counts": (1_000_046, "the work has not ended"),
    "copy is not awaited": (1_000_000, "documents, and has 0"),
    "hop is counted later": (1_000_193, "all nodes already run the target"),
    "no write waits": (1_000_021, "database is locked"),
    "options are forgotten": (1_000_073, "has the batch size 1"),
    "task does not prepare": (1_000_014, "without a good rehearsal"),
    "write block stays": (1_000_289, "half-built indices are left"),
}
SEED_BY_RECOVERY_BUG = {
    "exclusion ends with the upgrade": (240, "takes a shard copy with the new version"),
    "failed node stays down": (3_000_003, "although its old version could start"),
    "kept settings are forgotten": (1798, "allocation.enable is 'primaries' at the end"),
    "only the first returns": (430, "has not returned"),
    "returns after writes": (1612, "an automatic rollback drops writes"),
}


@pytest.mark.parametrize("bug", sorted(MUTATIONS))
def test_trial_detects_injected_bug(bug: str, template: Path) -> None:
    with MUTATIONS[bug]():
        verdict = run_trial(SEED_BY_BUG[bug], template.parent, template)
    assert verdict.violations, f"the seed {SEED_BY_BUG[bug]} no longer finds it"


@pytest.mark.parametrize("bug", sorted(PATH_MUTATIONS))
def test_trial_detects_injected_upgrade_path_bug(bug: str, template: Path) -> None:
    seed, message = SEED_BY_PATH_BUG[bug]
    with PATH_MUTATIONS[bug]():
        verdict = run_trial(seed, template.parent, template)
    assert message in " ".join(verdict.violations), f"the seed {seed} no longer finds it"


@pytest.mark.parametrize("bug", sorted(RECOVERY_MUTATIONS))
def test_trial_detects_injected_recovery_bug(bug: str, template: Path) -> None:
    seed, message = SEED_BY_RECOVERY_BUG[bug]
    with RECOVERY_MUTATIONS[bug]():
        verdict = run_trial(seed, template.parent, template)
    assert message in " ".join(verdict.violations), f"the seed {seed} no longer finds it"


@pytest.mark.parametrize(
    "seed",
    [1676, 1_000_368, 1_000_423],
    ids=["the wait for requests ends", "the wait for a lease ends", "a frozen process wakes up"],
)
def test_regression_seed_finds_no_violations(seed: int, template: Path) -> None:
    assert run_trial(seed, template.parent, template).violations == ()


def test_same_seed_produces_same_trial(template: Path) -> None:
    """The result must also match in another process, where sets have a different iteration order."""
    seeds = (22, 1_000_005, 430)
    results = [run_trial(seed, template.parent, template) for seed in seeds]
    assert [(result.outcome, result.violations) for result in results] == [
        ("SUCCESS", ()),
        ("SUCCESS", ()),
        ("rollback", ()),
    ]
    assert [*run_trials(seeds, template.parent, 1)] == results


def test_trial_command_prints_totals_and_rejects_invalid_arguments(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--seeds", "1", "--first", "25", "--jobs", "1"]) == 0
    assert "sim: 1 trials (1 SUCCESS)" in capsys.readouterr().out
    with pytest.raises(SystemExit) as refused:
        main(["--seeds", "0"])
    assert refused.value.code == 2
    assert "0 is not 1 or more" in capsys.readouterr().err
