"""A pytest plugin that records the CPU time of each test, with its fixtures and child processes.

Unlike the elapsed time, CPU time hardly depends on what else the machine is doing. A shared fixture counts for the
first test that uses it. Processes that leave the process tree, such as daemons, do not count.
"""

import json
import os
import resource
from collections import Counter
from collections.abc import Generator
from contextlib import suppress
from pathlib import Path

import pytest

_PROPERTY = "cpu_s"
_TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")
_STARTED = pytest.StashKey[float]()


def get_cpu_seconds() -> float:
    """Return the CPU time of this process and its descendants. Running descendants are only visible on Linux."""
    usages = (resource.getrusage(resource.RUSAGE_SELF), resource.getrusage(resource.RUSAGE_CHILDREN))
    return sum(usage.ru_utime + usage.ru_stime for usage in usages) + _get_descendant_cpu_seconds(os.getpid())


def _get_descendant_cpu_seconds(pid: int) -> float:
    # psutil reads every process of the machine to find the children, which takes longer than most tests.
    seconds = 0.0
    for thread in _list_threads(pid):
        with suppress(OSError):  # the thread or the child has just ended
            for child in (thread / "children").read_text().split():
                fields = Path("/proc", child, "stat").read_bytes().rpartition(b")")[2].split()
                ticks = sum(map(int, fields[11:15]))  # utime, stime, cutime and cstime
                seconds += ticks / _TICKS_PER_SECOND + _get_descendant_cpu_seconds(int(child))
    return seconds


def _list_threads(pid: int) -> list[Path]:
    try:
        return list(Path("/proc", str(pid), "task").iterdir())
    except OSError:
        return []


class CpuTimeRecorder:
    """A plugin that measures CPU time in the test's process and sends it to the main process in the test report."""

    def __init__(self, count: int, path: Path | None) -> None:
        self.count = count
        self.path = path
        self.seconds: dict[str, float] = {}

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, object, object]:
        item.stash[_STARTED] = get_cpu_seconds()
        return (yield)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_makereport(self, item: pytest.Item, call: pytest.CallInfo[None]) -> None:
        if call.when == "teardown":
            item.user_properties.append((_PROPERTY, max(0.0, get_cpu_seconds() - item.stash[_STARTED])))

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        seconds = dict(report.user_properties).get(_PROPERTY)
        if isinstance(seconds, float):
            self.seconds[report.nodeid] = seconds

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if hasattr(terminalreporter.config, "workerinput"):
            return
        files: Counter[str] = Counter()
        for test, seconds in self.seconds.items():
            files[test.partition("::")[0]] += seconds
        for kind, costs in (("tests", Counter(self.seconds)), ("files", files)):
            terminalreporter.section(f"the {kind} with the most CPU time")
            for name, seconds in costs.most_common(self.count):
                terminalreporter.line(f"{seconds:7.2f}s {name}")
        terminalreporter.line(f"{files.total():7.2f}s in all {len(self.seconds)} tests")
        if self.path is not None:
            self.path.write_text(json.dumps(self.seconds, indent=0, sort_keys=True))


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--cpu-times", type=int, default=0, metavar="N", help="list the N most expensive tests and files")
    parser.addoption("--cpu-times-file", type=Path, metavar="PATH", help="write the CPU time of each test as JSON")


def pytest_configure(config: pytest.Config) -> None:
    count, path = config.getoption("cpu_times"), config.getoption("cpu_times_file")
    if count or path:
        config.pluginmanager.register(CpuTimeRecorder(count, path))
