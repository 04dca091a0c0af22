"""Tests for `--watch` output: the live terminal view, the log written to a pipe, and the final result."""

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

from shardlift.cli.display.key_input import KeyReader, open_key_reader
from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.output import print_notice
from shardlift.cli.display.screen import LiveDisplay
from shardlift.cli.display.task_log import TaskLog
from shardlift.cli.display.task_tracker import TaskTracker
from shardlift.cli.display.task_view import APPROVE_PROMPT, TaskView, add_result_details, describe_task_result
from shardlift.cli.logging_setup import configure_cli_logs, configure_logs
from shardlift.model import Health, ObservedHealth, StepStatus, SubStep, Task, TaskStatus, Wait, WaitKind
from shardlift.polling.monitor import ClusterReading
from shardlift.server.native.schemas.summaries import LiveDocument, SummaryDocument
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.live_status import build_live_status
from shardlift.summary.task_summary import summarize_task
from tests.support.clusters.observations import make_observed_node
from tests.support.clusters.samples import (
    IMAGE,
    START,
    make_cluster,
    make_image,
    make_sample_task,
    make_task,
    serialize_task,
)
from tests.support.hostile_text import ATTACK, is_terminal_safe
from tests.support.terminal import parse_log_lines, split_screens

STEPS = len(SubStep)
APPROVAL = Wait(WaitKind.APPROVAL, "approval", {"task_id": "t1"}).as_progress()


def replace_step_progress(task: Task, at: int, progress: dict[str, object]) -> Task:
    return replace(task, steps=(*task.steps[:at], replace(task.steps[at], progress=progress), *task.steps[at + 1 :]))


def make_tracked_task(
    done: int, progress: dict[str, object] | None = None, *, nodes: int = 3, concurrency: int = 1
) -> TaskTracker:
    """Return a tracked upgrade and its summary after `done` sub-steps of one minute each."""
    cluster, now = make_cluster("p1", make_image("2.19.4"), "books", nodes=nodes), START + timedelta(minutes=done)
    task = replace_step_progress(make_task(cluster, IMAGE, done=done, id="t1"), done, progress or {})
    starts = range(done // STEPS * STEPS + STEPS, (done // STEPS + concurrency) * STEPS, STEPS)
    running = {"status": StepStatus.RUNNING, "begin": now}
    task = replace(
        task, steps=tuple(replace(row, **running) if at in starts else row for at, row in enumerate(task.steps))
    )
    (canary,), *others = task.plan.batches
    task = replace(task, plan=replace(task.plan, batches=((replace(canary, canary=True),), *others)))
    members = tuple(
        make_observed_node(node.name) for node in cluster.nodes if node.name != task.current[0] or done % STEPS != 10
    )
    health = ObservedHealth(Health.YELLOW, len(members), 10, 0, 0, 28, 0, timed_out=False)
    health = health if len(members) < nodes else replace(health, status=Health.GREEN, unassigned=0)
    state = ClusterState(cluster, ClusterReading(now, health, members), now, task, IMAGE)
    summary = SummaryDocument.model_validate(summarize_task(state, (), may_act=True)).model_dump()
    extra = {"summary": summary, "live": LiveDocument.model_validate(build_live_status(state)).model_dump()}
    return TaskTracker(serialize_task(task, now) | extra | {"ref": "books", "cluster_name": "books"})


def render_view(view: TaskView, rows: int = 24, encoding: str = "utf-8") -> list[str]:
    """Render the view as plain text lines, masking the clock-dependent spinner and elapsed time."""
    output = OutputBuffer(Console(file=io.TextIOWrapper(io.BytesIO(), encoding), width=80, height=rows))
    view.draw(output)
    assert max(line.cell_len for line in output.lines) <= 80
    return [re.sub(r" +\d+ d( \d+ h)?$", "", re.sub("[⠀-⣿]", "@", line.plain)) for line in output.lines]


def test_view_shows_headline_nodes_and_cluster_health(snapshot) -> None:
    first, *others = render_view(TaskView(make_tracked_task(STEPS + 10, {"waiting_for": "the engine"})))
    assert first.startswith("▶ books: upgrading node 2 of 3")
    assert "\n".join(others) == snapshot


def test_view_collapses_nodes_to_fit_terminal_height(wording) -> None:
    view = TaskView(make_tracked_task(40 * STEPS + 1, nodes=100, concurrency=30))
    lines = render_view(view, rows=13)
    done, *running, more, remaining = (line for line in lines if re.match("  [✓@▶·] ", line))
    assert [done, running[0], more, remaining] == wording
    assert ("40" in done.split(), "30" in remaining.split()) == (True, True)
    assert len(running) + int(re.findall(r"\d+", more)[0]) == 30
    assert all(len(render_view(view, rows)) < rows for rows in (12, 24, 50))
    assert "".join(render_view(view, encoding="ascii")).isascii()


def test_approval_wait_shows_command_and_prompt(wording) -> None:
    lines = render_view(TaskView(make_tracked_task(11, APPROVAL), is_prompting=True))
    assert next(line for line in lines if line.startswith("  ◆ books-ess-esn-1-1 ")) == wording
    assert lines[-3:] == ["  shardlift task approve books", "", f"{APPROVE_PROMPT} Approval cannot be undone."]


def test_prompt_requires_confirmation_if_approval_is_not_offered() -> None:
    view = TaskView(make_tracked_task(11, APPROVAL))
    view.tracker.summary["actions"] = []  # as in the summary of a cluster with a node down
    assert view.confirmation_reason


def test_canary_that_is_down_is_not_offered_for_approval() -> None:
    view = TaskView(make_tracked_task(11, APPROVAL | {"canary_problem": "down", "can_return": True}), is_prompting=True)
    assert (list(view.key_bindings), render_view(view)[-1]) == (["r"], "Or press r to reject it.")


def test_view_keeps_commands_intact_and_clears_before_messages(capsys, monkeypatch) -> None:
    for name, value in {"FORCE_COLOR": "1", "COLUMNS": "80", "LINES": "5", "TERM": "xterm"}.items():
        monkeypatch.setenv(name, value)
    long = f"sudo apt-get install {'opensearch ' * 20}end"

    def draw(output: OutputBuffer) -> None:
        output.command(long).lines.extend(output.get_status_symbol("ok") for _ in range(9))
        output.text("a question")

    with LiveDisplay(draw) as screen:
        screen.refresh()
        screen.refresh()
        print_notice("a remark")
    err = capsys.readouterr().err
    assert err.count(long) == 1
    assert "\r" + "\x1b[2K\x1b[1A" * 3 + "\x1b[2Ka remark\n" in err, "the view's four lines are erased first"
    assert "a question" in err


def test_view_does_not_erase_shell_output_after_ctrl_z(capfd, monkeypatch) -> None:
    for name, value in {"FORCE_COLOR": "1", "COLUMNS": "80", "LINES": "24", "TERM": "xterm"}.items():
        monkeypatch.setenv(name, value)
    original = signal.signal(signal.SIGTSTP, lambda *_: os.write(2, b"Stopped\n$ fg\n"))
    try:
        with LiveDisplay(lambda output: output.text("one").text("two").text("three")) as screen:
            for resume in (screen.refresh, lambda: print_notice("a remark"), lambda: None):
                screen.refresh()
                signal.raise_signal(signal.SIGTSTP)
                resume()
    finally:
        signal.signal(signal.SIGTSTP, original)
    err = capfd.readouterr().err
    assert (split_screens(err.encode())[-1].count("three\nStopped\n$ fg"), "a remark" in err) == (3, True)
    assert "\x1b[?25h" in err.partition("one")[0], "the cursor must stay visible, even after kill -9"


@pytest.mark.slow
def test_large_task_summary_is_throttled_unless_approval_is_needed() -> None:
    large = make_tracked_task(3, nodes=1000)
    large.update(large.task | {"steps": [], "nodes_completed": 1})
    assert large.get_summary_delay_s() > 0
    large.update(large.task | {"waits": {"kind": "approval", "reason": "approval"}})
    assert large.get_summary_delay_s() == 0


def capture_task_log(capsys, *tasks: Task, verbose: bool = False) -> list[str]:
    seen = TaskTracker(serialize_task(tasks[0]))
    lines = TaskLog(seen, verbose=verbose)
    lines.print_header()
    for task in tasks:
        seen.update(serialize_task(task))
        lines.print_new_events()
    out, err = capsys.readouterr()
    assert (out, is_terminal_safe(err)) == ("", True)
    assert len(parse_log_lines(err)) == len(err.splitlines())
    return parse_log_lines(err)


def test_log_prints_each_new_event_once(capsys, wording) -> None:
    tasks = (
        make_sample_task(done=STEPS),
        make_sample_task(done=STEPS + 7),
        make_sample_task(done=STEPS + 7),
        make_sample_task(TaskStatus.SUCCESS, 2 * STEPS),
    )
    lines = capture_task_log(capsys, *tasks)
    assert len(lines) == len(set(lines)) == 6
    assert lines == wording
    steps = [line for line in capture_task_log(capsys, *tasks, verbose=True) if re.match(r"\S+: \d+ .*1 min", line)]
    assert (len(steps), steps[0]) == (STEPS, wording)


def test_log_shows_version_reported_by_node(capsys, wording) -> None:
    task = make_sample_task(done=STEPS)
    rows = (replace(row, evidence={"version": "3.5.0"}) for row in task.steps)
    lines = capture_task_log(capsys, make_sample_task(), replace(task, steps=tuple(rows)))
    assert next(line for line in lines if "3.5.0" in line) == wording


def test_log_explains_why_task_is_waiting(capsys, wording) -> None:
    task = replace_step_progress(make_sample_task(done=STEPS), STEPS, {})
    window = Wait(WaitKind.WINDOW, "its maintenance window", {"task_id": "t1"})
    states = (
        {"between_nodes": window, "at_rest": True},
        {},
        {"paused": True},
        {"paused": True, "at_rest": True},
        {"paused": True, "at_rest": True},
        {"aborting": True},
    )
    tasks = [*(replace(task, **changes) for changes in states), replace_step_progress(task, STEPS, APPROVAL)]
    _, *lines = capture_task_log(capsys, *tasks)
    assert lines == wording
    assert lines[3].endswith("shardlift task resume t1")
    assert lines[5].endswith("shardlift task approve t1")


def test_log_shows_canary_approve_and_reject_commands(capsys) -> None:
    task = make_sample_task(done=STEPS)
    waits = Wait(WaitKind.APPROVAL, "approval", {"task_id": "t1"}).as_progress()
    seen = TaskTracker(serialize_task(replace_step_progress(task, STEPS, waits)))
    seen.update(seen.task | {"waits": seen.task["waits"] | {"actions": ["approve", "reject", "abort"]}})
    log = TaskLog(seen, verbose=False)
    log.print_header()
    log.print_new_events()
    offered = [line.partition(": ")[2] for line in parse_log_lines(capsys.readouterr().err)[-2:]]
    assert offered == ["shardlift task approve t1", "shardlift task reject t1"]


def test_task_progress_text_is_escaped(capsys) -> None:
    assert (
        "[red]b[/]"
        in capture_task_log(
            capsys, replace_step_progress(make_sample_task(done=3), 3, {"waiting_for": ATTACK}), verbose=True
        )[-1]
    )
    view = "\n".join(render_view(TaskView(make_tracked_task(3, {"waiting_for": ATTACK[:-1]}))))
    assert (is_terminal_safe(view), "[red]b[/]" in view) == (True, True)


def test_final_output_works_without_summary(wording) -> None:
    ended, output = (
        TaskTracker(serialize_task(make_sample_task(TaskStatus.FAILED, done=10))),
        OutputBuffer(Console(file=io.StringIO())),
    )
    assert describe_task_result(ended) == ("trouble", wording)
    add_result_details(output, ended, "retry it", "abort it")
    assert {"  note  it did not start", "  retry it", "  abort it"} <= set(map(str, output.lines))
    assert "  · books-ess-esn-2-1" in render_view(TaskView(TaskTracker(serialize_task(make_sample_task(done=3)))))


@pytest.mark.slow
def test_final_output_shows_result_or_cause_and_next_command(books, monkeypatch, wording) -> None:
    for name, value in {"FORCE_COLOR": "1", "COLUMNS": "80", "TERM": "xterm"}.items():
        monkeypatch.setenv(name, value)

    def run_and_watch(*args: str) -> tuple[int, list[str]]:
        code, out, err = books(*args, "--watch")
        assert out == ""
        return code, re.sub(r"\x1b\[[\d;]*m|.*\x1b\[(2K|\?25h)\r?", "", err.rpartition("\x1b[?25h")[2]).splitlines()

    assert books("fault", "add", "books", "step", "--order", "1", "--message", "the disk is on fire")[0] == 0
    code, lines = run_and_watch("upgrade", "books", "--to", "3.4.0")
    assert (code, lines[0][:2], "disk is on fire" in " ".join(map(str.strip, lines))) == (1, "✗ ", True)
    assert (lines[-3], lines[-1]) == ("  shardlift task retry books --watch", "  shardlift task abort books")
    code, lines = run_and_watch("task", "retry", "books")
    line = " ".join(map(str.strip, lines))
    assert code == 0
    # The duration and the health depend on timing.
    assert re.sub(r"[\d.]+ (ms|s|min|h)\b[^,]*(, green)?", "<duration>", line) == wording


def test_log_warnings_are_printed_as_sentences(capsys) -> None:
    configure_logs()
    configure_cli_logs()
    structlog.get_logger().warning("upgrade path waits", reason="the view says so")
    structlog.get_logger().warning("node_not_removed", node=ATTACK[:5], error="it is busy", remedy="try again")
    assert capsys.readouterr().err == "warning: node not removed (node a\\x1b[2J): it is busy\nremedy: try again\n"


def test_warning_that_repeats_is_printed_once(capsys) -> None:
    configure_logs()
    configure_cli_logs()
    for _ in range(3):
        structlog.get_logger().warning("leases not renewed", error="the disk is full")
    assert capsys.readouterr().err == "warning: leases not renewed: the disk is full\n"


def test_late_lease_renewal_is_logged_only_by_servers(capsys) -> None:
    configure_logs()
    structlog.get_logger().warning("leases renewed late", clusters=1)
    assert "leases renewed late" in capsys.readouterr().err
    configure_cli_logs()
    structlog.get_logger().warning("leases renewed late", clusters=1)
    structlog.get_logger().warning("leases not renewed", error="the disk is full")
    assert capsys.readouterr().err == "warning: leases not renewed: the disk is full\n"


def type_response(keys: KeyReader, terminal: int, typed: bytes) -> bool:
    """Type the given keys after the quiet period, and return whether they count as approval."""
    keys.poll_key()
    time.sleep(keys.quiet_s)
    assert (keys.poll_key(), keys.ready) == ("", True)
    os.write(terminal, typed)
    select.select([keys.file], [], [], 60)
    return keys.poll_key() == "y"


@pytest.mark.slow
def test_prompt_accepts_only_single_y_and_restores_terminal_on_error() -> None:
    master_fd, slave_fd = pty.openpty()
    with os.fdopen(master_fd, "rb", 0) as screen, os.fdopen(slave_fd) as file:
        original = termios.tcgetattr(file)
        os.write(master_fd, b"y")
        assert screen.read(1) == b"y", "the terminal has received the key"

        def prompt_then_raise() -> None:
            with open_key_reader(file, quiet_s=0.01) as keys:
                assert [type_response(keys, master_fd, typed) for typed in (b"n", b"\n", b"yes", b"y")] == [
                    False,
                    False,
                    False,
                    True,
                ]
                assert termios.tcgetattr(file) != original
                raise LookupError

        with pytest.raises(LookupError):
            prompt_then_raise()
        assert termios.tcgetattr(file) == original


@pytest.mark.long
@pytest.mark.slow
def test_watch_continues_upgrade_path_after_blocker_is_fixed(shardlift, wording) -> None:
    options = ("--driver", "sim", "--image", "opensearch:1.3.20", "--data", "1MiB", "--indices", "1", "--speed", "5000")
    assert shardlift("cluster", "create", "maps", *options)[0] == 0
    code, _, err = shardlift("upgrade", "maps", "--to", "3.4.0", "--no-snapshot", "--yes", "--watch")
    assert (code, err.count("warning"), "  shardlift reindex maps --for opensearch:3.4.0\n" in err) == (1, 1, True)
    assert next(line for line in err.splitlines() if "warning" in line) == wording
    assert shardlift("reindex", "maps", "--for", "3.4.0", "--yes")[0] == 0
    assert shardlift("route", "resume", "maps")[0] == 0
    code, _, err = shardlift("route", "watch", "maps")
    assert (code, sum(line.endswith(": stopped") for line in parse_log_lines(err))) == (0, 3), err
    assert parse_log_lines(err)[-1].rpartition(": ")[0] == wording  # the duration follows the last colon
