"""Tests for `--watch` without a server.

The command runs the task itself, can be interrupted at any point, and never runs it at the same time as a server.
"""

from __future__ import annotations

import json
import signal
import sqlite3
import time
from collections import Counter
from collections.abc import Callable
from contextlib import AbstractContextManager, closing
from pathlib import Path
from typing import Any

import pytest

from tests.support.quick_start import Shardlift, started
from tests.support.terminal import logged, terminal, too_wide

TO = ("--to", "opensearch:3.4.0")


def serving() -> AbstractContextManager[Shardlift]:
    return started("serve", "--port", "0")


Call = Callable[..., tuple[int, Any, str]]


@pytest.fixture(autouse=True)
def short_lease(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_S", "2")
    monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_RENEW_S", "0.5")


def create(shardlift: Call, *options: str) -> None:
    shape = ("--image", "opensearch:2.19.4", "--driver", "sim", "--zones", "a,b,c", "--speed", "600")
    code, _, err = shardlift("cluster", "create", "books", *shape, *options)
    assert code == 0, err


def task_of(shardlift: Call) -> Any:
    return shardlift("task", "list", "books", "--json")[1]["tasks"][0]


def steps_of(task: Any, order: int) -> list[str]:
    return [row["status"] for row in task["steps"] if row["order"] == order]


def assert_each_node_stopped_once(home: Path) -> None:
    (file,) = (home / "sim").glob("*.json")
    effects = Counter(tuple(one) for one in json.loads(file.read_text())["world"]["effects"])
    assert [count for (what, _), count in effects.items() if what == "stop"] == [1, 1, 1]


def test_ctrl_c_and_kill_leave_the_task_resumable(fast_home: Path, shardlift: Call) -> None:
    create(shardlift, "--data", "10MiB", "--strategy", "in_place", "--speed", "5")
    with started("upgrade", "books", *TO, "--watch") as command:
        command.says(": stopped")
        command.send_signal(signal.SIGINT)
        assert command.wait(60) == 130
        err = command.errors.read_text()
    task = task_of(shardlift)
    assert task["status"] == "RUNNING"
    watch = f"shardlift task watch {task['task_id']}"
    assert f"To continue, run `{watch}`" in err
    assert "no node is left stopped" in err
    assert [steps_of(task, order) for order in (6, 11)] == [["SUCCESS", "WAITING", "WAITING"]] * 2

    with started(*watch.split()[1:], "--verbose") as command:
        command.says("3-1: 7 Node replacement: done")
        command.kill()
    assert task_of(shardlift)["status"] == "RUNNING"

    code, _, err = shardlift(*watch.split()[1:])
    assert code == 0, err
    assert task_of(shardlift)["status"] == "SUCCESS"
    assert_each_node_stopped_once(fast_home)


def test_a_second_ctrl_c_ends_at_once_and_names_the_stopped_node(fast_home: Path, shardlift: Call) -> None:
    create(shardlift, "--data", "10MiB", "--strategy", "in_place", "--speed", "2")
    with started("upgrade", "books", *TO, "--watch") as command:
        command.says(": stopped")
        command.send_signal(signal.SIGINT)
        command.says("Press Ctrl-C again")
        command.send_signal(signal.SIGINT)
        assert command.wait(60) == 130
        err = command.errors.read_text()
    task = task_of(shardlift)
    assert f"{task['current_nodes'][0]} may be down" in err
    assert "SUCCESS" not in steps_of(task, 10)


def test_ctrl_c_does_not_wait_for_the_approval_of_a_canary(fast_home: Path, shardlift: Call) -> None:
    create(shardlift, "--data", "10MiB", "--speed", "20")
    with started("upgrade", "books", *TO, "--canary", "--watch") as command:
        command.says(": stopped")
        command.send_signal(signal.SIGINT)
        assert command.wait(60) == 130
        assert "no node is left stopped" in command.errors.read_text()
    assert task_of(shardlift)["waits"]["kind"] == "approval"


def next_at_work(home: Path) -> str:
    """Wait until a process holds the cluster lease, and return its type: `cli` or `serve`."""
    end_s = time.monotonic() + 60
    while time.monotonic() < end_s:
        with closing(sqlite3.connect(home / "shardlift.db")) as database:
            ((owner,),) = database.execute("SELECT lease_owner FROM cluster")
        if owner is not None:
            return str(owner).partition(":")[0]
        time.sleep(0.05)
    return "nobody"


def test_a_server_that_starts_meanwhile_waits_until_the_command_ends(
    fast_home: Path, shardlift: Call, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_S", "60")  # must not expire on a busy machine
    create(shardlift, "--data", "10TiB", "--strategy", "drain")
    with started("upgrade", "books", *TO, "--watch") as command:
        command.says(" to other nodes")
        with serving() as server:
            server.says("serving")
            assert next_at_work(fast_home) == "cli"
            command.send_signal(signal.SIGINT)
            assert command.wait(60) == 130
            err = command.errors.read_text()
            assert "the server continues the task" in err
            assert next_at_work(fast_home) == "serve"
            code, _, err = shardlift("task", "abort", str(task_of(shardlift)["task_id"]), "--watch")
            assert (code, "runs the task itself" in err) == (0, False)


def test_a_command_continues_the_task_of_a_server_that_was_killed(fast_home: Path, shardlift: Call) -> None:
    create(shardlift, "--data", "10MiB", "--strategy", "in_place")
    with serving() as server:
        server.says("serving")
        with started("upgrade", "books", *TO, "--watch") as command:
            command.says(": stopped")
            server.kill()
            code, err = command.wait(120), command.errors.read_text()
    assert code == 0, err
    assert "this command runs the task itself" in err
    assert_each_node_stopped_once(fast_home)


def test_without_watch_the_command_says_how_to_do_the_work(shardlift: Call) -> None:
    create(shardlift, "--data", "10MiB")
    code, _, err = shardlift("restart", "books")
    assert code == 0
    assert "the task only makes progress while a terminal is watching it" in err
    assert "run `shardlift task watch books`" in err


def test_a_failed_upgrade_says_what_to_do_until_someone_aborts_it(books: Call, monkeypatch: pytest.MonkeyPatch) -> None:
    """An aborted task cannot be retried."""
    monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_S", "60")  # must not expire on a busy machine
    assert books("fault", "add", "books", "step", "--order", "10", "--message", "it did not start")[0] == 0
    code, _, err = books("upgrade", "books", *TO, "--watch")
    assert code == 1
    assert "Node start failed" in err
    assert [line for line in err.splitlines() if "warning" in line and "no usable snapshot" not in line] == []
    assert "it did not start" in err
    number = books("task", "list", "books", "--json")[1]["tasks"][0]["task_id"]
    assert f"shardlift task retry {number}" in err
    code, _, err = books("task", "abort", number, "--watch")
    assert code == 0
    assert "it did not start" in err.lower()
    assert "task retry" not in err


def test_a_key_answers_the_wait_for_approval(books: Call, fast_home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_S", "60")  # must not expire on a busy machine
    with terminal(["upgrade", "books", *TO, "--canary", "--watch"], fast_home, env={"NO_COLOR": "1"}) as person:
        person.type("y\ny")
        assert "\n  shardlift task approve books\n" in person.until("press y")
        assert (task_of(books)["approved"], person.echoes) == (False, False)
        person.type("y")
        assert "There is no usable snapshot, and approval cannot be undone" in person.until("Press y again")
        assert task_of(books)["approved"] is False
        person.type("y")
        assert (person.end(), person.echoes) == (0, True)
    assert person.screen.rpartition("✓")[2].startswith(" books was upgraded to OpenSearch 3.4.0: 3 nodes in ")
    assert "upgrading node" not in person.screen, "nothing of the view stays"
    assert [too_wide(one.plain, 80) for one in person.frames] == [[]] * len(person.frames)


def test_a_key_rejects_the_canary(books: Call, fast_home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The command also watches the rejection task, and its exit code reports the upgrade as failed."""
    monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_S", "60")
    with terminal(["upgrade", "books", *TO, "--canary", "--watch"], fast_home, env={"NO_COLOR": "1"}) as person:
        assert "\n  shardlift task reject books\n" in person.until("r to reject it")
        person.type("r")
        assert (person.end(), person.echoes) == (1, True)
    assert [too_wide(one.plain, 80) for one in person.frames] == [[]] * len(person.frames)
    rejection, upgrade = books("task", "list", "books", "--json")[1]["tasks"]
    assert (rejection["kind"], rejection["status"], upgrade["status"]) == ("REJECTING", "SUCCESS", "FAILED")
    for name in ("books", upgrade["task_id"]):
        code, again, _ = books("task", "reject", name, "--watch", "--json")
        assert (code, again["task_id"]) == (0, rejection["task_id"])


def test_the_question_ends_with_a_signal_or_the_approval_of_somebody_else(books: Call, fast_home: Path) -> None:
    watch = ["task", "watch", "books"]
    with serving() as server:
        server.says("serving")
        assert books("upgrade", "books", *TO, "--canary")[0] == 0
        for number, code in ((signal.SIGINT, 130), (signal.SIGTERM, -signal.SIGTERM)):
            with terminal(watch, fast_home) as person:
                person.until("press y")
                person.process.send_signal(number)
                assert (person.end(), person.echoes) == (code, True)
        with terminal(watch, fast_home, env={"TERM": "dumb"}) as person:
            assert f"\n  shardlift task approve {task_of(books)['task_id']}\n" in person.until("press y")
            assert books("task", "approve", "books")[0] == 0
            assert (person.end(), person.echoes) == (0, True)
    assert logged(person.screen)[-1].startswith("books was upgraded to OpenSearch 3.4.0")
