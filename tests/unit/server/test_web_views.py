"""Tests for web UI text and charts in states that are slow to reproduce in a browser test."""

import re
from dataclasses import replace
from datetime import timedelta
from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from shardlift.messages.remedy import Remedy
from shardlift.model import (
    ClusterSettings,
    ClusterStatus,
    Finding,
    Gates,
    OutgoingCopies,
    Policy,
    Severity,
    StepStatus,
    SubStep,
    TaskStatus,
    Wait,
    WaitKind,
)
from shardlift.model.finding import FindingTag
from shardlift.model.time_series import LoadCounters, Point, TimeSeries
from shardlift.polling.canary import CanaryComparison, select_logs_since_start
from shardlift.polling.monitor import ClusterReading
from shardlift.server.web.live import diff_lines
from shardlift.server.web.rendering import render_content
from shardlift.server.web.views.action_menu import list_menu_actions
from shardlift.server.web.views.cluster import build_node_rows, compare_canary_metrics, highlight_cause
from shardlift.server.web.views.markup import render_message_html
from shardlift.server.web.views.nodes import build_task_chart, extract_node_numbers
from shardlift.server.web.views.overview import build_overview
from shardlift.server.web.views.plots import Axis
from shardlift.summary.check_summary import build_check_verdict
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.cluster_summary import summarize_cluster_problem, summarize_idle_cluster
from shardlift.summary.data import AuditRecord, SummaryState
from shardlift.summary.facts import build_action_required_fact, describe_client_impact
from shardlift.summary.live_status import build_live_status
from shardlift.summary.node_timing import estimate_node_duration_s
from shardlift.summary.state_loader import ClusterDetails
from shardlift.summary.task_summary import summarize_task
from shardlift.summary.wording import format_byte_progress, to_sentence, truncate_cause
from tests.support.clusters.observations import make_observed_node
from tests.support.clusters.samples import IMAGE, START
from tests.support.clusters.summaries import (
    CLUSTER,
    GREEN,
    ONE,
    STEPS,
    THREE,
    TWO,
    make_cluster_state,
    render_plain_text,
    replace_task_step,
    summarize_sample_task,
)


def test_eta_is_shown_as_single_time_not_range(wording) -> None:
    sentence = render_plain_text(summarize_sample_task(make_cluster_state(2 * STEPS)).sentence)
    assert ("14 minutes" in sentence, "(03:03)" in sentence) == (True, True)
    assert sentence == wording


def test_time_per_node_is_based_on_completed_nodes(wording) -> None:
    text = render_plain_text(summarize_sample_task(make_cluster_state(2 * STEPS + 10)).facts[2].answer)
    assert "13 min" in text
    assert text == wording


def test_time_per_node_matches_eta_after_slow_canary() -> None:
    state = replace_task_step(
        make_cluster_state(2 * STEPS), SubStep.CLUSTER_REJOIN, end=START + timedelta(hours=2), evidence={}
    )
    nodes = tuple((replace(node, canary=node.name == ONE),) for node in state.task.plan.nodes)
    waiting = [replace(row, status=StepStatus.WAITING, begin=None) for row in state.task.steps[2 * STEPS :]]
    task = replace(state.task, steps=(*state.task.steps[: 2 * STEPS], *waiting), approved=True)
    state = replace(state, task=replace(task, plan=replace(task.plan, batches=nodes)))
    assert (
        estimate_node_duration_s(state.task, state.finished_nodes, state.now) == state.eta.batches_s[-1] == STEPS * 60
    )


def test_cluster_summary_keeps_failure_cause_after_task_ends(wording) -> None:
    state = make_cluster_state(10, live_nodes=(TWO, THREE), status=TaskStatus.FAILED, ended_at=START, aborting=True)
    state = replace_task_step(
        state, 10, status=StepStatus.FAILED, end=START, evidence={"cause": "no heap", "log": ["a: no heap"]}
    )
    summary = summarize_cluster_problem(state, may_act=True)
    assert (ONE in summary.sentence, "No heap" in summary.sentence, summary.log) == (True, True, ("a: no heap",))
    assert [summary.sentence, summary.steps[0].title, summary.steps[1].text] == wording
    rejoined = summarize_idle_cluster(replace(state, reading=make_cluster_state().reading))
    assert "No heap" in rejoined.detail
    assert rejoined.detail == wording


def test_long_failure_cause_is_truncated_at_word_boundary() -> None:
    assert to_sentence(truncate_cause("es-3 did not start " * 9)).endswith("start es-3 [...].")


def test_first_node_eta_is_estimated_from_data_size(wording) -> None:
    state = make_cluster_state(0)
    nodes = tuple((replace(node, leaving=OutgoingCopies(9, 2**40)),) for node in state.task.plan.nodes)
    state = replace(state, task=replace(state.task, plan=replace(state.task.plan, batches=nodes)))
    state = replace_task_step(state, 0, progress={"bytes_left": 2**40, "recovery_limit_bytes_per_s": 100 * 2**20})
    sentence = render_plain_text(summarize_sample_task(state).sentence)
    assert "9 hours" in sentence
    assert sentence == wording
    later = replace(replace_task_step(state, 0, progress={"bytes_left": 2**39}), now=START + timedelta(hours=1))
    assert "512.0 GiB of 1.0 TiB" in render_plain_text(summarize_sample_task(later).detail)
    assert "5 hours" in render_plain_text(summarize_sample_task(later).sentence)
    assert render_plain_text(summarize_sample_task(later).sentence) == wording


def test_pause_request_is_visible_to_viewers(wording) -> None:
    summary = summarize_task(
        make_cluster_state(STEPS + 3, paused=True), [AuditRecord(START, "ann", "pause", accepted=True)], may_act=False
    )
    assert (TWO in summary.sentence, "ann" in summary.sentence) == (True, True)
    assert render_plain_text(summary.sentence) == wording


def test_waiting_for_gates_requires_no_operator_action() -> None:
    wait = Wait(WaitKind.GATES, "its gates", {"task_id": "t", "findings": [{"subject": TWO, "evidence": "90 ms"}]})
    state = make_cluster_state(STEPS, between_nodes=wait, policy=Policy(gates=Gates(search_latency_ms=50)))
    summary = summarize_sample_task(state)
    assert (summary.facts[0].answer, summary.actions, state.state) == ("No", (), SummaryState.WAITING)
    assert f"{TWO}: 90 ms" in render_plain_text(summary.detail)
    assert [choice.confirmation_label != "" for choice in list_menu_actions(state) if choice.key == "remove_gates"] == [
        True
    ]


def test_host_command_is_shown_once_in_full(wording) -> None:
    line = "sudo bash -ec 'DISABLE_INSTALL_DEMO_CONFIG=true apt-get install opensearch=3.4.0'"
    wait = Wait(WaitKind.HOST, f"you: on {ONE}, run `{line}`", {"task_id": "t", "node": ONE, "todo": f"run `{line}`"})
    state = replace_task_step(make_cluster_state(6, policy=Policy(by_hand=True)), 6, progress=wait.as_progress())
    summary = summarize_sample_task(state)
    assert (ONE in summary.sentence, summary.commands) == (True, (line,))
    assert render_plain_text(summary.sentence) == wording(name="command")
    assert "apt-get" not in summary.detail
    stopped = replace_task_step(make_cluster_state(10, policy=Policy(by_hand=True)), 10, progress=wait.as_progress())
    assert render_plain_text(summarize_sample_task(stopped).sentence) == wording(name="stopped")
    again = summarize_sample_task(
        replace_task_step(stopped, 10, progress=wait.as_progress() | {"came_back_as": "opensearch:2.19.4"})
    )
    assert again.detail == wording(name="old_version")


def test_instruction_refers_to_several_scripts_by_number() -> None:
    todo = "run `sudo bash -ec 'apt-get update'`, then `sudo systemctl stop opensearch`"
    wait = Wait(WaitKind.HOST, f"you: {todo}", {"task_id": "t", "node": ONE, "todo": todo})
    state = replace_task_step(make_cluster_state(6, policy=Policy(by_hand=True)), 6, progress=wait.as_progress())
    summary = summarize_sample_task(state)
    assert (summary.detail, len(summary.commands)) == ("Run command 1 below, then command 2 below.", 2)


def test_canary_approval_is_urgent_only_if_replicas_are_missing(wording) -> None:
    state = make_cluster_state(SubStep.CLUSTER_REJOIN)
    nodes = tuple((replace(node, canary=node.name == ONE),) for node in state.task.plan.nodes)
    state = replace(state, task=replace(state.task, plan=replace(state.task.plan, batches=nodes)))

    def summarize_approval_wait(*, can_return: bool = True, **evidence: str):
        evidence = {"task_id": "t", "copies_held": 0, "can_return": can_return, **evidence}
        wait = Wait(WaitKind.APPROVAL, "approval", evidence)
        return summarize_sample_task(replace_task_step(state, SubStep.CLUSTER_REJOIN, progress=wait.as_progress()))

    assert render_plain_text(summarize_approval_wait().facts[0].why) == wording(name="can_reject")
    assert render_plain_text(summarize_approval_wait(can_return=False).facts[0].why) == wording(name="cannot_reject")
    summary = summarize_approval_wait(missing_replicas="2 replicas are unassigned")
    assert summary.facts[0].why != summarize_approval_wait().facts[0].why
    assert render_plain_text(summary.facts[0].why) == wording(name="urgent")
    assert "2 replicas are unassigned" in summary.detail


def test_node_is_reported_down_only_if_absence_is_unexpected(wording) -> None:
    assert make_cluster_state(8, live_nodes=(TWO, THREE)).down_nodes == (), "the task has stopped it"
    assert make_cluster_state(8, live_nodes=(TWO,)).down_nodes == (THREE,)
    fact = build_action_required_fact(make_cluster_state(8, live_nodes=(TWO,)), may_act=True)
    assert THREE in fact.why
    assert render_plain_text(fact.why) == wording
    done = make_cluster_state(STEPS, live_nodes=(TWO, THREE))
    assert done.down_nodes == (ONE,)
    assert replace(done, reading=replace(done.reading, at=START + timedelta(minutes=9))).down_nodes == (), (
        "that reading is stale"
    )
    ended = make_cluster_state(
        3 * STEPS, live_nodes=(ONE, TWO), status=TaskStatus.SUCCESS, ended_at=START + timedelta(minutes=39)
    )
    assert (summarize_sample_task(ended).state, summarize_sample_task(ended).facts[2].answer) == (
        SummaryState.TROUBLE,
        "Yes",
    )


def test_user_impact_is_measured_against_stored_baseline(wording) -> None:
    def describe_user_impact(load: LoadCounters) -> str:
        state = make_cluster_state(3)
        impact = describe_client_impact(
            replace(state, reading=replace(state.reading, load=load), series=TimeSeries(before=LoadCounters(10, 120)))
        )
        return render_plain_text(f"{impact.answer}: {impact.why}")

    slower = describe_user_impact(LoadCounters(10, 600))
    assert ("60 ms" in slower, "12 ms" in slower) == (True, True)
    assert slower == wording(name="slower")
    assert describe_user_impact(LoadCounters(10, 150)) == wording(name="no_impact")
    assert describe_user_impact(LoadCounters(10, 120, refused=7)) == wording(name="7_rejections")
    unreachable = replace(make_cluster_state(3), reading=ClusterReading(START, problem="timeout", since=START))
    assert (describe_client_impact(unreachable).answer, unreachable.state) == ("Unknown", SummaryState.TROUBLE)


def test_chart_has_gap_for_missing_samples() -> None:
    series = TimeSeries()
    for at, load in enumerate((LoadCounters(1, 5), LoadCounters(1, 9), None, LoadCounters(1, 30), LoadCounters(1, 7))):
        series = series.add_point(Point(START + timedelta(seconds=15 * at), load, 0))
    state = replace(make_cluster_state(2), series=series)
    (curve,) = build_task_chart(state, state.task).curves
    assert (curve.name, curve.path.count("M"), curve.level, curve.current_value) == ("Searches", 2, "", "")
    assert render_plain_text(curve.peak[2]) == "30 ms"


def test_summary_reports_no_rejected_requests_only_if_samples_are_complete(wording) -> None:
    def render_headline(*loads: LoadCounters | None) -> str:
        points = tuple(Point(START + timedelta(seconds=15 * at), load, 0) for at, load in enumerate(loads))
        state = make_cluster_state(3 * STEPS, status=TaskStatus.SUCCESS, ended_at=START + timedelta(minutes=39))
        return render_plain_text(summarize_sample_task(replace(state, series=TimeSeries(points=points))).sentence)

    unknown, complete = render_headline(), render_headline(LoadCounters(5, 5), LoadCounters(5, 5))
    assert complete != unknown
    assert render_headline(LoadCounters(5, 5), None) == render_headline(LoadCounters(), LoadCounters()) == unknown
    assert unknown == wording(name="unknown")
    assert complete == wording(name="no_rejections")
    assert render_headline(None, LoadCounters(refused=2)) == wording(name="2_rejections")


def test_failure_log_is_escaped_in_html() -> None:
    evidence = {"error": "it ended: ERROR <b>", "log": ["first", "\tERROR <b>\x1b"]}
    state = make_cluster_state(10, status=TaskStatus.FAILED, ended_at=START)
    state = replace_task_step(state, 10, status=StepStatus.FAILED, end=START, evidence=evidence)
    page = render_content(
        "node.html",
        cluster_state=state,
        task=state.task,
        name=ONE,
        log=(),
        highlight_levels=lambda log: highlight_cause(summarize_sample_task(state).log, "ERROR"),
    ).main
    assert "    ERROR &lt;b&gt;\\x1b</span>" in page


def test_check_summary_counts_host_issues_and_blockers(wording) -> None:
    by_hand = replace(CLUSTER, driver="adopted")
    jvm = Finding("jvm_options_fit", Severity.WARN, ONE, "an old file", "", "edit", FindingTag.NODE_WOULD_NOT_START)
    assert build_check_verdict(by_hand, "go", [jvm], ()).sentence == wording(name="1_host_issue")
    assert build_check_verdict(CLUSTER, "go", [jvm], ()).state is SummaryState.OK, "there, Shardlift adapts the file"
    request = 'PUT _cluster/settings {"persistent": {"cluster.routing.allocation.enable": null}}'
    off = Finding(
        "allocation_enabled",
        Severity.BLOCK,
        "books",
        "off",
        "seen",
        Remedy(request, [request]),
        FindingTag.ALLOCATION_CAN_BE_ENABLED,
    )
    verdict = build_check_verdict(by_hand, "go", [off], ())
    assert verdict.sentence == wording(name="1_blocker")
    assert verdict.steps[0].command == request
    assert verdict.steps[0].actions[0].label == wording(name="button")


def test_only_vendor_urls_are_rendered_as_links() -> None:
    html = render_message_html(
        "see https://docs.opensearch.org/latest/breaking-changes/. Or https://elastic.co.example.com/x"
    )
    assert re.findall(r'href="([^"]+)"', html) == ["https://docs.opensearch.org/latest/breaking-changes/"]
    assert "href" not in render_message_html("https://github.com/elastic/../someone/else")


def test_node_rows_show_shard_counts_and_disk_watermarks() -> None:
    watermark = "cluster.routing.allocation.disk.watermark."
    settings = ClusterSettings({f"{watermark}low": "0.8", f"{watermark}high": "10gb"})
    full = replace(make_observed_node(ONE), disk_total_bytes=100 * 2**30, disk_available_bytes=22 * 2**30)
    state = replace(make_cluster_state(), reading=ClusterReading(START, GREEN, (full, make_observed_node(TWO))))
    down, first, _ = build_node_rows(state, ClusterDetails({ONE: 60}, settings, None), ONE)
    assert (first.elected, down.elected) == (True, False)
    assert (down.absence_reason, first.copies, first.watermarks, first.is_full) == ("down", 60, (80, 90), True)
    assert render_plain_text(format_byte_progress(11735662590, 104857600000)) == "10.9 of 97.7 GiB"


def test_node_label_uses_number_from_node_name() -> None:
    names = {"es7-032.dc1": "32", "es7-100.dc1": "100", "a-esn-7-1": "7", "a-esn-12-1": "12", "alone-1": "", "b": ""}
    assert extract_node_numbers(names) == names


def test_canary_is_compared_with_old_nodes(wording) -> None:
    comparison = CanaryComparison(
        "books", {ONE: 90.0, TWO: 4.0}, {ONE: ("[WARN ] a", "[INFO ] b"), TWO: ("[INFO ] c",)}
    )
    anomalies = {
        metric: render_plain_text(canary_value)
        for metric, canary_value, _, flagged in compare_canary_metrics(make_cluster_state(11), ONE, comparison)
        if flagged
    }
    assert list(anomalies.values()) == ["90 ms", "1"]
    assert list(anomalies) == wording


def test_log_lines_before_last_startup_are_ignored() -> None:
    old = "[2026-01-05T02:23:10,100][ERROR][o.o.b.Bootstrap] stopping"
    start = "[2026-01-05T02:23:40,100][INFO ][o.o.n.Node] [h2] version[3.4.0], pid[7], build[deb]"
    new = "[2026-01-05T02:23:41,100][WARN ][o.o.s.Security] no audit log"
    assert select_logs_since_start([old, start, new, "\tat a.b(C.java)", "WARNING: from the journal"]) == (start, new)


def test_overview_lists_unreachable_cluster_first_and_groups_others(wording) -> None:
    def named(name: str, **changes) -> ClusterState:
        return replace(make_cluster_state(), cluster=replace(CLUSTER, name=name, id=name), **changes)

    others = [named(f"c-{at:03}", newer_image=IMAGE if at % 2 else None) for at in range(198)]
    dead = named("shop", reading=ClusterReading(START, problem="refused", since=START))
    half = replace(
        named("half"), cluster=replace(CLUSTER, name="half", status=ClusterStatus.CREATING), newer_image=IMAGE
    )
    overview = build_overview([*others, half, dead], {}, may_act=True)
    assert overview.state is SummaryState.TROUBLE
    assert overview.headline == wording
    assert [row.cluster_state.cluster.name for row in overview.rows] == ["shop", "half"]
    assert [row.action_label for row in overview.rows] == wording
    assert [(len(group.members), group.newer_image) for group in overview.groups] == [(99, IMAGE), (99, None)]
    assert len(build_overview([*others, half, dead], {"filter": "failed"}, may_act=True).rows) == 1


@pytest.mark.slow
@given(st.lists(st.sampled_from("abcd")), st.lists(st.sampled_from("abcde")))
def test_applying_line_diff_to_old_page_reproduces_new_page(old: list[str], new: list[str]) -> None:
    patched = [
        line
        for chunk in diff_lines(old, new)
        for line in ([chunk] if isinstance(chunk, str) else old[chunk[0] : sum(chunk)])
    ]
    assert patched == new
    assert not any(isinstance(chunk, str) and chunk in old for chunk in diff_lines(old, new))


def test_timeline_compresses_long_waits() -> None:
    begin, day_s = START.timestamp(), 86_400
    work = [(begin, begin + 300), (begin + 2 * day_s, begin + 2 * day_s + 600)]
    axis = Axis.from_range(begin, work[-1][1], work=work)
    assert sum(axis.to_fraction(last) - axis.to_fraction(first) for first, last in work) > 0.75
    places = [float(tick.x.removesuffix("%")) for tick in axis.ticks]
    assert all(later - earlier > 8 for earlier, later in pairwise(places))
    assert Axis.from_range(begin, begin + 900, work=[(begin, begin + 300), (begin + 600, begin + 900)]).gaps == ()


def test_abort_dialog_does_not_count_failed_node_as_unchanged(wording) -> None:
    state = replace_task_step(
        make_cluster_state(STEPS + SubStep.NODE_START), STEPS + SubStep.NODE_START, status=StepStatus.FAILED
    )
    reading = ClusterReading(state.now, GREEN, (make_observed_node(ONE, version="3.4.0"), make_observed_node(THREE)))
    failed = replace(state, task=replace(state.task, status=TaskStatus.FAILED), reading=reading)
    assert list_menu_actions(failed)[-1].text == wording(name="1_upgraded_1_unchanged")
    assert TWO in build_live_status(failed).health
    assert build_live_status(failed).health == wording(name="health")


def test_pending_node_is_shown_as_waiting() -> None:
    state = make_cluster_state(SubStep.NODE_START)
    assert build_task_chart(state, state.task).lanes[-1].state_label == "waiting"
