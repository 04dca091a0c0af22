"""A pytest plugin that lets a long suite run in parts, and continue after a failure or `kill -9`.

`--resume NAME` records each test as soon as it has passed, and omits those that have passed with the same files.
pytest-timeout's `--session-timeout` ends a part. pytest's own `--stepwise` is not enough, because it remembers only a
failed test, and only if the session ends normally.
"""

import hashlib
import json
import math
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path

import pytest

_LIST_CHANGES = (
    "git rev-parse HEAD && git diff --binary HEAD && git ls-files -o --exclude-standard | git hash-object --stdin-paths"
)
_PLUGIN = "suite progress"


@dataclass(frozen=True)
class Checkpoint:
    """The progress of a test that takes longer than one part."""

    file: Path
    part_end_s: float = math.inf

    def load(self) -> dict:
        return json.loads(self.file.read_text()) if self.file.exists() else {}

    def save(self, progress: dict) -> None:
        """Store the progress. If the part is over, end the test, which then continues in the next part."""
        self.file.with_suffix(".new").write_text(json.dumps(progress))
        self.file.with_suffix(".new").replace(self.file)
        if time.time() > self.part_end_s:
            pytest.skip("it continues in the next part")


class SuiteProgress:
    """The outcomes of a suite's tests, with one file for each in pytest's cache."""

    def __init__(self, config: pytest.Config) -> None:
        changes = subprocess.run(_LIST_CHANGES, shell=True, cwd=config.rootpath, capture_output=True, check=False)
        if changes.returncode:
            raise pytest.UsageError(f"--resume needs a Git checkout: {changes.stderr.decode().strip()}")
        self._directory = config.cache.mkdir(f"{config.getoption('resume')}-{_hash(changes.stdout)}")
        self._outcomes: dict[str, list[str]] = {}
        self._selected: list[str] = []
        if hasattr(config, "workeroutput"):  # with pytest-xdist, only the workers collect tests
            config.workeroutput[_PLUGIN] = self._selected
        self.part_end_s = time.time() + (config.getoption("session_timeout") or math.inf)

    def get_file(self, test: str, kind: str) -> Path:
        return self._directory / f"{_hash(test.encode())}.{kind}"

    @pytest.hookimpl(trylast=True)  # after -k and -m
    def pytest_collection_modifyitems(self, config: pytest.Config, items: list[pytest.Item]) -> None:
        """Omit the tests that have passed. Those that have failed run last, so that each part makes progress."""
        self._selected[:] = [item.nodeid for item in items]
        config.hook.pytest_deselected(items=[item for item in items if self._has_passed(item.nodeid)])
        items[:] = [item for item in items if not self._has_passed(item.nodeid)]
        items.sort(key=lambda item: self.get_file(item.nodeid, "failed").exists())

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node) -> None:
        self._selected = getattr(node, "workeroutput", {}).get(_PLUGIN, self._selected)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        outcomes = self._outcomes.setdefault(report.nodeid, [])
        outcomes.append(report.outcome)
        if report.failed:
            self.get_file(report.nodeid, "failed").touch()
        elif outcomes == ["passed"] * 3:  # setup, call and teardown
            self.get_file(report.nodeid, "passed").touch()

    @pytest.hookimpl(trylast=True)  # syrupy restores the original exit code, and fails for snapshots not yet reached
    def pytest_sessionfinish(self, session: pytest.Session, exitstatus: int) -> None:
        """Treat the end of a part, and a suite with nothing left to run, as a success."""
        is_part_over = str(session.shouldfail).startswith("session-timeout")
        is_complete = self._selected and exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED
        if (is_part_over or is_complete) and not session.testsfailed:
            session.exitstatus = pytest.ExitCode.OK

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        passed, total = sum(map(self._has_passed, self._selected)), len(self._selected)
        advice = "Repeat the command to continue." if passed < total else "To run them again, add ARGS=--cache-clear."
        terminalreporter.write_line(f"{passed} of {total} tests have passed on this commit. {advice}")

    def _has_passed(self, test: str) -> bool:
        return self.get_file(test, "passed").exists()


def _hash(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()[:16]


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--resume", metavar="NAME", help="omit the tests that have passed under this name, on this commit")


def pytest_sessionstart(session: pytest.Session) -> None:
    if session.config.getoption("resume"):
        session.config.pluginmanager.register(SuiteProgress(session.config), _PLUGIN)


@pytest.fixture
def checkpoint(request: pytest.FixtureRequest, tmp_path: Path) -> Checkpoint:
    """The test's progress in earlier parts. Without `--resume`, the test always starts from the beginning."""
    if (progress := request.config.pluginmanager.get_plugin(_PLUGIN)) is None:
        return Checkpoint(tmp_path / "checkpoint.json")
    return Checkpoint(progress.get_file(request.node.nodeid, "json"), progress.part_end_s)
