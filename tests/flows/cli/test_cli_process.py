"""Tests that need a separate process: the imports of each command, a whole upgrade, and library logging."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from shardlift.emulator.testing import emulator
from tests.support.clusters.rest_cluster import RestCluster, RestNode, serve_cluster

SLOW_LIBRARIES = {"alembic", "asyncio", "asyncssh", "cryptography", "fastapi", "httpx", "aiohttp", "pydantic"}
SLOW_LIBRARIES |= {"sqlalchemy", "structlog"}
_PRINT_MODULES = """
import sys
from shardlift.cli.main import run
code = run(sys.argv[1:])
print(*sys.modules, file=sys.stderr)
sys.exit(code)
"""


def list_imported_modules(*arguments: str) -> set[str]:
    """Run a command in a subprocess and return the modules that it imported."""
    command = [sys.executable, "-c", _PRINT_MODULES, *arguments]
    result = subprocess.run(command, capture_output=True, text=True, check=False, timeout=100)
    assert result.returncode == 0, result.stdout + result.stderr
    assert result.stdout
    return set(result.stderr.split())


@pytest.mark.slow
def test_help_does_not_import_slow_libraries():
    """These libraries take longer to import than everything else that `shardlift --help` does."""
    loaded = list_imported_modules("--help")
    assert "typer" in loaded
    assert loaded & (SLOW_LIBRARIES | {"shardlift.model", "shardlift.service", "shardlift.simulator"}) == set()


@pytest.mark.slow
def test_remote_command_does_not_import_slow_libraries(monkeypatch):
    with emulator(speed=2000) as css:
        monkeypatch.setenv("SHARDLIFT_TOKEN", css.token)
        loaded = list_imported_modules("--url", css.url, "cluster", "list") - {
            "pydantic"
        }  # Typer needs it for the value of --url
        assert loaded & (SLOW_LIBRARIES | {"shardlift.service"}) == set()


@pytest.mark.slow
@pytest.mark.long
def test_local_command_imports_only_required_routes(fast_home, monkeypatch):
    monkeypatch.setenv("SHARDLIFT_HOME", str(fast_home))
    list_imported_modules("cluster", "list", "--json")  # creates the database
    loaded = list_imported_modules("cluster", "list", "--json")
    assert "shardlift.server.native.tasks" in loaded
    unused = {"shardlift.server.native.keys", "shardlift.server.css.upgrades", "shardlift.server.web"}
    assert loaded & (unused | {"alembic", "aiohttp", "asyncssh", "jgo", "jinja2", "prometheus_client"}) == set()
    assert loaded & {"cryptography.x509", "httpx", "psutil", "shardlift.execution.executor"} == set()


@pytest.mark.slow
@pytest.mark.long
def test_status_of_adopted_cluster_imports_no_driver_and_no_planner(shardlift):
    cluster = RestCluster([RestNode(f"data-{at}") for at in range(3)], http_address="127.0.0.1:9")
    with serve_cluster(cluster) as url:
        assert shardlift("cluster", "adopt", "books", url)[0] == 0
        loaded = list_imported_modules("status")
    assert "shardlift.engine.rest" in loaded
    unused = ("hosts.compose", "hosts.local", "hosts.ssh", "planning.rules.registry", "simulator", "admission")
    assert loaded & {f"shardlift.{name}" for name in unused} == set()


def test_new_interpreter_runs_whole_upgrade(books):
    """Unlike a forked command, it has to import each subsystem when it needs it."""
    command = [Path(sys.executable).with_name("shardlift"), "upgrade", "books", "--to", "3.4", "--watch", "--json"]
    task = json.loads(subprocess.check_output(command, env=os.environ | {"SHARDLIFT_CLUSTER_LEASE_S": "600"}))
    assert (task["status"], task["nodes_completed"]) == ("SUCCESS", 3)
    assert [node["version"] for node in books("cluster", "show", "books", "--json")[1]["nodes"]] == ["3.4.0"] * 3


@pytest.mark.long
@pytest.mark.slow
def test_version_module_is_imported_only_for_version_option(fast_home, monkeypatch):
    monkeypatch.setenv("SHARDLIFT_HOME", str(fast_home))
    assert "shardlift.version" in list_imported_modules("--version")
    assert "shardlift.version" not in list_imported_modules("cluster", "list", "--json") | list_imported_modules(
        "check", "--help"
    )


@pytest.mark.slow
def test_library_log_records_appear_in_json_log() -> None:
    code = """
import logging
from shardlift.cli.logging_setup import configure_logs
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
