"""A real cluster that is managed by an in-process service."""

from __future__ import annotations

import asyncio
import base64
import json
import random
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, TypeVar

from shardlift.config.settings import Settings
from shardlift.demo.client import Call, ClusterClient
from shardlift.errors import RefusedError
from shardlift.execution.executor import Event
from shardlift.images.catalogue import Catalogue
from shardlift.model import Cluster, ClusterStatus, Finding, Severity, Strategy, Task
from shardlift.model.requests import UpgradeRequest
from shardlift.server.real_backend import RealBackend
from shardlift.service.opening import open_service
from shardlift.service.service import Service
from shardlift.system.clock import SystemClock
from shardlift.work.checking.reports import CheckReport
from tests.support.engine.cluster import RealCluster, runner_of, say
from tests.support.remedies.reading import Ask, ways

T = TypeVar("T")

_PROJECT = "p" * 32
_UNTIL_S, _ASK_AGAIN_S = 60, 0.05
_STABLE = (
    "/_cluster/health?wait_for_no_relocating_shards=true&wait_for_no_initializing_shards=true"
    "&wait_for_events=languid&timeout=30s"
)


def request_in(remedy: str) -> Ask:
    """Return the method, path and body of the first non-GET request in a remedy. Fail if there is none."""
    changes = [ask for way in ways(remedy) for ask in way.requests if ask[0] != "GET"]
    assert changes, f"no request in the remedy: {remedy}"
    return changes[0]


@dataclass
class ManagedCluster:
    """A real cluster, with its REST API and Shardlift's service."""

    real: RealCluster
    service: Service
    client: ClusterClient
    cluster_id: str
    tasks_made: int = 0

    async def rest(self, method: str, path: str, body: Any = None) -> Any:
        """Send a request to the cluster, assert that it succeeded, and return the response body."""
        sent = None if body is None else json.dumps(body).encode()
        outcome = await self.client.call(Call(method, path, sent))
        assert outcome.ok, f"{method} {path} {body}: {outcome}"
        return outcome.body

    async def stable(self, more: str = "") -> None:
        """Wait until no shard is relocating or initializing, regardless of the cluster's health status."""
        health = await self.rest("GET", _STABLE + more)
        assert not health["timed_out"], health

    async def green(self) -> None:
        """Wait until the cluster is green and stable."""
        await self.stable("&wait_for_status=green")

    async def fill(self, index: str, documents: int) -> None:
        """Index incompressible documents of about 1 KB each, and flush them to disk."""
        lines = []
        for number in range(documents):
            body = base64.b64encode(random.Random(number).randbytes(750)).decode()
            lines += [json.dumps({"index": {"_id": str(number)}}), json.dumps({"body": body})]
        sent = Call("POST", f"/{index}/_bulk", ("\n".join(lines) + "\n").encode(), content_type="application/x-ndjson")
        outcome = await self.client.call(sent)
        assert outcome.ok, outcome
        assert not outcome.body["errors"], outcome
        await self.rest("POST", f"/{index}/_flush")

    async def until(self, ask: Callable[[], Awaitable[T]], good: Callable[[T], bool]) -> T:
        """Poll until the result satisfies the condition, and return it. There is no event to wait for instead."""
        async with asyncio.timeout(_UNTIL_S):
            while True:
                seen = await ask()
                if good(seen):
                    return seen
                await asyncio.sleep(_ASK_AGAIN_S)

    async def copies(self, index: str) -> list[dict[str, str]]:
        found: list[dict[str, str]] = await self.rest(
            "GET", f"/_cat/shards/{index}?format=json&h=index,shard,prirep,state,node"
        )
        return found

    async def settings(self) -> dict[str, Any]:
        found: dict[str, Any] = await self.rest("GET", "/_cluster/settings?flat_settings=true")
        return found

    def request(self, target: str, strategy: Strategy) -> UpgradeRequest:
        return UpgradeRequest(cluster_id=self.cluster_id, image=target, strategy=strategy)

    async def check(self, target: str, strategy: Strategy) -> CheckReport:
        return await self.service.check(self.request(target, strategy))

    async def refused(self, target: str, strategy: Strategy, rules: set[str]) -> tuple[Finding, ...]:
        """Assert that exactly the given rules block the upgrade and that their findings are complete. Return them."""
        try:
            task = await self.service.upgrade(self.request(target, strategy))
        except RefusedError as error:
            found = tuple(one for one in error.findings if one.severity is Severity.BLOCK)
        else:
            raise AssertionError(f"{sorted(rules)} did not block task {task.id}")
        say("refused: " + "\n         ".join(map(str, found)))
        assert {one.rule for one in found} == rules, [str(one) for one in found]
        for one in found:
            assert one.subject, one
            assert one.reason, one
            assert one.evidence, one
            assert one.remedy, one
        assert (await self.service.tasks(self.cluster_id)).total == self.tasks_made, "a refused request makes no task"
        return found

    async def passes(self, target: str, strategy: Strategy) -> None:
        """Assert that no rule blocks the upgrade, without starting it, so that the next case can reuse the cluster."""
        report = await self.check(target, strategy)
        assert report.plan is not None, [str(one) for one in report.blocking]

    async def upgrade(self, target: str, strategy: Strategy) -> Task:
        task = await self.service.upgrade(self.request(target, strategy))
        self.tasks_made += 1
        return task

    async def drive(self, observer: Callable[[Event], None] = lambda _event: None) -> None:
        """Run the cluster's tasks as a server would."""
        await runner_of(self.service, observer).finish()


@asynccontextmanager
async def managed_cluster(real: RealCluster, **settings: float) -> AsyncIterator[ManagedCluster]:
    """Register the cluster with a new service as a local cluster, and yield a wrapper for both."""
    home = Settings(home=real.home / "service", **settings)  # type: ignore[arg-type]  # pydantic checks them
    now = datetime.now(UTC)
    cluster = Cluster(
        id=real.nodes[0].cluster_id,
        project_id=_PROJECT,
        name="real-bad",
        engine=real.image.engine,
        version=real.image.version,
        image_id=real.image.id,
        driver="local",
        strategy=Strategy.DRAIN,
        status=ClusterStatus.AVAILABLE,
        created_at=now,
        updated_at=now,
        heap_mib=512,
        nodes=real.nodes,
    )
    backend = RealBackend(Catalogue(real.images), Settings(home=real.images.parent))
    backend.local = real.driver
    async with (
        open_service(home, backend=backend, clock=SystemClock(), role="test") as service,
        ClusterClient([node.url for node in real.nodes], timeout_s=40, deadline_s=60) as client,
    ):
        await service.store.add_project(_PROJECT, "real", now)
        await service.store.add_cluster(cluster)
        yield ManagedCluster(real, service, client, cluster.id)
