"""Setup and teardown of the demo's state directory, cluster and documents."""

import asyncio
import contextlib
import shutil
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

import platformdirs
from rich.console import Console
from rich.progress import Progress

from shardlift.backends.composite import open_home_service
from shardlift.config.settings import Settings, load_settings
from shardlift.demo.client import ClientRequest, ClusterClient
from shardlift.demo.probe import Probe, Rates
from shardlift.demo.sample_data import INDICES, create_indices, enable_zone_awareness, load_documents
from shardlift.demo.verification import WriteVerification, count_documents, verify_probe_writes
from shardlift.errors import EngineError, ShardliftError
from shardlift.hosts.local import jvm
from shardlift.images.catalog import ImageCatalog
from shardlift.images.store import ImageStore
from shardlift.messages.formatting import pluralize
from shardlift.messages.quoting import command
from shardlift.model import Cluster, Image, InstanceType, Strategy
from shardlift.model.requests import CreateClusterRequest, Credentials, NodeGroup
from shardlift.service.service import Service

Echo = Callable[[str], None]

_WARMUP_TIMEOUT_S = 60.0


@dataclass(frozen=True, slots=True)
class DemoOptions:
    """Options for a demo run.

    `keep_cluster`: leave the cluster and the state directory in place afterwards.
    `zones`: assigned to nodes round-robin. With several zones, no zone holds two copies of a shard.
    """

    source: str = "opensearch:2.19.4"
    target: str = "opensearch:3.4.0"
    nodes: int = 3
    documents: int = 40_000
    strategy: Strategy = Strategy.DRAIN
    keep_cluster: bool = False
    zones: tuple[str, ...] = ("zone-a",)


@dataclass(frozen=True, slots=True)
class DemoEnvironment:
    """A green cluster loaded with sample documents, and its credentials."""

    settings: Settings
    service: Service
    credentials: Credentials
    cluster: Cluster
    target: Image
    documents: int

    @property
    def urls(self) -> list[str]:
        return [node.url for node in self.cluster.nodes]


@dataclass(frozen=True, slots=True)
class LoadTestResult[T]:
    """The result and duration of an action run under load, with the client's measurements."""

    result: T
    wall_s: float
    probe: Probe
    verified: WriteVerification
    loaded: int
    loaded_found: int
    versions: dict[str, str]


@asynccontextmanager
async def open_demo_environment(options: DemoOptions, echo: Echo) -> AsyncIterator[DemoEnvironment]:
    """Create a state directory and a cluster with sample data, and remove them on exit. Raises ShardliftError."""
    state_dir = _create_state_dir()
    try:
        settings = load_settings(home=state_dir)
        source, target = fetch_images(settings, (options.source, options.target))
        async with (
            open_home_service(settings) as service,
            _open_cluster(service, options, source, echo) as (credentials, cluster),
        ):
            echo(
                f"loading {pluralize(options.documents, 'document')} into {len(INDICES)} indices with one replica each"
            )
            async with ClusterClient([node.url for node in cluster.nodes], timeout_s=60, deadline_s=120) as client:
                if len(options.zones) > 1:
                    await enable_zone_awareness(client)
                await create_indices(client)
                await load_documents(client, source, options.documents)
            yield DemoEnvironment(settings, service, credentials, cluster, target, options.documents)
    finally:
        if options.keep_cluster:
            delete = command("env {} shardlift cluster delete demo", f"SHARDLIFT_HOME={state_dir}")
            echo(f"the cluster is still running; remove it with `{delete}`")
        else:
            shutil.rmtree(state_dir, ignore_errors=True)


def _create_state_dir() -> Path:
    state_dir = Path(tempfile.mkdtemp(prefix="shardlift-demo-"))
    state_dir.chmod(0o755)  # engines may run as another user, who needs access
    return state_dir


def _pull_image(image: Image, store: ImageStore) -> None:
    """Download and unpack the image with a progress bar on stderr, unless it is already present."""
    if store.is_pulled(image):
        return
    with Progress(console=Console(stderr=True)) as bar:
        line = bar.add_task(f"pulling {image.reference}", total=image.size_bytes)
        store.pull(image, lambda done, total: bar.update(line, completed=done, total=total or image.size_bytes))
        bar.update(line, description=f"unpacking {image.reference}")
        store.unpack(image)  # now, so that no upgrade waits for it


def fetch_images(settings: Settings, references: tuple[str, ...]) -> list[Image]:
    """Download the images through a permanent cache, so that a second run needs no network.

    Raises DriverError before the download if an image cannot run on this machine.
    """
    cache = platformdirs.user_cache_path("shardlift", appauthor=False) / "archives"
    images = [ImageCatalog(settings.images_path).find(reference) for reference in references]
    for image in images:
        jvm.require_jvm(image, settings)
    for image in images:
        cached = cache / image.sha256
        store = ImageStore(settings.images_path, cache=cache if cached.is_file() else None)
        _pull_image(image, store)
        if not cached.is_file():
            with contextlib.suppress(OSError):  # without the cache, the next run only takes longer
                cache.mkdir(parents=True, exist_ok=True)
                part = cache / f"{image.sha256}.part"
                shutil.copyfile(store.get_archive_path(image), part)
                part.replace(cached)
    return images


@asynccontextmanager
async def _open_cluster(
    service: Service, options: DemoOptions, source: Image, echo: Echo
) -> AsyncIterator[tuple[Credentials, Cluster]]:
    credentials = await service.create_project("demo")
    echo(f"starting {options.nodes} nodes of {source.reference}")
    request = CreateClusterRequest(
        project_id=credentials.project_id,
        name="demo",
        image=source.id,
        groups=(NodeGroup(InstanceType.ESS, options.nodes),),
        zones=options.zones,
        strategy=options.strategy,
    )
    cluster = await service.create_cluster(request)
    try:
        yield credentials, cluster
    finally:
        if not options.keep_cluster:
            echo("cleaning up: stopping the nodes and removing their files")
            await asyncio.shield(_remove_cluster(service, cluster))


async def _remove_cluster(service: Service, cluster: Cluster) -> None:
    """Delete the demo cluster, even if it has an unfinished task.

    The task could never be resumed, because the demo also deletes its state directory.
    """
    try:
        await service.delete_cluster(cluster.id)
    except ShardliftError:
        driver = service.backend.get_driver(cluster.driver)
        for node in cluster.nodes:
            await driver.delete_node(node)


async def run_under_load[T](
    environment: DemoEnvironment, action: Callable[[], Awaitable[T]], echo: Echo, rates: Rates | None = None
) -> LoadTestResult[T]:
    """Run the `action` callback under write and search load, then verify the written documents.

    Exceptions from the callback propagate to the caller.
    """
    async with ClusterClient(environment.urls) as client:
        probe = Probe(client, INDICES, rates)
        stop = asyncio.Event()
        echo(f"a client is writing and searching at fixed rates, on {len(environment.urls)} nodes in turn")
        running = asyncio.create_task(probe.run(stop))
        try:
            await _wait_for_warmup(probe)
            start = time.monotonic()
            result = await action()
            wall_s = time.monotonic() - start
        finally:
            stop.set()
            await running
        echo("reading every acknowledged document from every copy")
        verified = await verify_probe_writes(client, environment.urls, probe)
        counts = [await count_documents(client, index, {"term": {"run.keyword": "loaded"}}) for index in INDICES]
        return LoadTestResult(
            result=result,
            wall_s=wall_s,
            probe=probe,
            verified=verified,
            loaded=environment.documents,
            loaded_found=sum(counts),
            versions=await fetch_node_versions(client, environment.cluster),
        )


async def _wait_for_warmup(probe: Probe) -> None:
    try:
        async with asyncio.timeout(_WARMUP_TIMEOUT_S):
            await probe.warm.wait()
    except TimeoutError as error:
        raise EngineError(f"the cluster did not accept the client's first writes: {probe.writes.errors[:3]}") from error


async def fetch_node_versions(client: ClusterClient, cluster: Cluster) -> dict[str, str]:
    versions: dict[str, str] = {}
    for node in cluster.nodes:
        outcome = await client.send_to_node(
            node.url, ClientRequest("GET", "/_nodes/_local?filter_path=nodes.*.version")
        )
        known = outcome.body.get("nodes", {}) if outcome.ok else {}
        versions[node.name] = next((str(info["version"]) for info in known.values()), "no response")
    return versions
