"""A pytest plugin that fails a test of `make test` if it is skipped, or has a prerequisite other than Python."""

from collections.abc import Generator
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
