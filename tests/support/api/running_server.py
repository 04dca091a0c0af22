"""A running server with simulated clusters, for testing unmodified clients.

The server runs in a separate thread at 1,000 times real speed, because the clients block the test thread.
"""

import asyncio
import itertools
import logging
import re
import threading
import time
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import httpx
import structlog
from openstack.connection import Connection
from otcextensions import sdk
from structlog.testing import capture_logs

from shardlift.config.settings import Settings
from shardlift.emulator.state_dirs import create_temp_state_dir
from shardlift.execution.backend import ClusterBackend
from shardlift.model import Cluster, Health, Node, SubStep, Task, TaskStatus
from shardlift.model.requests import Credentials
from shardlift.runner.runner import Runner
from shardlift.server.app import create_app
from shardlift.server.auth.signing import sign_request
from shardlift.service.service import Service
from shardlift.service.startup import open_service
from shardlift.simulator.backend import SimBackend
from shardlift.simulator.builder import build_world, make_sim_image
from shardlift.simulator.driver import SimDriver
from shardlift.simulator.engine import SimEngine
from shardlift.simulator.entities import MIB, IndexSpec
from shardlift.simulator.world import SimWorld
from shardlift.timing.clock import Clock, SystemClock
from tests.support.api.uvicorn_server import serve_in_event_loop
from tests.support.clusters.fast_clock import FastClock
from tests.support.clusters.worlds import make_cluster

OLD, NEW = make_sim_image("2.19.4"), make_sim_image("3.4.0")
SAME = replace(OLD, id="image-opensearch-2.19.4-patched", display_name="2.19.4_1.1.0_1217", priority=2)
ZONES = ("zone-a", "zone-b", "zone-c")
_SPEED = 1000
_TIMEOUT_S = 60.0
_POLL_INTERVAL_S = 0.05
# In virtual seconds. Virtual hours pass during one client request, so timeouts must be long.
_VIRTUAL_TIMEOUT_S = 1e7
_TIME = re.compile(r"20\d\d-\d\d-\d\dT\d\d:\d\d:\d\d")


class _Interceptor:
    """An interceptor that blocks selected calls. `holds` maps a call and a node to the event that releases it."""

    def __init__(self) -> None:
        self.holds: dict[tuple[str, str], asyncio.Event] = {}

    async def before_call(self, call: str, where: str, *, effect: bool) -> None:
        del effect
        if (call, where) in self.holds:
            await self.holds[call, where].wait()

    async def after_call(self, call: str, where: str, *, effect: bool) -> None:
        """Do nothing."""


class _Backend(ClusterBackend):
    """A backend with several independently simulated clusters."""

    def __init__(self) -> None:
        self.interceptor = _Interceptor()
        self.worlds: dict[str, SimWorld] = {}

    def open_engine(self, cluster: Cluster) -> SimEngine:
        return SimEngine(self.worlds[cluster.id], self.interceptor)

    def get_driver(self, _name: str) -> _Driver:
        return _Driver(self)

    def list_images(self) -> tuple:
        return (NEW, SAME, OLD)

    def get_image(self, ref: str):
        return SimBackend(next(iter(self.worlds.values())), self.list_images()).get_image(ref)

    def get_target_image(self, _cluster: Cluster, ref: str):
        return self.get_image(ref)


class _Driver(SimDriver):
    """A driver that routes each call to the simulated cluster that the node belongs to."""

    def __init__(self, backend: _Backend) -> None:
        super().__init__(None, backend.interceptor)
        self._worlds = backend.worlds

    def _get_world(self, node: Node) -> SimWorld:
        return self._worlds[node.cluster_id]


class RunningServer:
    """A running server with the projects `credentials` and `other`."""

    def __init__(
        self, service: Service, backend: _Backend, url: str, credentials: Credentials, other: Credentials
    ) -> None:
        self.service, self._backend, self.url, self.credentials, self.other = service, backend, url, credentials, other
        self._loop = asyncio.get_running_loop()
        self._names = (f"css-{number}" for number in itertools.count(1))
        self._addresses = (f"127.77.{number // 250}.{number % 250 + 1}" for number in itertools.count())

    def run_coroutine[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine in the server's thread and return its result."""
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(_TIMEOUT_S)

    def add_cluster(
        self,
        name: str | None = None,
        *,
        nodes: int = 3,
        zones: tuple[str, ...] = ("zone-a",),
        who: Credentials | None = None,
        settings: dict[str, str] | None = None,
    ) -> Cluster:
        """Add a green cluster with two indices of 10 MiB. `settings` apply to the second index."""
        return self.run_coroutine(
            self._add_cluster(name or next(self._names), nodes, zones, who or self.credentials, settings or {})
        )

    async def _add_cluster(
        self, name: str, nodes: int, zones: tuple[str, ...], who: Credentials, settings: dict
    ) -> Cluster:
        cluster = make_cluster(who.project_id, nodes, zones, name)
        cluster = replace(cluster, nodes=tuple(replace(node, address=next(self._addresses)) for node in cluster.nodes))
        specs = [IndexSpec("books", 2, 1, 10 * MIB), IndexSpec("films", 1, 1, 10 * MIB, settings)]
        self._backend.worlds[cluster.id] = build_world(cluster, self.service.clock, indices=specs)
        await self.service.store.add_cluster(cluster)
        return cluster

    def create_index(self, cluster: Cluster, name: str) -> None:
        """Create an index, and wait until it is green."""
        self.run_coroutine(self._create_index(self.get_simulation(cluster), name))

    async def _create_index(self, world: SimWorld, name: str) -> None:
        world.create_index(IndexSpec(name, 1, 1, MIB))
        await SimEngine(world).fetch_health(wait_stable=True, wait_status=Health.GREEN, timeout_s=_VIRTUAL_TIMEOUT_S)

    def get_simulation(self, cluster: Cluster) -> SimWorld:
        return self._backend.worlds[cluster.id]

    @contextmanager
    def block_call(self, call: str, node: str) -> Iterator[None]:
        """Block the given call for a node until the context exits."""
        self.run_coroutine(self._block_call(call, node))
        try:
            yield
        finally:
            self.run_coroutine(self._release_call(call, node))

    async def _block_call(self, call: str, node: str) -> None:
        self._backend.interceptor.holds[call, node] = asyncio.Event()

    async def _release_call(self, call: str, node: str) -> None:
        self._backend.interceptor.holds.pop((call, node)).set()

    def list_tasks(self, cluster: Cluster) -> tuple[Task, ...]:
        return self.run_coroutine(self.service.list_tasks(cluster.id)).items

    def abort_and_wait(self, cluster: Cluster) -> str:
        """Abort the running task immediately, wait for it to end, and return its ID."""
        return self.run_coroutine(self._abort_and_wait(cluster))

    async def _abort_and_wait(self, cluster: Cluster) -> str:
        task = (await self.service.list_tasks(cluster.id)).items[0]
        await self.service.abort(task.id)
        while (task := await self.service.load_task(task.id)).status is TaskStatus.RUNNING:
            await self.service.wait_for_task_change(task.id, task.revision, _VIRTUAL_TIMEOUT_S)
        return task.id

    def request_abort(self, cluster: Cluster) -> None:
        """Abort the running task without waiting for it to end."""
        self.run_coroutine(self.service.abort(self.list_tasks(cluster)[0].id))

    def sign_request(
        self, method: str, path: str, *, body: bytes = b"", who: Credentials | None = None
    ) -> dict[str, str]:
        """Return the headers of a signed request to this server."""
        who = who or self.credentials
        return sign_request(method, self.url + path, ak=who.ak, sk=who.sk, now=SystemClock().now(), body=body)


def poll_until[T](read: Callable[[], T], condition: Callable[[T], bool]) -> T:
    """Call `read` until its result satisfies the condition, and return that result."""
    deadline_s = time.monotonic() + _TIMEOUT_S
    while not condition(result := read()):
        assert time.monotonic() < deadline_s, result
        time.sleep(_POLL_INTERVAL_S)
    return result


@contextmanager
def run_test_server() -> Iterator[RunningServer]:
    """Yield a server with two projects and an empty in-memory state directory. Assert that it logs no secrets."""
    before = structlog.get_config() if structlog.is_configured() else None
    # An earlier test may have set a different log level.
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.DEBUG))
    try:
        with create_temp_state_dir() as state_dir, capture_logs() as logged:
            with _run_server_thread(state_dir) as server:
                yield server
                httpx.get(f"{server.url}/api/v1/keys", headers={"X-Auth-Token": "wrong"}, timeout=_TIMEOUT_S)
                secrets = [secret for key in (server.credentials, server.other) for secret in (key.sk, key.token)]
            log = str(logged)
            assert "sign_in_refused" in log
            assert not [secret for secret in secrets if secret in log]
    finally:
        structlog.reset_defaults()
        if before is not None:
            structlog.configure(**before)


@contextmanager
def _run_server_thread(state_dir: Path) -> Iterator[RunningServer]:
    servers: list[RunningServer] = []
    ready, stop = threading.Event(), asyncio.Event()
    errors: list[BaseException] = []

    async def serve() -> None:
        timeouts = dict.fromkeys(
            ("drain_timeout_s", "handover_timeout_s", "boot_timeout_s", "rejoin_timeout_s"), _VIRTUAL_TIMEOUT_S
        )
        settings = Settings(
            home=state_dir,
            zones=",".join(ZONES),
            cluster_lease_s=_VIRTUAL_TIMEOUT_S,
            cluster_lease_renew_s=_VIRTUAL_TIMEOUT_S / 4,
            **timeouts,
        )
        clock: Clock = FastClock(_SPEED)
        backend = _Backend()
        async with open_service(settings, backend=backend, clock=clock, role="test", in_memory=True) as service:
            runner = Runner(service.store, service.leases, backend=backend, settings=settings, clock=clock)
            credentials, other = await service.create_project("mine"), await service.create_project("other")
            async with serve_in_event_loop(create_app(service)) as url, asyncio.TaskGroup() as group:
                running = group.create_task(runner.run())
                servers.append(RunningServer(service, backend, url, credentials, other))
                ready.set()
                await stop.wait()
                running.cancel()

    def run() -> None:
        try:
            asyncio.run(serve())
        except BaseException as error:  # noqa: BLE001  (reported in the test thread)
            errors.append(error)
        finally:
            ready.set()

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    assert ready.wait(_TIMEOUT_S)
    try:
        assert servers, errors
        yield servers[0]
    finally:
        if servers:
            servers[0]._loop.call_soon_threadsafe(stop.set)
        thread.join(_TIMEOUT_S)
        assert not thread.is_alive(), "the server did not stop"
        assert not errors, errors


def connect_otc(server: RunningServer, token: str | None = None) -> Connection:
    """Return an OpenStack connection to the project `mine`. Uses a token because there is no identity service."""
    connection = Connection(
        auth_type="admin_token",
        auth={"endpoint": server.url, "token": token or server.credentials.token},
        css_endpoint_override=f"{server.url}/v1.0/{server.credentials.project_id}",
    )
    sdk.register_otc_extensions(connection)
    return connection


_STRINGS = ("id", "startTime", "endTime", "status", "agencyName", "totalNodes", "completedNodes", "currentNodeName",
            "executeTimes", "currentBatchNodes")  # fmt: skip
_IMAGE = ("id", "displayName", "imageDesc", "datastoreType", "datastoreVersion")
_STEP = ("name", "status", "desc", "beginTime", "endTime")


def check_details(page: dict[str, Any], *, moves: bool = False) -> list[dict[str, Any]]:
    """Assert that an UpgradeDetail response has every field, with the correct type and format. Return its tasks."""
    assert page.keys() == {"totalSize", "detailList"}
    assert type(page["totalSize"]) is int
    for task in page["detailList"]:
        kind_fields = {"migrateParam", "finalAzInfoMap"} if moves else {"imageInfo"}
        failed = {"failMessage"} if task["status"] in ("FAILED", "PARTIAL_FAILED") else set()
        assert task.keys() == {*_STRINGS, "batchSize", "currentNodeDetail"} | kind_fields | failed
        for key in (*_STRINGS, *(kind_fields - {"imageInfo"}), *failed):
            assert type(task[key]) is str, key
        assert type(task["batchSize"]) is int
        assert task["status"] in ("RUNNING", "SUCCESS", "FAILED", "PARTIAL_FAILED")
        assert _TIME.fullmatch(task["startTime"])
        assert _TIME.fullmatch(task["endTime"] or task["startTime"])
        assert (task["endTime"] == "") == (task["status"] == "RUNNING")
        assert task["executeTimes"].isdecimal()
        if not moves:
            image = task["imageInfo"]
            assert image.keys() == {*_IMAGE, "priority"}
            assert {type(image[key]) for key in _IMAGE} == {str}
            assert type(image["priority"]) is int
            assert re.fullmatch(re.escape(image["datastoreVersion"]) + r"_[0-9.]+_[0-9]{4}", image["displayName"])
        _check_steps(task["currentNodeDetail"])
        names = task["totalNodes"].split(",")
        for key in ("completedNodes", "currentNodeName", "currentBatchNodes"):
            assert set(filter(None, task[key].split(","))) <= set(names), key
    return page["detailList"]


def _check_steps(steps: list[dict[str, Any]]) -> None:
    assert [(step["order"], step["name"]) for step in steps] == [(step, step.title) for step in SubStep]
    for step in steps:
        assert step.keys() == {"order", *_STEP}
        assert type(step["order"]) is int
        assert {type(step[key]) for key in _STEP} == {str}
        assert step["status"] in ("WAITING", "RUNNING", "SUCCESS", "FAILED")
        waiting = step["status"] == "WAITING"
        assert waiting == (step["beginTime"] == ""), step
        assert (step["status"] in ("WAITING", "RUNNING")) == (step["endTime"] == ""), step
        for key in ("beginTime", "endTime"):
            assert not step[key] or _TIME.fullmatch(step[key])


def check_cluster(detail: dict[str, Any]) -> dict[str, Any]:
    """Assert that a ClusterDetail response has the fields that clients need, and return it."""
    assert type(detail["status"]) is str
    assert type(detail["actions"]) is list
    assert type(detail["actionProgress"]) is dict
    assert detail["actions"] == list(detail["actionProgress"])
    assert {type(value) for value in detail["actionProgress"].values()} <= {str}
    assert "failedReason" in detail
    assert detail["datastore"].keys() == {"type", "version", "subVersion"}
    assert detail["instances"]
    for node in detail["instances"]:
        assert node.keys() == {"id", "name", "type", "status", "azCode", "ip", "specCode", "volume"}
        assert {type(value) for key, value in node.items() if key != "volume"} == {str}
        assert (type(node["volume"]["type"]), type(node["volume"]["size"])) == (str, int)
    return detail
