"""The pytest plugin that provides the emulator fixture.

pytest loads plugins on every run. To keep startup fast, the emulator is imported only when a test requests the fixture.
"""

import os
from collections.abc import Iterator
from contextlib import ExitStack
from typing import TYPE_CHECKING, NamedTuple

lazy from shardlift.emulator.testing import emulator, renew

if TYPE_CHECKING:
    import pytest

    from shardlift.emulator.testing import Emulator

_MARKER = "css_emulator"
_IGNORED_VARIABLES = {"SHARDLIFT_HOME", "SHARDLIFT_HOST", "SHARDLIFT_PORT"}  # the emulator sets these itself


class _SharedEmulator(NamedTuple):
    """A running emulator, the environment variables it started with, and the exit stack that stops it."""

    css: Emulator
    variables: dict[str, str]
    stack: ExitStack


_running: dict[pytest.Config, dict[str, _SharedEmulator]] = {}  # keyed by pytest run, then by options


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", f"{_MARKER}(**options): options of `shardlift.testing.emulator` for the fixture")


def pytest_unconfigure(config: pytest.Config) -> None:
    _running.pop(config, None)


def _css_emulator(request: pytest.FixtureRequest) -> Iterator[Emulator]:
    """A CSS API emulator with a fresh cluster. Tests with the same options and settings share one server."""
    markers = reversed(list(request.node.iter_markers(_MARKER)))  # a test's marker overrides its module's
    options = {name: value for marker in markers for name, value in marker.kwargs.items()}
    running = _running.setdefault(request.config, {})
    key = repr(sorted(options.items()))
    variables = {name: value for name, value in os.environ.items() if name.upper().startswith("SHARDLIFT_")}
    variables = {name: value for name, value in variables.items() if name not in _IGNORED_VARIABLES}
    if key in running and running[key].variables != variables:
        running.pop(key).stack.close()
    if key not in running:
        stack = ExitStack()
        request.config.add_cleanup(stack.close)
        running[key] = _SharedEmulator(stack.enter_context(emulator(**options)), variables, stack)
    yield running[key].css
    renew(running[key].css)


try:
    from pytest import fixture  # noqa: PT013 - only if pytest is installed
except ImportError:  # `shardlift.testing` exports the fixture, but must work without pytest
    css_emulator = None
else:
    css_emulator = fixture(_css_emulator, name="css_emulator")
