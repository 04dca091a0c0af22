"""Starts a server with a simulated cluster. `shardlift emulate` and the pytest fixture use it."""

from __future__ import annotations

import asyncio
import fcntl
import os
import shlex
import shutil
import stat
import tempfile
import time
import uuid
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

from shardlift.emulator.faults import create_emulator_app
from shardlift.errors import ShardliftError, UsageError
from shardlift.hosts.kinds import kind_of
from shardlift.images.catalogue import Catalogue
from shardlift.model import Cluster, InstanceType, Simulation, Strategy
from shardlift.server.backends import open_backend
from shardlift.server.connections import Server, listen
from shardlift.service.opening import open_service
from shardlift.service.profile import read_credentials
from shardlift.service.requests import CreateCluster, Credentials, NodeGroup
from shardlift.service.service import Service
from shardlift.settings import Settings

IMAGE = "opensearch:2.19.4"
NAME = "emulated"
# How often the runner looks for new tasks. Upgrades take only seconds here.
_REST_S = 0.05
_LEASE_S = 60.0
_TEMPORARY = "shardlift-emulated-"  # not `emulate-`: older versions lock no folder, and their emulators may still run
_LOCKED_WITHIN_S = 60  # a process locks its new folder long before that
_MEMORY = Path("/dev/shm")  # noqa: S108  (a file system in memory; our folder in it has a random name)


@dataclass(frozen=True, slots=True)
class Shape:
    """The cluster that the emulator creates."""

    image: str = IMAGE
    groups: tuple[NodeGroup, ...] = (NodeGroup(InstanceType.ESS, 3),)
    zones: tuple[str, ...] = ("zone-a", "zone-b", "zone-c")
    strategy: Strategy = Strategy.DRAIN
    simulation: Simulation = field(default_factory=Simulation)


@dataclass(frozen=True, slots=True)
class Ready:
    """Everything that a client needs. `sk` and `token` are secrets of a project with simulated clusters only."""

    url: str
    project_id: str
    ak: str
    sk: str
    token: str
    cluster_id: str
    cluster_name: str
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
            "HUAWEICLOUD_SDK_AK": self.ak,
            "HUAWEICLOUD_SDK_SK": self.sk,
        }

    def exports(self) -> str:
        """Return the `export` lines for a shell."""
        return "".join(f"export {name}={shlex.quote(value)}\n" for name, value in self.environment().items())


def with_zones(settings: Settings, shape: Shape) -> Settings:
    """Return settings with the zones of the shape, so that nodes can also move back to a zone."""
    return settings.model_copy(update={"zones": ",".join(sorted(settings.zone_names | {*shape.zones}))})


@contextmanager
def temporary_home(base: Path | None = None) -> Iterator[Path]:
    """Create a temporary folder, in memory if possible, and remove it at the end.

    Its process locks it. Folders that killed processes have left in the same place are removed first.
    """
    if base is None:
        base = _MEMORY if os.access(_MEMORY, os.W_OK) else Path(tempfile.gettempdir())
    _remove_left(base)
    home = Path(tempfile.mkdtemp(prefix=_TEMPORARY, dir=base))
    lock = os.open(home, os.O_RDONLY)
    try:
        fcntl.flock(lock, fcntl.LOCK_SH)
        yield home
    finally:
        shutil.rmtree(home, ignore_errors=True)
        os.close(lock)


def _remove_left(base: Path) -> None:
    """Remove our own folders that no process uses."""
    mode = base.stat().st_mode
    if mode & stat.S_IWOTH and not mode & stat.S_ISVTX:
        return  # here, another user could replace a folder after we have looked at it
    for path in base.glob(f"{_TEMPORARY}*"):
        with suppress(OSError):  # it has gone, or belongs to another user, or its process holds the lock
            found = path.lstat()
            if found.st_uid != os.geteuid() or time.time() - found.st_mtime < _LOCKED_WITHIN_S:
                continue
            lock = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                shutil.rmtree(path, ignore_errors=True)
            finally:
                os.close(lock)


async def make_ready(service: Service, credentials: Credentials, shape: Shape, home: Path | None = None) -> Ready:
    """Create the cluster, or use that of an earlier run on this home. Raises UsageError."""
    cluster = await _known(service, credentials.project_id) or await service.create_cluster(
        CreateCluster(
            project_id=credentials.project_id,
            name=NAME,
            image=shape.image,
            groups=shape.groups,
            zones=shape.zones,
            driver="sim",
            strategy=shape.strategy,
            simulation=shape.simulation,
        )
    )
    await _offer_patch(service, cluster)
    return Ready(
        url=credentials.url,
        project_id=credentials.project_id,
        ak=credentials.ak,
        sk=credentials.sk,
        token=credentials.token,
        cluster_id=cluster.id,
        cluster_name=cluster.name,
        home=home,
    )


async def _offer_patch(service: Service, cluster: Cluster) -> None:
    """Add a newer image of the cluster's version to the catalogue, unless there is one.

    With it, people can test automation that installs patches with the upgrade type `same`. The image names the same
    archive as the present one.
    """
    if await service.targets(cluster.id, "same"):
        return
    present = service.backend.image(cluster.image_id)
    number = sum(image.reference == present.reference for image in service.backend.images())
    patch = replace(
        present,
        id=str(uuid.uuid4()),
        display_name=f"{present.version}_1.{number}.0_{service.clock.now():%m%d}",
        description=f"Patch {number} of {present.reference}, for tests in the emulator",
        priority=present.priority + 1,
    )
    await asyncio.to_thread(Catalogue(service.settings.images_path).put, patch)


async def _known(service: Service, project_id: str) -> Cluster | None:
    page = await service.clusters(project_id)
    found = next((cluster for cluster in page.items if cluster.name == NAME), None)
    if found is not None and kind_of(found.driver).real:
        raise UsageError(
            f"the cluster {NAME} of this home has real nodes",
            field="--home",
            value=str(service.settings.home),
            remedy="use another --home",
        )
    return found


async def credentials_of(service: Service) -> Credentials:
    """Return the credentials of the home."""
    return await asyncio.to_thread(read_credentials, service.settings.credentials_path)


@asynccontextmanager
async def emulating(settings: Settings, shape: Shape) -> AsyncIterator[tuple[Service, Ready]]:
    """Run API and runner in this event loop, with a ready cluster in memory.

    `settings.home` contains the database, and should be in memory too.
    """
    backend = open_backend(settings, in_memory=True)
    # No other process can take over a cluster in memory, so renew its lease rarely.
    leases = {"cluster_lease_s": _LEASE_S, "cluster_lease_renew_s": _LEASE_S / 4}
    settings = with_zones(settings, shape).model_copy(update=leases)
    async with open_service(settings, backend=backend, role="serve", alone=True) as service:
        credentials = await service.create_project(NAME)
        async with _answering(service) as url, _driving(service):
            yield service, await make_ready(service, replace(credentials, url=url), shape)


@asynccontextmanager
async def _answering(service: Service) -> AsyncIterator[str]:
    with listen(service.settings) as listener:
        url = f"http://{service.settings.host}:{listener.getsockname()[1]}"
        server = Server(create_emulator_app(service), listener, service.settings)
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


@asynccontextmanager
async def _driving(service: Service) -> AsyncIterator[None]:
    runner = service.runner(rest_s=_REST_S)
    loops = (runner.run(), service.upgrade_paths.run(_REST_S), service.snapshots.run())
    running = [asyncio.create_task(loop) for loop in loops]
    try:
        yield
    finally:
        for task in running:
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task
