"""Tests that the API, CLI and web UI share one cluster summary, which does not depend on message wording."""

from __future__ import annotations

from dataclasses import replace
from itertools import chain

from shardlift.cli.display.layout import Sheet
from shardlift.cli.display.output import stdout
from shardlift.cli.display.summary import add_summary
from shardlift.model import Policy, StepStatus, SubStep, TaskStatus, Wait, WaitKind
from shardlift.server.metrics import task_state
from shardlift.server.native.schemas.summaries import SummaryDocument
from shardlift.server.web.views.buttons import button_of
from shardlift.server.web.views.markup import drawn
from shardlift.summary.brief import brief
from shardlift.summary.data import Action, ActionKind, State
from shardlift.summary.wording import named, text, when
from tests.support.clusters.samples import START
from tests.support.clusters.summaries import ONE, STEPS, TWO, plain, standing, summary, with_row


def test_the_terminal_calls_a_red_cluster_red_and_lists_it_first(books) -> None:
    made = books("cluster", "create", "zebra", "--image", "opensearch:2.19.4", "--driver", "sim", "--replicas", "0")
    assert (made[0], books("fault", "add", "zebra", "dies", "--node", "2")[0]) == (0, 0)
    shown = books("cluster", "show", "zebra")[1]
    assert shown.startswith("✗ zebra is red: ")
    assert " is available" not in shown, "no upgrade is offered"
    heading, first, second = books("cluster", "list")[1].splitlines()
    assert (heading.split()[-1], first.split()[0], first.split()[4]) == ("NOW", "zebra", "Red:")
    assert second.endswith("3.8.0 is available")
    found = books("cluster", "show", "zebra", "--json")[1]
    assert (found["status"], found["now"]["state"], found["summary"]["state"]) == ("200", "trouble", "trouble")
    assert found["now"]["down_nodes"] == ["zebra-ess-esn-2-1"]
    assert shown.startswith(f"✗ {found['summary']['sentence']}")


def test_a_failed_task_begins_with_its_cause_and_its_next_step(books) -> None:
    assert books("fault", "add", "books", "no-start", "--node", "1")[0] == 0
    task = books("upgrade", "books", "--to", "opensearch:3.4.0", "--watch", "--json")[1]
    assert (task["phase"], task["away_nodes"]) == ("failed", {ONE: "stopped"})
    lines = books("task", "show", task["task_id"])[1].splitlines()
    assert lines[0].startswith(f"✗ books: {ONE} failed to start. Unrecognized VM option")
    assert lines[-1] == "     shardlift task retry books"
    assert [line.split()[1] for line in lines if line.startswith(("  ✓", "  ✗", "  ·"))] == [*chain(*task["batches"])]
    done = task["nodes_completed"]
    assert sum(line.startswith("    ✓ ") for line in lines) == SubStep.NODE_START, "only those of the failed node"
    everything = books("task", "show", "books", "--verbose")[1]
    assert (everything.count("    ✓ "), "SIGTERM" in everything) == (done * STEPS + SubStep.NODE_START, True)
    ended = books("task", "abort", "books")[1]
    assert ended.startswith(f"✗ Aborted. books: {ONE} is down. Unrecognized VM option")
    assert ended.endswith("shardlift check books --to opensearch:3.4.0\n")
    assert f"{ONE} is down (Unrecognized VM option" in books("status")[1]


def test_a_text_is_plain_and_only_the_page_has_markup() -> None:
    said = text("{} since {}: {}", named(ONE), when(START, START), "<b>{}\x1b")
    assert said == f"{ONE} since 02:23 UTC: <b>{{}}\\x1b"
    assert plain(said) == f"{ONE} since 02:23: <b>{{}}\\x1b"
    assert ("<time " in str(drawn(said)), "<b>" in str(drawn(said))) == (True, False)


def test_each_action_has_a_button() -> None:
    assert len({button_of(Action(kind, "Do it", cluster_id="c", task_id="t")).url for kind in ActionKind}) == len(
        ActionKind
    )


def test_a_task_that_prepares_its_hosts_needs_nobody(capsys) -> None:
    waits = Wait(WaitKind.PREPARE, "its hosts", {"hosts": {ONE: "downloading opensearch:3.4.0", TWO: "rehearses"}})
    one = standing(0, between_nodes=waits, at_rest=True)
    one = with_row(one, 0, status=StepStatus.WAITING, begin=None, progress={})
    found = summary(one)
    assert (found.state, found.facts[0].answer) == (State.RUNNING, "No")
    assert plain(found.detail) == f"{ONE}: downloading opensearch:3.4.0; {TWO}: rehearses."
    assert (brief(one, may_act=True), task_state(one.task)) == (("", "Preparing the hosts"), "prepares")
    add_summary(Sheet(stdout()), SummaryDocument.model_validate(found).model_dump()).print()
    assert capsys.readouterr().out.startswith(f"▶ books: preparing the hosts for the upgrade.\n  {ONE}: downloading")


def test_a_problem_on_the_hosts_is_read_from_its_key_and_an_older_row_still_says_it() -> None:
    def said(**keys: str) -> tuple[str, str]:
        asked = Wait(WaitKind.HOST, "you: start h2 again", {"task_id": "t", "node": ONE, "todo": "", **keys})
        found = summary(with_row(standing(10, policy=Policy(by_hand=True)), 10, progress=asked.as_progress()))
        return found.sentence, found.detail

    assert said(problem="other words") == ("books is waiting for you: other words", "Other words.")
    assert said() == ("books is waiting for you", "Waiting for you: start h2 again.")


def test_a_cause_is_read_from_its_key_and_an_older_row_shows_its_error() -> None:
    def said(**keys: str) -> str:
        one = standing(10, status=TaskStatus.FAILED, ended_at=START)
        evidence = {"error": "it ended: no heap", **keys}
        return plain(summary(with_row(one, 10, status=StepStatus.FAILED, evidence=evidence)).sentence)

    assert said(cause="no heap") == f"books: {ONE} failed to start. No heap"
    assert said() == f"books: {ONE} failed to start. It ended: no heap"


def test_the_title_of_a_step_does_not_repeat_its_remedy() -> None:
    at, evidence = STEPS + SubStep.NODE_START, {"error": "it exited", "remedy": "fix the cause shown in the log"}
    one = with_row(standing(at), at, status=StepStatus.FAILED, evidence=evidence)
    step = summary(replace(one, task=replace(one.task, status=TaskStatus.FAILED))).steps[0]
    assert str(step).lower().count("fix the cause") == 1


def test_only_a_canary_that_is_known_to_be_empty_is_called_harmless() -> None:
    one = standing(SubStep.CLUSTER_REJOIN)
    nodes = tuple((replace(node, canary=node.name == ONE),) for node in one.task.plan.nodes)
    one = replace(one, task=replace(one.task, plan=replace(one.task.plan, batches=nodes)))

    def harmless(**keys: int) -> bool:
        asked = Wait(WaitKind.APPROVAL, "approval", {"task_id": "t", **keys})
        return (
            "no data is at risk" in summary(with_row(one, SubStep.CLUSTER_REJOIN, progress=asked.as_progress())).detail
        )

    assert (harmless(copies_held=0), harmless(copies_held=2), harmless()) == (True, False, False)


def test_an_aborted_task_still_needs_the_person_who_has_its_node() -> None:
    waits = Wait(WaitKind.HOST, "the node to come back", {"task_id": "t"})
    one = standing(SubStep.NODE_REPLACEMENT, aborting=True)
    assert task_state(one.task) == "running"
    assert task_state(with_row(one, SubStep.NODE_REPLACEMENT, progress=waits.as_progress()).task) == "waits_for_person"
