"""Helpers that run `shardlift serve` as a child process."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any


@contextmanager
def spawn_server(
    home: Path, *, files: int | str = "$(ulimit -n)", stderr: int = subprocess.PIPE, **settings: object
) -> Iterator[subprocess.Popen[str]]:
    """Run a server on a free port until the context exits. `files` is its limit on open files."""
    variables = {f"SHARDLIFT_{name.upper()}": str(value) for name, value in settings.items()}
    process = subprocess.Popen(
        [
            "sh",
            "-c",
            f'ulimit -n {files} && exec "$@"',
            "sh",
            sys.executable,
            "-m",
            "shardlift",
            "serve",
            "--port",
            "0",
        ],
        env={**os.environ, "SHARDLIFT_HOME": str(home), **variables},
        stderr=stderr,
        stdout=subprocess.PIPE,
        text=True,
    )
    try:
        yield process
    finally:
        process.kill()
        process.communicate(timeout=10)


@contextmanager
def run_server_process(state_dir: Path, **options: Any) -> Iterator[tuple[subprocess.Popen[str], dict[str, str]]]:
    """Start a server and wait until it is ready. Yield the process and the contents of `serve.json`."""
    with spawn_server(state_dir, **options) as process:
        read_log_until(process, "serving")
        yield process, json.loads((state_dir / "serve.json").read_text())


def read_log_until(process: subprocess.Popen[str], word: str) -> list[str]:
    """Return the log lines up to and including the first one that contains `word`."""
    assert process.stderr is not None
    lines = []
    for line in process.stderr:
        lines.append(line)
        if word in line:
            return lines
    raise AssertionError(f"the server exited without {word!r}: {lines}")
