"""Tests for `--watch` without a server.

The command runs the task itself, can be interrupted at any point, and never runs it at the same time as a server.
"""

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

from shardlift.cli.connection.session import NO_SERVER_NOTICE
from tests.support.cli_process import ShardliftProcess, start_cli_process
from tests.support.terminal import find_overlong_lines, parse_log_lines, run_in_terminal

pytestmark = pytest.mark.slow

TO = ("--to", "opensearch:3.4.0")


def start_server() -> AbstractContextManager[ShardliftProcess]:
    return start_cli_process("serve", "--port", "0")


Call = Callable[..., tuple[int, Any, str]]


@pytest.fixture(autouse=True)
def short_lease(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_S", "2")
    monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_RENEW_S", "0.5")


def create_cluster(shardlift: Call, *options: str) -> None:
    shape = ("--image", "opensearch:2.19.4", "--driver", "sim", "--zones", "a,b,c", "--speed", "600")
    code, _, err = shardlift("cluster", "create", "books", *shape, *options)
    assert code == 0, err


def fetch_latest_task(shardlift: Call) -> Any:
    return shardlift("task", "list", "books", "--json")[1]["tasks"][0]


def get_step_statuses(task: Any, order: int) -> list[str]:
    return [row["status"] for row in task["steps"] if row["order"] == order]


def assert_each_node_stopped_once(state_dir: Path) -> None:
    (file,) = (state_dir / "sim").glob("*.json")
    effects = Counter(tuple(effect) for effect in json.loads(file.read_text())["world"]["effects"])
    assert [count for (effect, _), count in effects.items() if effect == "stop"] == [1, 1, 1]


def test_task_can_be_resumed_after_ctrl_c_or_kill(fast_home: Path, shardlift: Call, wording) -> None:
    create_cluster(shardlift, "--data", "10MiB", "--strategy", "in_place", "--speed", "5")
    with start_cli_process("upgrade", "books", *TO, "--watch") as command:
        command.wait_for_message(": stopped")
        command.send_signal(signal.SIGINT)
        assert command.wait(60) == 130
        err = command.errors.read_text()
    task = fetch_latest_task(shardlift)
    assert task["status"] == "RUNNING"
    watch = f"shardlift task watch {task['task_id']}"
    assert f"`{watch}`" in err
    assert err.splitlines()[-1] == wording
    assert [get_step_statuses(task, order) for order in (6, 11)] == [["SUCCESS", "WAITING", "WAITING"]] * 2

    with start_cli_process(*watch.split()[1:], "--verbose") as command:
        command.wait_for_message("3-1: 7 Node replacement: done")
        command.kill()
    assert fetch_latest_task(shardlift)["status"] == "RUNNING"

    code, _, err = shardlift(*watch.split()[1:])
    assert code == 0, err
    assert fetch_latest_task(shardlift)["status"] == "SUCCESS"
    assert_each_node_stopped_once(fast_home)


def test_second_ctrl_c_exits_immediately_and_reports_stopped_node(fast_home: Path, shardlift: Call, wording) -> None:
    create_cluster(shardlift, "--data", "10MiB", "--strategy", "in_place", "--speed", "2")
    with start_cli_process("upgrade", "books", *TO, "--watch") as command:
        command.wait_for_message(": stopped")
        command.send_signal(signal.SIGINT)
        command.wait_for_message("Press Ctrl-C again")
        command.send_signal(signal.SIGINT)
        assert command.wait(60) == 130
        err = command.errors.read_text()
    task = fetch_latest_task(shardlift)
    notice, stopped = err.splitlines()[-1], task["current_nodes"][0]
    assert stopped in notice
    assert notice.replace(stopped, "<node>") == wording
    assert "SUCCESS" not in get_step_statuses(task, 10)


def test_ctrl_c_does_not_wait_for_canary_approval(fast_home: Path, shardlift: Call, wording) -> None:
    create_cluster(shardlift, "--data", "10MiB", "--speed", "20")
    with start_cli_process("upgrade", "books", *TO, "--canary", "--watch") as command:
        command.wait_for_message(": stopped")
        command.send_signal(signal.SIGINT)
        assert command.wait(60) == 130
        assert command.errors.read_text().splitlines()[-1] == wording
    assert fetch_latest_task(shardlift)["waits"]["kind"] == "approval"


def test_ctrl_c_during_the_snapshot_reports_that_no_node_was_changed(fast_home: Path, shardlift: Call, wording) -> None:
    create_cluster(shardlift, "--data", "10GiB", "--speed", "1")
    with start_cli_process("upgrade", "books", *TO, "--watch") as command:
        command.wait_for_message("waiting for its snapshot")
        command.send_signal(signal.SIGINT)
        assert command.wait(60) == 130
        assert command.errors.read_text().splitlines()[-1] == wording


def wait_for_lease_owner(state_dir: Path) -> str:
    """Wait until a process holds the cluster lease, and return its type: `cli` or `serve`."""
    end_s = time.monotonic() + 60
    while time.monotonic() < end_s:
        with closing(sqlite3.connect(state_dir / "shardlift.db")) as database:
            ((owner,),) = database.execute("SELECT lease_owner FROM cluster")
        if owner is not None:
            return str(owner).partition(":")[0]
        time.sleep(0.05)
    return "nobody"


def test_server_takes_over_task_only_after_command_exits(
    fast_home: Path, shardlift: Call, monkeypatch: pytest.MonkeyPatch, wording
) -> None:
    monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_S", "60")  # must not expire on a busy machine
    create_cluster(shardlift, "--data", "10TiB", "--strategy", "drain")
    with start_cli_process("upgrade", "books", *TO, "--no-snapshot", "--watch") as command:
        command.wait_for_message(": evacuating ")
        with start_server() as server:
            server.wait_for_message("serving")
            assert wait_for_lease_owner(fast_home) == "cli"
            command.send_signal(signal.SIGINT)
            assert command.wait(60) == 130
            err = command.errors.read_text()
            assert err.splitlines()[-1] == wording
            assert wait_for_lease_owner(fast_home) == "serve"
            code, _, err = shardlift("task", "abort", str(fetch_latest_task(shardlift)["task_id"]), "--watch")
            assert (code, NO_SERVER_NOTICE in err) == (0, False)


def test_command_takes_over_task_from_killed_server(fast_home: Path, shardlift: Call) -> None:
    create_cluster(shardlift, "--data", "10MiB", "--strategy", "in_place")
    with start_server() as server:
        server.wait_for_message("serving")
        with start_cli_process("upgrade", "books", *TO, "--watch") as command:
            command.wait_for_message(": stopped")
            server.kill()
            code, err = command.wait(120), command.errors.read_text()
    assert code == 0, err
    assert NO_SERVER_NOTICE in err
    assert_each_node_stopped_once(fast_home)


def test_command_without_watch_suggests_task_watch(shardlift: Call, wording) -> None:
    create_cluster(shardlift, "--data", "10MiB")
    code, _, err = shardlift("restart", "books", submit_only=True)
    assert code == 0
    assert "`shardlift task watch books`" in err
    assert err.splitlines()[-1] == wording


def test_failed_upgrade_suggests_retry_until_aborted(books: Call, monkeypatch: pytest.MonkeyPatch, wording) -> None:
    """An aborted task cannot be retried."""
    monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_S", "60")  # must not expire on a busy machine
    assert books("fault", "add", "books", "step", "--order", "10", "--message", "it did not start")[0] == 0
    code, _, err = books("upgrade", "books", *TO, "--no-snapshot", "--watch")
    assert code == 1
    assert next(line for line in parse_log_lines(err) if "it did not start" in line) == wording
    (warning,) = (line for line in err.splitlines() if "warning" in line)
    assert warning == wording
    assert "it did not start" in err
    task_id = books("task", "list", "books", "--json")[1]["tasks"][0]["task_id"]
    assert f"shardlift task retry {task_id}" in err
    code, _, err = books("task", "abort", task_id, "--watch")
    assert code == 0
    assert "it did not start" in err.lower()
    assert "task retry" not in err


def count_unreverted_changes(state_dir: Path) -> int:
    with closing(sqlite3.connect(state_dir / "shardlift.db")) as database:
        return database.execute("SELECT count(*) FROM setting_change WHERE NOT restored").fetchone()[0]


def test_abort_of_failed_task_cleans_up_without_server(
    books: Call, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A failed task keeps its spare node for a retry, as it keeps its packages on real hosts."""
    monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_S", "60")  # must not expire on a busy machine
    assert books("fault", "add", "books", "step", "--order", "3")[0] == 0
    assert books("upgrade", "books", *TO, "--strategy", "surge", "--watch")[0] == 1
    assert count_unreverted_changes(fast_home) > 0
    assert books("task", "abort", "books")[0] == 0
    assert count_unreverted_changes(fast_home) == 0


def test_keypress_approves_canary(books: Call, fast_home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_S", "60")  # must not expire on a busy machine
    with run_in_terminal(
        ["upgrade", "books", *TO, "--canary", "--no-snapshot", "--yes", "--watch"], fast_home, env={"NO_COLOR": "1"}
    ) as session:
        session.send_keys("y\ny")
        assert "\n  shardlift task approve books\n" in session.wait_for_screen("press y")
        assert (fetch_latest_task(books)["approved"], session.is_in_cooked_mode) == (False, False)
        session.send_keys("y")
        assert "current indices, and approval cannot be undone" in session.wait_for_screen("Press y again")
        assert fetch_latest_task(books)["approved"] is False
        session.send_keys("y")
        assert (session.wait_for_exit(), session.is_in_cooked_mode) == (0, True)
    assert session.screen.rpartition("✓")[2].startswith(" books was upgraded to OpenSearch 3.4.0: 3 nodes in ")
    assert "upgrading node" not in session.screen, "the live view is erased"
    assert [find_overlong_lines(frame.plain, 80) for frame in session.frames] == [[]] * len(session.frames)


@pytest.mark.long
def test_keypress_takes_snapshot(books: Call, fast_home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_S", "60")
    with run_in_terminal(
        ["upgrade", "books", *TO, "--canary", "--no-snapshot", "--yes", "--watch"], fast_home, env={"NO_COLOR": "1"}
    ) as session:
        session.wait_for_screen("Press s to")
        session.send_keys("s")
        session.wait_for_screen("Started the snapshot")
        assert books("task", "approve", "books")[0] == 0
        assert session.wait_for_exit() == 0
    (snapshot,) = books("snapshot", "list", "books", "--json")[1]["snapshots"]
    assert (snapshot["state"], snapshot["version"], snapshot["required_version"]) == ("SUCCESS", "2.19.4", "")


def test_snapshot_while_other_command_runs_canary_and_after_it_is_killed(books: Call) -> None:
    with start_cli_process("upgrade", "books", *TO, "--canary", "--no-snapshot", "--yes", "--watch") as watcher:
        watcher.wait_for_message("shardlift snapshot create books")
        code, attended, _ = books("snapshot", "create", "books", "--name", "attended", "--json")
        assert (code, attended["state"], attended["required_version"]) == (0, "SUCCESS", "")
        watcher.kill()
    code, unattended, _ = books("snapshot", "create", "books", "--name", "unattended", "--json")
    assert (code, unattended["state"], unattended["required_version"]) == (0, "SUCCESS", "")


def test_keypress_rejects_canary(books: Call, fast_home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The command also watches the rejection task, and its exit code reports the upgrade as failed."""
    monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_S", "60")
    with run_in_terminal(
        ["upgrade", "books", *TO, "--canary", "--yes", "--watch"], fast_home, env={"NO_COLOR": "1"}
    ) as session:
        assert "\n  shardlift task reject books\n" in session.wait_for_screen("r to reject it")
        session.send_keys("r")
        assert (session.wait_for_exit(), session.is_in_cooked_mode) == (1, True)
    assert [find_overlong_lines(frame.plain, 80) for frame in session.frames] == [[]] * len(session.frames)
    rejection, upgrade = books("task", "list", "books", "--json")[1]["tasks"]
    assert (rejection["kind"], rejection["status"], upgrade["status"]) == ("REJECTING", "SUCCESS", "FAILED")
    for name in ("books", upgrade["task_id"]):
        code, repeated, _ = books("task", "reject", name, "--watch", "--json")
        assert (code, repeated["task_id"]) == (0, rejection["task_id"])


@pytest.mark.long
def test_approval_prompt_ends_on_signal_or_external_approval(books: Call, fast_home: Path, wording) -> None:
    watch = ["task", "watch", "books"]
    with start_server() as server:
        server.wait_for_message("serving")
        assert books("upgrade", "books", *TO, "--canary")[0] == 0
        for number, code in ((signal.SIGINT, 130), (signal.SIGTERM, -signal.SIGTERM)):
            with run_in_terminal(watch, fast_home) as session:
                session.wait_for_screen("press y")
                session.process.send_signal(number)
                assert (session.wait_for_exit(), session.is_in_cooked_mode) == (code, True)
        with run_in_terminal(watch, fast_home, env={"TERM": "dumb"}) as session:
            assert f"\n  shardlift task approve {fetch_latest_task(books)['task_id']}\n" in session.wait_for_screen(
                "press y"
            )
            assert books("task", "approve", "books")[0] == 0
            assert (session.wait_for_exit(), session.is_in_cooked_mode) == (0, True)
    assert parse_log_lines(session.screen)[-1].partition(":")[0] == wording  # the duration follows the colon
