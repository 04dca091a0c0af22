"""Helpers that run `shardlift` from a fork server, because imports dominate the run time of a command."""

from __future__ import annotations

import ctypes
import multiprocessing
import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from types import MappingProxyType

_TIMEOUT_S = 300
FORKS = multiprocessing.get_context("forkserver")
# Everything that a server needs, and the commands that the tests run most.
FORKS.set_forkserver_preload(
    [
        "tests.support.engine.crashing_serve",
        "aiosqlite",
        "alembic.command",
        "shardlift.cli.connection.in_process",
        "shardlift.cli.commands.clusters",
        "shardlift.cli.commands.web_ui",
        "shardlift.cli.commands.serve",
        "shardlift.cli.commands.tasks",
        "shardlift.cli.commands.upgrades",
        "shardlift.simulator.backend",
    ]
)


class ShardliftProcess:
    """A CLI command in a separate process, with an interface like `subprocess.Popen`.

    The process writes to the file `output`. `settings` are added to its environment.
    """

    def __init__(
        self,
        home: Path,
        *words: str,
        output: Path,
        errors: Path | None = None,
        settings: Mapping[str, str] = MappingProxyType({}),
    ) -> None:
        environment = {**os.environ, "SHARDLIFT_HOME": str(home), **settings}
        self.errors = errors or output
        network = Path(f"/proc/{os.getpid()}/task/{threading.get_native_id()}/ns/net")
        arguments = (environment, words, output, self.errors, network)
        self._process = FORKS.Process(target=_run_in_child, args=arguments, daemon=True)
        self._process.start()
        assert self._process.pid is not None
        self.pid = self._process.pid

    @property
    def returncode(self) -> int | None:
        return self._process.exitcode

    def poll(self) -> int | None:
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        self._process.join(timeout)
        if self._process.exitcode is None:
            raise subprocess.TimeoutExpired("shardlift", timeout or 0)
        return self._process.exitcode

    def send_signal(self, number: signal.Signals) -> None:
        if self._process.exitcode is None:
            os.kill(self.pid, number)

    def wait_for_message(self, text: str) -> None:
        """Wait until the given text appears on the process's stderr."""
        deadline_s = time.monotonic() + _TIMEOUT_S
        while text not in (stderr := self.errors.read_text() if self.errors.exists() else ""):
            assert self.poll() is None, f"the command exited without {text!r}:\n{stderr}"
            assert time.monotonic() < deadline_s, f"no message contains {text!r}:\n{stderr}"
            time.sleep(0.02)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


@contextmanager
def start_cli_process(*words: str) -> Iterator[ShardliftProcess]:
    """Start a CLI command in a separate process, and kill it when the context exits."""
    with tempfile.TemporaryDirectory() as directory:
        output = Path(directory) / "output"
        process = ShardliftProcess(
            Path(os.environ["SHARDLIFT_HOME"]), *words, output=output, errors=output.with_suffix(".err")
        )
        try:
            yield process
        finally:
            process.kill()
            process.wait(30)


def run_cli_command(home: Path, *words: str, code: int = 0, timeout_s: float = _TIMEOUT_S) -> str:
    """Run `shardlift` with the given state directory, assert its exit code, and return its stdout."""
    with tempfile.TemporaryDirectory() as directory:
        output, errors = Path(directory) / "output", Path(directory) / "errors"
        process = ShardliftProcess(home, *words, output=output, errors=errors)
        assert process.wait(timeout_s) == code, errors.read_text()
        return output.read_text()


def _run_in_child(
    environment: Mapping[str, str], words: tuple[str, ...], output: Path, errors: Path, network: Path
) -> None:
    from shardlift.cli.main import main  # noqa: PLC0415  (preloaded by the fork server; the tests do not need it)

    _join_network(network)
    os.environ.clear()
    os.environ.update(environment)
    for stream, path in ((sys.stdout, output), (sys.stderr, errors)):
        sink = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        os.dup2(sink, stream.fileno())
        os.close(sink)
    sys.argv[1:] = words
    main()


def _join_network(network: Path) -> None:
    """Join the caller's network namespace.

    The fork server stays in the namespace of the first command, but each rack of test hosts has its own.
    """
    with suppress(FileNotFoundError):  # not Linux, or the caller's thread has ended
        if network.readlink() != Path("/proc/self/ns/net").readlink():
            with network.open() as namespace:
                assert ctypes.CDLL(None).setns(namespace.fileno(), 0) == 0
