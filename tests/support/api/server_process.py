"""Helpers that run `shardlift serve` as a child process."""

import json
import os
import resource
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from tests.support.cli_process import ForkedCommand


class ServerProcess(ForkedCommand):
    """A server on a free port. `stderr` reads its log, unless that goes to the descriptor `terminal`."""

    def __init__(self, environment: dict[str, str], files: int | None, terminal: int | None) -> None:
        reader, writer = os.pipe()
        limit = partial(resource.setrlimit, resource.RLIMIT_NOFILE, (files, files)) if files else None
        super().__init__(("serve", "--port", "0"), environment, {2: terminal or writer}, limit)
        os.close(writer)
        self.stderr = os.fdopen(reader)


@contextmanager
def spawn_server(
    home: Path, *, files: int | None = None, terminal: int | None = None, **settings: object
) -> Iterator[ServerProcess]:
    """Run a server on a free port until the context exits. `files` is its limit on open files."""
    variables = {f"SHARDLIFT_{name.upper()}": str(value) for name, value in settings.items()}
    process = ServerProcess({**os.environ, "SHARDLIFT_HOME": str(home), **variables}, files, terminal)
    try:
        yield process
    finally:
        process.kill()
        process.wait(60)
        process.stderr.close()


@contextmanager
def run_server_process(state_dir: Path, **options: Any) -> Iterator[tuple[ServerProcess, dict[str, str]]]:
    """Start a server and wait until it is ready. Yield the process and the contents of `serve.json`."""
    with spawn_server(state_dir, **options) as process:
        read_log_until(process, "serving")
        yield process, json.loads((state_dir / "serve.json").read_text())


def read_log_until(process: ServerProcess, word: str) -> list[str]:
    """Return the log lines up to and including the first one that contains `word`."""
    lines = []
    for line in process.stderr:
        lines.append(line)
        if word in line:
            return lines
    raise AssertionError(f"the server exited without {word!r}: {lines}")
