"""Helpers that run `shardlift` from a fork server, because imports dominate the run time of a command."""

import ctypes
import multiprocessing
import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from multiprocessing.reduction import DupFd
from operator import methodcaller
from pathlib import Path
from types import MappingProxyType

_TIMEOUT_S = 300
FORKS = multiprocessing.get_context("forkserver")
FORKS.set_forkserver_preload(["tests.support.preload"])


class _InheritedDescriptor:
    """A file descriptor that is passed to the child, where it is unpickled as its new number."""

    def __init__(self, number: int) -> None:
        self._number = number

    def __reduce__(self) -> tuple[object, ...]:
        return methodcaller("detach"), (DupFd(self._number),)


class ForkedCommand:
    """A CLI command in a separate process, with an interface like `subprocess.Popen`.

    `streams`: the descriptors that become its stdin (0), stdout (1) and stderr (2). The caller closes its own copies.
    `prepare`: a function that the child calls before the command.
    """

    def __init__(
        self,
        words: Sequence[str],
        environment: Mapping[str, str],
        streams: Mapping[int, int],
        prepare: Callable[[], object] | None = None,
    ) -> None:
        network = Path(f"/proc/{os.getpid()}/task/{threading.get_native_id()}/ns/net")
        inherited = {stream: _InheritedDescriptor(number) for stream, number in streams.items()}
        arguments = (words, environment, inherited, prepare, network)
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
            # The fork server reaps a process before it reports the exit code.
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


class ShardliftProcess(ForkedCommand):
    """A CLI command that appends to the file `output`. `settings` are added to its environment."""

    def __init__(
        self,
        home: Path,
        *words: str,
        output: Path,
        errors: Path | None = None,
        settings: Mapping[str, str] = MappingProxyType({}),
    ) -> None:
        self.errors = errors or output
        for file in (output, self.errors):
            file.touch(0o600)
        environment = {**os.environ, "SHARDLIFT_HOME": str(home), **settings}
        with output.open("ab") as stdout, self.errors.open("ab") as stderr:
            super().__init__(words, environment, {1: stdout.fileno(), 2: stderr.fileno()})

    def wait_for_message(self, text: str) -> None:
        """Wait until the given text appears on the process's stderr."""
        deadline_s = time.monotonic() + _TIMEOUT_S
        while text not in (stderr := self.errors.read_text()):
            assert self.poll() is None, f"the command exited without {text!r}:\n{stderr}"
            assert time.monotonic() < deadline_s, f"no message contains {text!r}:\n{stderr}"
            time.sleep(0.02)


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
    words: Sequence[str],
    environment: Mapping[str, str],
    streams: Mapping[int, int],
    prepare: Callable[[], object] | None,
    network: Path,
) -> None:
    from shardlift.cli.main import main  # noqa: PLC0415  (preloaded by the fork server; the tests do not need it)

    _join_network(network)
    os.environ.clear()
    os.environ.update(environment)
    for stream, number in streams.items():
        os.dup2(number, stream)
        os.close(number)
    if prepare:
        prepare()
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
