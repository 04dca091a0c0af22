"""The order of these tests."""

from __future__ import annotations

from pathlib import Path

import pytest

_HERE = Path(__file__).parent
_LONGEST = _HERE / "test_workers.py"


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Begin this folder with the workers. They wait for a minute, and at the end no other test would run meanwhile."""
    places = [at for at, item in enumerate(items) if item.path.parent == _HERE]
    in_order = sorted((items[at] for at in places), key=lambda item: item.path != _LONGEST)
    for at, item in zip(places, in_order, strict=True):
        items[at] = item
