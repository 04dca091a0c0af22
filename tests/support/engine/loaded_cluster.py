"""Real clusters with test documents, a CSS API client, and a client that generates traffic during tasks."""

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import httpx

from shardlift.backends.composite import open_home_service
from shardlift.config.settings import load_settings
from shardlift.demo.client import ClientRequest, ClusterClient
from shardlift.demo.environment import DemoEnvironment, LoadTestResult, fetch_images, run_under_load
from shardlift.demo.sample_data import create_indices, load_documents
from shardlift.errors import ShardliftError
from shardlift.execution.executor import StepEvent
from shardlift.model import Cluster, InstanceType, Node, Strategy, Task, TaskStatus
from shardlift.model.requests import CreateClusterRequest, NodeGroup, UpgradeRequest
from shardlift.server.app import create_app
from tests.support.engine.cluster import RATES, create_engine_state_dir, log_progress, make_task_runner

OLD, NEW = "opensearch:2.19.4", "opensearch:2.19.5"
AWARENESS = "cluster.routing.allocation.awareness"
DOCUMENTS = 3_000
_MAX_RUN_ATTEMPTS = 3


@dataclass
class LoadedCluster:
    """A real cluster that contains test documents. `events` records the executor's events in order."""

    stage: DemoEnvironment
    client: ClusterClient
    http: httpx.AsyncClient
    events: list[tuple[str, int, str]] = field(default_factory=list)

    async def request_engine(self, method: str, path: str, body: object = None) -> Any:
        """Send a request to the cluster, assert that it succeeded, and return the response body."""
        payload = None if body is None else json.dumps(body).encode()
        outcome = await self.client.send_request(ClientRequest(method, path, payload))
        assert outcome.ok, f"{method} {path} {body}: {outcome}"
        return outcome.body

    async def request_css_api(self, method: str, path: str, body: object = None) -> Any:
        """Send a CSS API request for this cluster, assert that it succeeded, and return the response body."""
        keys = self.stage.credentials
        response = await self.http.request(
            method,
            f"/v1.0/{keys.project_id}/clusters/{self.stage.cluster.id}{path}",
            json=body,
            headers={"X-Auth-Token": keys.token},
        )
        assert response.is_success, f"{method} {path}: {response.status_code} {response.text}"
        return response.json() if response.content else None

    async def fetch_upgrade_detail(self, mode: str = "") -> dict[str, Any]:
        """Return the latest task from the `UpgradeDetail` response."""
        response = await self.request_css_api("GET", "/upgrade/detail" + (f"?action_mode={mode}" if mode else ""))
        newest: dict[str, Any] = response["detailList"][0]
        return newest

    async def load_latest_task(self) -> Task:
        return (await self.stage.service.list_tasks(self.stage.cluster.id)).items[0]

    async def run_tasks(
        self, observer: Callable[[StepEvent], None] = lambda _event: None, *, status: TaskStatus = TaskStatus.SUCCESS
    ) -> Task:
        """Run the cluster's tasks as a server would, assert the status of the latest task, and return that task.

        On a busy machine, the process can lose its cluster lease. Like a server, it then resumes, up to a few times.
        """

        def record_event(event: StepEvent) -> None:
            self.events.append((event.node, event.order, event.kind))
            observer(event)

        runner = make_task_runner(self.stage.service, record_event)
        for _ in range(_MAX_RUN_ATTEMPTS):
            await runner.finish_pending_work()
            done = await self.load_latest_task()
            if done.status is not TaskStatus.RUNNING:
                break
        for row in done.steps:
            log_progress(f"{row.node} {row.order:2} {row.name}: {row.status} {row.desc}")
        assert done.status is status, done.fail_message
        return done

    async def reload_cluster(self) -> Cluster:
        return await self.stage.service.load_cluster(self.stage.cluster.id)

    async def fetch_settings(self) -> dict[str, Any]:
        settings: dict[str, Any] = await self.request_engine("GET", "/_cluster/settings?flat_settings=true")
        return {layer: settings[layer] for layer in ("persistent", "transient")}

    async def fetch_nodes(self) -> dict[str, dict[str, Any]]:
        """Return the nodes in the cluster state by name, each with an added `zone` field."""
        state = await self.request_engine("GET", "/_cluster/state/nodes")
        return {node["name"]: {"zone": node["attributes"]["zone"], **node} for node in state["nodes"].values()}

    async def fetch_versions(self) -> set[str]:
        return {node["version"] for node in (await self.request_engine("GET", "/_nodes"))["nodes"].values()}

    async def fetch_elected_master(self) -> str:
        state = await self.request_engine("GET", "/_cluster/state/cluster_manager_node,nodes")
        return str(state["nodes"][state["cluster_manager_node"]]["name"])

    async def fetch_shard_zones(self) -> dict[tuple[str, str], list[str]]:
        """Return the zones of each shard's copies. All copies must be started."""
        zone = {name: node["zone"] for name, node in (await self.fetch_nodes()).items()}
        rows = await self.request_engine("GET", "/_cat/shards?format=json&h=index,shard,prirep,state,node")
        assert {row["state"] for row in rows} == {"STARTED"}, rows
        shard_zones: dict[tuple[str, str], list[str]] = {}
        for row in rows:
            shard_zones.setdefault((row["index"], row["shard"]), []).append(zone[row["node"]])
        return shard_zones

    def get_node_dir(self, node: Node) -> Path:
        return self.stage.settings.nodes_path / node.cluster_id / node.name

    async def run_under_load(self, act: Callable[[], Awaitable[Task]]) -> Task:
        """Run `act` while a client sends traffic to the cluster, and assert that the client was unaffected."""
        probed = await run_under_load(self.stage, act, log_progress, RATES)
        assert_no_client_impact(probed)
        return probed.result


def assert_no_client_impact(probed: LoadTestResult[Task]) -> None:
    """Assert that no acknowledged document was lost or duplicated, and that no request failed on every node."""
    probe = probed.probe
    log_progress(
        f"{probe.writes.sent} writes, {probe.searches.sent} searches, failed {probe.writes.failed} and "
        f"{probe.searches.failed}; "
        f"{probed.verified.found} of {probed.verified.acknowledged} acknowledged documents found, "
        f"{probed.verified.surplus} doubled; {probed.loaded_found} of {probed.loaded} loaded ones; "
        f"{probed.wall_s:.1f} s"
    )
    assert probed.verified.is_successful, probed.verified
    assert probed.loaded_found == probed.loaded
    assert (probe.writes.failed, probe.searches.failed) == (0, 0), probe.writes.failures + probe.searches.failures
    assert len(probe.acknowledged) > 100, "too few writes were acknowledged"


async def upgrade_under_load(real: LoadedCluster, **more: Any) -> tuple[Task, list[dict[str, Any]]]:
    """Upgrade the cluster under load. Return the task and the `UpgradeDetail` response for each batch."""
    details: list[dict[str, Any]] = []

    async def run_upgrade() -> Task:
        await real.stage.service.upgrade(UpgradeRequest(real.stage.cluster.id, real.stage.target.id, **more))
        runner = asyncio.create_task(real.run_tasks())
        while not runner.done():
            detail = await real.fetch_upgrade_detail()
            if not details or detail["currentBatchNodes"] != details[-1]["currentBatchNodes"]:
                details.append(detail)
            await asyncio.wait({runner}, timeout=0.2)
        return await runner

    task = await real.run_under_load(run_upgrade)
    assert await real.fetch_versions() == {str(real.stage.target.version)}
    return task, details


@asynccontextmanager
async def run_loaded_cluster(
    *groups: NodeGroup,
    zones: Sequence[str],
    settings: dict[str, object] | None = None,
    upgrade_path: Sequence[str] = (OLD, NEW),
    strategy: Strategy = Strategy.AUTO,
    indices: Callable[[ClusterClient], Awaitable[None]] = create_indices,
) -> AsyncIterator[LoadedCluster]:
    """Yield a green cluster with test documents, whose nodes are distributed across the zones.

    `settings`: persistent cluster settings.
    `upgrade_path`: the images; the cluster runs the first, and the last is the upgrade target.
    `indices`: a function that creates the indices.
    """
    with create_engine_state_dir() as home:
        # The client and the test also run in this process, and can block it for seconds.
        config = load_settings(home=home, zones="zone-a,zone-b,zone-c,zone-d", cluster_lease_s=60)
        old, *_, new = fetch_images(config, tuple(upgrade_path))
        async with open_home_service(config) as service:
            keys = await service.create_project("moves")
            cluster = await service.create_cluster(
                CreateClusterRequest(keys.project_id, "moves", old.id, groups, tuple(zones), strategy=strategy)
            )
            environment = DemoEnvironment(config, service, keys, cluster, new, DOCUMENTS)
            transport = httpx.ASGITransport(create_app(service))
            try:
                async with (
                    ClusterClient(environment.urls, timeout_s=60, deadline_s=120) as client,
                    httpx.AsyncClient(transport=transport, base_url="http://shardlift.test", timeout=120) as http,
                ):
                    loaded = LoadedCluster(environment, client, http)
                    if settings:
                        await loaded.request_engine("PUT", "/_cluster/settings", {"persistent": settings})
                    await indices(client)
                    await load_documents(client, old, DOCUMENTS)
                    yield loaded
            except BaseException:
                driver = service.backend.get_driver("local")
                for node in cluster.nodes:
                    log_progress(f"---- log of {node.name} ----")
                    log_progress("\n".join(await driver.read_log_tail(node, lines=20)))
                raise
            finally:
                await asyncio.shield(_remove_cluster(environment))


async def _remove_cluster(environment: DemoEnvironment) -> None:
    """Remove the cluster, even if it has an unfinished task."""
    try:
        await environment.service.delete_cluster(environment.cluster.id)
    except ShardliftError:
        driver = environment.service.backend.get_driver("local")
        for node in (
            *await environment.service.store.list_spare_nodes(environment.cluster.id),
            *environment.cluster.nodes,
        ):
            await driver.delete_node(node)


def make_data_node_group(count: int) -> NodeGroup:
    return NodeGroup(InstanceType.ESS, count)
