"""Tests on real nodes of which snapshots count as backups, and which are protected from deletion."""

from __future__ import annotations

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

from shardlift.engine.rest import RestEngine, enter
from shardlift.engine.roles import role_of
from shardlift.errors import EngineError
from shardlift.model import Access, EngineKind, Finding, Policy, Severity, SnapshotState
from shardlift.model.requests import UpgradeRequest
from tests.support import needs
from tests.support.api.api_client import assert_error, open_api
from tests.support.api.api_world import World
from tests.support.engine import mounts
from tests.support.engine.cluster import RealCluster, linked_images, real_cluster
from tests.support.engine.managed_cluster import request_in
from tests.support.engine.secured import LOGIN, secured_cluster

pytestmark = [pytest.mark.timeout(900), pytest.mark.asyncio(loop_scope="module")]

_TARGETS = {"opensearch:2.19.4": "opensearch:3.4.0", "elasticsearch:8.19.21": "elasticsearch:9.2.4"}
_ALONE = {"settings": {"number_of_replicas": 0}}
_WAIT = "?wait_for_completion=true"


@pytest_asyncio.fixture(scope="module", loop_scope="module", params=_TARGETS)
async def real(request: pytest.FixtureRequest) -> AsyncIterator[RealCluster]:
    async def boot(cluster: RealCluster) -> None:
        await cluster.create()
        if cluster.image.engine is EngineKind.ELASTICSEARCH:
            engine = cluster.images / "engines" / cluster.image.id
            mounts.install(engine, needs.java(request.param).home, str(cluster.image.version))
        else:
            with cluster.yml(cluster.nodes[0]).open("a") as yml:
                yml.write("\nnode.roles: [cluster_manager, data, search]\nnode.search.cache.size: 50mb\n")
        await cluster.start_first(*cluster.nodes)

    async with real_cluster(
        request.param, count=1, images_at=lambda home: linked_images(home, request.param), boot=boot
    ) as cluster:
        yield cluster


@dataclass
class Prod:
    """A real single-node cluster adopted as `prod`, with its repositories under `folder`."""

    world: World
    client: httpx.AsyncClient
    folder: Path
    target: str

    async def rest(self, method: str, path: str, body: object = None) -> Any:
        answer = await self.client.request(method, path, json=body)
        assert answer.is_success, answer.text
        return answer.json()

    async def register(self, name: str, folder: str = "", **more: object) -> None:
        settings = {"location": str(self.folder / (folder or name)), **more}
        await self.rest("PUT", f"/_snapshot/{name}", {"type": "fs", "settings": settings})

    async def tick(self) -> None:
        """Wait until new snapshots get a timestamp later than now. The engine's clock ticks five times a second."""
        now_ms = min(node["timestamp"] for node in (await self.rest("GET", "/_nodes/stats/jvm"))["nodes"].values())
        await self.register("clock")
        while True:
            taken = await self.rest("PUT", f"/_snapshot/clock/{uuid.uuid4()}{_WAIT}", {"indices": "-*"})
            if taken["snapshot"]["start_time_in_millis"] > now_ms:
                break
        await self.rest("DELETE", "/_snapshot/clock")

    async def take(self, repository: str, name: str, **body: object) -> dict[str, Any]:
        await self.tick()
        return (await self.rest("PUT", f"/_snapshot/{repository}/{name}{_WAIT}", body))["snapshot"]

    async def create(self, index: str) -> None:
        await self.rest("PUT", f"/{index}", _ALONE)
        await self.rest("POST", f"/{index}/_doc?refresh=true", {"of": index})

    async def findings(self) -> list[Finding]:
        """Return the backup findings, except the warning about unverified snapshots.

        test_repository_verification.py covers that warning.
        """
        asked = UpgradeRequest(self.world.cluster.id, self.target, backup_check=True, policy=Policy(by_hand=True))
        found = (await self.world.service.check(asked)).findings
        return [one for one in found if one.rule == "indices_backed_up" and not one.reason.endswith("is unverified")]

    async def blocked(self) -> Finding:
        (found,) = [one for one in await self.findings() if one.severity is Severity.BLOCK]
        return found

    async def create_snapshot(self, name: str, indices: str = "") -> None:
        """Create a snapshot like `shardlift snapshot create`, and wait for it to finish."""
        await self.tick()
        snapshots, cluster = self.world.service.snapshots, self.world.cluster
        await snapshots.create(cluster, name, indices=indices)
        while any(one.seen.state is SnapshotState.RUNNING for one in await snapshots.list(cluster)):  # noqa: ASYNC110
            await asyncio.sleep(0.05)

    async def newest(self, index: str) -> str:
        async with self.world.service.backend.engine(self.world.cluster) as engine:
            return (await engine.observe(backups=True)).backups[index].snapshot


@pytest_asyncio.fixture(loop_scope="module")
async def prod(real: RealCluster, fast_home: Path) -> AsyncIterator[Prod]:
    node = real.nodes[0]
    folder = Path(await real.driver.snapshot_folder(node)) / str(uuid.uuid4())
    async with open_api(fast_home) as api, httpx.AsyncClient(base_url=node.url, timeout=120) as client:
        api.clock.at = datetime.now(UTC)
        mine = await api.service.create_project("mine")
        adopted = await api.service.adopt(mine.project_id, "prod", Access((node.url,)))
        made = Prod(
            World(api, mine, adopted.cluster), client, folder, _TARGETS[f"{real.image.engine}:{real.image.version}"]
        )
        await made.register("main")
        await made.create("orders")
        yield made
        await client.delete("/_data_stream/logs")
        for index in await made.rest("GET", "/_cat/indices?format=json"):
            await made.rest("DELETE", f"/{index['index']}")
        await made.rest("DELETE", "/_snapshot/*")


async def test_a_snapshot_of_an_earlier_index_with_the_name_is_no_backup(prod: Prod) -> None:
    await prod.take("main", "first")
    assert await prod.findings() == []
    await prod.rest("DELETE", "/orders")
    await prod.create("orders")
    found = await prod.blocked()
    assert (found.subject, "first was taken before orders was created" in found.evidence) == ("orders", True)
    assert "`shardlift snapshot create prod`" in found.remedy
    await prod.create_snapshot("second")
    assert await prod.findings() == []


async def test_a_restored_index_keeps_its_date_but_not_the_snapshots_of_its_namesake(prod: Prod) -> None:
    await prod.take("main", "first")
    await prod.rest("DELETE", "/orders")
    await prod.create("orders")
    await prod.create("copy")
    await prod.take("main", "namesakes")
    await prod.rest("DELETE", "/orders,copy")
    await prod.rest("POST", f"/_snapshot/main/first/_restore{_WAIT}", {"indices": "orders"})
    assert (await prod.findings(), await prod.newest("orders")) == ([], "first")
    renamed = {"indices": "orders", "rename_pattern": "orders", "rename_replacement": "copy"}
    await prod.rest("POST", f"/_snapshot/main/first/_restore{_WAIT}", renamed)
    assert "namesakes was taken before copy was restored from first" in (await prod.blocked()).evidence
    await prod.create_snapshot("after")
    assert await prod.findings() == []


async def test_a_shrunk_index_is_a_new_one(prod: Prod) -> None:
    await prod.rest("PUT", "/wide", {"settings": {"number_of_replicas": 0, "number_of_shards": 2}})
    await prod.take("main", "first")
    await prod.rest("DELETE", "/orders")
    await prod.rest("PUT", "/wide/_block/write")
    await prod.rest("POST", "/wide/_shrink/orders", {"settings": {"number_of_replicas": 0, "number_of_shards": 1}})
    assert (await prod.blocked()).subject == "orders"


@pytest.mark.parametrize("real", ["opensearch:2.19.4"], indirect=True)  # the other test archive has no data streams
async def test_a_data_stream_that_begins_again_has_no_backup(prod: Prod) -> None:
    await prod.rest("PUT", "/_index_template/logs", {"index_patterns": ["logs"], "data_stream": {}, "template": _ALONE})
    await prod.rest("PUT", "/_data_stream/logs")
    await prod.create_snapshot("first", "logs,orders")
    assert await prod.findings() == []
    await prod.rest("DELETE", "/_data_stream/logs")
    await prod.rest("PUT", "/_data_stream/logs")
    assert (await prod.blocked()).subject == ".ds-logs-000001"


async def test_the_newest_is_the_last_by_time_and_not_of_the_alphabet(prod: Prod) -> None:
    for night in range(25):
        await prod.rest("PUT", f"/_snapshot/main/nightly-{night:02}{_WAIT}")
    await prod.take("main", "before-upgrade")
    assert await prod.newest("orders") == "before-upgrade"
    listed = await prod.world.service.snapshots.list(prod.world.cluster)
    assert (len(listed), listed[0].seen.name, all(one.seen.ended_at for one in listed)) == (26, "before-upgrade", True)


async def test_a_partial_snapshot_makes_no_backup_younger(prod: Prod) -> None:
    await prod.take("main", "whole")
    nowhere = {"settings": {"number_of_replicas": 0, "index.routing.allocation.require._name": "nobody"}}
    await prod.rest("PUT", "/lost?wait_for_active_shards=0", nowhere)
    assert (await prod.take("main", "part", partial=True))["state"] == "PARTIAL"
    blocked, warned = await prod.findings()
    assert (blocked.subject, "the newer part is missing shards" in warned.evidence) == ("lost", True)
    assert await prod.newest("orders") == "whole"


async def test_snapshots_of_another_cluster_are_no_backup(prod: Prod) -> None:
    await prod.create_snapshot("ours")
    (ours,) = (await prod.rest("GET", "/_snapshot/main/ours"))["snapshots"]
    await prod.take("main", "theirs", metadata=dict.fromkeys(ours.get("metadata", ()), "another-cluster"))
    assert await prod.newest("orders") == "ours"
    await prod.rest("DELETE", "/_snapshot/main/ours")
    assert "theirs belongs to a different cluster" in (await prod.blocked()).evidence


async def test_a_read_only_repository_is_no_backup(prod: Prod) -> None:
    await prod.take("main", "first")
    await prod.register("also", "main", readonly=True)
    assert await prod.findings() == []
    await prod.create_snapshot("second")  # goes to the only writable repository
    await prod.rest("DELETE", "/_snapshot/main")
    assert "read-only repositories do not count: also" in (await prod.blocked()).evidence


async def test_a_broken_repository_hides_no_other_and_backs_up_nothing(prod: Prod) -> None:
    """The master lists a broken repository's snapshots from memory until a failed write disables the repository."""
    await prod.register("gone")
    await prod.take("main", "first")
    await prod.create("late")
    await prod.take("gone", "lost")
    assert await prod.findings() == []
    shutil.rmtree(prod.folder / "gone")
    for reason in ("snapshot_missing_exception", "disabled"):
        blocked, warned = await prod.findings()
        assert (blocked.subject, "repository gone" in warned.reason) == ("late", True)
        assert reason in warned.evidence
        assert (await prod.client.put(f"/_snapshot/gone/more{_WAIT}")).is_server_error
    await prod.rest("POST", "/late/_close")
    await prod.rest(*request_in(blocked.remedy))
    assert await prod.findings() == [warned]
    await prod.rest("DELETE", "/_snapshot/gone")
    await prod.register("gone")
    assert await prod.findings() == []


async def test_a_repository_that_hangs_hides_no_other(prod: Prod, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(RestEngine, "repository_s", 10, raising=False)
    await prod.register("slow")
    await prod.take("main", "first")
    file = prod.folder / "slow" / f"snap-{(await prod.take('slow', 'stuck'))['uuid']}.dat"
    file.unlink()
    os.mkfifo(file)  # opening a FIFO blocks until it has a writer
    try:
        (warned,) = await prod.findings()
        assert (warned.severity, "repository slow" in warned.reason) == (Severity.WARN, True)
        assert await prod.newest("orders") == "first"
    finally:
        writer = os.open(file, os.O_RDWR)
        file.unlink()
        os.close(writer)


async def test_no_way_deletes_a_snapshot_from_which_an_index_is_mounted(prod: Prod, real: RealCluster) -> None:
    """The mounted index refers to the same repository under a different name."""
    world, snapshots = prod.world, prod.world.service.snapshots
    policy = replace(world.cluster.snapshots, enabled=True, automatic=True, bucket="main", keep_days=1)
    await snapshots.configure(world.cluster, policy)
    world.cluster = await world.service.cluster(world.cluster.id)

    async def after_days(days: int) -> list[Any]:
        world.api.clock.forward(days * 86400)
        await snapshots.take_due()
        while any(one.seen.ended_at is None for one in await snapshots.list(world.cluster)):  # noqa: ASYNC110
            await asyncio.sleep(0.05)
        return list(await snapshots.list(world.cluster))

    (needed,) = await after_days(1)
    name = needed.seen.name
    await prod.register("also", "main", readonly=True)
    if real.image.engine is EngineKind.OPENSEARCH:
        mount = {"storage_type": "remote_snapshot", "rename_pattern": "orders", "rename_replacement": "cold"}
        await prod.rest("POST", f"/_snapshot/also/{name}/_restore{_WAIT}", mount)
    else:
        (seen,) = (await prod.rest("GET", f"/_snapshot/also/{name}"))["snapshots"]
        origin = {"repository_name": "also", "snapshot_name": name, "snapshot_uuid": seen["uuid"]}
        await prod.rest("PUT", "/cold", {"settings": {"number_of_replicas": 0, "index.store.snapshot": origin}})
    off = {"enable": "false", "deleteAuto": "true"}
    for answer in (
        await world.call("DELETE", world.path(f"/index_snapshot/{needed.id}")),
        await world.call("POST", world.path("/index_snapshot/policy"), body=off),
    ):
        assert "mounted from it: cold" in assert_error(answer, 400, "CSS.5140")["error_msg"]
    native = await world.call("DELETE", f"/api/v1/clusters/prod/snapshots/{name}")
    assert (native.status_code, "mounted from it: cold" in native.text) == (412, True)
    await after_days(3650)
    second = (await after_days(1))[1].seen.name
    left = {one.seen.name for one in await after_days(1)}
    assert (name in left, second in left) == (True, False), "only the one that nobody needs expires"
    assert (await prod.rest("GET", "/cold/_count"))["_shards"]["failed"] == 0
    await prod.rest("DELETE", "/cold")
    (await world.call("DELETE", f"/api/v1/clusters/prod/snapshots/{name}")).raise_for_status()


async def test_the_privileges_of_the_manual_are_enough_for_a_list_of_indices() -> None:
    """OpenSearch checks privileges first, so a missing-repository error proves that they are sufficient."""
    with secured_cluster("opensearch:2.19.4", count=1) as cluster:
        role: dict[str, Any] = role_of(EngineKind.OPENSEARCH)
        more = ("cluster:admin/snapshot/create", "cluster:admin/snapshot/delete")
        role["cluster_permissions"] = [*role["cluster_permissions"], *more]
        cluster.call("PUT", "/_plugins/_security/api/roles/shardlift", role).raise_for_status()
        cluster.call("PUT", "/orders", _ALONE).raise_for_status()
        login = f"Basic {base64.b64encode(':'.join(LOGIN).encode()).decode()}"
        engine, _ = await enter(Access((cluster.nodes[0].url,), login, ca_pem=cluster.authority.file.read_text()))
        async with engine:
            with pytest.raises(EngineError, match="no index matches"):
                await engine.take_snapshot("none", "first", "books-*")
            with pytest.raises(EngineError, match="repository_missing_exception"):
                await engine.take_snapshot("none", "first", "orders")
