"""The pytest plugin. pytest loads it in each run, so it loads the emulator only when a test asks for it."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import ExitStack
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    import pytest

    from shardlift.emulator.testing import Emulator

_MARKER = "css_emulator"
_OWN = {"SHARDLIFT_HOME", "SHARDLIFT_HOST", "SHARDLIFT_PORT"}  # the emulator chooses these itself


class _Shared(NamedTuple):
    """A server, the variables that it has read at its start, and what ends it."""

    css: Emulator
    variables: dict[str, str]
    stack: ExitStack


_running: dict[pytest.Config, dict[str, _Shared]] = {}  # by run of pytest, and by options


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", f"{_MARKER}(**options): options of `shardlift.testing.emulator` for the fixture")


def pytest_unconfigure(config: pytest.Config) -> None:
    _running.pop(config, None)


def _css_emulator(request: pytest.FixtureRequest) -> Iterator[Emulator]:
    """An emulator of the CSS API with a new cluster. Tests with the same options and settings share its server."""
    from shardlift.emulator.testing import emulator, renew  # noqa: PLC0415 - slow to import

    markers = reversed(list(request.node.iter_markers(_MARKER)))  # that of the test wins over that of its module
    options = {name: value for marker in markers for name, value in marker.kwargs.items()}
    running, key = _running.setdefault(request.config, {}), repr(sorted(options.items()))
    variables = {name: value for name, value in os.environ.items() if name.upper().startswith("SHARDLIFT_")}
    variables = {name: value for name, value in variables.items() if name not in _OWN}
    if key in running and running[key].variables != variables:
        running.pop(key).stack.close()
    if key not in running:
        stack = ExitStack()
        request.config.add_cleanup(stack.close)
        running[key] = _Shared(stack.enter_context(emulator(**options)), variables, stack)
    yield running[key].css
    renew(running[key].css)


try:
    from pytest import fixture  # noqa: PT013 - only if pytest is installed
except ImportError:  # `shardlift.testing` works without pytest, and names the fixture
    css_emulator = None
else:
    css_emulator = fixture(_css_emulator, name="css_emulator")
