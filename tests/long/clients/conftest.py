"""Fixtures for tests with the clients of other makers."""

from __future__ import annotations

import pytest

from tests.support.clients.sdks import build_programs
from tests.support.real_hosts.fixtures import books, rack

__all__ = ["books", "rack"]


@pytest.fixture(scope="session", autouse=True)
def programs() -> dict[str, list[str]]:
    """First of all, because nothing can be downloaded in the network of the hosts."""
    return build_programs()
