"""Tests for statements that a view must not make about a healthy task. `trials.summaries` checks them by machine."""

from dataclasses import replace
from datetime import timedelta

from shardlift.background.notifications import iter_task_events
from shardlift.errors import ConnectionProblem
from shardlift.model import (
    Gates,
    Policy,
    SubStep,
    Wait,
    WaitKind,
)
from shardlift.polling.monitor import ClusterReading
from shardlift.server.web.views.history import describe_task_options
from shardlift.summary.data import SummaryState
from tests.support.clusters.summaries import ONE, STEPS, make_cluster_state, render_plain_text, summarize_sample_task


def lose_master(state, for_s: float):
    since = state.now - timedelta(seconds=for_s)
    return replace(
        state, reading=ClusterReading(state.now, since=since, connection_problem=ConnectionProblem.NO_MASTER)
    )


def test_election_is_expected_only_briefly_and_only_during_a_handover() -> None:
    handover, evacuation = (make_cluster_state(int(step)) for step in (SubStep.MASTER_HANDOVER, SubStep.DATA_MIGRATION))
    states = [lose_master(handover, 1).state, lose_master(handover, 60).state, lose_master(evacuation, 1).state]
    assert states == [SummaryState.RUNNING, SummaryState.TROUBLE, SummaryState.TROUBLE]
    assert summarize_sample_task(lose_master(handover, 1)).facts[0].answer == "No"


def test_stall_is_measured_from_the_end_of_the_last_wait() -> None:
    state = make_cluster_state(int(SubStep.CLUSTER_REJOIN))
    later = state.now + timedelta(hours=1)
    approved = replace(state.task, resumed_at=later)
    assert [kind for kind, _ in iter_task_events(approved, later)] == ["started"]
    assert [kind for kind, _ in iter_task_events(approved, later + timedelta(minutes=31))] == ["started", "stalled"]


def test_paused_task_does_not_report_a_removed_gate() -> None:
    closed = {"findings": [{"rule": "gate_heap", "subject": ONE, "evidence": "95 %"}]}
    paused = {"paused": True, "at_rest": True, "between_nodes": Wait(WaitKind.PAUSE, "an operator", closed)}
    with_gate = summarize_sample_task(make_cluster_state(STEPS, policy=Policy(gates=Gates(heap_percent=90)), **paused))
    assert "The gate heap_percent was closed" in render_plain_text(with_gate.detail)
    assert "heap_percent" not in summarize_sample_task(make_cluster_state(STEPS, **paused)).detail


def test_canary_is_not_waiting_for_approval_during_its_evacuation() -> None:
    task = make_cluster_state(0, policy=Policy(canary=True)).task
    assert dict(describe_task_options(task))["Canary"].startswith("Will wait")
