"""Each agent call of a full-cluster restart upgrade and of a rejection fails in turn, once and permanently.

Every run must end with all nodes serving, or print a command that gets there. No foreign file may change.

The calls come from a run without faults. To save time, the printed command runs with the next fault already in place,
so one task meets many faults before it must succeed. `SWEEP_FROM=20` skips the first 20 calls.
"""

from __future__ import annotations

import asyncio
import json
import os
import re
import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import httpx
import pytest

from tests.engine.server import Server
from tests.hosts.books import VERSION, Books
from tests.hosts.fake_cluster import TARGET, create_fake_cluster
from tests.hosts.foreign_files import ADD_FOREIGN_FILES, DATA, MOUNT_REPOSITORY, list_foreign_files
from tests.hosts.installed_agent import INJECTED, InstalledAgent
from tests.hosts.operators import Operator, Task
from tests.hosts.rack import Rack
from tests.hosts.upgrades import log_in, nothing_left, shown, versions_of
from tests.support.quick_start import Shardlift, command

_TIMEOUT_S = 180
_RECOVERY_COMMAND = re.compile(r"^ +shardlift (task retry .*)", re.MULTILINE)
# A rejection removes this setting. Without it, the next rejection would make fewer calls.
_ADD_INITIAL_MASTERS = """
file=/etc/opensearch/opensearch.yml setting=cluster.initial_cluster_manager_nodes
sudo grep -q ^$setting $file || echo $setting: '["h1", "h2", "h3"]' | sudo tee -a $file
"""


def find_trigger(calls: list[str], position: int) -> list[str]:
    """Return this call with as many predecessors as distinguish it from all earlier calls, and at least one."""
    for start in reversed(range(position)):
        trigger = calls[start : position + 1]
        if all(calls[earlier : earlier + len(trigger)] != trigger for earlier in range(start)):
            return trigger
    return calls[:1]


class Sweep(ABC):
    """Runs one command repeatedly on the same cluster. Shardlift itself restores the starting state."""

    words: tuple[str, ...]
    node_count: int

    def __init__(self, books: Books, home: Path) -> None:
        self.books, self.home, self.host = books, home, books.hosts[0]
        self.operator, self.agent = Operator(books, home), InstalledAgent(books)
        self.agent.install(command(home, "host", "agent"))
        books.call("PUT", "/books", {"settings": {"number_of_replicas": self.node_count // 2}}).raise_for_status()
        command(home, *self.agent.adoption)
        self._foreign = list_foreign_files(books, self.host)
        self._printed_command: Sequence[str] = ()
        self._task_start = 0  # earlier calls belong to the initial check, which a retry does not repeat
        self.hidden_causes: list[list[str]] = []

    @abstractmethod
    def prepare(self) -> None:
        """Get ready for the command, and set `host` to the host that it will change."""

    def discover_calls(self) -> list[str]:
        self.prepare()
        self.agent.reset(self.host)
        self.operator.run(*self.words)
        self.agent.wait_for_cleanup(self.host)
        calls = self.agent.list_calls(self.host)
        self.finish()
        return calls

    def fail_each(self, calls: list[str], positions: Sequence[int], *, permanent: bool) -> list[int]:
        """Return the positions of the calls whose verb failed more than once."""
        repeated = []
        for position in positions:
            print(f"==== {time.strftime('%X')} call {position}, {calls[position]}, {permanent=}")
            for _ in range(2):  # if a retry skips the call and succeeds, start a new task
                start = self._task_start if self._printed_command else 0
                if failures := self._fail_call(find_trigger(calls[start:], position - start), permanent=permanent):
                    break
            assert failures, f"call {position} did not occur"
            if self._printed_command and not self._task_start:
                self._task_start = position
            if failures > 1:
                repeated.append(position)
        self.finish()
        return repeated

    def _fail_call(self, trigger: list[str], *, permanent: bool) -> int:
        """Start or continue the task with a fault. Return the number of failed calls."""
        if not self._printed_command:
            self.prepare()
        before = self._get_task()
        self.agent.inject(self.host, *trigger, permanent=permanent)
        code, printed = self._run_with_fault(self._printed_command or self.words)
        if code == 0:
            self.agent.wait_for_cleanup(self.host)
        failures, serving, task = self.agent.repair(self.host), self._is_serving(), self._get_task()
        print(f"==== {code=}, {failures=}, {serving=}, {task['kind']} {task['status']}")
        assert "Traceback" not in printed
        if code and INJECTED not in " ".join(printed.split()):
            assert failures, "the command has failed without a fault"
            self.hidden_causes.append(trigger)
        assert list_foreign_files(self.books, self.host) == self._foreign
        if code and all(task[field] == before[field] for field in ("task_id", "status", "ended_at")):
            assert serving or self._printed_command, "a refused command has stopped a node"
        elif task["status"] == "SUCCESS":  # possibly an automatic rollback
            self._printed_command = ()
            self.finish()
        else:
            found = _RECOVERY_COMMAND.findall(printed)
            assert found, "the task has failed, and no command was printed"
            self._printed_command = found[-1].split()
            if task["kind"] == "ROLLING_BACK":
                self.finish()
        return failures

    def finish(self) -> None:
        """Run the last printed command without a fault. All nodes must then serve. Restore the starting state."""
        if self._printed_command:
            self.operator.run(*self._printed_command)
            self._printed_command = ()
        assert self._is_serving()
        if self._get_task()["status"] == "RUNNING":  # the rejection was refused, so the canary is still waiting
            self.operator.run(*self.words)
        if versions_of(self.books) == [TARGET]:
            self.operator.run("task", "rollback", "books", "--yes", "--no-rehearse", "--watch")
        self._assert_restored()

    def _run_with_fault(self, words: Sequence[str]) -> tuple[int, str]:
        """Return exit code and output. If the task reports that it is waiting because of the fault, remove that."""
        output = self.home / "output"
        output.write_text("")
        process = Shardlift(self.home, *words, output=output)
        try:
            for _ in range(_TIMEOUT_S // 5):
                with suppress(subprocess.TimeoutExpired):
                    return process.wait(5), output.read_text()
                if INJECTED in json.dumps((shown(self.home, "books") or {}).get("waits")):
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
            return self.books.call("GET", health, host=self.host).is_success
        except httpx.TransportError:
            return False

    def _assert_restored(self) -> None:
        books = self.books
        asyncio.run(nothing_left(books.rack, [self.host], recovered=True))
        assert versions_of(books) == [VERSION] * self.node_count
        assert books.call("HEAD", "/books").is_success
        assert not any(books.call("GET", "/_cluster/settings").json().values())
        assert list_foreign_files(books, self.host) == self._foreign
        assert not books.rack.run(self.host, f"sudo find {DATA} -name '.old-*' -o -name 'shardlift*'")


class DowntimeSweep(Sweep):
    words = ("upgrade", "books", "--to", TARGET, "--downtime", "--watch")
    node_count = 1

    def prepare(self) -> None:
        """The cluster is ready as it is."""


class RejectionSweep(Sweep):
    words = ("task", "reject", "books", "--watch")
    node_count = 3

    def prepare(self) -> None:
        if TARGET not in versions_of(self.books):  # after a refusal, the canary is still waiting
            self.books.rack.run(self.host, _ADD_INITIAL_MASTERS)
            self.host = self.operator.upgrade_canary(TARGET, "--no-rehearse")


@pytest.mark.parametrize("kind", [DowntimeSweep, RejectionSweep], ids=["downtime", "rejection"])
def test_no_failed_agent_call_strands_a_node(
    kind: type[Sweep], rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books = create_fake_cluster(rack, tmp_path, count=kind.node_count, prepare=ADD_FOREIGN_FILES + MOUNT_REPOSITORY)
    log_in(books, monkeypatch)
    monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_S", "60")  # a busy machine stops processes for seconds
    server = Server(fast_home)
    server.start()
    try:
        sweep = kind(books, fast_home)
        calls = sweep.discover_calls()
        print("==== calls:", *calls)
        assert {"stop", "start"} <= {*calls}
        repeated = sweep.fail_each(calls, range(int(os.environ.get("SWEEP_FROM", "0")), len(calls)), permanent=True)
        sweep.fail_each(calls, repeated, permanent=False)  # for all others, that would be the same run again
        assert sweep.hidden_causes == [], "the output must show the agent's error"
    finally:
        server.kill()
