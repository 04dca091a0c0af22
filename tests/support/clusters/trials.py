"""Fixtures for tests that run fault injection trials."""

import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
import structlog

from trials.pool import silence_logs
from trials.trial import create_template_database


@pytest.fixture(scope="module")
def template() -> Iterator[Path]:
    """An empty database, in memory if possible."""
    memory = Path("/dev/shm")
    with tempfile.TemporaryDirectory(prefix="shardlift-test-", dir=memory if memory.is_dir() else None) as home:
        silence_logs()
        yield create_template_database(Path(home))
        structlog.reset_defaults()  # later tests in this process read logs
