"""The complete API with a real service and simulated clusters, as a target for fuzzing.

The request generator is synchronous, so the service runs in a separate thread.
"""

import asyncio
import threading
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, contextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any

import httpx
import requests
from fastapi import FastAPI

from shardlift.background.loops import run_all_loops
from shardlift.emulator.server import Emulation, EmulatorOptions
from shardlift.emulator.state_dirs import create_temp_state_dir
from shardlift.model import InstanceType, Simulation, TaskStatus
from shardlift.model.requests import CreateClusterRequest, Credentials, NodeGroup, UpgradeRequest
from shardlift.server.auth.signing import sign_request
from shardlift.server.docs import get_openapi_document
from shardlift.timing.clock import SystemClock
from tests.support.api.api_client import BASE, open_api
from tests.support.clusters.samples import make_task

# Imported lazily, because the import takes seconds and every pytest worker collects the tests.
if TYPE_CHECKING:
    from schemathesis import Case
    from schemathesis.schemas import APIOperation


OLD, NEW = "opensearch:2.19.4", "opensearch:3.4.0"
_CALL_TIMEOUT_S = 60
# Authentication adds these headers.
_CREDENTIALS = {"authorization", "x-auth-token"}


@cache
def document() -> dict[str, Any]:
    """Return the OpenAPI document, which is the same for every state directory."""

    async def build_document(state_dir: Path) -> dict[str, Any]:
        async with open_api(state_dir) as api:
            return get_openapi_document(Emulation(EmulatorOptions(), run_all_loops).create_app(api.service))

    with create_temp_state_dir() as state_dir:
        return asyncio.run(build_document(state_dir))


@cache
def get_api_operations() -> dict[str, APIOperation[Any, Any, Any, Any]]:
    """Return the API operations by name, for example `GET /api/v1/images`."""
    import schemathesis  # noqa: PLC0415

    operations = (result.ok() for result in schemathesis.openapi.from_dict(document()).get_all_operations())
    return {f"{operation.method.upper()} {operation.path}": operation for operation in operations}


def assert_documented(case: Case, response: httpx.Response) -> None:
    """Assert that the response's status, headers and body conform to the OpenAPI document."""
    from schemathesis.checks import not_a_server_error  # noqa: PLC0415
    from schemathesis.specs.openapi import checks  # noqa: PLC0415

    all_checks = [
        not_a_server_error,
        checks.status_code_conformance,
        checks.content_type_conformance,
        checks.response_headers_conformance,
        checks.response_schema_conformance,
    ]
    case.validate_response(response, checks=all_checks)


@dataclass
class FuzzTarget:
    """An API with two projects. `ids` maps each path parameter to existing resources in various states."""

    app: FastAPI
    credentials: Credentials
    other: Credentials
    ids: dict[str, tuple[str, ...]]
    ended: str
    loop: asyncio.AbstractEventLoop = field(default_factory=asyncio.get_running_loop)

    def run[T](self, work: Awaitable[T]) -> T:
        async def await_result() -> T:
            return await work

        return asyncio.run_coroutine_threadsafe(await_result(), self.loop).result(_CALL_TIMEOUT_S)

    def send(self, method: str, url: str, headers: dict[str, str], body: bytes) -> httpx.Response:
        """Send this request once, without changes."""

        async def send_request() -> httpx.Response:
            transport = httpx.ASGITransport(self.app, raise_app_exceptions=False)
            async with httpx.AsyncClient(transport=transport, timeout=_CALL_TIMEOUT_S) as client:
                return await client.request(method, url, headers=headers, content=body)

        return self.run(send_request())

    def call(
        self,
        case: Case,
        credentials: Callable[[str, str, dict[str, str], bytes], dict[str, str]],
        content: bytes | None = None,
    ) -> httpx.Response:
        """Send a generated request with these credentials. `content` replaces its body."""
        prepared = requests.Request(**_filter_request_kwargs(case.as_transport_kwargs(base_url=BASE))).prepare()
        headers = {
            name: value
            for name, value in prepared.headers.items()
            if name.lower() not in {*_CREDENTIALS, "content-length"}
        }
        body = (prepared.body or b"") if content is None else content
        body = body.encode() if isinstance(body, str) else body
        assert prepared.method is not None
        assert prepared.url is not None
        return self.send(prepared.method, prepared.url, credentials(prepared.method, prepared.url, headers, body), body)

    def sign_request(self, method: str, url: str, headers: dict[str, str], body: bytes) -> dict[str, str]:
        plain = {name: value for name, value in headers.items() if name.lower() not in ("host", "x-sdk-date")}
        now = datetime.now(UTC)
        return (
            sign_request(
                method,
                url,
                ak=self.credentials.ak,
                sk=self.credentials.sk,
                now=now,
                headers=_select_signed_headers(plain),
                body=body,
            )
            | plain
        )

    def add_owner_token(self, _method: str, _url: str, headers: dict[str, str], _body: bytes) -> dict[str, str]:
        return headers | {"X-Auth-Token": str(self.app.state.owner_token)}

    def add_project_token(self, _method: str, _url: str, headers: dict[str, str], _body: bytes) -> dict[str, str]:
        return headers | {"X-Auth-Token": self.credentials.token}


def _filter_request_kwargs(kwargs: dict[str, Any]) -> dict[str, Any]:
    known = ("method", "url", "headers", "params", "data", "json", "cookies", "files")
    return {key: value for key, value in kwargs.items() if key in known and value is not None}


def _select_signed_headers(headers: dict[str, str]) -> dict[str, str]:
    """Return the headers to sign. The request may have unsigned headers too."""
    return {name: value for name, value in headers.items() if name.lower() == "content-type"}


@contextmanager
def open_fuzz_target(state_dir: Path) -> Iterator[FuzzTarget]:
    """Run the API in a background thread, with timeouts for startup and shutdown."""
    ready: list[FuzzTarget | BaseException] = []
    started, stop = threading.Event(), asyncio.Event()

    async def serve() -> None:
        async with AsyncExitStack() as stack:
            ready.append(await _create_fuzz_target(stack, state_dir))
            started.set()
            await stop.wait()

    def run_event_loop() -> None:
        try:
            asyncio.run(serve())
        except BaseException as error:  # noqa: BLE001  (re-raised in the test thread)
            ready.append(error)
        finally:
            started.set()

    thread = threading.Thread(target=run_event_loop, name="fuzz stage", daemon=True)
    thread.start()
    assert started.wait(_CALL_TIMEOUT_S), "the API did not start in time"
    target = ready[-1]
    if isinstance(target, BaseException):
        raise target
    try:
        yield target
    finally:
        target.loop.call_soon_threadsafe(stop.set)
        thread.join(_CALL_TIMEOUT_S)
        assert not thread.is_alive()


async def _create_fuzz_target(stack: AsyncExitStack, state_dir: Path) -> FuzzTarget:
    unlimited = {"key_rate_per_s": 0, "refused_rate_per_s": 0, "cluster_lease_s": 100_000}
    service = (await stack.enter_async_context(open_api(state_dir, clock=SystemClock(), **unlimited))).service
    credentials, other = await service.create_project("mine"), await service.create_project("other")

    async def create_cluster(name: str, project_id: str) -> str:
        groups = (NodeGroup(InstanceType.ESS, 3),)
        simulation = Simulation(data_bytes=2**20, indices=1, speed=10_000)
        request = CreateClusterRequest(
            project_id, name, OLD, groups, ("zone-a", "zone-b", "zone-c"), driver="sim", simulation=simulation
        )
        return (await service.create_cluster(request)).id

    idle, busy, ended = [await create_cluster(name, credentials.project_id) for name in ("idle", "busy", "ended")]
    foreign = await create_cluster("foreign", other.project_id)
    running = await service.upgrade(UpgradeRequest(busy, NEW))
    foreign_task = await service.upgrade(UpgradeRequest(foreign, NEW))
    done = make_task(await service.load_cluster(ended), service.backend.get_image(NEW), status=TaskStatus.SUCCESS)
    await service.store.add_task(done)
    node = (await service.load_cluster(idle)).nodes[0]
    clusters, tasks = (idle, busy, ended, foreign), (running.id, done.id, foreign_task.id)
    image = service.backend.get_image(NEW)
    ids = {
        "project_id": (credentials.project_id,),
        "own": (idle, busy, ended),
        "foreign": (foreign,),
        "cluster_id": clusters,
        "cluster": (*clusters, "idle"),
        "task_id": tasks,
        "action_id": tasks,
        "instance_id": (node.id,),
        "node": (node.name,),
        "inst_type": ("all", "ess"),
        "upgrade_type": ("same", "cross"),
        "image": (NEW, image.id),
        "target_image_id": (image.id,),
        "ak": (credentials.ak,),
    }
    return FuzzTarget(Emulation(EmulatorOptions(), run_all_loops).create_app(service), credentials, other, ids, done.id)
