"""Fixtures for all tests."""

import asyncio
import gc
import json
import os
import shutil
import signal
import sys
import tempfile
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import closing, nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
import pytest_asyncio
import structlog
from hypothesis import HealthCheck, settings

# Fixtures import the server and the simulator lazily, so that running a single fast test has no startup delay.
if TYPE_CHECKING:
    from shardlift.cli.connection.client import ApiConnection
    from tests.support.api.api_client import ApiClient
    from tests.support.api.api_project import ApiProject
    from tests.support.clusters.worlds import SimulationLab

# pytest shows the values in a failed assertion only for test modules, plugins and the modules registered here.
pytest.register_assert_rewrite(
    "tests.support.api.css_snapshots",
    "tests.support.api.server_process",
    "tests.support.api.web_sessions",
    "tests.support.compose.fake_upgrades",
    "tests.support.compose.refusals",
    "tests.support.diagnosis",
    "tests.support.engine.application",
    "tests.support.engine.snapshot_steps",
    "tests.support.engine.stalled_cluster",
    "tests.support.fake_hosts.scripted_host",
    "tests.support.real_hosts.disk_scenarios",
    "tests.support.real_hosts.disk_sweep",
    "tests.support.real_hosts.recovery_contract",
    "tests.support.tasks.canaries",
    "tests.support.tasks.full_restarts",
    "tests.support.tasks.manual_upgrades",
    "tests.support.tasks.node_moves",
    "tests.support.tasks.zone_migrations",
)

pytest_plugins = (
    "tests.support.cpu_time",  # --cpu-times lists the most expensive tests
    "tests.support.needs",  # skips tests that this machine cannot run, and lists them at the end
    "tests.support.resume",  # --resume runs a long suite in parts
    "tests.support.tiers",  # keeps the tests of `make test` free of prerequisites
    "tests.support.wording",  # compares messages with snapshots
)

# Many containers disable the bytecode cache. Every test run and subprocess would then recompile all modules.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False

# Simulated upgrades create many short-lived objects. Less frequent garbage collection speeds them up by about 7%.
gc.freeze()
gc.set_threshold(50_000)

# Disable deadlines, so that a busy machine cannot fail a test, and use the same examples in every run.
settings.register_profile("shardlift", deadline=None, derandomize=True, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("shardlift")

# Background jobs of a shell ignore SIGINT, and the tests' subprocesses would inherit that. Restore the handler, so that
# they behave as they do in a terminal.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_asyncio_loop_factories(item: pytest.Item) -> Mapping[str, Callable[[], asyncio.AbstractEventLoop]]:
    """Use a virtual-time event loop for test modules that set `VIRTUAL_TIME = True`."""
    if not getattr(getattr(item, "module", None), "VIRTUAL_TIME", False):
        return {"real": asyncio.new_event_loop}
    from trials.virtual_time import VirtualLoop

    return {"virtual": VirtualLoop}


def pytest_addoption(parser: pytest.Parser) -> None:
    help_text = "run tests with the marker `databases` on PostgreSQL too, not only on SQLite"
    parser.addoption("--postgresql", action="store_true", help=help_text)


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    marker = metafunc.definition.get_closest_marker
    if metafunc.config.getoption("postgresql") and marker("databases") is not None and marker("sqlite") is None:
        databases = ["sqlite", pytest.param("postgresql", marks=pytest.mark.slow)]
        metafunc.parametrize("on_database", databases, indirect=True)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Keep a PostgreSQL case only if it has the parameters that its `databases` marker names."""

    def is_wanted(item: pytest.Item) -> bool:
        parameters = item.callspec.params if hasattr(item, "callspec") else {}
        if parameters.get("on_database") != "postgresql" or not (marker := item.get_closest_marker("databases")):
            return True
        return all(parameters[name] == value for name, value in marker.kwargs.items())

    items[:] = filter(is_wanted, items)


@pytest.fixture(autouse=True)
def on_database(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Select the test's database: SQLite, unless `pytest_generate_tests` passes PostgreSQL as the parameter."""
    if getattr(request, "param", "sqlite") == "sqlite":
        yield
        return
    from tests.support.databases import postgresql

    urls: dict[Path, str] = {}
    monkeypatch.setattr(postgresql, "urls", urls)
    yield
    for url in urls.values():
        postgresql.get_shared_server().drop_database(url)


@pytest.fixture(scope="session", autouse=True)
def shared_statements() -> Iterator[None]:
    from tests.support.databases.compiled_statements import share_compiled_statements

    with share_compiled_statements():
        yield


@pytest.fixture(autouse=True)
def copied_schema(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run the SQLite migrations once per process and copy the result, except in the config and store tests."""
    if request.path.parent.name not in {"config", "store"}:
        from tests.support.databases.empty_database import copy_or_migrate

        monkeypatch.setattr("shardlift.store.sqlite_schema._run_migrations", copy_or_migrate)


@pytest.fixture
def fast_home() -> Iterator[Path]:
    """An empty state directory, in memory if possible so that the many journal writes avoid disk I/O."""
    memory = Path("/dev/shm")
    base = memory if memory.is_dir() and os.access(memory, os.W_OK) else None
    home = Path(tempfile.mkdtemp(prefix="shardlift-test-", dir=base))
    try:
        yield home
    finally:
        shutil.rmtree(home)


@pytest.fixture(autouse=True)
def same_logs() -> Iterator[None]:
    """Restore the logging configuration after each test.

    CLI commands change it, which would hide log entries that later tests expect.
    """
    before = structlog.get_config() if structlog.is_configured() else None
    yield
    if before is None:
        structlog.reset_defaults()
    else:
        structlog.configure(**before)


@pytest.fixture
def shardlift(
    fast_home: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> Callable[..., tuple[int, Any, str]]:
    """A function that runs a CLI command in a temporary state directory.

    It returns the exit code, stdout (parsed if --json is given) and stderr. With `submit_only`, a server accepts the
    request and exits before it has run anything.
    """
    from shardlift.cli.connection.in_process import InProcessConnection
    from shardlift.cli.connection.session import Session
    from shardlift.cli.main import run

    monkeypatch.setenv("SHARDLIFT_HOME", str(fast_home))
    for name in ("SHARDLIFT_URL", "SHARDLIFT_TOKEN"):
        monkeypatch.delenv(name, raising=False)

    def run_command(
        *arguments: str, application: ApiConnection | None = None, submit_only: bool = False
    ) -> tuple[int, Any, str]:
        with closing(InProcessConnection()) if submit_only else nullcontext(application) as connection:
            code = run(arguments, Session(connection))
        out, err = capsys.readouterr()
        assert "Traceback" not in out + err
        return code, json.loads(out) if "--json" in arguments else out, err

    return run_command


@pytest.fixture(scope="session")
def home_of_books(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A state directory with the simulated cluster `books`. Tests copy it, because creating it is slow."""
    from shardlift.cli.connection.session import Session
    from shardlift.cli.main import run

    home = tmp_path_factory.mktemp("books")
    options = ("--image", "opensearch:2.19.4", "--driver", "sim", "--data", "10MiB", "--speed", "5000")
    with pytest.MonkeyPatch.context() as environment:
        environment.setenv("SHARDLIFT_HOME", str(home))
        for name in ("SHARDLIFT_URL", "SHARDLIFT_TOKEN"):
            environment.delenv(name, raising=False)
        assert run(("cluster", "create", "books", *options), Session(None)) == 0
    return home


@pytest.fixture
def books(
    home_of_books: Path, shardlift: Callable[..., tuple[int, Any, str]], fast_home: Path, capsys: pytest.CaptureFixture
) -> Callable[..., tuple[int, Any, str]]:
    """A function that runs a CLI command in a state directory that contains the simulated cluster `books`."""
    shutil.copytree(home_of_books, fast_home, dirs_exist_ok=True)
    capsys.readouterr()
    return shardlift


@pytest.fixture
async def lab(fast_home: Path, request: pytest.FixtureRequest) -> AsyncIterator[SimulationLab]:
    """A simulated cluster managed by a real service. `@pytest.mark.lab(...)` passes arguments to `open_lab`."""
    from tests.support.clusters.worlds import open_lab

    marker = request.node.get_closest_marker("lab")
    async with open_lab(fast_home, **(marker.kwargs if marker else {})) as opened:
        yield opened


@pytest_asyncio.fixture(scope="session", loop_scope="session")
async def api() -> AsyncIterator[ApiClient]:
    """An API client that is shared by the whole test session.

    Tests must run in its event loop: `pytest.mark.asyncio(loop_scope="session")`.
    """
    from shardlift.emulator.state_dirs import create_temp_state_dir
    from shardlift.timing.clock import SystemClock
    from tests.support.api.api_client import open_api

    unlimited = {"key_rate_per_s": 0, "refused_rate_per_s": 0, "cluster_lease_s": 100_000}
    with create_temp_state_dir() as home:
        async with open_api(home, clock=SystemClock(), zones="az-a,az-c", **unlimited) as api:
            yield api


@pytest_asyncio.fixture(loop_scope="session")
async def world(api: ApiClient) -> ApiProject:
    """A new project with its own cluster."""
    from tests.support.api.api_project import make_api_project

    return await make_api_project(api)
