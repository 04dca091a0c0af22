"""Tests for `--watch` output: the live terminal view, the log written to a pipe, and the final result."""

from __future__ import annotations

import io
import os
import pty
import re
import select
import signal
import termios
import time
from dataclasses import replace
from datetime import timedelta

import pytest
import structlog
from rich.console import Console

from shardlift.cli.display.following import Followed
from shardlift.cli.display.keys import Keys, listening
from shardlift.cli.display.layout import Sheet
from shardlift.cli.display.output import say
from shardlift.cli.display.screen import Screen
from shardlift.cli.display.task_log import TaskLog
from shardlift.cli.display.task_view import QUESTION, TaskView, after_verdict, verdict
from shardlift.model import Health, HealthSeen, StepStatus, SubStep, Task, TaskStatus, Wait, WaitKind
from shardlift.server.native.schemas.summaries import LiveDocument, SummaryDocument
from shardlift.summary.live import live
from shardlift.summary.of_task import task_summary
from shardlift.summary.standing import Standing
from shardlift.text.logs import configure_logs, only_warnings
from shardlift.watching.monitor import Reading
from tests.support.clusters.observations import member
from tests.support.clusters.samples import IMAGE, START, a_task, document, make_cluster, make_image, make_task
from tests.support.hostile_text import ATTACK, harmless
from tests.support.terminal import logged, screens

STEPS = len(SubStep)
APPROVAL = Wait(WaitKind.APPROVAL, "approval", {"task_id": "t1"}).as_progress()


def with_progress(task: Task, at: int, progress: dict[str, object]) -> Task:
    return replace(task, steps=(*task.steps[:at], replace(task.steps[at], progress=progress), *task.steps[at + 1 :]))


def followed(done: int, progress: dict[str, object] | None = None, *, nodes: int = 3, at_once: int = 1) -> Followed:
    """Return a tracked upgrade and its summary after `done` sub-steps of one minute each."""
    cluster, now = make_cluster("p1", make_image("2.19.4"), "books", nodes=nodes), START + timedelta(minutes=done)
    task = with_progress(make_task(cluster, IMAGE, done=done, id="t1"), done, progress or {})
    starts = range(done // STEPS * STEPS + STEPS, (done // STEPS + at_once) * STEPS, STEPS)
    begun = {"status": StepStatus.RUNNING, "begin": now}
    task = replace(
        task, steps=tuple(replace(row, **begun) if at in starts else row for at, row in enumerate(task.steps))
    )
    (canary,), *others = task.plan.batches
    task = replace(task, plan=replace(task.plan, batches=((replace(canary, canary=True),), *others)))
    there = tuple(member(node.name) for node in cluster.nodes if node.name != task.current[0] or done % STEPS != 10)
    health = HealthSeen(Health.YELLOW, len(there), 10, 0, 0, 28, 0, timed_out=False)
    health = health if len(there) < nodes else replace(health, status=Health.GREEN, unassigned=0)
    standing = Standing(cluster, Reading(now, health, there), now, task, IMAGE)
    summary = SummaryDocument.model_validate(task_summary(standing, (), may_act=True)).model_dump()
    told = {"summary": summary, "live": LiveDocument.model_validate(live(standing)).model_dump()}
    return Followed(document(task, now) | told | {"ref": "books", "cluster_name": "books"})


def drawn(view: TaskView, rows: int = 24, encoding: str = "utf-8") -> list[str]:
    """Render the view as plain text lines, masking the clock-dependent spinner and elapsed time."""
    sheet = Sheet(Console(file=io.TextIOWrapper(io.BytesIO(), encoding), width=80, height=rows))
    view.draw(sheet)
    assert max(line.cell_len for line in sheet.lines) <= 80
    return [re.sub(r" +\d+ d( \d+ h)?$", "", re.sub("[⠀-⣿]", "@", line.plain)) for line in sheet.lines]


def test_the_view_has_the_sentence_each_node_and_the_cluster(snapshot) -> None:
    first, *others = drawn(TaskView(followed(STEPS + 10, {"waiting_for": "the engine"})))
    assert first.startswith("▶ books: upgrading node 2 of 3")
    assert "\n".join(others) == snapshot


def test_many_nodes_are_counted_and_the_view_is_never_taller_than_the_terminal() -> None:
    view = TaskView(followed(40 * STEPS + 1, nodes=100, at_once=30))
    lines = drawn(view, rows=13)
    assert {"  ✓ 40 nodes done", "  @ books-ess-esn-41-1  Safety check (2 of 13)", "  · 30 nodes to go"} <= set(lines)
    more = re.fullmatch(r"  ▶ (\d+) more in progress", lines[-5])
    assert int(more[1]) + sum(" of 13)" in line for line in lines) == 30
    assert all(len(drawn(view, rows)) < rows for rows in (12, 24, 50))
    assert "".join(drawn(view, encoding="ascii")).isascii()


def test_the_wait_for_approval_has_its_command_by_name_and_the_question() -> None:
    lines = drawn(TaskView(followed(11, APPROVAL), asks=True))
    assert "  ◆ books-ess-esn-1-1  canary, waiting for approval" in lines
    assert lines[-3:] == ["  shardlift task approve books", "", QUESTION]


def test_the_prompt_requires_confirmation_if_the_summary_does_not_offer_approval() -> None:
    view = TaskView(followed(11, APPROVAL))
    view.followed.summary["actions"] = []  # as in the summary of a cluster with a node down
    assert view.confirmation


def test_a_command_is_never_cut_and_a_remark_does_not_break_into_the_view(capsys, monkeypatch) -> None:
    for name, value in {"FORCE_COLOR": "1", "COLUMNS": "80", "LINES": "5", "TERM": "xterm"}.items():
        monkeypatch.setenv(name, value)
    long = f"sudo apt-get install {'opensearch ' * 20}end"

    def draw(sheet: Sheet) -> None:
        sheet.command(long).lines.extend(sheet.mark("ok") for _ in range(9))
        sheet.text("a question")

    with Screen(draw) as screen:
        screen.refresh()
        screen.refresh()
        say("a remark")
    err = capsys.readouterr().err
    assert err.count(long) == 1
    assert "\r" + "\x1b[2K\x1b[1A" * 3 + "\x1b[2Ka remark\n" in err, "the four lines of the view go first"
    assert "a question" in err


def test_after_ctrl_z_the_view_erases_no_line_of_the_shell(capfd, monkeypatch) -> None:
    for name, value in {"FORCE_COLOR": "1", "COLUMNS": "80", "LINES": "24", "TERM": "xterm"}.items():
        monkeypatch.setenv(name, value)
    usual = signal.signal(signal.SIGTSTP, lambda *_: os.write(2, b"Stopped\n$ fg\n"))
    try:
        with Screen(lambda sheet: sheet.text("one").text("two").text("three")) as screen:
            for go_on in (screen.refresh, lambda: say("a remark"), lambda: None):
                screen.refresh()
                signal.raise_signal(signal.SIGTSTP)
                go_on()
    finally:
        signal.signal(signal.SIGTSTP, usual)
    err = capfd.readouterr().err
    assert (screens(err.encode())[-1].count("three\nStopped\n$ fg"), "a remark" in err) == (3, True)
    assert "\x1b[?25h" in err.partition("one")[0], "the cursor stays, also after kill -9"


def test_a_large_task_gets_no_summary_at_each_change_but_at_once_if_it_needs_a_person() -> None:
    large = followed(3, nodes=1000)
    large.update(large.task | {"steps": [], "nodes_completed": 1})
    assert large.summary_in_s() > 0
    large.update(large.task | {"waits": {"kind": "approval", "reason": "approval"}})
    assert large.summary_in_s() == 0


def log_of(capsys, *tasks: Task, verbose: bool = False) -> list[str]:
    seen = Followed(document(tasks[0]))
    lines = TaskLog(seen, verbose=verbose)
    lines.begin()
    for task in tasks:
        seen.update(document(task))
        lines.show()
    out, err = capsys.readouterr()
    assert (out, harmless(err)) == ("", True)
    assert len(logged(err)) == len(err.splitlines())
    return logged(err)


def test_a_log_has_each_event_once_and_does_not_replay_what_was_done_before(capsys) -> None:
    tasks = a_task(done=STEPS), a_task(done=STEPS + 7), a_task(done=STEPS + 7), a_task(TaskStatus.SUCCESS, 2 * STEPS)
    assert log_of(capsys, *tasks) == [
        "the task is at 1 of 2 nodes, task t1 (times in UTC)",
        "books-ess-esn-2-1: relocating 7 copies to other nodes",
        "books-ess-esn-2-1: stopped",
        "books-ess-esn-2-1: started after 5 min",
        "books-ess-esn-2-1: rejoined",
        "books-ess-esn-2-1: done, 2 of 2",
    ]
    steps = [line for line in log_of(capsys, *tasks, verbose=True) if "done in" in line]
    assert (len(steps), steps[0]) == (STEPS, "books-ess-esn-2-1: 0 Data migration: done in 1 min")


def test_a_log_gives_the_version_that_the_node_has_reported(capsys) -> None:
    task = a_task(done=STEPS)
    rows = (replace(row, evidence={"version": "3.5.0"}) for row in task.steps)
    assert "books-ess-esn-1-1: rejoined running 3.5.0" in log_of(capsys, a_task(), replace(task, steps=tuple(rows)))


def test_a_log_says_why_nothing_moves(capsys) -> None:
    task = with_progress(a_task(done=STEPS), STEPS, {})
    window = Wait(WaitKind.WINDOW, "its maintenance window", {"task_id": "t1"})
    states = (
        {"between_nodes": window, "at_rest": True},
        {},
        {"paused": True},
        {"paused": True, "at_rest": True},
        {"paused": True, "at_rest": True},
        {"aborting": True},
    )
    assert log_of(capsys, *(replace(task, **one) for one in states), with_progress(task, STEPS, APPROVAL))[1:] == [
        "waiting for its maintenance window",
        "continuing",
        "pausing before the next node",
        "waiting for an operator to resume it: shardlift task resume t1",
        "aborting at the next safe point",
        "waiting for approval: shardlift task approve t1",
    ]


def test_a_log_offers_to_approve_or_reject_a_canary(capsys) -> None:
    task = a_task(done=STEPS)
    waits = Wait(WaitKind.APPROVAL, "approval", {"task_id": "t1"}).as_progress()
    seen = Followed(document(with_progress(task, STEPS, waits)))
    seen.update(seen.task | {"waits": seen.task["waits"] | {"actions": ["approve", "reject", "abort"]}})
    log = TaskLog(seen, verbose=False)
    log.begin()
    log.show()
    offered = [line.partition(": ")[2] for line in logged(capsys.readouterr().err)[-2:]]
    assert offered == ["shardlift task approve t1", "shardlift task reject t1"]


def test_what_a_task_says_stays_text(capsys) -> None:
    assert "[red]b[/]" in log_of(capsys, with_progress(a_task(done=3), 3, {"waiting_for": ATTACK}), verbose=True)[-1]
    view = "\n".join(drawn(TaskView(followed(3, {"waiting_for": ATTACK[:-1]}))))
    assert (harmless(view), "[red]b[/]" in view) == (True, True)


def test_the_end_needs_no_summary_which_an_older_server_lacks() -> None:
    ended, sheet = Followed(document(a_task(TaskStatus.FAILED, done=10))), Sheet(Console(file=io.StringIO()))
    assert verdict(ended) == ("trouble", "The task ended as FAILED, after 0 of 2 nodes.")
    after_verdict(sheet, ended, "retry it", "abort it")
    assert {"  note  it did not start", "  retry it", "  abort it"} <= set(map(str, sheet.lines))
    assert "  · books-ess-esn-2-1" in drawn(TaskView(Followed(document(a_task(done=3)))))


def test_the_end_is_the_result_or_the_cause_with_the_next_command(books, monkeypatch) -> None:
    for name, value in {"FORCE_COLOR": "1", "COLUMNS": "80", "TERM": "xterm"}.items():
        monkeypatch.setenv(name, value)

    def end_of(*words: str) -> tuple[int, list[str]]:
        code, out, err = books(*words, "--watch")
        assert out == ""
        return code, re.sub(r"\x1b\[[\d;]*m|.*\x1b\[(2K|\?25h)\r?", "", err.rpartition("\x1b[?25h")[2]).splitlines()

    assert books("fault", "add", "books", "step", "--order", "1", "--message", "the disk is on fire")[0] == 0
    code, lines = end_of("upgrade", "books", "--to", "3.4.0")
    assert (code, lines[0][:2], "disk is on fire" in " ".join(map(str.strip, lines))) == (1, "✗ ", True)
    assert lines[-3:] == ["  shardlift task retry books --watch", "Or abort the task:", "  shardlift task abort books"]
    code, lines = end_of("task", "retry", "books")
    line = " ".join(map(str.strip, lines))
    assert code == 0
    assert re.fullmatch(
        r"✓ books was upgraded to OpenSearch 3.4.0: 3 nodes in [^,]+, (green, )?all settings restored\.", line
    )


def test_the_warnings_of_a_command_are_sentences(capsys) -> None:
    configure_logs()
    only_warnings()
    structlog.get_logger().warning("upgrade path waits", reason="the view says so")
    structlog.get_logger().warning("node_not_removed", node=ATTACK[:5], error="it is busy", remedy="try again")
    assert capsys.readouterr().err == "warning: node not removed (node a\\x1b[2J): it is busy\nremedy: try again\n"


def answer(keys: Keys, terminal: int, typed: bytes) -> bool:
    """Type the given keys after the quiet period, and return whether they count as approval."""
    keys.pressed()
    time.sleep(keys.quiet_s)
    assert (keys.pressed(), keys.ready) == ("", True)
    os.write(terminal, typed)
    select.select([keys.file], [], [], 60)
    return keys.pressed() == "y"


def test_only_a_single_y_after_the_question_approves_and_an_error_restores_the_terminal() -> None:
    ours, theirs = pty.openpty()
    with os.fdopen(ours, "rb", 0) as screen, os.fdopen(theirs) as file:
        usual = termios.tcgetattr(file)
        os.write(ours, b"y")
        assert screen.read(1) == b"y", "the terminal has it"

        def ask() -> None:
            with listening(file, quiet_s=0.01) as keys:
                assert [answer(keys, ours, one) for one in (b"n", b"\n", b"yes", b"y")] == [False, False, False, True]
                assert termios.tcgetattr(file) != usual
                raise LookupError

        with pytest.raises(LookupError):
            ask()
        assert termios.tcgetattr(file) == usual


def test_watching_a_path_again_goes_on_once_its_obstacle_is_gone(shardlift) -> None:
    shape = ("--driver", "sim", "--image", "opensearch:1.3.20", "--data", "1MiB", "--indices", "1", "--speed", "5000")
    assert shardlift("cluster", "create", "maps", *shape)[0] == 0
    code, _, err = shardlift("upgrade", "maps", "--to", "3.4.0", "--yes", "--watch")
    assert (code, err.count("warning"), "  shardlift reindex maps --for opensearch:3.4.0\n" in err) == (1, 1, True)
    assert "warning: maps: There is no usable snapshot" in err
    assert shardlift("reindex", "maps", "--for", "3.4.0", "--yes")[0] == 0
    assert shardlift("route", "resume", "maps")[0] == 0
    code, _, err = shardlift("route", "watch", "maps")
    assert (code, sum(line.endswith(": stopped") for line in logged(err))) == (0, 3), err
    assert logged(err)[-1].startswith("hop 2 of 2: maps was upgraded to OpenSearch 3.4.0: 3 nodes in ")
