"""A real cluster that is managed by an in-process service."""

import asyncio
import base64
import json
import random
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from shardlift.admission.checks.reports import CheckReport
from shardlift.backends.real import RealBackend
from shardlift.config.settings import Settings
from shardlift.demo.client import ClientRequest, ClusterClient
from shardlift.errors import RefusedError
from shardlift.execution.executor import StepEvent
from shardlift.images.catalog import ImageCatalog
from shardlift.model import Cluster, ClusterStatus, Finding, Severity, Strategy, Task
from shardlift.model.requests import UpgradeRequest
from shardlift.service.service import Service
from shardlift.service.startup import open_service
from shardlift.timing.clock import SystemClock
from tests.support.engine.cluster import LocalEngineCluster, log_progress, make_task_runner
from tests.support.remedies.remedy_parser import RestRequest, parse_remedy_options

_PROJECT = "p" * 32
_WAIT_TIMEOUT_S, _POLL_INTERVAL_S = 60, 0.05
_STABLE = (
    "/_cluster/health?wait_for_no_relocating_shards=true&wait_for_no_initializing_shards=true"
    "&wait_for_events=languid&timeout=30s"
)


def extract_remedy_request(remedy: str) -> RestRequest:
    """Return the method, path and body of the first non-GET request in a remedy. Fail if there is none."""
    changes = [request for option in parse_remedy_options(remedy) for request in option.requests if request[0] != "GET"]
    assert changes, f"no request in the remedy: {remedy}"
    return changes[0]


@dataclass
class ManagedCluster:
    """A real cluster, with its REST API and Shardlift's service."""

    real: LocalEngineCluster
    service: Service
    client: ClusterClient
    cluster_id: str
    task_count: int = 0

    async def request_engine(self, method: str, path: str, body: Any = None) -> Any:
        """Send a request to the cluster, assert that it succeeded, and return the response body."""
        sent = None if body is None else json.dumps(body).encode()
        outcome = await self.client.send_request(ClientRequest(method, path, sent))
        assert outcome.ok, f"{method} {path} {body}: {outcome}"
        return outcome.body

    async def wait_until_stable(self, more: str = "") -> None:
        """Wait until no shard is relocating or initializing, regardless of the cluster's health status."""
        health = await self.request_engine("GET", _STABLE + more)
        assert not health["timed_out"], health

    async def wait_until_green(self) -> None:
        """Wait until the cluster is green and stable."""
        await self.wait_until_stable("&wait_for_status=green")

    async def index_documents(self, index: str, documents: int) -> None:
        """Index incompressible documents of about 1 KB each, and flush them to disk."""
        lines = []
        for number in range(documents):
            body = base64.b64encode(random.Random(number).randbytes(750)).decode()
            lines += [json.dumps({"index": {"_id": str(number)}}), json.dumps({"body": body})]
        sent = ClientRequest(
            "POST", f"/{index}/_bulk", ("\n".join(lines) + "\n").encode(), content_type="application/x-ndjson"
        )
        outcome = await self.client.send_request(sent)
        assert outcome.ok, outcome
        assert not outcome.body["errors"], outcome
        await self.request_engine("POST", f"/{index}/_flush")

    async def poll_until[T](
        self, fetch: Callable[[], Awaitable[T]], condition: Callable[[T], bool], timeout_s: float = _WAIT_TIMEOUT_S
    ) -> T:
        """Poll until the result satisfies the condition, and return it. There is no event to wait for instead."""
        async with asyncio.timeout(timeout_s):
            while True:
                result = await fetch()
                if condition(result):
                    return result
                await asyncio.sleep(_POLL_INTERVAL_S)

    async def fetch_shards(self, index: str) -> list[dict[str, str]]:
        shards: list[dict[str, str]] = await self.request_engine(
            "GET", f"/_cat/shards/{index}?format=json&h=index,shard,prirep,state,node"
        )
        return shards

    async def fetch_settings(self) -> dict[str, Any]:
        settings: dict[str, Any] = await self.request_engine("GET", "/_cluster/settings?flat_settings=true")
        return settings

    def make_upgrade_request(self, target: str, strategy: Strategy) -> UpgradeRequest:
        return UpgradeRequest(cluster_id=self.cluster_id, image=target, strategy=strategy)

    async def check_upgrade(self, target: str, strategy: Strategy) -> CheckReport:
        return await self.service.check(self.make_upgrade_request(target, strategy))

    async def assert_upgrade_blocked(self, target: str, strategy: Strategy, rules: set[str]) -> tuple[Finding, ...]:
        """Assert that exactly the given rules block the upgrade and that their findings are complete. Return them."""
        try:
            task = await self.service.upgrade(self.make_upgrade_request(target, strategy))
        except RefusedError as error:
            findings = tuple(finding for finding in error.findings if finding.severity is Severity.BLOCK)
        else:
            raise AssertionError(f"{sorted(rules)} did not block task {task.id}")
        log_progress("refused: " + "\n         ".join(map(str, findings)))
        assert {finding.rule for finding in findings} == rules, [str(finding) for finding in findings]
        for finding in findings:
            assert finding.subject, finding
            assert finding.reason, finding
            assert finding.evidence, finding
            assert finding.remedy, finding
        assert (await self.service.list_tasks(self.cluster_id)).total == self.task_count, (
            "a refused request creates no task"
        )
        return findings

    async def assert_check_passes(self, target: str, strategy: Strategy) -> None:
        """Assert that no rule blocks the upgrade, without starting it, so that the next case can reuse the cluster."""
        report = await self.check_upgrade(target, strategy)
        assert report.plan is not None, [str(finding) for finding in report.blocking]

    async def submit_upgrade(self, target: str, strategy: Strategy) -> Task:
        task = await self.service.upgrade(self.make_upgrade_request(target, strategy))
        self.task_count += 1
        return task

    async def run_tasks(self, observer: Callable[[StepEvent], None] = lambda _event: None) -> None:
        """Run the cluster's tasks as a server would."""
        await make_task_runner(self.service, observer).finish_pending_work()


@asynccontextmanager
async def manage_cluster(real: LocalEngineCluster, **settings: float) -> AsyncIterator[ManagedCluster]:
    """Register the cluster with a new service as a local cluster, and yield a wrapper for both."""
    config = Settings(home=real.home / "service", **settings)  # type: ignore[arg-type]  # pydantic checks them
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
    backend = RealBackend(ImageCatalog(real.images), Settings(home=real.images.parent))
    backend.local = real.driver
    async with (
        open_service(config, backend=backend, clock=SystemClock(), role="test") as service,
        ClusterClient([node.url for node in real.nodes], timeout_s=40, deadline_s=60) as client,
    ):
        await service.store.add_project(_PROJECT, "real", now)
        await service.store.add_cluster(cluster)
        yield ManagedCluster(real, service, client, cluster.id)
