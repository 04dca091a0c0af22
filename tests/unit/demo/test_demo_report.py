"""Tests that the demo's final report lists every problem."""

from dataclasses import replace

import pytest

from shardlift.demo.client import ClusterClient, RequestResult
from shardlift.demo.environment import LoadTestResult
from shardlift.demo.probe import Probe
from shardlift.demo.report import DemoReport, describe_failed_steps, sum_boot_times_s
from shardlift.demo.sample_data import INDICES, count_documents_for_index
from shardlift.demo.verification import WriteVerification
from shardlift.model import Strategy, TaskStatus
from tests.support.clusters.samples import IMAGE, make_sample_task


def make_report(**changes: object) -> DemoReport:
    """Return the report of a successful run, with `changes` applied to its results or its own fields."""
    probe = Probe(ClusterClient(["http://127.0.0.1:1"]), ["a"])
    results = LoadTestResult(
        result="SUCCESS",
        wall_s=240.0,
        probe=probe,
        verified=WriteVerification(acknowledged=5, found=5, lost=(), surplus=0),
        loaded=10,
        loaded_found=10,
        versions={"n-1": "3.4.0", "n-2": "3.4.0"},
    )
    overrides = {name: changes.pop(name) for name in ("status", "task") if name in changes}
    base = DemoReport(
        source="opensearch:2.19.4",
        target=IMAGE,
        strategy=Strategy.DRAIN,
        task=make_sample_task(TaskStatus.SUCCESS, done=26),
        status="SUCCESS",
        results=replace(results, **changes),
    )
    return replace(base, **overrides)


def test_successful_run_has_no_problems():
    good = make_report()
    assert good.problems == ()
    figures = {name: value for name, _, value in good.list_metrics()}
    assert (figures["boots_s"], figures["wall_per_boots"], figures["bytes_moved"]) == (120.0, 2.0, 4096)


@pytest.mark.parametrize(
    "changes",
    [
        pytest.param({"status": "FAILED"}, id="failed"),
        pytest.param({"versions": {"n-1": "3.4.0", "n-2": "2.19.4"}}, id="old-version"),
        pytest.param({"versions": {"n-1": "3.4.0", "n-2": "no response"}}, id="no-response"),
        pytest.param({"verified": WriteVerification(5, 4, ("x-3",), 0)}, id="lost-write"),
        pytest.param({"verified": WriteVerification(5, 5, (), 2)}, id="duplicates"),
        pytest.param({"loaded_found": 9}, id="lost-document"),
    ],
)
def test_report_lists_each_problem(changes, wording):
    (problem,) = make_report(**changes).problems
    assert problem == wording


def test_request_that_failed_on_all_nodes_is_reported(wording):
    bad = make_report()
    bad.results.probe.searches.record_result(RequestResult(503, None, ("n-1: 503", "n-2: 503")), due=0.0, now=1.0)
    (problem,) = bad.problems
    assert problem == wording


def test_failed_sub_step_is_shown_with_evidence():
    task = make_sample_task(TaskStatus.FAILED, done=10)
    rows = [replace(row, evidence={"log": ["line one", "line two"]}) if row.order == 10 else row for row in task.steps]
    lines = "\n".join(describe_failed_steps(replace(task, steps=tuple(rows))))
    assert "books-ess-esn-1-1: 10 Node start" in lines
    assert "line two" in lines
    assert sum_boot_times_s(task) == 0
    assert describe_failed_steps(make_sample_task()) == []


@pytest.mark.parametrize("documents", [1, 3, 4, 10_001])
def test_all_documents_are_distributed_across_indices(documents):
    assert sum(count_documents_for_index(documents, index) for index in INDICES) == documents


def test_result_is_summarized_in_one_sentence(wording) -> None:
    assert make_report().sentence == wording(name="success")
    assert make_report(loaded_found=9).sentence == wording(name="problem")
