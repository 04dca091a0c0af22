"""An operator who runs commands under disk faults. One task meets many faults, and may need one retry after each."""

import re
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress

import httpx
import pytest

from tests.support.cli_process import ShardliftProcess
from tests.support.real_hosts.agent_hooks import EventServer, install_hooks, listen_to_agent
from tests.support.real_hosts.disk_faults import DiskFault
from tests.support.real_hosts.operators import CliOperator
from tests.support.real_hosts.upgrades import fetch_engine_logs

_RETRY_COMMAND = re.compile(r"shardlift (task retry \S+)")
_COMMAND_TIMEOUT_S = 900
_START_TIMEOUT_S = 180


class DiskSweep:
    """An operator who runs commands while `fault` strikes its host, and retries each of them once per fault."""

    def __init__(self, operator: CliOperator, fault: DiskFault, events: EventServer) -> None:
        self.operator, self.books, self.fault, self._events = operator, operator.books, fault, events
        self.failures: list[str] = []  # the output of each command that needed a retry

    def run(self, operation: str, *words: str, options: Sequence[str] = (), first_point: str = "") -> None:
        """Run a command until it succeeds. Its retries get the `options` too.

        If the command is refused, or its task is rolled back automatically, the node must serve, and it runs again.
        """
        self.fault.start_operation(operation, first_point)
        while not self._run_with_retries(words, options):
            self.wait_until_serving()
            self.fault.start_operation(operation)

    def _run_with_retries(self, words: Sequence[str], options: Sequence[str]) -> bool:
        """Run a command and the retries that it prints. Return False if it was refused or rolled back."""
        is_upgrade, is_rolled_back = words[0] == "upgrade", False
        while True:
            faults_before = len(self.fault.injected)
            code, output = self.run_once(*words, *options)
            if code == 0:
                return not is_rolled_back
            if len(self.fault.injected) == faults_before:
                pytest.fail(f"the command has failed without a new fault {self._explain()}")
            self.failures.append(output)
            with self._events.lock:
                self.fault.repair(output)
            if not (retries := _RETRY_COMMAND.findall(output)):
                return False
            words = retries[-1].split()
            if is_upgrade and self.operator.wait_for(bool)["kind"] == "ROLLING_BACK":
                is_rolled_back = True
                self.fault.start_operation("rollback")

    def run_once(self, *words: str) -> tuple[int, str]:
        """Run a command to the end of its task, and return the exit code and the output."""
        file = self.operator.home / "output"
        file.write_text("")
        process = ShardliftProcess(self.operator.home, *words, "--watch", output=file)
        try:
            for _ in range(_COMMAND_TIMEOUT_S):
                self._events.raise_listener_error()
                with suppress(subprocess.TimeoutExpired):
                    code, output = process.wait(1), " ".join(file.read_text().split())
                    assert "Traceback" not in output
                    return code, output
            pytest.fail(f"the command does not exit: {self._explain()}")
        finally:
            process.kill()
            print("$ shardlift", *words, "\n" + file.read_text())

    def end_operation(self, *, is_task_over: bool = True) -> None:
        """Inject the fault that follows the last change, and wait until all nodes serve."""
        if is_task_over:
            self.wait_for_cleanup()
        with self._events.lock:
            self.fault.end_operation()
        self.wait_until_serving()

    def wait_until_serving(self) -> None:
        health = f"/_cluster/health?wait_for_status=green&wait_for_nodes={len(self.books.hosts)}&timeout=1s"
        deadline_s = time.monotonic() + _START_TIMEOUT_S
        while time.monotonic() < deadline_s:
            with suppress(httpx.TransportError):
                if self.books.request("GET", health, host=self.fault.host).is_success:
                    return
            time.sleep(0.2)
        pytest.fail(f"the node does not start: {self._explain()}")

    def wait_for_cleanup(self) -> None:
        deadline_s = time.monotonic() + _START_TIMEOUT_S
        while self.books.rack.run_ssh(self.fault.host, "test ! -e /var/lib/shardlift-host").returncode:
            assert time.monotonic() < deadline_s, "the task's files are still on the host"
            time.sleep(0.5)

    def _explain(self) -> str:
        with self._events.lock:
            return f"after {self.fault.injected[-1:]}\n{fetch_engine_logs(self.books)}"


@contextmanager
def start_disk_sweep(operator: CliOperator, fault: DiskFault) -> Iterator[DiskSweep]:
    """Reboot the fault's host on an ext4 image, with the hooks that inject the fault."""
    install_hooks(fault.rack, fault.host)
    fault.rack.move_to_ext4(fault.host)
    with listen_to_agent(fault) as events:
        sweep = DiskSweep(operator, fault, events)
        sweep.wait_until_serving()
        yield sweep
