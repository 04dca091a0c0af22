"""The emulator server and its simulated cluster, used by `shardlift emulate` and the pytest fixture."""

import asyncio
import contextvars
import shlex
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path

from fastapi import FastAPI
from starlette.middleware import Middleware

from shardlift.backends.composite import open_backend
from shardlift.background.loops import Loops, run_loops
from shardlift.config.settings import Settings
from shardlift.emulator import control, identity
from shardlift.emulator.faults import create_app_with_faults
from shardlift.emulator.images import create_patch_image, parse_custom_images
from shardlift.emulator.initial_state import InitialState, require_resettable_emulator
from shardlift.emulator.journal import JournalMiddleware, RequestJournal
from shardlift.errors import ShardliftError, UsageError
from shardlift.hosts.kinds import get_cluster_type
from shardlift.images.catalog import ImageCatalog
from shardlift.model import Cluster, InstanceType, Simulation, SnapshotState, Strategy
from shardlift.model.requests import CreateClusterRequest, Credentials, NodeGroup
from shardlift.model.values.addresses import build_url
from shardlift.server.connections import HttpServer, create_listener
from shardlift.server.docs import NATIVE_ERRORS
from shardlift.server.serve import WorkerFactory
from shardlift.service.home.profile import read_credentials
from shardlift.service.service import Service
from shardlift.service.startup import open_service

IMAGE = "opensearch:2.19.4"
NAME = "emulated"
# How often the runner polls for new tasks. Emulated upgrades take only seconds.
_POLL_INTERVAL_S = 0.05
_LEASE_S = 60.0
_STRICT_NODES_MIN = 3
_SNAPSHOT_NAME = "at-the-start"


@dataclass(frozen=True, slots=True)
class EmulatorOptions:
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
class ConnectionDetails:
    """The URL, credentials and IDs that a client needs to use the emulator.

    `sk` (the secret key) and `token` grant access only to a project of simulated clusters.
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

    def to_environment(self) -> Mapping[str, str]:
        """Return the connection details as environment variables for CSS clients, as shown in the README."""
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

    def format_exports(self) -> str:
        """Format the environment variables as shell `export` statements."""
        return "".join(f"export {name}={shlex.quote(value)}\n" for name, value in self.to_environment().items())


def add_cluster_zones(settings: Settings, options: EmulatorOptions) -> Settings:
    """Return a copy of the settings with the cluster's initial zones added to the allowed zones.

    This lets nodes move back to a zone after they have all left it.
    """
    return settings.model_copy(update={"zones": ",".join(sorted(settings.zone_names | {*options.zones}))})


def get_min_data_nodes(zones: Sequence[str]) -> int:
    """Return the number of data nodes that CSS requires for an upgrade: two per zone, and at least three in total."""
    return max(2 * len(zones), _STRICT_NODES_MIN)


class Emulation:
    """A running emulator, with its application, background worker and state for tests."""

    def __init__(self, options: EmulatorOptions, work: WorkerFactory) -> None:
        self._options = options
        self._work = work
        self.journal = RequestJournal()
        self.account: identity.Account | None = None
        self._lock = asyncio.Lock()
        self._service: Service
        self._initial_state: InitialState
        self._worker_task: asyncio.Task[None]

    def create_app(self, service: Service) -> FastAPI:
        self._service = service
        app = create_app_with_faults(service)
        app.state.emulation, app.state.strict = self, self._options.strict
        app.include_router(control.router, responses=NATIVE_ERRORS)
        app.include_router(identity.router)
        app.user_middleware.insert(0, Middleware(JournalMiddleware, journal=self.journal))
        return app

    @asynccontextmanager
    async def run_worker(self, service: Service) -> AsyncIterator[None]:
        self._service = service
        await self._start_worker()
        try:
            yield
        finally:
            await self._stop_worker()

    async def prepare_cluster(self, credentials: Credentials, home: Path | None = None) -> ConnectionDetails:
        """Create the cluster, or reuse the one from an earlier run in this state directory. Raises UsageError."""
        service = self._service
        options = self._options
        project_id = credentials.project_id
        image = await self._add_custom_images()
        cluster = await _find_existing_cluster(service, project_id) or await service.create_cluster(
            CreateClusterRequest(
                project_id,
                NAME,
                image,
                options.groups,
                options.zones,
                "sim",
                options.strategy,
                None,
                options.simulation,
            )
        )
        await self.ensure_patch_image(cluster)
        if options.snapshot:
            await _ensure_snapshot(service, cluster)
        async with self._pause_worker():  # a task from an earlier run may be active
            self._initial_state = await InitialState.from_service(service)
        self.account = identity.Account(options.user, options.password or credentials.sk, project_id, credentials.token)
        return ConnectionDetails(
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

    async def ensure_patch_image(self, cluster: Cluster) -> None:
        """Add a newer image of a simulated cluster's version to the catalog, unless one exists."""
        service = self._service
        backend = self._service.backend
        if get_cluster_type(cluster.driver).real or any(node.image_id != cluster.image_id for node in cluster.nodes):
            return  # a cluster with mixed images must finish its upgrade first
        async with self._lock:
            if not await service.list_targets(cluster.id, "same"):
                patch = create_patch_image(
                    backend.get_image(cluster.image_id), backend.list_images(), service.clock.now()
                )
                await asyncio.to_thread(ImageCatalog(service.settings.images_path).save_image, patch)

    async def reset(self) -> None:
        """Restore the emulator's initial state, even while a task is running.

        Raises RefusedError if there is a real cluster or a shared database.
        """
        async with self._lock:
            await require_resettable_emulator(self._service)
            async with self._pause_worker():
                await self._initial_state.restore(self._service)
                self.journal.clear()

    @asynccontextmanager
    async def _pause_worker(self) -> AsyncIterator[None]:
        await self._stop_worker()
        try:
            yield
        finally:
            await self._start_worker()

    async def _add_custom_images(self) -> str:
        """Add the custom images to the catalog, and return the ID of the cluster's initial image.

        A custom image can be selected only by ID or name, not by an `engine:version` reference.
        """
        backend = self._service.backend
        requested = self._options.image
        custom = parse_custom_images(self._options.images, backend.list_images())
        first = next(
            (candidate for candidate in custom if requested in {candidate.id, candidate.display_name}), None
        ) or backend.get_image(requested)
        for image in custom:
            await asyncio.to_thread(ImageCatalog(self._service.settings.images_path).save_image, image)
        return first.id

    async def _start_worker(self) -> None:
        """Start the background worker in its own asyncio task.

        The task gets an empty `contextvars` context, so that it inherits nothing from a reset request that restarts it.
        """
        started = asyncio.get_running_loop().create_future()

        async def run_until_canceled() -> None:
            async with self._work(self._service):
                started.set_result(None)
                await asyncio.Event().wait()

        self._worker_task = asyncio.create_task(run_until_canceled(), context=contextvars.Context())
        for done in (await asyncio.wait({started, self._worker_task}, return_when=asyncio.FIRST_COMPLETED))[0]:
            done.result()

    async def _stop_worker(self) -> None:
        while self._worker_task.cancel():  # repeat: the worker keeps running if an error masks the cancellation
            await asyncio.wait({self._worker_task}, timeout=1)
        if not self._worker_task.cancelled():
            self._worker_task.result()


async def _ensure_snapshot(service: Service, cluster: Cluster) -> None:
    """Take a snapshot of all indices, unless the cluster already has a snapshot."""
    clock = service.backend.get_clock(cluster, service.clock)
    if not await service.snapshots.list(cluster):
        await service.snapshots.create(cluster, _SNAPSHOT_NAME)
    while any(snapshot.observed.state is SnapshotState.RUNNING for snapshot in await service.snapshots.list(cluster)):
        await clock.sleep(1)


async def _find_existing_cluster(service: Service, project_id: str) -> Cluster | None:
    page = await service.list_clusters(project_id)
    existing = next((cluster for cluster in page.items if cluster.name == NAME), None)
    if existing is not None and get_cluster_type(existing.driver).real:
        raise UsageError(
            f"the cluster {NAME} in this state directory has real nodes",
            field="--home",
            value=str(service.settings.home),
            remedy="use a different --home",
        )
    return existing


async def load_service_credentials(service: Service) -> Credentials:
    """Read the credentials file in the state directory."""
    return await asyncio.to_thread(read_credentials, service.settings.credentials_path)


@asynccontextmanager
async def run_emulator(
    settings: Settings, options: EmulatorOptions
) -> AsyncIterator[tuple[Service, ConnectionDetails]]:
    """Run the API and the task runner in the current event loop, with an in-memory cluster.

    The database is stored in `settings.home`, which should therefore be on an in-memory file system.
    """
    backend = open_backend(settings, in_memory=True)
    # No other process can take over an in-memory cluster, so its lease rarely needs renewing.
    leases = {"cluster_lease_s": _LEASE_S, "cluster_lease_renew_s": _LEASE_S / 4}
    settings = add_cluster_zones(settings, options).model_copy(update=leases)
    async with open_service(settings, backend=backend, role="serve", in_memory=True) as service:
        credentials = await service.create_project(NAME)
        emulation = Emulation(options, _run_background_loops)
        async with _serve_app(emulation.create_app(service), settings) as url, emulation.run_worker(service):
            yield service, await emulation.prepare_cluster(replace(credentials, url=url))


@asynccontextmanager
async def _serve_app(app: FastAPI, settings: Settings) -> AsyncIterator[str]:
    with create_listener(settings) as listener:
        url = build_url(settings.host, listener.getsockname()[1])
        server = HttpServer(app, listener, settings)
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


def _run_background_loops(service: Service) -> AbstractAsyncContextManager[None]:
    return run_loops(
        service, service.create_runner(min_poll_interval_s=_POLL_INTERVAL_S), Loops.RUNNER | Loops.SNAPSHOTS
    )
