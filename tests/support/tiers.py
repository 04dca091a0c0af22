"""A pytest plugin for the tiers of tests.

It fails a test of `make test` that is skipped or has a prerequisite other than Python. It also adds the markers
`long` and `virtual_time`, by which CI selects tests.
"""

import inspect
from collections.abc import Generator
from fnmatch import fnmatchcase
from pathlib import Path

import pytest

_DIRECTORIES = tuple(Path(__file__).parents[1] / name for name in ("unit", "flows"))


def _is_in_fast_tier(item: pytest.Item) -> bool:
    return any(map(item.path.is_relative_to, _DIRECTORIES)) and item.get_closest_marker("slow") is None


def _runs_in_virtual_time(item: pytest.Item) -> bool:
    """A PostgreSQL server always runs in real time."""
    if not getattr(item.module, "VIRTUAL_TIME", False) or not inspect.iscoroutinefunction(item.function):
        return False
    return not hasattr(item, "callspec") or item.callspec.params.get("on_database") != "postgresql"


def _get_long_patterns(item: pytest.Item) -> tuple[str, ...]:
    marker = item.get_closest_marker("long_cases")
    return marker.args if marker else ()


def _matches(item: pytest.Item, pattern: str) -> bool:
    return fnmatchcase(item.callspec.id, pattern)


@pytest.hookimpl(wrapper=True)
def pytest_pycollect_makeitem(collector: pytest.Collector, name: str) -> Generator[None, object, object]:
    """Report a pattern of `long_cases` that matches no case. A test has all of its cases only with `--postgresql`."""
    cases = yield
    if isinstance(cases, list) and cases and collector.config.getoption("postgresql"):
        for pattern in _get_long_patterns(cases[0]):
            if not any(_matches(case, pattern) for case in cases):
                raise collector.CollectError(f"{name} has no case that matches long_cases({pattern!r})")
    return cases


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if (report.skipped or item.get_closest_marker("needs")) and _is_in_fast_tier(item):
        report.outcome = "failed"
        report.longrepr = "`make test` needs only Python and skips nothing: mark this test with `pytest.mark.slow`"
    return report


@pytest.hookimpl(tryfirst=True)  # before `-m` selects the tests
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if any(_matches(item, pattern) for pattern in _get_long_patterns(item)):
            item.add_marker(pytest.mark.long)
        if _runs_in_virtual_time(item):
            item.add_marker(pytest.mark.virtual_time)
