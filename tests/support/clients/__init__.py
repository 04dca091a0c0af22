"""Unmodified CSS API clients, and a test scenario that they all share."""

import pytest

pytest.register_assert_rewrite("tests.support.clients.scenario")
