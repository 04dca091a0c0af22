"""The emulator server and its simulated cluster, used by `shardlift emulate` and the pytest fixture."""

from __future__ import annotations

import asyncio
import contextvars
import shlex
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path

from fastapi import FastAPI
from starlette.middleware import Middleware

from shardlift.background.loops import Loops, running
from shardlift.config.settings import Settings
from shardlift.emulator import control, identity
from shardlift.emulator.faults import create_app_with_faults
from shardlift.emulator.images import own_images, patch_of
from shardlift.emulator.journal import Journal, Recording
from shardlift.emulator.start import Start, require_simulated
from shardlift.errors import ShardliftError, UsageError
from shardlift.hosts.kinds import kind_of
from shardlift.images.catalogue import Catalogue
from shardlift.model import Cluster, InstanceType, Simulation, SnapshotState, Strategy
from shardlift.model.requests import CreateCluster, Credentials, NodeGroup
from shardlift.model.values.addresses import build_url
from shardlift.server.backends import open_backend
from shardlift.server.connections import Server, listen
from shardlift.server.docs import NATIVE_ERRORS
from shardlift.server.serve import Work
from shardlift.service.home.profile import read_credentials
from shardlift.service.opening import open_service
from shardlift.service.service import Service

IMAGE = "opensearch:2.19.4"
NAME = "emulated"
# How often the runner polls for new tasks. Emulated upgrades take only seconds.
_REST_S = 0.05
_LEASE_S = 60.0
_NODES = 3
_SNAPSHOT = "at-the-start"


@dataclass(frozen=True, slots=True)
class Shape:
    """Options for the emulator's cluster and API behavior.

    `strict`: reject every request that CSS rejects.
    `snapshot`: start with a snapshot of all indices.
    `images`: additional images, each as `NAME` or `NAME=ID`.
    `password`: the password for `user`; defaults to the secret key.
    """

    image: str = IMAGE
    groups: tuple[NodeGroup, ...] = (NodeGroup(InstanceType.ESS, 3),)
    zones: tuple[str, ...] = ("zone-a", "zone-b", "zone-c")
    strategy: Strategy = Strategy.DRAIN
    simulation: Simulation = field(default_factory=Simulation)
    strict: bool = False
    snapshot: bool = False
    images: tuple[str, ...] = ()
    user: str = NAME
    password: str = ""


@dataclass(frozen=True, slots=True)
class Ready:
    """The URL, credentials and IDs that a client needs to use the emulator.

    `sk` and `token` are secrets of a project that has only simulated clusters.
    """

    url: str
    project_id: str
    ak: str
    sk: str
    token: str
    cluster_id: str
    cluster_name: str
    user: str
    password: str
    home: Path | None = None

    def environment(self) -> Mapping[str, str]:
        """Return the environment variables that CSS clients and the README use."""
        home = {} if self.home is None else {"SHARDLIFT_HOME": str(self.home)}
        return home | {
            "CSS_URL": self.url,
            "CSS_PROJECT_ID": self.project_id,
            "CSS_AK": self.ak,
            "CSS_SK": self.sk,
            "CSS_TOKEN": self.token,
            "CSS_CLUSTER_ID": self.cluster_id,
            "CSS_USER": self.user,
            "CSS_PASSWORD": self.password,
            "HUAWEICLOUD_SDK_AK": self.ak,
            "HUAWEICLOUD_SDK_SK": self.sk,
        }

    def exports(self) -> str:
        """Format the environment variables as shell `export` statements."""
        return "".join(f"export {name}={shlex.quote(value)}\n" for name, value in self.environment().items())


def with_zones(settings: Settings, shape: Shape) -> Settings:
    """Return a copy of the settings that includes the cluster's zones, so that nodes can move back to them."""
    return settings.model_copy(update={"zones": ",".join(sorted(settings.zone_names | {*shape.zones}))})


def strict_nodes(zones: Sequence[str]) -> int:
    """Return the minimum number of data nodes that CSS requires for an upgrade: two per zone, at least three."""
    return max(2 * len(zones), _NODES)


class Emulation:
    """A running emulator, with its application, background worker and state for tests."""

    def __init__(self, shape: Shape, work: Work) -> None:
        self._shape = shape
        self._work = work
        self.journal = Journal()
        self.account: identity.Account | None = None
        self._turn = asyncio.Lock()
        self._service: Service
        self._start: Start
        self._working: asyncio.Task[None]

    def app(self, service: Service) -> FastAPI:
        self._service = service
        app = create_app_with_faults(service)
        app.state.emulation, app.state.strict = self, self._shape.strict
        app.include_router(control.router, responses=NATIVE_ERRORS)
        app.include_router(identity.router)
        app.user_middleware.insert(0, Middleware(Recording, journal=self.journal))
        return app

    @asynccontextmanager
    async def working(self, service: Service) -> AsyncIterator[None]:
        self._service = service
        await self._begin_work()
        try:
            yield
        finally:
            await self._end_work()

    async def make_ready(self, credentials: Credentials, home: Path | None = None) -> Ready:
        """Create the cluster, or reuse the one from an earlier run in this state directory. Raises UsageError."""
        service, shape, project_id = self._service, self._shape, credentials.project_id
        image = await self._add_images()
        cluster = await _known(service, project_id) or await service.create_cluster(
            CreateCluster(
                project_id, NAME, image, shape.groups, shape.zones, "sim", shape.strategy, None, shape.simulation
            )
        )
        await self.offer_patch(cluster)
        if shape.snapshot:
            await _take_snapshot(service, cluster)
        async with self._resting():  # a task from an earlier run may be active
            self._start = await Start.of(service)
        self.account = identity.Account(shape.user, shape.password or credentials.sk, project_id, credentials.token)
        return Ready(
            url=credentials.url,
            project_id=project_id,
            ak=credentials.ak,
            sk=credentials.sk,
            token=credentials.token,
            cluster_id=cluster.id,
            cluster_name=cluster.name,
            user=self.account.user,
            password=self.account.password,
            home=home,
        )

    async def offer_patch(self, cluster: Cluster) -> None:
        """Add a newer image of a simulated cluster's version to the catalog, unless one exists."""
        service, backend = self._service, self._service.backend
        if kind_of(cluster.driver).real or any(node.image_id != cluster.image_id for node in cluster.nodes):
            return  # a cluster with mixed images must finish its upgrade first
        async with self._turn:
            if not await service.targets(cluster.id, "same"):
                patch = patch_of(backend.image(cluster.image_id), backend.images(), service.clock.now())
                await asyncio.to_thread(Catalogue(service.settings.images_path).put, patch)

    async def reset(self) -> None:
        """Restore the emulator's initial state, even while a task is running.

        Raises RefusedError if there is a real cluster or a shared database.
        """
        async with self._turn:
            await require_simulated(self._service)
            async with self._resting():
                await self._start.restore(self._service)
                self.journal.clear()

    @asynccontextmanager
    async def _resting(self) -> AsyncIterator[None]:
        await self._end_work()
        try:
            yield
        finally:
            await self._begin_work()

    async def _add_images(self) -> str:
        """Add the custom images to the catalog, and return the image ID for the cluster.

        An `engine:version` reference does not resolve to a custom image.
        """
        backend, asked = self._service.backend, self._shape.image
        own = own_images(self._shape.images, backend.images())
        first = next((one for one in own if asked in {one.id, one.display_name}), None) or backend.image(asked)
        for image in own:
            await asyncio.to_thread(Catalogue(self._service.settings.images_path).put, image)
        return first.id

    async def _begin_work(self) -> None:
        """Start the background worker in its own asyncio task, detached from the context of a reset request."""
        begun = asyncio.get_running_loop().create_future()

        async def work() -> None:
            async with self._work(self._service):
                begun.set_result(None)
                await asyncio.Event().wait()

        self._working = asyncio.create_task(work(), context=contextvars.Context())
        for ended in (await asyncio.wait({begun, self._working}, return_when=asyncio.FIRST_COMPLETED))[0]:
            ended.result()

    async def _end_work(self) -> None:
        while self._working.cancel():  # repeat: the worker keeps running if an error masks the cancellation
            await asyncio.wait({self._working}, timeout=1)
        if not self._working.cancelled():
            self._working.result()


async def _take_snapshot(service: Service, cluster: Cluster) -> None:
    """Take a snapshot of all indices, unless the cluster already has a snapshot."""
    clock = service.backend.clock(cluster, service.clock)
    if not await service.snapshots.list(cluster):
        await service.snapshots.create(cluster, _SNAPSHOT)
    while any(one.seen.state is SnapshotState.RUNNING for one in await service.snapshots.list(cluster)):
        await clock.sleep(1)


async def _known(service: Service, project_id: str) -> Cluster | None:
    page = await service.clusters(project_id)
    found = next((cluster for cluster in page.items if cluster.name == NAME), None)
    if found is not None and kind_of(found.driver).real:
        raise UsageError(
            f"the cluster {NAME} in this state directory has real nodes",
            field="--home",
            value=str(service.settings.home),
            remedy="use a different --home",
        )
    return found


async def credentials_of(service: Service) -> Credentials:
    """Read the credentials file in the state directory."""
    return await asyncio.to_thread(read_credentials, service.settings.credentials_path)


@asynccontextmanager
async def emulating(settings: Settings, shape: Shape) -> AsyncIterator[tuple[Service, Ready]]:
    """Run the API and the task runner in the current event loop, with an in-memory cluster.

    `settings.home` contains the database, so it should be in memory too.
    """
    backend = open_backend(settings, in_memory=True)
    # No other process can take over an in-memory cluster, so its lease rarely needs renewing.
    leases = {"cluster_lease_s": _LEASE_S, "cluster_lease_renew_s": _LEASE_S / 4}
    settings = with_zones(settings, shape).model_copy(update=leases)
    async with open_service(settings, backend=backend, role="serve", alone=True) as service:
        credentials = await service.create_project(NAME)
        emulation = Emulation(shape, _driving)
        async with _answering(emulation.app(service), settings) as url, emulation.working(service):
            yield service, await emulation.make_ready(replace(credentials, url=url))


@asynccontextmanager
async def _answering(app: FastAPI, settings: Settings) -> AsyncIterator[str]:
    with listen(settings) as listener:
        url = build_url(settings.host, listener.getsockname()[1])
        server = Server(app, listener, settings)
        serving = asyncio.create_task(server.serve())
        listening = asyncio.create_task(server.listening.wait())
        try:
            await asyncio.wait({serving, listening}, return_when=asyncio.FIRST_COMPLETED)
            if not listening.done():
                listening.cancel()
                raise ShardliftError("the emulator did not start", remedy="see the log above")
            yield url
        finally:
            server.should_exit = True
            await asyncio.gather(serving, return_exceptions=True)


def _driving(service: Service) -> AbstractAsyncContextManager[None]:
    return running(service, service.runner(rest_s=_REST_S), Loops.RUNNER | Loops.SNAPSHOTS)
