"""A real local cluster in a temporary state directory, which is removed when the test ends."""

import asyncio
import os
import shutil
import sys
import tempfile
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass
from pathlib import Path

from shardlift.config.settings import Settings
from shardlift.demo.probe import Rates
from shardlift.engine.clients import open_engine
from shardlift.engine.rest import RestEngine
from shardlift.execution.executor import StepEvent
from shardlift.hosts.local.driver import LocalDriver
from shardlift.images.catalog import ImageCatalog
from shardlift.images.store import ImageStore
from shardlift.model import Health, Image, InstanceType, Node
from shardlift.runner.runner import Runner
from shardlift.service.service import Service

_BOOT_TIMEOUT_S = 300
_STOP_TIMEOUT_S = 60
_HEAP_MIB = 512
# Clients send at a fixed rate, however slow the machine is. Higher rates would take CPU from starting engines.
RATES = Rates(writes=8, searches=2)


def log_progress(text: str) -> None:
    """Print a line that pytest shows if the test fails."""
    print(text, file=sys.stderr)


def make_task_runner(service: Service, observer: Callable[[StepEvent], None] = lambda _event: None) -> Runner:
    """Return a runner that executes the service's tasks as a server would."""
    return Runner(
        service.store,
        service.leases,
        backend=service.backend,
        settings=service.settings,
        clock=service.clock,
        observer=observer,
    )


@contextmanager
def create_engine_state_dir() -> Iterator[Path]:
    """Yield a temporary state directory that the engine's system user can access."""
    home = Path(tempfile.mkdtemp(prefix="shardlift-test-"))
    home.chmod(0o755)
    try:
        yield home
    finally:
        shutil.rmtree(home, ignore_errors=True)


def get_shared_images_dir() -> Path:
    """Return the directory of unpacked engines that all test runs share. They were verified when downloaded."""
    path = Path(tempfile.gettempdir()) / f"shardlift-test-images-{os.getuid()}"
    path.mkdir(mode=0o755, exist_ok=True)
    if path.stat().st_uid != os.getuid() or path.is_symlink():
        raise RuntimeError(f"{path} belongs to another user, so tests cannot trust the engines in it")
    return path


def clone_images_dir(home: Path, *references: str) -> Path:
    """Return an image directory that one test can modify. Its files are hard links to the shared ones."""
    shared, private_dir = get_shared_images_dir(), home / "images"
    store, private_store = ImageStore(shared), ImageStore(private_dir)
    for image in (ImageCatalog(shared).find(reference) for reference in references):
        store.pull(image)
        store.unpack(image)
        shutil.copytree(
            store.get_engine_path(image.id),
            private_store.get_engine_path(image.id),
            copy_function=os.link,
            symlinks=True,
        )
        private_store.get_archive_path(image).parent.mkdir(exist_ok=True)
        os.link(store.get_archive_path(image), private_store.get_archive_path(image))
    return private_dir


@dataclass
class LocalEngineCluster:
    """Running local nodes with their driver and engine client. They run `image` from the directory `images`."""

    home: Path
    images: Path
    image: Image
    nodes: tuple[Node, ...]
    driver: LocalDriver
    engine: RestEngine

    async def start_node(self, node: Node) -> None:
        """Start the node, and wait until it has joined the cluster."""
        await self.driver.start(node)
        await self._wait_until_joined(node)

    async def stop_node(self, node: Node) -> None:
        await self.driver.stop(node, timeout_s=_STOP_TIMEOUT_S)

    async def boot(self) -> None:
        """Start all nodes for the first time, and wait until the cluster is green."""
        await self.create_nodes()
        await self.bootstrap_nodes(*self.nodes)

    async def create_nodes(self) -> None:
        await self.driver.prepare_image(self.image)
        for node in self.nodes:
            await self.driver.create_node(node, self.image, seeds=self.nodes, heap_mib=_HEAP_MIB)

    async def bootstrap_nodes(self, *nodes: Node) -> None:
        """Start the given nodes together for the first time, and wait until the cluster is green."""
        names = tuple(node.name for node in self.nodes)
        for node in nodes:
            await self.driver.start(node, bootstrap=names)
        for node in nodes:
            await self._wait_until_joined(node)
        await self.engine.fetch_health(wait_stable=True, wait_status=Health.GREEN, timeout_s=60)

    def get_config_path(self, node: Node) -> Path:
        """Return the path of the node's main configuration file, which operators can edit."""
        return self.home / "nodes" / node.cluster_id / node.name / "config" / f"{self.image.engine}.yml"

    async def delete(self) -> None:
        for node in self.nodes:
            await self.driver.delete_node(node)
        await self.engine.close()

    async def show_logs(self) -> None:
        """Print the last lines of each node's log, to help diagnose a failed test."""
        for node in self.nodes:
            tail = "\n".join(await self.driver.read_log_tail(node, lines=30))
            log_progress(f"---- log of {node.name} ----\n{tail}")

    async def _wait_until_joined(self, node: Node) -> None:
        """Poll with backoff until the node has joined the cluster. No event signals that its HTTP port is open."""
        pause_s = 0.1
        async with asyncio.timeout(_BOOT_TIMEOUT_S):
            while not await self._has_joined(node):
                if await self.driver.find_process(node) is None:
                    raise AssertionError(f"{node.name} exited before it joined")
                await asyncio.sleep(pause_s)
                pause_s = min(pause_s * 1.3, 1)

    async def _has_joined(self, node: Node) -> bool:
        if not await self.engine.is_reachable(node.name):
            return False
        return node.name in {member.name for member in await self.engine.fetch_nodes()}


@asynccontextmanager
async def run_real_cluster(
    reference: str = "opensearch:2.19.4",
    *,
    count: int = 3,
    images_at: Callable[[Path], Path] = lambda _home: get_shared_images_dir(),
    boot: Callable[[LocalEngineCluster], Awaitable[None]] = LocalEngineCluster.boot,
) -> AsyncIterator[LocalEngineCluster]:
    """Yield a green cluster of `count` nodes in zones a, b and c. Remove its processes and files on exit.

    `images_at`: returns the image directory for a state directory.
    `boot`: overrides how the nodes are started.
    """
    with create_engine_state_dir() as home:
        settings = Settings(home=home)
        images = images_at(home)
        driver = LocalDriver(settings, ImageStore(images))
        image = ImageCatalog(images).find(reference)
        cluster_id = str(uuid.uuid4())
        nodes = tuple(
            Node(
                id=str(uuid.uuid4()),
                cluster_id=cluster_id,
                name=f"test-{at}",
                instance_type=InstanceType.ESS,
                roles=(),
                zone="abc"[(at - 1) % 3],
                address=address,
                http_port=http_port,
                transport_port=transport_port,
                image_id=image.id,
            )
            for at, (address, http_port, transport_port) in enumerate(
                await driver.allocate_endpoints(count, frozenset()), 1
            )
        )
        cluster = LocalEngineCluster(home, images, image, nodes, driver, open_engine(nodes))
        try:
            await boot(cluster)
            yield cluster
        except BaseException:
            await cluster.show_logs()
            raise
        finally:
            await cluster.delete()
