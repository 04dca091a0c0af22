"""Tests for the amount of data that a comparison reports, its next command, and the result that checks repeat."""

from dataclasses import replace

import pytest

from shardlift.comparison import verdict
from shardlift.comparison.data_coverage import ComparisonScope
from shardlift.comparison.index_selection import IndexCatalog
from shardlift.model.comparison import (
    Change,
    Comparison,
    CopiedIndex,
    Difference,
    IndexMetadata,
    Origin,
    Outcome,
    Source,
    Tally,
)
from shardlift.model.job import Job, JobKind
from shardlift.model.requests import UpgradeRequest
from shardlift.summary.comparison_summary import summarize_comparison_result
from tests.support.clusters.observations import make_observation, make_observed_index, make_shard_copy
from tests.support.comparisons import NOW

GIB = 1 << 30
SAME = Outcome(compared={Origin.FILE: 1}, tallies={Source.FILE: Tally(1)})
PASSED = Comparison("opensearch:2.19.4", "opensearch:3.4.0", "h1", outcome=SAME)
SAMPLE = CopiedIndex("a", 20_000, "", 50_000)
COMPARE = "shardlift compare prod --to 3.4.0"
SNAPSHOT = f"shardlift snapshot create prod && {COMPARE}"


def measure(sizes_gib: dict[str, int], copied: CopiedIndex, failures=None, problem: str = "") -> Comparison:
    """Return a comparison of indices with the same shape, on a host with 100 GiB of free space."""
    catalog = IndexCatalog()
    for name in sizes_gib:
        catalog.add(IndexMetadata(name, {}, {}))
    shards = (make_shard_copy("n", primary=True, index=name, size_bytes=size * GIB) for name, size in sizes_gib.items())
    observation = make_observation(indices=tuple(map(make_observed_index, sizes_gib)), shards=tuple(shards))
    coverage = ComparisonScope(observation, catalog, (), (), 100 * GIB).measure_coverage(
        [copied], failures or {}, problem
    )
    return replace(PASSED, outcome=replace(SAME, copied=(copied,), coverage=coverage))


@pytest.mark.parametrize(
    ("case", "command", "has_obstacle"),
    [
        pytest.param(({"a": 1}, SAMPLE), SNAPSHOT, False, id="sample"),
        pytest.param(({"a": 1}, replace(SAMPLE, snapshot="s")), SNAPSHOT, False, id="old snapshot"),
        pytest.param(({"a": 1}, replace(SAMPLE, total_documents=None)), SNAPSHOT, True, id="unknown total"),
        pytest.param(({"a": 1}, CopiedIndex("a", 9, "s")), "", True, id="snapshot with unknown total"),
        pytest.param(({"a": 9}, SAMPLE), f"{SNAPSHOT} --indices '*'", False, id="above the default limit"),
        pytest.param(({"a": 1, "b": 1}, SAMPLE), f"{SNAPSHOT} --indices '*'", False, id="same shape"),
        pytest.param(({"a": 90}, SAMPLE), "", True, id="too large"),
        pytest.param(({"a": 1, "b": 90}, SAMPLE), SNAPSHOT, True, id="partly too large"),
        pytest.param(({"a": 1}, SAMPLE, {"a": "the restore failed"}), "", True, id="failed restore"),
        pytest.param(({"a": 1}, SAMPLE, {}, "there is no repository"), "", True, id="no repository"),
    ],
)
def test_incomplete_comparison_has_command_or_reason(case: tuple, command: str, has_obstacle: bool, wording) -> None:
    comparison = measure(*case)
    summary = summarize_comparison_result("prod", comparison, comparison.outcome)
    (step,) = summary.steps
    assert (step.command, bool(comparison.outcome.coverage.obstacles)) == (command, has_obstacle)
    assert f"{summary.sentence}. {step.title}. {step.text}" == wording


@pytest.mark.parametrize(
    "copied", [CopiedIndex("a", 0, "", 0), CopiedIndex("a", 9, "", 9), CopiedIndex("a", 990, "s", 999)]
)
def test_complete_comparison_needs_no_further_step(copied: CopiedIndex) -> None:
    comparison = measure({"a": 1}, copied)
    assert comparison.outcome.coverage.complete
    assert summarize_comparison_result("prod", comparison, comparison.outcome).steps == ()


def test_command_keeps_and_quotes_options() -> None:
    comparison = replace(PASSED, patterns=("a*", "-b"), file_digest="1", file_path="/a b", fail_on=("file", "scores"))
    assert verdict.build_compare_command("prod", replace(comparison, listen_s=0, is_node_requested=True)) == (
        f"{COMPARE} --indices 'a*,-b' --queries '/a b' --fail-on file,scores --listen 0s --on h1"
    )


def make_failure(source: Source) -> Comparison:
    difference = Difference(Change.FAILS, "", "", "", "", sources={source: 1})
    return replace(
        PASSED,
        file_digest="1",
        outcome=replace(SAME, copied=(replace(SAMPLE, snapshot="s"),), differences=(difference,)),
    )


@pytest.mark.parametrize(
    ("source", "fail_on", "failed"),
    [(Source.GENERATED, (), True), (Source.GENERATED, ("application",), False), (Source.OBJECTS, ("file",), True)],
)
def test_failure_is_exit_code_or_affected_application(source: Source, fail_on: tuple[str, ...], failed: bool) -> None:
    assert verdict.has_failed(replace(make_failure(source), fail_on=fail_on)) == failed


@pytest.mark.parametrize(
    ("changes", "current"),
    [
        ({}, "later"),
        ({"patterns": ("*",)}, "later"),
        ({"file_digest": ""}, "failed"),
        ({"patterns": ("other",)}, "failed"),
        ({"target": "opensearch:3.5.0"}, "failed"),
        ({"outcome": replace(SAME, copied=(SAMPLE,))}, "failed"),
        ({"outcome": None}, "failed"),
    ],
)
def test_narrower_comparison_does_not_hide_failure(changes: dict, current: str) -> None:
    comparisons = {"later": replace(PASSED, **{"file_digest": "2"} | changes), "failed": make_failure(Source.FILE)}
    jobs = [
        Job(name, "c", "p", JobKind.COMPARE, UpgradeRequest("c", "i"), NOW, comparison=comparison)
        for name, comparison in comparisons.items()
    ]
    assert verdict.find_current_result(jobs, PASSED.target).id == current
