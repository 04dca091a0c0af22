"""Tests for signals and timeouts in commands that run a task.

Without a server, SIGTERM and `--timeout` must leave no node down. After `kill -9`, every view must report which nodes
are down.
"""

import json
import re
import signal
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path
from subprocess import PIPE, Popen

import pytest

from tests.support.cli_process import start_cli_process

pytestmark = pytest.mark.slow

TO = ("--to", "opensearch:3.4.0")
UPGRADE = ("upgrade", "books", *TO, "--if-needed", "--watch")


@pytest.fixture
def slow(shardlift, monkeypatch: pytest.MonkeyPatch):
    """Create a cluster whose nodes take seconds to restart, and return the CLI runner."""
    monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_S", "60")  # must not expire on a busy machine
    shape = ("--image", "opensearch:2.19.4", "--driver", "sim", "--data", "1MiB", "--strategy", "in_place")
    assert shardlift("cluster", "create", "books", *shape, "--speed", "5")[0] == 0
    return shardlift


def list_versions(shardlift) -> list[str]:
    return sorted(node["version"] or "down" for node in shardlift("status", "books", "--json")[1]["nodes"])


@pytest.mark.parametrize("later", [signal.SIGTERM, signal.SIGHUP], ids=lambda sig: sig.name)
def test_sigterm_restarts_stopped_node_despite_further_signals(slow, later: signal.Signals) -> None:
    """`timeout` sends SIGTERM twice, and systemd adds SIGHUP at the end of a login session."""
    with start_cli_process(*UPGRADE) as command:
        command.wait_for_message(": stopped")
        command.send_signal(signal.SIGTERM)
        command.wait_for_message("back into the cluster first")
        command.send_signal(later)
        assert command.wait(120) == 143
    assert list_versions(slow) == ["2.19.4", "2.19.4", "3.4.0"]


@pytest.mark.long
def test_sigterm_works_in_background_job_that_ignores_sigint(slow) -> None:
    args = ["sh", "-c", 'trap "" INT; exec "$@"', "sh", sys.executable, "-m", "shardlift", *UPGRADE, "--downtime"]
    with Popen(args, stderr=PIPE, text=True) as command:
        next(line for line in command.stderr if ": stopped" in line)
        command.terminate()
        assert (command.communicate(timeout=120)[0], command.returncode) == (None, 143)
    assert list_versions(slow) == ["3.4.0"] * 3


def test_timeout_restarts_stopped_node_and_prints_task(slow) -> None:
    with start_cli_process(*UPGRADE) as command:
        command.wait_for_message(": stopped")
        command.send_signal(signal.SIGINT)
        command.wait_for_message("Press Ctrl-C again")
        command.send_signal(signal.SIGINT)
        assert command.wait(60) == 130
    assert "down" in list_versions(slow)
    code, task, _ = slow(*UPGRADE, "--timeout", "0.1s", "--json")
    assert (code, task["error"], task["status"], task["changed"]) == (6, "timeout", "RUNNING", True)
    assert list_versions(slow) == ["2.19.4", "2.19.4", "3.4.0"]


@pytest.mark.parametrize("options", [(), ("--downtime", "--via", "3.3.2", "--yes")])
def test_all_views_report_interrupted_task_after_sigkill(slow, tmp_path: Path, options, wording) -> None:
    with start_cli_process(*UPGRADE, *options) as command:
        command.wait_for_message(": stopped")
        command.kill()
    stopped = slow("task", "show", "books", "--json")[1]["current_nodes"][0]
    assert slow("fault", "add", "books", "dies", "--node", stopped)[0] in {0, 2}, (
        "the exit code is 2 if the node has not started yet"
    )
    status = slow("status", "books", "--json")[1]
    assert (status["interrupted"], status["summary"]["state"]) == (True, "trouble"), "its lease has not expired yet"
    views = [("status",), ("status", "books"), ("task", "show", "books"), ("task", "show", "books", "--verbose")]
    views += [("task", "list", "books"), ("cluster", "show", "books"), ("cluster", "list")]
    for view in (*views, *[("route", "show", "books")] * bool(options)):
        out = slow(*view)[1]
        assert re.search(r"(?i)no process is running", "".join(out.splitlines()[:2])), out
        assert re.search(r"books-ess-esn-\d-1.* (is|are) down", out), out
        assert not re.search(r"(?i)upgrading|installing|as expected|as planned", out), out
    code, error, _ = slow("check", "books", "--json")
    assert code == 5
    assert error["message"].partition(",")[0] == wording  # the list of stopped nodes depends on timing
    assert f"`{error['commands'][0]}`" in error["remedy"]
    assert error["remedy"] == wording
    assert slow("task", "report", "books", str(tmp_path / "report.html"))[0] == 0
    assert "No process is running" in (tmp_path / "report.html").read_text()


def test_task_waiting_for_window_is_not_reported_as_interrupted(slow) -> None:
    """The command does not hold the cluster lease while it waits for the maintenance window."""
    closed = f"{datetime.now(UTC) + timedelta(days=3):%a} 01:00-02:00 UTC"
    with start_cli_process(*UPGRADE, "--window", closed) as command:
        command.wait_for_message("waiting for its maintenance window")
        assert slow("status", "books", "--json")[1]["summary"]["state"] == "waiting"
        command.send_signal(signal.SIGTERM)
        assert command.wait(60) == 143
    assert slow("status", "books", "--json")[1]["interrupted"] is True


def test_server_continues_task_after_command_times_out(slow, fast_home: Path, wording) -> None:
    with start_cli_process("serve", "--port", "0") as server:
        server.wait_for_message("serving")
        slow("check", "books", *TO)  # a new server's first request loads its modules, which can take the whole timeout
        code, task, err = slow(*UPGRADE, "--timeout", "3s", "--json")
        assert (code, task["error"]) == (6, "timeout")
        assert err.splitlines()[-1] == wording
        assert slow("task", "show", "books", "--json")[1]["interrupted"] is False
    assert not (fast_home / "shardlift.runners").exists()


@pytest.mark.long
@pytest.mark.usefixtures("slow")
def test_sigterm_prints_json_document() -> None:
    with Popen([sys.executable, "-m", "shardlift", *UPGRADE, "--json"], stdout=PIPE, stderr=PIPE, text=True) as command:
        next(line for line in command.stderr if ": stopped" in line)
        command.terminate()
        document = json.loads(command.communicate(timeout=120)[0])
    assert (command.returncode, document["error"], document["status"], document["changed"]) == (
        143,
        "interrupted",
        "RUNNING",
        True,
    )
