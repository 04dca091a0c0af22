"""A pytest plugin for the tiers of tests.

It fails a test of `make test` that is skipped or has a prerequisite other than Python, and applies `long_cases`.
"""

from collections.abc import Generator
from fnmatch import fnmatchcase
from pathlib import Path

import pytest

_DIRECTORIES = tuple(Path(__file__).parents[1] / name for name in ("unit", "flows"))


def _is_in_fast_tier(item: pytest.Item) -> bool:
    return any(map(item.path.is_relative_to, _DIRECTORIES)) and item.get_closest_marker("slow") is None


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
        marker = item.get_closest_marker("long_cases")
        if marker and any(fnmatchcase(item.callspec.id, pattern) for pattern in marker.args):
            item.add_marker(pytest.mark.long)
