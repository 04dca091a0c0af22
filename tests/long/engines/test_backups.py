"""Tests on real nodes of which snapshots count as backups, and which are protected from deletion."""

import asyncio
import base64
import os
import shutil
import uuid
from collections.abc import AsyncIterator
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import httpx
import pytest
import pytest_asyncio

from shardlift.engine.clients import connect_to_cluster
from shardlift.engine.rest import RestEngine
from shardlift.engine.roles import build_role
from shardlift.errors import EngineError
from shardlift.model import Access, EngineKind, Finding, Policy, Severity, SnapshotState
from shardlift.model.requests import UpgradeRequest
from tests.support import needs
from tests.support.api.api_client import assert_error, open_api
from tests.support.api.api_project import ApiProject
from tests.support.engine import mounts
from tests.support.engine.cluster import LocalEngineCluster, clone_images_dir, run_real_cluster
from tests.support.engine.managed_cluster import extract_remedy_request
from tests.support.engine.secured import UPGRADE_ACCOUNT, run_secured_cluster

pytestmark = [pytest.mark.timeout(900), pytest.mark.asyncio(loop_scope="module")]

_TARGETS = {"opensearch:2.19.4": "opensearch:3.4.0", "elasticsearch:8.19.21": "elasticsearch:9.5.3"}
_NO_REPLICAS = {"settings": {"number_of_replicas": 0}}
_WAIT = "?wait_for_completion=true"


@pytest_asyncio.fixture(scope="module", loop_scope="module", params=_TARGETS)
async def real(request: pytest.FixtureRequest) -> AsyncIterator[LocalEngineCluster]:
    async def boot(cluster: LocalEngineCluster) -> None:
        await cluster.create_nodes()
        if cluster.image.engine is EngineKind.ELASTICSEARCH:
            engine = cluster.images / "engines" / cluster.image.id
            mounts.install_mount_plugin(engine, needs.require_java(request.param).home, str(cluster.image.version))
        else:
            with cluster.get_config_path(cluster.nodes[0]).open("a") as yml:
                yml.write("\nnode.roles: [cluster_manager, data, search]\nnode.search.cache.size: 50mb\n")
        await cluster.bootstrap_nodes(*cluster.nodes)

    async with run_real_cluster(
        request.param, count=1, images_at=lambda home: clone_images_dir(home, request.param), boot=boot
    ) as cluster:
        yield cluster


@dataclass
class BackupCluster:
    """A real single-node cluster adopted as `prod`, with its repositories under `directory`."""

    world: ApiProject
    client: httpx.AsyncClient
    directory: Path
    target: str

    async def send_request(self, method: str, path: str, body: object = None) -> Any:
        response = await self.client.request(method, path, json=body)
        assert response.is_success, response.text
        return response.json()

    async def register_repository(self, name: str, directory: str = "", **more: object) -> None:
        settings = {"location": str(self.directory / (directory or name)), **more}
        await self.send_request("PUT", f"/_snapshot/{name}", {"type": "fs", "settings": settings})

    async def wait_for_clock_tick(self) -> None:
        """Wait until new snapshots get a timestamp later than now. The engine's clock ticks five times a second."""
        now_ms = min(
            node["timestamp"] for node in (await self.send_request("GET", "/_nodes/stats/jvm"))["nodes"].values()
        )
        await self.register_repository("clock")
        while True:
            response = await self.send_request("PUT", f"/_snapshot/clock/{uuid.uuid4()}{_WAIT}", {"indices": "-*"})
            if response["snapshot"]["start_time_in_millis"] > now_ms:
                break
        await self.send_request("DELETE", "/_snapshot/clock")

    async def take_engine_snapshot(self, repository: str, name: str, **body: object) -> dict[str, Any]:
        await self.wait_for_clock_tick()
        return (await self.send_request("PUT", f"/_snapshot/{repository}/{name}{_WAIT}", body))["snapshot"]

    async def create_index(self, index: str) -> None:
        await self.send_request("PUT", f"/{index}", _NO_REPLICAS)
        await self.send_request("POST", f"/{index}/_doc?refresh=true", {"of": index})

    async def check_backups(self) -> list[Finding]:
        upgrade = UpgradeRequest(self.world.cluster.id, self.target, backup_check=True, policy=Policy(by_hand=True))
        findings = (await self.world.service.check(upgrade)).findings
        return [finding for finding in findings if finding.rule == "indices_backed_up"]

    async def fetch_blocking_finding(self) -> Finding:
        (finding,) = [candidate for candidate in await self.check_backups() if candidate.severity is Severity.BLOCK]
        return finding

    async def create_snapshot(self, name: str, indices: str = "") -> None:
        """Create a snapshot like `shardlift snapshot create`, and wait for it to finish."""
        await self.wait_for_clock_tick()
        snapshots, cluster = self.world.service.snapshots, self.world.cluster
        await snapshots.create(cluster, name, indices=indices)
        while any(snapshot.observed.state is SnapshotState.RUNNING for snapshot in await snapshots.list(cluster)):  # noqa: ASYNC110
            await asyncio.sleep(0.05)

    async def fetch_latest_backup(self, index: str) -> str:
        async with self.world.service.backend.open_engine(self.world.cluster) as engine:
            return (await engine.observe(backups=True)).backups[index].snapshot


@pytest_asyncio.fixture(loop_scope="module")
async def prod(real: LocalEngineCluster, fast_home: Path) -> AsyncIterator[BackupCluster]:
    node = real.nodes[0]
    directory = Path(await real.driver.ensure_snapshot_dir(node)) / str(uuid.uuid4())
    async with open_api(fast_home) as api, httpx.AsyncClient(base_url=node.url, timeout=120) as client:
        api.clock.at = datetime.now(UTC)
        credentials = await api.service.create_project("mine")
        adopted = await api.service.adopt(credentials.project_id, "prod", Access((node.url,)))
        cluster = BackupCluster(
            ApiProject(api, credentials, adopted.cluster),
            client,
            directory,
            _TARGETS[f"{real.image.engine}:{real.image.version}"],
        )
        await cluster.register_repository("main")
        await api.service.snapshots.store_repository_choice(adopted.cluster, "main")
        await cluster.create_index("orders")
        yield cluster
        await client.delete("/_data_stream/logs")
        for index in await cluster.send_request("GET", "/_cat/indices?format=json"):
            await cluster.send_request("DELETE", f"/{index['index']}")
        await cluster.send_request("DELETE", "/_snapshot/*")


async def test_snapshot_taken_before_index_was_recreated_is_not_a_backup(prod: BackupCluster, wording) -> None:
    await prod.take_engine_snapshot("main", "first")
    assert await prod.check_backups() == []
    await prod.send_request("DELETE", "/orders")
    await prod.create_index("orders")
    finding = await prod.fetch_blocking_finding()
    assert (finding.subject, finding.evidence) == ("orders", wording)
    assert "`shardlift snapshot create prod`" in finding.remedy
    await prod.create_snapshot("second")
    assert await prod.check_backups() == []


async def test_restored_index_ignores_snapshots_of_other_index_with_same_name(prod: BackupCluster, wording) -> None:
    await prod.take_engine_snapshot("main", "first")
    await prod.send_request("DELETE", "/orders")
    await prod.create_index("orders")
    await prod.create_index("copy")
    await prod.take_engine_snapshot("main", "namesakes")
    await prod.send_request("DELETE", "/orders,copy")
    await prod.send_request("POST", f"/_snapshot/main/first/_restore{_WAIT}", {"indices": "orders"})
    assert (await prod.check_backups(), await prod.fetch_latest_backup("orders")) == ([], "first")
    renamed = {"indices": "orders", "rename_pattern": "orders", "rename_replacement": "copy"}
    await prod.send_request("POST", f"/_snapshot/main/first/_restore{_WAIT}", renamed)
    assert (await prod.fetch_blocking_finding()).evidence == wording
    await prod.create_snapshot("after")
    assert await prod.check_backups() == []


async def test_shrunk_index_needs_new_backup(prod: BackupCluster) -> None:
    await prod.send_request("PUT", "/wide", {"settings": {"number_of_replicas": 0, "number_of_shards": 2}})
    await prod.take_engine_snapshot("main", "first")
    await prod.send_request("DELETE", "/orders")
    await prod.send_request("PUT", "/wide/_block/write")
    await prod.send_request(
        "POST", "/wide/_shrink/orders", {"settings": {"number_of_replicas": 0, "number_of_shards": 1}}
    )
    assert (await prod.fetch_blocking_finding()).subject == "orders"


@pytest.mark.parametrize("real", ["opensearch:2.19.4"], indirect=True)  # the other test archive has no data streams
async def test_recreated_data_stream_needs_new_backup(prod: BackupCluster) -> None:
    await prod.send_request(
        "PUT", "/_index_template/logs", {"index_patterns": ["logs"], "data_stream": {}, "template": _NO_REPLICAS}
    )
    await prod.send_request("PUT", "/_data_stream/logs")
    await prod.create_snapshot("first", "logs,orders")
    assert await prod.check_backups() == []
    await prod.send_request("DELETE", "/_data_stream/logs")
    await prod.send_request("PUT", "/_data_stream/logs")
    assert (await prod.fetch_blocking_finding()).subject == ".ds-logs-000001"


async def test_latest_snapshot_is_selected_by_time_not_name(prod: BackupCluster) -> None:
    for night in range(25):
        await prod.send_request("PUT", f"/_snapshot/main/nightly-{night:02}{_WAIT}")
    await prod.take_engine_snapshot("main", "before-upgrade")
    assert await prod.fetch_latest_backup("orders") == "before-upgrade"
    listed = await prod.world.service.snapshots.list(prod.world.cluster)
    assert (len(listed), listed[0].observed.name, all(snapshot.observed.ended_at for snapshot in listed)) == (
        26,
        "before-upgrade",
        True,
    )


async def test_partial_snapshot_does_not_count_as_latest_backup(prod: BackupCluster, wording) -> None:
    await prod.take_engine_snapshot("main", "whole")
    nowhere = {"settings": {"number_of_replicas": 0, "index.routing.allocation.require._name": "nobody"}}
    await prod.send_request("PUT", "/lost?wait_for_active_shards=0", nowhere)
    assert (await prod.take_engine_snapshot("main", "part", partial=True))["state"] == "PARTIAL"
    blocked, warned = await prod.check_backups()
    assert (blocked.subject, warned.evidence) == ("lost", wording)
    assert await prod.fetch_latest_backup("orders") == "whole"


async def test_snapshot_of_different_cluster_is_not_a_backup(prod: BackupCluster, wording) -> None:
    await prod.create_snapshot("ours")
    (own_snapshot,) = (await prod.send_request("GET", "/_snapshot/main/ours"))["snapshots"]
    await prod.take_engine_snapshot(
        "main", "theirs", metadata=dict.fromkeys(own_snapshot.get("metadata", ()), "another-cluster")
    )
    assert await prod.fetch_latest_backup("orders") == "ours"
    await prod.send_request("DELETE", "/_snapshot/main/ours")
    assert (await prod.fetch_blocking_finding()).evidence == wording


async def test_read_only_repository_does_not_count_as_backup(prod: BackupCluster, wording) -> None:
    await prod.take_engine_snapshot("main", "first")
    await prod.register_repository("also", "main", readonly=True)
    assert await prod.check_backups() == []
    await prod.create_snapshot("second")  # goes to the only writable repository
    await prod.send_request("DELETE", "/_snapshot/main")
    assert (await prod.fetch_blocking_finding()).evidence == wording


async def test_backup_check_skips_only_the_broken_repository(prod: BackupCluster) -> None:
    """The master lists a broken repository's snapshots from memory until a failed write disables the repository."""
    await prod.register_repository("gone")
    await prod.world.service.snapshots.store_repository_choice(prod.world.cluster, "gone")
    await prod.take_engine_snapshot("main", "first")
    await prod.create_index("late")
    await prod.take_engine_snapshot("gone", "lost")
    assert await prod.check_backups() == []
    shutil.rmtree(prod.directory / "gone")
    for reason in ("snapshot_missing_exception", "disabled"):
        blocked, warned = await prod.check_backups()
        assert (blocked.subject, "repository gone" in warned.reason) == ("late", True)
        assert reason in warned.evidence
        assert (await prod.client.put(f"/_snapshot/gone/more{_WAIT}")).is_server_error
    await prod.send_request("POST", "/late/_close")
    await prod.send_request(*extract_remedy_request(blocked.remedy))
    assert await prod.check_backups() == [warned]
    await prod.send_request("DELETE", "/_snapshot/gone")
    await prod.register_repository("gone")
    assert await prod.check_backups() == []


async def test_backup_check_skips_unresponsive_repository(prod: BackupCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(RestEngine, "repository_s", 10)
    await prod.register_repository("slow")
    await prod.take_engine_snapshot("main", "first")
    file = prod.directory / "slow" / f"snap-{(await prod.take_engine_snapshot('slow', 'stuck'))['uuid']}.dat"
    file.unlink()
    os.mkfifo(file)  # opening a FIFO blocks until it has a writer
    try:
        (warned,) = await prod.check_backups()
        assert (warned.severity, "repository slow" in warned.reason) == (Severity.WARN, True)
        assert await prod.fetch_latest_backup("orders") == "first"
    finally:
        writer = os.open(file, os.O_RDWR)
        file.unlink()
        os.close(writer)


async def test_snapshot_with_mounted_index_cannot_be_deleted(
    prod: BackupCluster, real: LocalEngineCluster, wording
) -> None:
    """The mounted index refers to the same repository under a different name."""
    world, snapshots = prod.world, prod.world.service.snapshots
    policy = replace(world.cluster.snapshots, enabled=True, automatic=True, bucket="main", keep_days=1)
    await snapshots.configure(world.cluster, policy)
    world.cluster = await world.service.load_cluster(world.cluster.id)

    async def advance_days(days: int) -> list[Any]:
        world.api.clock.advance(days * 86400)
        await snapshots.take_due_snapshots()
        while any(snapshot.observed.ended_at is None for snapshot in await snapshots.list(world.cluster)):  # noqa: ASYNC110
            await asyncio.sleep(0.05)
        return list(await snapshots.list(world.cluster))

    (needed,) = await advance_days(1)
    name = needed.observed.name
    await prod.register_repository("also", "main", readonly=True)
    if real.image.engine is EngineKind.OPENSEARCH:
        mount = {"storage_type": "remote_snapshot", "rename_pattern": "orders", "rename_replacement": "cold"}
        await prod.send_request("POST", f"/_snapshot/also/{name}/_restore{_WAIT}", mount)
    else:
        (seen,) = (await prod.send_request("GET", f"/_snapshot/also/{name}"))["snapshots"]
        origin = {"repository_name": "also", "snapshot_name": name, "snapshot_uuid": seen["uuid"]}
        await prod.send_request("PUT", "/cold", {"settings": {"number_of_replicas": 0, "index.store.snapshot": origin}})
    off = {"enable": "false", "deleteAuto": "true"}
    native = await world.call("DELETE", f"/api/v1/clusters/prod/snapshots/{name}")
    assert native.status_code == 412
    refusal = native.json()["message"]
    assert refusal.replace(name, "<snapshot>") == wording
    for response in (
        await world.call("DELETE", world.get_cluster_path(f"/index_snapshot/{needed.id}")),
        await world.call("POST", world.get_cluster_path("/index_snapshot/policy"), body=off),
    ):
        assert refusal in assert_error(response, 400, "CSS.5140")["error_msg"]
    await advance_days(3650)
    second = (await advance_days(1))[1].observed.name
    remaining = {snapshot.observed.name for snapshot in await advance_days(1)}
    assert (name in remaining, second in remaining) == (True, False), "only the unused snapshot expires"
    assert (await prod.send_request("GET", "/cold/_count"))["_shards"]["failed"] == 0
    await prod.send_request("DELETE", "/cold")
    (await world.call("DELETE", f"/api/v1/clusters/prod/snapshots/{name}")).raise_for_status()


async def test_documented_privileges_allow_snapshot_of_selected_indices(wording) -> None:
    """OpenSearch checks privileges first, so a missing-repository error proves that they are sufficient."""
    with run_secured_cluster("opensearch:2.19.4", count=1) as cluster:
        role: dict[str, Any] = build_role(EngineKind.OPENSEARCH)
        extra_privileges = ("cluster:admin/snapshot/create", "cluster:admin/snapshot/delete")
        role["cluster_permissions"] = [*role["cluster_permissions"], *extra_privileges]
        cluster.request("PUT", "/_plugins/_security/api/roles/shardlift", role).raise_for_status()
        cluster.request("PUT", "/orders", _NO_REPLICAS).raise_for_status()
        login = f"Basic {base64.b64encode(':'.join(UPGRADE_ACCOUNT).encode()).decode()}"
        engine, _ = await connect_to_cluster(Access((cluster.nodes[0].url,), login, ca_pem=cluster.ca.file.read_text()))
        async with engine:
            with pytest.raises(EngineError) as unmatched:
                await engine.take_snapshot("none", "first", "books-*")
            assert unmatched.value.message == wording
            with pytest.raises(EngineError, match="repository_missing_exception"):
                await engine.take_snapshot("none", "first", "orders")
