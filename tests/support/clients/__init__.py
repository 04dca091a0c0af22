"""Unmodified clients of the CSS API, and one scenario for all of them."""

import pytest

pytest.register_assert_rewrite("tests.support.clients.scenario")
