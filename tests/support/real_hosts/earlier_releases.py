"""Helpers that run the commands of an earlier Shardlift release, without a server."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from shardlift.model import SubStep
from tests.support.engine.crashing_serve import expire_leases
from tests.support.real_hosts.books import HOSTS
from tests.support.real_hosts.rack import PROJECT
from tests.support.real_hosts.upgrades import UPGRADE_TIMEOUT_S

COMMITS = ("fe41c21f",)
"""The releases that the tests with hosts and Compose projects run."""


@cache
def install_earlier_release(commit: str) -> str:
    """Install the release from the given commit and return its directory."""
    return subprocess.check_output([sys.executable, PROJECT / "tools/earlier_release.py", commit], text=True).strip()


def install_earlier_releases() -> None:
    """Install all releases in advance. The first installation needs a network, which the hosts do not have."""
    for commit in COMMITS:
        install_earlier_release(commit)


def find_crashing_server(commit: str) -> str:
    """Return the module name of `crashing_serve.py` in the release's own checkout."""
    tree = Path(install_earlier_release(commit))
    (file,) = tree.glob("tests/**/crashing_serve.py")
    return ".".join(file.relative_to(tree).with_suffix("").parts)


@dataclass(frozen=True)
class EarlierRelease:
    commit: str
    home: Path

    def run(self, *words: str, code: int = 0) -> str:
        """Run a command, assert its exit code, and return its output."""
        return self._run_module("shardlift", *words, code=code)

    def run_until_output(self, text: str, *arguments: str) -> None:
        """Run a command and kill it as soon as it prints the given text."""
        with self._start_process("shardlift", *arguments) as process:
            assert process.stdout is not None
            output = ""
            while text not in output:
                line = process.stdout.readline()
                assert line, output
                output += line

    def crash_after_step(self, step: SubStep) -> None:
        """Run the current task until this sub-step has taken effect on one node, but is not yet recorded."""
        points = self.home / "crashes.json"
        points.write_text(json.dumps([["acted", host, step] for host in HOSTS]))
        self._run_module(find_crashing_server(self.commit), str(self.home), str(points), code=-signal.SIGKILL)

    def _run_module(self, *arguments: str, code: int) -> str:
        with self._start_process(*arguments) as process:
            output, _ = process.communicate(timeout=UPGRADE_TIMEOUT_S)
        assert process.returncode == code, output
        return output

    @contextmanager
    def _start_process(self, *arguments: str) -> Iterator[subprocess.Popen[str]]:
        with subprocess.Popen(
            [".venv/bin/python", "-m", *arguments],
            cwd=install_earlier_release(self.commit),
            env={**os.environ, "SHARDLIFT_HOME": str(self.home)},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        ) as process:
            try:
                yield process
            finally:
                process.kill()
        if process.returncode == -signal.SIGKILL:
            expire_leases(self.home)
