"""Helpers that run the CLI commands with which an operator upgrades and recovers the `books` cluster."""

import json
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from tests.support.cli_process import ShardliftProcess
from tests.support.engine.server import KillableServer
from tests.support.real_hosts.books import BooksCluster
from tests.support.real_hosts.upgrades import (
    UPGRADE_TIMEOUT_S,
    adopt_over_ssh,
    export_credentials,
    fetch_engine_logs,
    fetch_task_from_server,
)

Task = dict[str, Any]
_OUTPUT_TIMEOUT_S = 300


@dataclass(frozen=True)
class CliOperator:
    """A helper that runs CLI commands. `home` is a state directory with the adopted cluster and a running server."""

    books: BooksCluster
    home: Path

    def run(self, *words: str, code: int | None = 0) -> str:
        """Run a command, assert its exit code, and return its output joined into one line."""
        with tempfile.TemporaryDirectory() as directory:
            output = Path(directory) / "output"
            exit_code = ShardliftProcess(self.home, *words, output=output).wait(UPGRADE_TIMEOUT_S)
            print("$ shardlift", *words, "\n" + (printed := output.read_text()))
        assert code in {exit_code, None}, f"{printed}\n{fetch_engine_logs(self.books)}"
        return " ".join(printed.split())

    def wait_for_output(self, text: str, *words: str) -> str:
        """Repeat a command until it prints the text, whatever its exit code, and return that output as one line."""
        deadline_s = time.monotonic() + _OUTPUT_TIMEOUT_S
        while text not in (output := self.run(*words, code=None)):
            assert time.monotonic() < deadline_s, output
            time.sleep(2)
        return output

    def wait_for(self, condition: Callable[[Task], object]) -> Task:
        """Wait until the cluster's latest task meets the condition, and return it."""
        deadline_s = time.monotonic() + UPGRADE_TIMEOUT_S
        while (task := fetch_task_from_server(self.home, "books")) is None or not condition(task):
            assert time.monotonic() < deadline_s, json.dumps(task)
            time.sleep(0.2)
        return task

    def upgrade_canary(self, target: str, *options: str) -> str:
        """Start a rolling upgrade, and return the canary's name once it is waiting for approval."""
        self.run("upgrade", "books", "--to", target, *options)
        task = self.wait_for(
            lambda current: current["status"] != "RUNNING" or (current["waits"] or {}).get("kind") == "approval"
        )
        assert task["status"] == "RUNNING", f"{task['fail_message']}\n{fetch_engine_logs(self.books)}"
        (canary,) = task["current_nodes"]
        return str(canary)


@contextmanager
def start_operator_session(books: BooksCluster, home: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[CliOperator]:
    """Start a server, and adopt the cluster over SSH."""
    export_credentials(books, monkeypatch)
    monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_S", "60")  # processes can stall for seconds on a busy machine
    server = KillableServer(home)
    server.start()
    try:
        adopt_over_ssh(books, home)
        yield CliOperator(books, home)
    finally:
        if not server.is_dead:
            server.kill()
