"""A failure sweep: each call that a command makes to a host fails in turn, both once and permanently.

Every run must end with all nodes serving, or print a command that achieves that. Unrelated files must not change.

The list of calls comes from a run without faults. To save time, the printed command runs with the next fault already
injected, so one task encounters many faults before it must succeed. Between tasks, the sweep saves a checkpoint.
"""

import json
import re
import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import httpx
import pytest

from tests.support.cli_process import ShardliftProcess
from tests.support.real_hosts.installed_agent import INJECTED
from tests.support.real_hosts.operators import Task
from tests.support.real_hosts.upgrades import fetch_task_from_server
from tests.support.resume import Checkpoint

_TIMEOUT_S = 180
_RECOVERY_COMMAND = re.compile(r"^ +shardlift (task retry .*)", re.MULTILINE)


def find_trigger(calls: list[str], position: int) -> list[str]:
    """Return the shortest call sequence that ends at `position` and does not occur earlier.

    It includes at least one preceding call, if there is one.
    """
    for start in reversed(range(position)):
        trigger = calls[start : position + 1]
        if all(calls[earlier : earlier + len(trigger)] != trigger for earlier in range(start)):
            return trigger
    return calls[:1]


class FailureSweep(ABC):
    """A base class that repeatedly runs one command on the same cluster, with a different fault each time.

    Shardlift itself restores the initial state between runs.
    """

    words: tuple[str, ...]
    name: str
    target: str
    node_count: int

    def __init__(self, operator: Any, agent: Any, host: str) -> None:
        """Set up a sweep of the cluster that is adopted as `name`.

        `operator` must behave like `CliOperator`, and `agent` like `InstalledAgent`.
        """
        self.operator, self.agent, self.home, self.host = operator, agent, operator.home, host
        self._foreign = self.list_foreign_files()
        self._printed_command: Sequence[str] = ()
        self._task_start = 0  # earlier calls belong to the initial check, which a retry does not repeat
        self.hidden_causes: list[list[str]] = []

    @abstractmethod
    def prepare(self) -> None:
        """Prepare the cluster for the command, and set `host` to the host that the command will change."""

    @abstractmethod
    def request(self, method: str, path: str) -> httpx.Response:
        """Send a request to the node on `host`."""

    @abstractmethod
    def list_foreign_files(self) -> object:
        """Return the state of all files that Shardlift must not modify."""

    @abstractmethod
    def assert_restored(self) -> None:
        """Assert that the cluster and its hosts are in their starting state."""

    def run_sweep(self, checkpoint: Checkpoint) -> None:
        calls = self.discover_calls()
        print("==== calls:", *calls)
        assert {"stop", "start"} <= {*calls}
        progress = checkpoint.load()
        self._task_start = progress.get("task_start", 0)
        failures = progress.get("failures", {})
        for permanent in (True, False):
            for position, call in enumerate(calls):
                fault = f"{position} {call} {permanent}"
                # If a permanent fault has failed only one call, a transient one would repeat the same run.
                if fault not in failures and (permanent or failures[f"{position} {call} True"] > 1):
                    failures[fault] = self.fail_position(calls, position, permanent=permanent)
                    self.save_progress(checkpoint, {"task_start": self._task_start, "failures": failures})
            self.finish()
        assert self.hidden_causes == [], "the output must show the agent's error"

    def save_progress(self, checkpoint: Checkpoint, progress: dict[str, Any]) -> None:
        """Save a checkpoint, unless a failed task has yet to recover, or the sweep is going to fail."""
        if not self._printed_command and not self.hidden_causes:
            checkpoint.save(progress)

    def list_versions(self) -> list[str]:
        return self.request("GET", "/_cat/nodes?h=version").text.split()

    def discover_calls(self) -> list[str]:
        self.prepare()
        self.agent.reset(self.host)
        self.operator.run(*self.words)
        self.agent.wait_for_cleanup(self.host)
        calls = self.agent.list_calls(self.host)
        self.finish()
        return calls

    def fail_position(self, calls: list[str], position: int, *, permanent: bool) -> int:
        """Inject a failure at the position, and return the number of failed calls."""
        print(f"==== {time.strftime('%X')} call {position}, {calls[position]}, {permanent=}")
        for _ in range(2):  # if a retry skips the call and succeeds, start a new task
            start = self._task_start if self._printed_command else 0
            if failures := self._fail_call(find_trigger(calls[start:], position - start), permanent=permanent):
                break
        assert failures, f"call {position} did not occur"
        if self._printed_command and not self._task_start:
            self._task_start = position
        return failures

    def _fail_call(self, trigger: list[str], *, permanent: bool) -> int:
        """Start or continue the task with a fault. Return the number of failed calls."""
        if not self._printed_command:
            self.prepare()
        before = self._get_task()
        self.agent.inject(self.host, *trigger, permanent=permanent)
        code, output = self._run_with_fault(self._printed_command or self.words)
        if code == 0:
            self.agent.wait_for_cleanup(self.host)
        failures, serving, task = self.agent.repair(self.host), self._is_serving(), self._get_task()
        print(f"==== {code=}, {failures=}, {serving=}, {task['kind']} {task['status']}")
        assert "Traceback" not in output
        if code and INJECTED not in " ".join(output.split()):
            assert failures, "the command has failed without a fault"
            self.hidden_causes.append(trigger or [output])
        assert self.list_foreign_files() == self._foreign
        if code and all(task[field] == before[field] for field in ("task_id", "status", "ended_at")):
            assert serving or self._printed_command, "a refused command has stopped a node"
        elif task["status"] == "SUCCESS":  # possibly an automatic rollback
            self._printed_command = ()
            self.finish()
        else:
            commands = _RECOVERY_COMMAND.findall(output)
            assert commands, "the task has failed, and no command was printed"
            self._printed_command = commands[-1].split()
            if task["kind"] == "ROLLING_BACK" and "rollback" not in self.words:  # an automatic rollback
                self.finish()
        return failures

    def finish(self) -> None:
        """Run the last suggested command without faults, assert that all nodes serve, and restore the initial state."""
        if self._printed_command:
            self.operator.run(*self._printed_command)
            self._printed_command = ()
        assert self._is_serving()
        if self._get_task()["status"] == "RUNNING":  # the rejection was refused, so the canary is still waiting
            self.operator.run(*self.words)
        if self.list_versions() == [self.target]:
            self.operator.run("task", "rollback", self.name, "--yes", "--no-rehearse", "--watch")
        self.assert_restored()

    def _run_with_fault(self, arguments: Sequence[str]) -> tuple[int, str]:
        """Run the command and return its exit code and output.

        If the task reports that it is waiting because of the injected fault, remove the fault.
        """
        output = self.home / "output"
        output.write_text("")
        process = ShardliftProcess(self.home, *arguments, output=output)
        try:
            for _ in range(_TIMEOUT_S // 5):
                with suppress(subprocess.TimeoutExpired):
                    return process.wait(5), output.read_text()
                if INJECTED in json.dumps((fetch_task_from_server(self.home, self.name) or {}).get("waits")):
                    self.agent.repair(self.host)
            pytest.fail("the command neither exits nor reports the cause")
        finally:
            process.kill()
            print(output.read_text())

    def _get_task(self) -> Task:
        return self.operator.wait_for(bool)

    def _is_serving(self) -> bool:
        health = f"/_cluster/health?wait_for_status=green&wait_for_nodes={self.node_count}"
        try:
            return self.request("GET", health).is_success
        except httpx.TransportError:
            return False
