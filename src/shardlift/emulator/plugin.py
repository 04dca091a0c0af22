"""The pytest plugin. pytest loads it in each run, so it loads the emulator only when a test asks for it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import pytest

    from shardlift.emulator.testing import Emulator

_MARKER = "css_emulator"
_running: dict[pytest.Config, dict[str, Emulator]] = {}  # by run of pytest, and by options


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", f"{_MARKER}(**options): options of `shardlift.testing.emulator` for the fixture")


def _css_emulator(request: pytest.FixtureRequest) -> Iterator[Emulator]:
    """An emulator of the CSS API with a new cluster. Tests with the same options share its server."""
    from shardlift.emulator.testing import emulator  # noqa: PLC0415 - slow to import

    markers = reversed(list(request.node.iter_markers(_MARKER)))  # that of the test wins over that of its module
    options = {name: value for marker in markers for name, value in marker.kwargs.items()}
    running, key = _running.setdefault(request.config, {}), repr(sorted(options.items()))
    if key not in running:
        stack = ExitStack()
        request.config.add_cleanup(stack.close)
        stack.callback(_running.pop, request.config, None)
        running[key] = stack.enter_context(emulator(**options))
    yield running[key]
    running[key].reset()


try:
    from pytest import fixture  # noqa: PT013 - only if pytest is installed
except ImportError:  # `shardlift.testing` works without pytest, and names the fixture
    css_emulator = None
else:
    css_emulator = fixture(_css_emulator, name="css_emulator")
