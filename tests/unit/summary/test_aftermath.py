"""The summary of a whole upgrade covers all of its hops."""

from dataclasses import replace
from datetime import timedelta

import pytest

from shardlift.messages.quoting import quote_name
from shardlift.model import (
    EngineKind,
    Finding,
    PlannedHop,
    Severity,
    TaskStatus,
    Version,
)
from shardlift.model.finding import FindingTopic
from shardlift.model.plan import PriorSnapshots
from shardlift.planning.paths.version_advice import defer_advice
from shardlift.planning.restore_points import UpgradeHistory, find_ways_back
from shardlift.summary.aftermath import add_aftermath
from shardlift.summary.whole_upgrade import WholeUpgrade
from tests.support.clusters.samples import IMAGE
from tests.support.clusters.summaries import STEPS, make_cluster_state, render_plain_text, summarize_sample_task


def test_successful_upgrade_repeats_its_snapshot_and_the_remaining_request() -> None:
    state = make_cluster_state(3 * STEPS, status=TaskStatus.SUCCESS)
    request = 'PUT _cluster/settings {"persistent": {"a": "1"}}'
    finding = Finding("r", Severity.WARN, "books", "a default changes", "", "", commands=(request,))
    backup = PriorSnapshots(("nightly",), state.now - timedelta(hours=3))
    plan = replace(state.task.plan, findings=(replace(finding, afterward=f"send {request}"),), backup=backup)
    state = replace(state, task=replace(state.task, plan=plan))
    upgrade = WholeUpgrade([state.task], [], find_ways_back(UpgradeHistory([state.task]), None).points)
    summary = add_aftermath(summarize_sample_task(state), state, upgrade)
    assert [step.commands for step in summary.afterward] == [(request,)]
    assert all(part in render_plain_text(summary.last_resort.text) for part in ("nightly", "3 hours old"))


def summarize_two_hops(first_findings, second_findings, **second_changes):
    """Return the summary at the second hop. The first has upgraded to 2.19.4."""
    state = make_cluster_state(3 * STEPS, status=TaskStatus.SUCCESS)
    first, second = (
        replace(state.task, plan=replace(state.task.plan, findings=findings))
        for findings in (first_findings, second_findings)
    )
    upgrade = WholeUpgrade([first, replace(second, **second_changes)], [], [])
    return add_aftermath(summarize_sample_task(state), state, upgrade)


def make_warning(reason: str, **fields) -> Finding:
    return replace(Finding("r", Severity.WARN, "books", reason, "", ""), **fields)


def test_remaining_steps_of_earlier_hops_stay_unless_they_name_a_version_that_is_gone() -> None:
    earlier = (
        make_warning("lasting", afterward="set it again"),
        make_warning("gone", afterward="start Dashboards 2.19.4", topic=FindingTopic.DASHBOARDS),
    )
    summary = summarize_two_hops(earlier, (make_warning("last", afterward="test it"),))
    assert [step.title for step in summary.afterward] == ["Lasting", "Last"]


def test_advice_for_a_version_in_between_is_withheld_first_and_given_at_the_approval() -> None:
    request = 'PUT _cluster/settings {"persistent": {"a": "1"}}'
    advice = make_warning(
        "a default changes",
        remedy=f"While on OpenSearch 2.19.4, send {request}",
        commands=(request,),
        remedy_version="2.19.4",
    )
    hop = PlannedHop(EngineKind.OPENSEARCH, Version(2, 19, 4), IMAGE)
    assert defer_advice(advice, hop).commands == ()
    at_approval = summarize_two_hops((), (advice,), status=TaskStatus.RUNNING)
    assert [step.commands for step in at_approval.afterward] == [(request,)]
    assert summarize_two_hops((), (advice,)).afterward == ()


def test_request_that_old_nodes_would_reject_is_withheld_until_the_end() -> None:
    request = 'PUT _cluster/settings {"persistent": {"a": "1"}}'
    finding = make_warning("a default changes", afterward=f"send {request}", commands=(request,))
    at_approval = summarize_two_hops((), (finding,), status=TaskStatus.RUNNING)
    assert [step.commands for step in at_approval.afterward] == [()]


def test_changes_list_the_edits_of_all_hops() -> None:
    first, second = (
        (make_warning("edits", topic=FindingTopic.CONFIGURATION_EDITS, details=(f"a.yml: remove {key}",)),)
        for key in "xy"
    )
    (changes,) = summarize_two_hops(first, second).changes
    assert changes.lines == ("a.yml: remove x", "a.yml: remove y")


@pytest.mark.parametrize("name", ["a`b`c", "`id`"])
def test_index_name_keeps_its_backticks_in_a_remaining_step(name: str) -> None:
    summary = summarize_two_hops((), (make_warning("r", afterward=f"set `a.b` on {quote_name(name)}"),))
    assert render_plain_text(summary.afterward[0].text) == f'Set a.b on "{name}".'
