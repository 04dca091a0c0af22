"""Real clusters with test documents, a CSS API client, and a client that generates traffic during tasks."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import httpx

from shardlift.config.settings import load_settings
from shardlift.demo.client import Call, ClusterClient
from shardlift.demo.load import create_indices, load
from shardlift.demo.stage import Probed, Stage, fetch, under_load
from shardlift.errors import ShardliftError
from shardlift.execution.executor import Event
from shardlift.model import Cluster, InstanceType, Node, Strategy, Task, TaskStatus
from shardlift.model.requests import CreateCluster, NodeGroup, UpgradeRequest
from shardlift.server.app import create_app
from shardlift.server.backends import open_home_service
from tests.support.engine.cluster import RATES, real_home, runner_of, say

OLD, NEW = "opensearch:2.19.4", "opensearch:2.19.5"
AWARENESS = "cluster.routing.allocation.awareness"
DOCUMENTS = 3_000
_DRIVES_MAX = 3


@dataclass
class LoadedCluster:
    """A real cluster that contains test documents. `events` records the executor's events in order."""

    stage: Stage
    client: ClusterClient
    http: httpx.AsyncClient
    events: list[tuple[str, int, str]] = field(default_factory=list)

    async def rest(self, method: str, path: str, body: object = None) -> Any:
        """Send a request to the cluster, assert that it succeeded, and return the response body."""
        sent = None if body is None else json.dumps(body).encode()
        outcome = await self.client.call(Call(method, path, sent))
        assert outcome.ok, f"{method} {path} {body}: {outcome}"
        return outcome.body

    async def css(self, method: str, path: str, body: object = None) -> Any:
        """Send a CSS API request for this cluster, assert that it succeeded, and return the response body."""
        keys = self.stage.credentials
        answer = await self.http.request(
            method,
            f"/v1.0/{keys.project_id}/clusters/{self.stage.cluster.id}{path}",
            json=body,
            headers={"X-Auth-Token": keys.token},
        )
        assert answer.is_success, f"{method} {path}: {answer.status_code} {answer.text}"
        return answer.json() if answer.content else None

    async def detail(self, mode: str = "") -> dict[str, Any]:
        """Return the latest task from the `UpgradeDetail` response."""
        shown = await self.css("GET", "/upgrade/detail" + (f"?action_mode={mode}" if mode else ""))
        newest: dict[str, Any] = shown["detailList"][0]
        return newest

    async def task(self) -> Task:
        return (await self.stage.service.tasks(self.stage.cluster.id)).items[0]

    async def drive(
        self, observer: Callable[[Event], None] = lambda _event: None, *, status: TaskStatus = TaskStatus.SUCCESS
    ) -> Task:
        """Run the cluster's tasks as a server would, assert the status of the latest task, and return that task.

        On a busy machine, the process can lose its cluster lease. Like a server, it then resumes, up to a few times.
        """

        def record(event: Event) -> None:
            self.events.append((event.node, event.order, event.what))
            observer(event)

        runner = runner_of(self.stage.service, record)
        for _ in range(_DRIVES_MAX):
            await runner.finish()
            done = await self.task()
            if done.status is not TaskStatus.RUNNING:
                break
        for row in done.steps:
            say(f"{row.node} {row.order:2} {row.name}: {row.status} {row.desc}")
        assert done.status is status, done.fail_message
        return done

    async def now(self) -> Cluster:
        return await self.stage.service.cluster(self.stage.cluster.id)

    async def settings(self) -> dict[str, Any]:
        found: dict[str, Any] = await self.rest("GET", "/_cluster/settings?flat_settings=true")
        return {layer: found[layer] for layer in ("persistent", "transient")}

    async def members(self) -> dict[str, dict[str, Any]]:
        """Return the nodes in the cluster state by name, each with an added `zone` field."""
        state = await self.rest("GET", "/_cluster/state/nodes")
        return {one["name"]: {"zone": one["attributes"]["zone"], **one} for one in state["nodes"].values()}

    async def versions(self) -> set[str]:
        return {one["version"] for one in (await self.rest("GET", "/_nodes"))["nodes"].values()}

    async def elected(self) -> str:
        state = await self.rest("GET", "/_cluster/state/cluster_manager_node,nodes")
        return str(state["nodes"][state["cluster_manager_node"]]["name"])

    async def zones_of_copies(self) -> dict[tuple[str, str], list[str]]:
        """Return the zones of each shard's copies. All copies must be started."""
        zone = {name: one["zone"] for name, one in (await self.members()).items()}
        rows = await self.rest("GET", "/_cat/shards?format=json&h=index,shard,prirep,state,node")
        assert {row["state"] for row in rows} == {"STARTED"}, rows
        found: dict[tuple[str, str], list[str]] = {}
        for row in rows:
            found.setdefault((row["index"], row["shard"]), []).append(zone[row["node"]])
        return found

    def folder(self, node: Node) -> Path:
        return self.stage.settings.nodes_path / node.cluster_id / node.name

    async def under_load(self, act: Callable[[], Awaitable[Task]]) -> Task:
        """Run `act` while a client sends traffic to the cluster, and assert that the client was unaffected."""
        seen = await under_load(self.stage, act, say, RATES)
        assert_served(seen)
        return seen.result


def assert_served(seen: Probed[Task]) -> None:
    """Assert that no acknowledged document was lost or duplicated, and that no request failed on every node."""
    probe = seen.probe
    say(
        f"{probe.writes.sent} writes, {probe.searches.sent} searches, failed {probe.writes.failed} and "
        f"{probe.searches.failed}; {seen.verified.found} of {seen.verified.acknowledged} acknowledged documents found, "
        f"{seen.verified.surplus} doubled; {seen.loaded_found} of {seen.loaded} loaded ones; {seen.wall_s:.1f} s"
    )
    assert seen.verified.good, seen.verified
    assert seen.loaded_found == seen.loaded
    assert (probe.writes.failed, probe.searches.failed) == (0, 0), probe.writes.failures + probe.searches.failures
    assert len(probe.acknowledged) > 100, "the client probed all the time"


async def upgrade(real: LoadedCluster, **more: Any) -> tuple[Task, list[dict[str, Any]]]:
    """Upgrade the cluster under load. Return the task and the `UpgradeDetail` response for each batch."""
    shown: list[dict[str, Any]] = []

    async def act() -> Task:
        await real.stage.service.upgrade(UpgradeRequest(real.stage.cluster.id, real.stage.target.id, **more))
        working = asyncio.create_task(real.drive())
        while not working.done():
            now = await real.detail()
            if not shown or now["currentBatchNodes"] != shown[-1]["currentBatchNodes"]:
                shown.append(now)
            await asyncio.wait({working}, timeout=0.2)
        return await working

    task = await real.under_load(act)
    assert await real.versions() == {str(real.stage.target.version)}
    return task, shown


@asynccontextmanager
async def loaded_cluster(
    *groups: NodeGroup,
    zones: Sequence[str],
    settings: dict[str, object] | None = None,
    way: Sequence[str] = (OLD, NEW),
    strategy: Strategy = Strategy.AUTO,
    indices: Callable[[ClusterClient], Awaitable[None]] = create_indices,
) -> AsyncIterator[LoadedCluster]:
    """Yield a green cluster with test documents, whose nodes are distributed across the zones.

    `settings`: persistent cluster settings.
    `way`: the images; the cluster runs the first, and the last is the upgrade target.
    `indices`: a function that creates the indices.
    """
    with real_home() as home:
        # The client and the test also run in this process, and can block it for seconds.
        made = load_settings(home=home, zones="zone-a,zone-b,zone-c,zone-d", cluster_lease_s=60)
        old, *_, new = fetch(made, tuple(way))
        async with open_home_service(made) as service:
            keys = await service.create_project("moves")
            cluster = await service.create_cluster(
                CreateCluster(keys.project_id, "moves", old.id, groups, tuple(zones), strategy=strategy)
            )
            stage = Stage(made, service, keys, cluster, new, DOCUMENTS)
            transport = httpx.ASGITransport(create_app(service))
            try:
                async with (
                    ClusterClient(stage.urls, timeout_s=60, deadline_s=120) as client,
                    httpx.AsyncClient(transport=transport, base_url="http://shardlift.test", timeout=120) as http,
                ):
                    made_cluster = LoadedCluster(stage, client, http)
                    if settings:
                        await made_cluster.rest("PUT", "/_cluster/settings", {"persistent": settings})
                    await indices(client)
                    await load(client, old, DOCUMENTS)
                    yield made_cluster
            except BaseException:
                driver = service.backend.driver("local")
                for node in cluster.nodes:
                    say(f"---- log of {node.name} ----")
                    say("\n".join(await driver.log_tail(node, lines=20)))
                raise
            finally:
                await asyncio.shield(_remove(stage))


async def _remove(stage: Stage) -> None:
    """Remove the cluster, even if it has an unfinished task."""
    try:
        await stage.service.delete_cluster(stage.cluster.id)
    except ShardliftError:
        driver = stage.service.backend.driver("local")
        for node in (*await stage.service.store.spares(stage.cluster.id), *stage.cluster.nodes):
            await driver.delete(node)


def ess(count: int) -> NodeGroup:
    return NodeGroup(InstanceType.ESS, count)
