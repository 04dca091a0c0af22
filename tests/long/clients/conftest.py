"""Fixtures for tests with third-party API clients."""

import pytest

from tests.support.clients.sdks import build_sdk_clients
from tests.support.real_hosts.fixtures import books, rack

__all__ = ["books", "rack"]


@pytest.fixture(scope="session", autouse=True)
def programs() -> dict[str, list[str]]:
    """Build the client programs before other fixtures run, because the test hosts' network allows no downloads."""
    return build_sdk_clients()
