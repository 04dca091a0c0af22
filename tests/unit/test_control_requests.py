"""Control of tasks from the command line."""

from __future__ import annotations

import io
from dataclasses import replace

import pytest
from rich.console import Console

from shardlift.cli.display.progress import LineView, summary
from shardlift.model import Wait, WaitKind
from tests.support.clusters.samples import a_task, document

NIGHTS = "mon-fri 01:00-05:00 Europe/Berlin"


@pytest.fixture
def books(books):
    return lambda *arguments: books(*arguments, "--json")


def test_a_task_has_the_requested_policy_until_someone_changes_it(books) -> None:
    code, task, _ = books(
        "upgrade", "books", "--to", "3.4.0", "--canary", "--gate", "search_latency_ms=50",
        "--gate", "on_breach=pause", "--window", NIGHTS, "--window", "sat,sun 00:00-24:00",
    )  # fmt: skip
    assert code == 0
    ours = {"by_hand": False, "host_command": [], "script": "", "reboot": False}  # Shardlift itself works on the hosts
    assert task["policy"] == ours | {
        "canary": True,
        "gates": {"search_latency_ms": 50, "on_breach": "pause", "wait_timeout_s": 600},
        "windows": ["mon,tue,wed,thu,fri 01:00-05:00 Europe/Berlin", "sat,sun 00:00-24:00 UTC"],
    }

    def change(*words: str) -> tuple[int, dict]:
        return books("task", "policy", task["task_id"], *words)[:2]

    code, changed = change("--gate", "heap_percent=80%", "--gate", "on_breach=Pause", "--window", NIGHTS)
    assert (code, changed["policy"]) == (
        0,
        ours
        | {
            "canary": True,
            "gates": {"heap_percent": 80, "on_breach": "pause", "wait_timeout_s": 600},
            "windows": ["mon,tue,wed,thu,fri 01:00-05:00 Europe/Berlin"],
        },
    )
    for words in (
        (),
        ("--gate", "heap_percent=80", "--no-gates"),
        ("--window", NIGHTS, "--no-windows"),
        ("--gate", "x"),
        ("--gate", "rejections=1", "--gate", "rejections=2"),
    ):
        code, out = change(*words)
        assert (code, out["error"]) == (2, "usage")
        assert out["remedy"]
    assert books("task", "show", task["task_id"])[1]["policy"] == changed["policy"]
    code, changed = change("--no-gates", "--no-windows", "--no-canary")
    assert (code, changed["policy"]) == (0, ours | {"canary": False, "gates": None, "windows": []})


def test_unusable_gates_and_windows_are_refused_by_name(books) -> None:
    for option, value in (("--gate", "load=1"), ("--gate", "heap_percent=200"), ("--window", "never")):
        code, out, err = books("upgrade", "books", "--to", "opensearch:3.4.0", option, value)
        assert (code, out["error"]) == (2, "usage")
        assert value.partition("=")[0] in out["message"] + str(out["value"])
        assert out["remedy"]
        assert "remedy" in err
    assert books("task", "list", "books")[1]["total"] == 0


def test_progress_says_why_nothing_moves() -> None:
    sink = io.StringIO()
    view = LineView(Console(file=sink, width=200))
    task = replace(a_task(done=13), at_rest=True)
    task = replace(task, steps=tuple(replace(row, progress={}) for row in task.steps))
    waits = Wait(WaitKind.QUEUE, "its turn: 2 tasks before it")
    view.show(document(replace(task, between_nodes=waits, queue_position=2)))
    view.show(document(replace(task, paused=True)))
    view.show(document(replace(task, paused=True)))
    lines = sink.getvalue().splitlines()
    assert "waits for its turn: 2 tasks before it" in lines
    assert sum("task resume t1" in line for line in lines) == 1
    assert "PAUSED" in summary(document(replace(task, paused=True)))
    assert "pauses before the next node" in summary(document(replace(a_task(), paused=True)))
    assert "ABORTING" in summary(document(replace(a_task(), paused=True, aborting=True)))
