"""Fixtures for tests with real programs: engine nodes and a browser."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.browser.site import browser, context, site
from tests.support.engine.fixtures import quick_boots

__all__ = ["browser", "context", "quick_boots", "site"]

_LONGEST = Path(__file__).parent / "test_filtered_accounts.py"


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Run the longest test first. It mostly waits for its nodes, so other tests can run in parallel."""
    items.sort(key=lambda item: item.path != _LONGEST)
