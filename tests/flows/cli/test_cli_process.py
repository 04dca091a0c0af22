"""Tests that need a separate process: the imports of each command, and library logging."""

from __future__ import annotations

import json
import subprocess
import sys

from shardlift.emulator.testing import emulator

SLOW_LIBRARIES = {"alembic", "asyncio", "asyncssh", "cryptography", "fastapi", "httpx", "aiohttp", "pydantic"}
SLOW_LIBRARIES |= {"sqlalchemy", "structlog"}


def list_imported_modules(*arguments: str) -> set[str]:
    """Run a command in a subprocess and return the modules that it imported."""
    code = "import sys; from shardlift.cli.main import run; run(sys.argv[1:]); print(*sys.modules, file=sys.stderr)"
    command = [sys.executable, "-c", code, *arguments]
    result = subprocess.run(command, capture_output=True, text=True, check=True, timeout=100)
    assert result.stdout
    return set(result.stderr.split())


def test_help_does_not_import_slow_libraries():
    """These libraries take longer to import than everything else that `shardlift --help` does."""
    loaded = list_imported_modules("--help")
    assert "typer" in loaded
    assert loaded & (SLOW_LIBRARIES | {"shardlift.model", "shardlift.service", "shardlift.simulator"}) == set()


def test_remote_command_does_not_import_slow_libraries(monkeypatch):
    with emulator(speed=2000) as css:
        monkeypatch.setenv("SHARDLIFT_TOKEN", css.token)
        loaded = list_imported_modules("--url", css.url, "cluster", "list") - {
            "pydantic"
        }  # Typer needs it for the value of --url
        assert loaded & (SLOW_LIBRARIES | {"shardlift.service"}) == set()


def test_local_command_imports_only_required_routes(fast_home, monkeypatch):
    monkeypatch.setenv("SHARDLIFT_HOME", str(fast_home))
    list_imported_modules("cluster", "list", "--json")  # creates the database
    loaded = list_imported_modules("cluster", "list", "--json")
    assert "shardlift.server.native.tasks" in loaded
    unused = {"shardlift.server.native.keys", "shardlift.server.css.upgrades", "shardlift.server.web"}
    assert loaded & (unused | {"alembic", "aiohttp", "asyncssh", "jgo", "jinja2", "prometheus_client"}) == set()
    assert loaded & {"cryptography.x509", "httpx", "psutil", "shardlift.execution.executor"} == set()


def test_version_module_is_imported_only_for_version_option(fast_home, monkeypatch):
    monkeypatch.setenv("SHARDLIFT_HOME", str(fast_home))
    assert "shardlift.version" in list_imported_modules("--version")
    assert "shardlift.version" not in list_imported_modules("cluster", "list", "--json") | list_imported_modules(
        "check", "--help"
    )


def test_library_log_records_appear_in_json_log() -> None:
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
    result = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    record = json.loads(result.stderr)
    assert (record["level"], record["event"], record["library"]) == ("error", "a task\nbroke", "asyncio")
    assert record["exception"].endswith("ZeroDivisionError: division by zero")
    assert "hush" not in result.stderr, "the traceback has no local variables"
