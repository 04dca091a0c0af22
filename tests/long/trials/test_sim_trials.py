"""Tests that fault injection trials detect each injected bug, and are reproducible from their seed.

`make sim` verifies that the same seeds find no violations without the bugs.
"""

from pathlib import Path

import pytest

from tests.support.clusters.mutations import MUTATIONS
from tests.support.clusters.path_mutations import PATH_MUTATIONS
from tests.support.clusters.rebuild_mutations import REBUILD_MUTATIONS
from tests.support.clusters.recovery_mutations import RECOVERY_MUTATIONS
from tests.support.clusters.trials import template
from trials.__main__ import main
from trials.pool import run_trial, run_trials

__all__ = ["template"]

# For each bug, a seed that finds it.
SEED_BY_BUG = {
    "abort while a node is down": 459,
    "stop is resent without checks": 100_008,
    "canary takes shards": 86,
    "change before log": 461,
    "slow member counts as gone": 500_028,
    "failed logins are not limited": 500_002,
    "other claims are ignored": 3_500_142,
    "extra master keeps its vote": 10,
    "nonempty spare node is deleted": 45,
    "interrupted sub-step is skipped": 1,
    "no last-copy check": 22,
    "no wait for the temporary master": 10,
    "no fencing": 6,
    "no wait for shard recovery": 18,
    "old data is deleted early": 55,
    "stale settings are restored": 37,
    "down nodes are ignored": 72,
    "raised recovery limit is leaked": 34,
    "settings are not restored": 13,
    "shards move while a node is absent": 125_004,
    "external recovery limit is overwritten": 519,
    "no quorum check": 56,
    "version unchecked": 1,
    "voting exclusion is leaked": 1,
    "whole exclusion list is cleared": 9,
}
# For each upgrade path bug, a seed that finds it and part of the expected violation message.
SEED_BY_PATH_BUG = {
    "abort is missed": (1_000_016, "begins after an abort"),
    "hop result is ignored": (1_000_046, "the work has not ended"),
    "no wait for reindexing": (1_000_001, "documents, and has 0"),
    "hop is not recorded atomically": (1_000_193, "all nodes already run the target"),
    "no wait for a stalled database": (1_000_021, "database is locked"),
    "upgrade option is dropped": (1_000_073, "has the batch size 1"),
    "task does not prepare": (1_000_014, "without a good rehearsal"),
    "write block is leaked": (1_000_056, "half-built indices are left"),
    "unanswered swap is undone": (1_250_012, "documents, and has 0"),
    "lifted write block is ignored": (1_250_003, "documents, and has"),
}
SEED_BY_REBUILD_BUG = {
    "damaged copy is swapped in": (5_000_031, "documents; it has 0"),
    "implicit write index is overlooked": (5_000_002, "deleted before the end of its retention period"),
    "series without a policy is renamed": (5_000_005, "has missed the template"),
    "template changes the copy": (5_000_000, "'dynamic': 'strict'"),
    "copy starts its policy again": (5_000_001, "repeats"),
    "write block is not removed": (5_000_158, "shardlift_write_block"),
    "disks are not watched": (5_000_093, "to the flood stage"),
}
SEED_BY_RECOVERY_BUG = {
    "exclusion ends with the upgrade": (240, "reaches the new version on node-2 without an approval"),
    "failed node stays down": (3_000_003, "although its old version could start"),
    "restored settings are not reverted": (1798, "allocation.enable is 'primaries' at the end"),
    "only the first node is rolled back": (430, "has not returned"),
    "rollback despite writes": (1612, "an automatic rollback drops writes"),
    "a snapshot's version is trusted": (2, "is offered for 2.19.4, which cannot restore it"),
    "every backup counts for a rollback": (75, "the check offers a snapshot"),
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


@pytest.mark.parametrize("bug", sorted(REBUILD_MUTATIONS))
def test_trial_detects_injected_rebuild_bug(bug: str, template: Path) -> None:
    seed, message = SEED_BY_REBUILD_BUG[bug]
    with REBUILD_MUTATIONS[bug]():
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
    [
        1676,
        1_000_368,
        1_000_423,
        2_000_358,
        500_041,
        500_320,
        1_500_122,
        3_500_498,
        1_250_001,
        1_250_003,
        125_238,
        125_333,
        2_000_100,
        3_000_140,
        2_250_195,
        5_000_275,
        20_008,
        20_002,
        20_013,
        20_060,
        1_020_002,
        1_020_306,
        1_020_321,
        4_020_190,
        1983,
        4_000_143,
        4_000_177,
        4_000_375,
        9_000_007,
        9_000_014,
        9_000_138,
    ],
    ids=[
        "the wait for requests ends",
        "the wait for a lease ends",
        "a frozen process wakes up",
        "a remedy is followed",
        "a spare node cannot be evacuated",
        "the only node is slow",
        "the last old node is refused",
        "a member is slow during a revert",
        "a swap is applied late",
        "the write block is lifted before the swap",
        "an absent node's replica is rebuilt within a batch",
        "a master is absent beside a temporary master",
        "a half-restored cluster takes a snapshot",
        "the clock is set back before the task ends",
        "an upgrade is finalized before its rollback",
        "another program fills the disk of a copy",
        "a policy merges an index",
        "a policy pins an index",
        "ISM pins an index just before it is idle",
        "a rollover puts a primary on the spare node",
        "a path rebuilds shrunk indices",
        "a rebuilt index is shrunk at once",
        "a shrink replaces an index that is to be rebuilt",
        "the replica of a shrunk index needs another upgraded node",
        "the clock is set back before a crash",
        "a rejection fails",
        "an abort ends a long wait",
        "a node is down beside a held canary",
        "a snapshot fills a data disk",
        "a repository is inside a container",
        "a repair waives the snapshot",
    ],
)
@pytest.mark.long_cases(
    "the replica of a shrunk index needs another upgraded node",
    "an abort ends a long wait",
    "a rebuilt index is shrunk at once",
    "a path rebuilds shrunk indices",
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
