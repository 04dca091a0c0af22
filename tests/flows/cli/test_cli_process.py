"""Tests that need a separate process: the imports of each command, and library logging."""

from __future__ import annotations

import json
import subprocess
import sys

from shardlift.emulator.testing import emulator

SLOW = {"alembic", "asyncio", "asyncssh", "cryptography", "fastapi", "httpx", "aiohttp", "pydantic"}
SLOW |= {"sqlalchemy", "structlog"}


def modules_of(*arguments: str) -> set[str]:
    """Run a command in a subprocess and return the modules that it imported."""
    code = "import sys; from shardlift.cli.main import run; run(sys.argv[1:]); print(*sys.modules, file=sys.stderr)"
    command = [sys.executable, "-c", code, *arguments]
    done = subprocess.run(command, capture_output=True, text=True, check=True, timeout=100)
    assert done.stdout
    return set(done.stderr.split())


def test_help_imports_no_slow_library():
    """These libraries take longer to import than everything else that `shardlift --help` does."""
    loaded = modules_of("--help")
    assert "typer" in loaded
    assert loaded & (SLOW | {"shardlift.model", "shardlift.service", "shardlift.simulator"}) == set()


def test_a_command_that_asks_a_server_imports_no_slow_library(monkeypatch):
    with emulator(speed=2000) as css:
        monkeypatch.setenv("SHARDLIFT_TOKEN", css.token)
        loaded = modules_of("--url", css.url, "cluster", "list") - {"pydantic"}  # Typer needs it for the value of --url
        assert loaded & (SLOW | {"shardlift.service"}) == set()


def test_a_command_without_a_server_loads_only_the_routes_that_it_calls(fast_home, monkeypatch):
    monkeypatch.setenv("SHARDLIFT_HOME", str(fast_home))
    modules_of("cluster", "list", "--json")  # creates the database
    loaded = modules_of("cluster", "list", "--json")
    assert "shardlift.server.native.tasks" in loaded
    unused = {"shardlift.server.native.keys", "shardlift.server.css.upgrades", "shardlift.server.web"}
    assert loaded & (unused | {"alembic", "aiohttp", "asyncssh", "jgo", "jinja2", "prometheus_client"}) == set()
    assert loaded & {"cryptography.x509", "httpx", "psutil", "shardlift.execution.executor"} == set()


def test_only_a_command_that_shows_the_version_asks_git_for_it(fast_home, monkeypatch):
    monkeypatch.setenv("SHARDLIFT_HOME", str(fast_home))
    assert "shardlift.version" in modules_of("--version")
    assert "shardlift.version" not in modules_of("cluster", "list", "--json") | modules_of("check", "--help")


def test_the_log_has_what_libraries_log() -> None:
    code = """
import logging
from shardlift.text.logs import configure_logs
configure_logs(as_json=True)
try:
    secret = "hush"
    1 / 0
except ZeroDivisionError:
    logging.getLogger("asyncio").exception("a task\\nbroke")
"""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    found = json.loads(done.stderr)
    assert (found["level"], found["event"], found["library"]) == ("error", "a task\nbroke", "asyncio")
    assert found["exception"].endswith("ZeroDivisionError: division by zero")
    assert "hush" not in done.stderr, "the traceback has no local variables"
