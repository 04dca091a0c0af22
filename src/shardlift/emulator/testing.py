"""A server with a simulated cluster and fault injection, for testing automation that uses the CSS API.

With pytest, request the `css_emulator` fixture. Otherwise, use `with emulator() as css: ...`. See docs/css.md for
examples of both.
"""

import asyncio
import dataclasses
import json
import logging
import sys
import threading
import time
import urllib.error
import urllib.parse
import urllib.request
import warnings
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

import structlog

from shardlift.config.settings import Settings
from shardlift.emulator.server import IMAGE, NAME, ConnectionDetails, EmulatorOptions, get_min_data_nodes, run_emulator
from shardlift.emulator.state_dirs import create_temp_state_dir
from shardlift.errors import ShardliftError, UsageError
from shardlift.model import InstanceType, Simulation, Strategy
from shardlift.model.requests import NodeGroup
from shardlift.store.copying import Rows, dump_rows, restore_rows
from shardlift.store.database import Database

SPEED = 600.0
_START_TIMEOUT_S = 60.0
_STOP_TIMEOUT_S = 30.0
_REQUEST_TIMEOUT_S = 75.0
_NO_PROXY_OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))
_CLUSTERS_MAX = 1000
# Tests poll in tight loops and try many invalid keys. A test that needs a 429 injects a fault.
_UNLIMITED = {"key_rate_per_s": 0, "refused_rate_per_s": 0, "project_streams_max": 10_000}


class _Default(int):
    """An integer default value that can be distinguished from an explicit argument."""


_DEFAULT_NODES = _Default(3)
_threads: dict[str, _ServerThread] = {}  # running emulators by URL


@dataclasses.dataclass(frozen=True, slots=True)
class Emulator:
    """A running emulator. Configure your clients with these fields."""

    url: str
    project_id: str
    ak: str
    sk: str
    token: str
    cluster_id: str
    cluster_name: str
    user: str = ""
    password: str = ""

    def requests(self, call: str | None = None) -> list[dict[str, Any]]:
        """Return the recorded CSS API requests, oldest first, optionally for one operation such as `upgrade_core`.

        Each has `call`, `method`, `path`, `query`, `headers`, `body`, `at`, and the response `status`.
        """
        query = f"?{urllib.parse.urlencode({'call': call})}" if call else ""
        requests: list[dict[str, Any]] = self.call("GET", f"/api/v1/emulator/requests{query}")["requests"]
        return requests

    def clear_requests(self) -> None:
        """Clear the recorded requests."""
        self.call("DELETE", "/api/v1/emulator/requests")

    def reset(self) -> None:
        """Restore the initial state, with no tasks, faults or recorded requests. This object's fields stay valid."""
        self.call("POST", "/api/v1/emulator/reset")

    def add_fault(self, kind: str, *, cluster_id: str | None = None, **fields: object) -> str:
        """Inject a fault and return its ID. See docs/css.md for the fault kinds and their fields.

        Raises UsageError if the fault is invalid.
        """
        body = {"cluster": cluster_id or self.cluster_id, "kind": kind, **fields}
        return str(self.call("POST", "/api/v1/faults", body)["fault_id"])

    def faults(self, cluster_id: str | None = None) -> list[dict[str, Any]]:
        """Return the active faults."""
        faults: list[dict[str, Any]] = self.call("GET", f"/api/v1/faults?{self._build_query_string(cluster_id)}")[
            "faults"
        ]
        return faults

    def clear_faults(self, cluster_id: str | None = None) -> None:
        """Clear all of the cluster's faults and undo their effects."""
        self.call("DELETE", f"/api/v1/faults?{self._build_query_string(cluster_id)}")

    def wait_task(self, task_id: str, timeout_s: float = 60) -> dict[str, Any]:
        """Wait for a task to finish and return its native API document. Raises ShardliftError on timeout."""
        path = f"/api/v1/tasks/{urllib.parse.quote(task_id)}"
        deadline_s = time.monotonic() + timeout_s
        task = self.call("GET", path)
        remaining_s = None
        while task["status"] == "RUNNING":
            if remaining_s == 0:  # the last request started after the deadline
                raise ShardliftError(f"task {task_id} is still running after {timeout_s:.0f} s: {task['blocked_by']}")
            remaining_s = max(int(deadline_s - time.monotonic()), 0)
            task = self.call("GET", f"{path}?after_revision={task['revision']}&wait_s={min(remaining_s, 30)}")
        return task

    def call(self, method: str, path: str, body: Mapping[str, object] | None = None) -> dict[str, Any]:
        """Send a token-authenticated request to the CSS or native API, and return the JSON response.

        Raises UsageError on an error response.
        """
        request = urllib.request.Request(  # noqa: S310  (the local emulator)
            self.url + path,
            data=None if body is None else json.dumps(body).encode(),
            method=method,
            headers={"X-Auth-Token": self.token, "Content-Type": "application/json"},
        )
        try:
            with _NO_PROXY_OPENER.open(request, timeout=_REQUEST_TIMEOUT_S) as response:
                result: dict[str, Any] = json.loads(response.read() or b"{}")
        except urllib.error.HTTPError as error:
            with error:
                details = json.load(error)
            raise UsageError(
                f"{method} {path.partition('?')[0]} returned {error.code}: {details.get('error_msg')}",
                field=details.get("field"),
                value=details.get("value"),
                remedy=details.get("remedy"),
            ) from None
        return result

    def _build_query_string(self, cluster_id: str | None) -> str:
        return urllib.parse.urlencode({"cluster": cluster_id or self.cluster_id})


@contextmanager
def emulator(
    *,
    nodes: int = _DEFAULT_NODES,
    zones: Sequence[str] = ("zone-a", "zone-b", "zone-c"),
    image: str = IMAGE,
    strategy: Strategy = Strategy.DRAIN,
    data_bytes: int = 2**28,
    speed: float = SPEED,
    strict: bool = False,
    snapshot: bool = False,
    images: Sequence[str] = (),
    user: str = NAME,
    password: str = "",
    **settings: object,
) -> Iterator[Emulator]:
    """Run a server with a green simulated cluster in a thread, on a free port of 127.0.0.1.

    See docs/css.md for the options. The default is three nodes, or two per zone with `strict`. `settings` accepts
    the fields of `Settings`. Raises ShardliftError if the server fails to start or stop.
    """
    _warn_about_unknown_settings(settings)
    options = EmulatorOptions(
        image=image,
        groups=(
            NodeGroup(
                InstanceType.ESS, get_min_data_nodes(zones) if strict and nodes is _DEFAULT_NODES else int(nodes)
            ),
        ),
        zones=tuple(zones),
        strategy=strategy,
        simulation=Simulation(data_bytes=data_bytes, speed=speed),
        strict=strict,
        snapshot=snapshot,
        images=(images,) if isinstance(images, str) else tuple(images),
        user=user,
        password=password,
    )
    _configure_quiet_logging()
    with create_temp_state_dir() as state_dir:
        overrides = {"clusters_max": _CLUSTERS_MAX, "project_clusters_max": _CLUSTERS_MAX, **_UNLIMITED, **settings}
        thread = _ServerThread(Settings(**{**overrides, "home": state_dir, "host": "127.0.0.1", "port": 0}), options)  # type: ignore[arg-type]
        ready = thread.begin()
        _threads[ready.url] = thread
        try:
            yield Emulator(**{field.name: getattr(ready, field.name) for field in dataclasses.fields(Emulator)})
        finally:
            del _threads[ready.url]
            thread.end()


def renew(css: Emulator) -> None:
    """Reset the emulator for the next test and clear its audit log, which is not possible through the API."""
    css.reset()
    _threads[css.url].empty_audit_log()


def _warn_about_unknown_settings(names: Iterable[str]) -> None:
    for name in names:
        if name not in Settings.model_fields:
            warnings.warn(
                f"unknown setting {name} has no effect; `shardlift docs settings` lists all settings", stacklevel=5
            )


def _configure_quiet_logging() -> None:
    """Log only warnings and above to the current stderr, unless structlog is already configured."""
    if not structlog.is_configured():
        structlog.configure(
            # Default tracebacks are slow, and show local variables, which may contain secrets.
            processors=[
                structlog.processors.add_log_level,
                structlog.dev.ConsoleRenderer(colors=False, exception_formatter=structlog.dev.plain_traceback),
            ],
            wrapper_class=structlog.make_filtering_bound_logger(logging.WARNING),
            logger_factory=lambda *_: structlog.PrintLogger(sys.stderr),
        )


class _ServerThread:
    """The thread that runs the server. Startup and shutdown have timeouts, so that tests cannot hang."""

    def __init__(self, settings: Settings, options: EmulatorOptions) -> None:
        self._settings = settings
        self._options = options
        self._started = threading.Event()
        self._ready: ConnectionDetails | None = None
        self._error: BaseException | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._stop_requested: asyncio.Event | None = None
        self._initial_audit_log: tuple[Database, Rows]
        self._thread = threading.Thread(target=self._run, name="shardlift-emulator", daemon=True)

    def begin(self) -> ConnectionDetails:
        self._thread.start()
        started = self._started.wait(_START_TIMEOUT_S)
        if self._error is not None:
            self._thread.join(_STOP_TIMEOUT_S)
            raise self._error
        if not started or self._ready is None:
            raise ShardliftError(f"the emulator did not start within {_START_TIMEOUT_S:.0f} s")
        return self._ready

    def empty_audit_log(self) -> None:
        assert self._loop is not None, "the emulator has started"
        asyncio.run_coroutine_threadsafe(restore_rows(*self._initial_audit_log), self._loop).result(_REQUEST_TIMEOUT_S)

    def end(self) -> None:
        if self._loop is not None and self._stop_requested is not None:
            self._loop.call_soon_threadsafe(self._stop_requested.set)
        self._thread.join(_STOP_TIMEOUT_S)
        if self._thread.is_alive():
            raise ShardliftError(f"the emulator did not stop within {_STOP_TIMEOUT_S:.0f} s")

    def _run(self) -> None:
        try:
            asyncio.run(self._serve())
        except BaseException as error:  # noqa: BLE001  (re-raised by `begin`)
            self._error = error
        finally:
            self._started.set()

    async def _serve(self) -> None:
        self._loop, self._stop_requested = asyncio.get_running_loop(), asyncio.Event()
        async with run_emulator(self._settings, self._options) as (service, ready):
            self._initial_audit_log = service.store.database, await dump_rows(service.store.database, audit=True)
            self._ready = ready
            self._started.set()
            await self._stop_requested.wait()
