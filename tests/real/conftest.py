"""Fixtures for tests with real programs: engine nodes and a browser."""

import pytest

from tests.support.browser.site import browser, context, site
from tests.support.engine.fixtures import quick_boots

__all__ = ["browser", "context", "quick_boots", "site"]

_FIRST = ("test_default_elasticsearch", "test_pasted_way_back", "test_rollback", "test_states")
_LAST = ("test_system_indices",)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Start the longest test of each target first, and leave the other long ones to the last worker."""
    items.sort(key=lambda item: (item.path.stem not in _FIRST, item.path.stem in _LAST))
