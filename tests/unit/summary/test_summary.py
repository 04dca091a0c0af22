"""Tests that the API, CLI and web UI share one cluster summary, which does not depend on message wording."""

from dataclasses import replace
from itertools import chain

import pytest

from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.output import make_stdout_console
from shardlift.cli.display.summary import add_summary
from shardlift.model import Policy, StepStatus, SubStep, TaskStatus, Wait, WaitKind
from shardlift.server.metrics import get_state_label
from shardlift.server.native.schemas.summaries import SummaryDocument
from shardlift.server.web.views.buttons import build_button
from shardlift.server.web.views.markup import sanitize_template_value
from shardlift.summary.data import ActionKind, SummaryAction, SummaryState
from shardlift.summary.status_line import format_status_line
from shardlift.summary.wording import as_node_name, format_time, text
from tests.support.clusters.samples import START
from tests.support.clusters.summaries import (
    ONE,
    STEPS,
    TWO,
    make_cluster_state,
    render_plain_text,
    replace_task_step,
    summarize_sample_task,
)


@pytest.mark.slow
def test_red_cluster_is_reported_and_listed_first(books, wording) -> None:
    created = books("cluster", "create", "zebra", "--image", "opensearch:2.19.4", "--driver", "sim", "--replicas", "0")
    assert (created[0], books("fault", "add", "zebra", "dies", "--node", "2")[0]) == (0, 0)
    shown = books("cluster", "show", "zebra")[1]
    assert shown.splitlines()[0] == wording
    assert "3.8.0" not in shown, "no upgrade is offered"
    heading, first, second = books("cluster", "list")[1].splitlines()
    assert (heading.split()[-1], first.split()[0], first.split()[4]) == ("NOW", "zebra", "Red:")
    assert "3.8.0" in second
    output = books("cluster", "show", "zebra", "--json")[1]
    assert (output["status"], output["now"]["state"], output["summary"]["state"]) == ("200", "trouble", "trouble")
    assert output["now"]["down_nodes"] == ["zebra-ess-esn-2-1"]
    assert shown.startswith(f"✗ {output['summary']['sentence']}")


@pytest.mark.slow
def test_failed_task_shows_cause_and_next_step(books, wording) -> None:
    assert books("fault", "add", "books", "no-start", "--node", "1")[0] == 0
    task = books("upgrade", "books", "--to", "opensearch:3.4.0", "--watch", "--json")[1]
    assert (task["phase"], task["away_nodes"]) == ("failed", {ONE: "stopped"})
    lines = books("task", "show", task["task_id"])[1].splitlines()
    assert (lines[0][0], ONE in lines[0], "Unrecognized VM option" in lines[0]) == ("✗", True, True)
    assert lines[0] == wording
    assert lines[-6:-3] == ["     shardlift task retry books", "", "The way back:"]
    assert lines[-2:] == ["Show the commands:", "  shardlift task show books --verbose"]
    assert [line.split()[1] for line in lines if line.startswith(("  ✓", "  ✗", "  ·"))] == [*chain(*task["batches"])]
    done = task["nodes_completed"]
    assert sum(line.startswith("    ✓ ") for line in lines) == SubStep.NODE_START, (
        "only the failed node's sub-steps are listed"
    )
    everything = books("task", "show", "books", "--verbose")[1]
    assert (everything.count("    ✓ "), "SIGTERM" in everything) == (done * STEPS + SubStep.NODE_START, True)
    ended = books("task", "abort", "books")[1]
    assert ended.splitlines()[0] == wording
    assert ended.partition("\nSnapshots:")[0].endswith("shardlift check books --to opensearch:3.4.0\n")
    assert any(ONE in line and "Unrecognized VM option" in line for line in books("status")[1].splitlines())


def test_summary_text_has_markup_only_in_web_ui() -> None:
    message = text("{} since {}: {}", as_node_name(ONE), format_time(START, START), "<b>{}\x1b")
    assert message == f"{ONE} since 02:23 UTC: <b>{{}}\\x1b"
    assert render_plain_text(message) == f"{ONE} since 02:23: <b>{{}}\\x1b"
    assert ("<time " in str(sanitize_template_value(message)), "<b>" in str(sanitize_template_value(message))) == (
        True,
        False,
    )


def test_each_action_has_a_button() -> None:
    assert len(
        {build_button(SummaryAction(kind, "Do it", cluster_id="c", task_id="t")).url for kind in ActionKind}
    ) == len(ActionKind)


def test_preparing_hosts_requires_no_operator_action(capsys, wording) -> None:
    wait = Wait(WaitKind.PREPARE, "its hosts", {"hosts": {ONE: "downloading opensearch:3.4.0", TWO: "rehearses"}})
    state = make_cluster_state(0, between_nodes=wait, at_rest=True)
    state = replace_task_step(state, 0, status=StepStatus.WAITING, begin=None, progress={})
    summary = summarize_sample_task(state)
    assert (summary.state, summary.facts[0].answer) == (SummaryState.RUNNING, "No")
    assert render_plain_text(summary.detail) == f"{ONE}: downloading opensearch:3.4.0; {TWO}: rehearses."
    assert format_status_line(state, may_act=True) == ("", wording)
    assert get_state_label(state.task) == "prepares"
    add_summary(OutputBuffer(make_stdout_console()), SummaryDocument.model_validate(summary).model_dump()).print()
    headline, detail, *_ = capsys.readouterr().out.splitlines()
    assert headline == wording
    assert detail.startswith(f"  {ONE}: downloading")


def test_host_problem_is_read_from_evidence_with_legacy_fallback(wording) -> None:
    def summarize_wait(**keys: str) -> tuple[str, str]:
        wait = Wait(WaitKind.HOST, "you: start h2 again", {"task_id": "t", "node": ONE, "todo": "", **keys})
        summary = summarize_sample_task(
            replace_task_step(make_cluster_state(10, policy=Policy(by_hand=True)), 10, progress=wait.as_progress())
        )
        return summary.sentence, summary.detail

    sentence, detail = summarize_wait(problem="other words")
    assert (sentence, detail) == (wording, "Other words.")
    sentence, detail = summarize_wait()
    assert "start h2 again" in detail
    assert [sentence, detail] == wording


def test_failure_cause_is_read_from_evidence_with_legacy_fallback(wording) -> None:
    def summarize_failure(**keys: str) -> str:
        state = make_cluster_state(10, status=TaskStatus.FAILED, ended_at=START)
        evidence = {"error": "it ended: no heap", **keys}
        return render_plain_text(
            summarize_sample_task(replace_task_step(state, 10, status=StepStatus.FAILED, evidence=evidence)).sentence
        )

    current, legacy = summarize_failure(cause="no heap"), summarize_failure()
    assert current.endswith(". No heap")
    assert legacy.endswith(". It ended: no heap")
    assert [current, legacy] == wording


def test_step_title_does_not_repeat_remedy() -> None:
    at, evidence = STEPS + SubStep.NODE_START, {"error": "it exited", "remedy": "fix the cause shown in the log"}
    state = replace_task_step(make_cluster_state(at), at, status=StepStatus.FAILED, evidence=evidence)
    step = summarize_sample_task(replace(state, task=replace(state.task, status=TaskStatus.FAILED))).steps[0]
    assert str(step).lower().count("fix the cause") == 1


def test_canary_is_reported_as_safe_only_if_known_to_be_empty(wording) -> None:
    state = make_cluster_state(SubStep.CLUSTER_REJOIN)
    nodes = tuple((replace(node, canary=node.name == ONE),) for node in state.task.plan.nodes)
    state = replace(state, task=replace(state.task, plan=replace(state.task.plan, batches=nodes)))

    def describe_canary(**keys: int) -> str:
        wait = Wait(WaitKind.APPROVAL, "approval", {"task_id": "t", **keys})
        waiting = replace_task_step(state, SubStep.CLUSTER_REJOIN, progress=wait.as_progress())
        return summarize_sample_task(waiting).detail

    empty, with_copies = (describe_canary(copies_held=held, is_replicated=True) for held in (0, 2))
    unknown = describe_canary()
    assert empty not in {with_copies, unknown, describe_canary(copies_held=0)}
    assert [empty, with_copies, unknown] == wording


def test_aborting_task_can_still_wait_for_operator() -> None:
    wait = Wait(WaitKind.HOST, "the node to come back", {"task_id": "t"})
    state = make_cluster_state(SubStep.NODE_REPLACEMENT, aborting=True)
    assert get_state_label(state.task) == "running"
    assert (
        get_state_label(replace_task_step(state, SubStep.NODE_REPLACEMENT, progress=wait.as_progress()).task)
        == "waits_for_person"
    )
