"""Tests of each upgrade hop on real nodes, and of the whole path from Elasticsearch 6.8 to OpenSearch 3.4."""

import asyncio
import json
import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from shardlift.demo.client import ClientRequest, ClusterClient
from shardlift.demo.environment import fetch_images, run_under_load
from shardlift.demo.sample_data import INDICES
from shardlift.demo.server import read_log_tail, run_demo_server
from shardlift.errors import RefusedError
from shardlift.messages.formatting import format_release
from shardlift.model import Strategy, TaskStatus, UpgradePath, UpgradePathStatus, WaitKind
from shardlift.model.requests import UpgradeRequest
from tests.support.engine.cluster import RATES, log_progress
from tests.support.engine.loaded_cluster import (
    LoadedCluster,
    assert_no_client_impact,
    make_data_node_group,
    run_loaded_cluster,
    upgrade_under_load,
)
from tests.support.engine.managed_cluster import extract_remedy_request

pytestmark = pytest.mark.timeout(1800)

ES_68, ES_710, ES_717 = (f"elasticsearch:{version}" for version in ("6.8.23", "7.10.2", "7.17.28"))
ES_819, ES_9 = (f"elasticsearch:{version}" for version in ("8.19.21", "9.5.3"))
OS_1, OS_2, OS_3 = (f"opensearch:{version}" for version in ("1.3.20", "2.19.4", "3.4.0"))
# Other tests drain the nodes of the remaining hops: the last one in this file, and `test_drain.py` and
# `test_remedies.py` in `long/engines`.
HOPS = ((ES_819, ES_9), (ES_710, OS_1), (OS_1, OS_2))
UPGRADE_PATH = (ES_68, ES_710, OS_1, OS_2, OS_3)
REFUSED = 3  # exit code when nothing was started

_POLL_INTERVAL_S = 10.0
_PAGE_SIZE = 1000
_ROUNDS_MAX = 20
_CREATED, _CONFLICT = 201, 409


@pytest.mark.parametrize(("source", "target"), HOPS, ids=lambda reference: reference)
async def test_drain_upgrade_succeeds_for_each_version_pair(source: str, target: str) -> None:
    async with run_loaded_cluster(make_data_node_group(3), zones=("zone-a",), upgrade_path=(source, target)) as real:
        await verify_drain_upgrade(real, target)


async def test_upgrade_path_from_elasticsearch_6_to_opensearch_3() -> None:
    async with (
        run_loaded_cluster(
            make_data_node_group(3), zones=("zone-a",), upgrade_path=UPGRADE_PATH, indices=create_aliased_indices
        ) as real,
        run_demo_server(real.stage.settings.home),
    ):
        try:
            seen = await run_under_load(real.stage, lambda: follow_upgrade_path(real), log_progress, RATES)
        except BaseException:
            log_progress(f"---- log of serve ----\n{read_log_tail(real.stage.settings.home)}")
            raise
        assert_no_client_impact(seen)
        assert seen.result.status is UpgradePathStatus.SUCCESS
        tasks = (await real.stage.service.list_tasks(real.stage.cluster.id)).items
        assert [task.status for task in tasks] == [TaskStatus.SUCCESS] * (len(UPGRADE_PATH) - 1)
        images = [real.stage.service.backend.get_image(task.image_id).reference for task in reversed(tasks)]
        assert images == [*UPGRADE_PATH[1:]]
        assert await real.fetch_versions() == {"3.4.0"}
        assert (await real.request_engine("GET", "/_cluster/health"))["status"] == "green"
        remaining = await real.request_engine(
            "GET", f"/{','.join(f'{name}*' for name in INDICES)}/_settings?flat_settings=true"
        )
        assert {*remaining} == {f"{name}-3" for name in INDICES}, "the operator rebuilt each index twice"
        assert await real.fetch_settings() == {"persistent": {}, "transient": {}}


async def test_old_indices_are_rebuilt_on_intermediate_version() -> None:
    """Upgrading Elasticsearch 7.17 to 9.5 rebuilds the 7.x indices on 8.19. These builds have no `_reindex` API."""
    releases = (ES_717, ES_819, ES_9)
    async with run_loaded_cluster(make_data_node_group(3), zones=("zone-a",), upgrade_path=releases) as real:
        home, name = real.stage.settings.home, real.stage.cluster.name
        before = {index: await count_documents(real, index) for index in INDICES}
        assert sum(before.values()) == real.stage.documents
        args = ("upgrade", name, "--to", ES_9, "--via", ES_819, "--strategy", "in_place", "--reindex")
        code, output, errors = await run_cli(home, *args, "--json")
        assert code == REFUSED, f"{output}\n{errors}"
        assert [{*hop["rebuild_first"]} for hop in json.loads(output)["route"]["hops"]] == [set(), {*INDICES}]
        code, output, errors = await run_cli(home, *args, "--yes", "--watch")
        log_progress(f"{output}\n{errors}")
        assert code == 0, "without a server, the command runs the task itself"
        assert await real.fetch_versions() == {ES_9.partition(":")[2]}
        assert {index: await count_documents(real, index) for index in INDICES} == before
        response = await real.request_engine("GET", f"/{','.join(INDICES)}?flat_settings=true")
        assert {*response} == {f"rebuilt-8-{index}" for index in INDICES}
        assert all("index.blocks.write" not in body["settings"] for body in response.values())


async def test_write_blocked_index_needs_no_rebuild() -> None:
    """Elasticsearch 9 can open 7.x indices if a write block was added on 8.19."""
    async with run_loaded_cluster(make_data_node_group(3), zones=("zone-a",), upgrade_path=(ES_717, ES_819)) as real:
        await verify_drain_upgrade(real, ES_819)
        before = {index: await count_documents(real, index) for index in INDICES}
        (target,) = await asyncio.to_thread(fetch_images, real.stage.settings, (ES_9,))
        request = UpgradeRequest(real.stage.cluster.id, target.id, strategy=Strategy.IN_PLACE)
        with pytest.raises(RefusedError) as refused:
            await real.stage.service.upgrade(request)
        old = [entry for entry in refused.value.findings if entry.rule == "index_compatible"]
        assert {entry.subject for entry in old} == {*INDICES}
        for finding in old:
            await real.request_engine(*extract_remedy_request(finding.remedy.replace("INDEX/", f"{finding.subject}/")))
        await real.stage.service.upgrade(request)
        await real.run_tasks()
        assert await real.fetch_versions() == {str(target.version)}
        assert {index: await count_documents(real, index) for index in INDICES} == before
        response = await real.request_engine("GET", f"/{','.join(INDICES)}?flat_settings=true")
        assert {*response} == {*INDICES}, "the original indices are preserved"


async def verify_drain_upgrade(real: LoadedCluster, target: str) -> None:
    before, names = await real.fetch_settings(), {*await real.fetch_nodes()}
    task, _ = await upgrade_under_load(real, strategy=Strategy.DRAIN)
    assert {*task.total} == names == {*await real.fetch_nodes()}
    assert task.bytes_moved > 0, "Shardlift evacuated each node"
    assert await real.fetch_settings() == before
    cluster = await real.reload_cluster()
    assert f"{cluster.engine}:{cluster.version}" == target


async def count_documents(real: LoadedCluster, index: str) -> int:
    """Count the documents of an index, or of the index behind an alias."""
    await real.request_engine("POST", f"/{index}/_refresh")
    return int((await real.request_engine("GET", f"/{index}/_count"))["count"])


async def follow_upgrade_path(real: LoadedCluster) -> UpgradePath:
    """Start the upgrade path with the command line, and rebuild indices when it waits. Return the path."""
    home, name = real.stage.settings.home, real.stage.cluster.name
    via = [arg for image in UPGRADE_PATH[1:-1] for arg in ("--via", image)]
    # Without a terminal, the command cannot prompt for confirmation, so it only lists the hops.
    code, output, errors = await run_cli(home, "upgrade", name, "--to", UPGRADE_PATH[-1], *via)
    log_progress(f"{output}\n{errors}")
    assert code == REFUSED
    assert "--yes" in errors, "only the confirmation is missing"
    assert all(format_release(image) in output for image in UPGRADE_PATH), "every hop is shown"
    for hop, source, target in ((3, OS_1, OS_2), (4, OS_2, OS_3)):
        named = output.partition(f"\n  {hop}  {format_release(source)} to {format_release(target)}")[2].splitlines()[1]
        assert all(f"{index}-1" in named for index in INDICES), "the old indices are listed"
    assert (await real.stage.service.list_tasks(real.stage.cluster.id)).total == 0
    code, output, errors = await run_cli(
        home, "upgrade", name, "--to", UPGRADE_PATH[-1], *via, "--yes", "--strategy", "auto"
    )
    assert code == 0, f"{output}\n{errors}"
    for generation, hops_started in ((1, 2), (2, 3)):
        upgrade_path = await wait_until_path_blocks_or_ends(real)
        assert (upgrade_path.status, upgrade_path.begun) == (UpgradePathStatus.RUNNING, hops_started), upgrade_path
        assert upgrade_path.waiting_for is not None
        assert "index_compatible" in upgrade_path.waiting_for
        for index in INDICES:
            await rebuild_index(real, index, f"{index}-{generation}", f"{index}-{generation + 1}")
        code, output, errors = await run_cli(home, "route", "resume", name)
        assert code == 0, f"{output}\n{errors}"
    return await wait_until_path_blocks_or_ends(real)


async def run_cli(home: Path, *args: str) -> tuple[int, str, str]:
    """Run `shardlift`. Return the exit code, standard output and standard error."""
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "shardlift", *args),
        env={**os.environ, "SHARDLIFT_HOME": str(home), "COLUMNS": "400"},
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )
    out, err = await process.communicate()
    assert process.returncode is not None
    return process.returncode, out.decode(), err.decode()


async def wait_until_path_blocks_or_ends(real: LoadedCluster) -> UpgradePath:
    """Wait until the upgrade path ends, or waits for rebuilt indices. No hop may fail."""
    service = real.stage.service
    mark: int | None = None
    while True:  # bounded by the test timeout
        upgrade_path = await service.upgrade_paths.load_latest(await real.reload_cluster())
        waits = upgrade_path.waiting_for or ""
        assert not upgrade_path.waits or upgrade_path.waits.kind is not WaitKind.HOP_FAILED, waits
        if upgrade_path.status is not UpgradePathStatus.RUNNING or (
            "index_compatible" in waits and upgrade_path.look_at is not None
        ):
            log_progress(
                f"{upgrade_path.status} after {upgrade_path.begun} hops; the path waits for {waits or 'nothing'}"
            )
            return upgrade_path
        mark = await service.store.database.wait_for_change(mark, _POLL_INTERVAL_S)


async def create_aliased_indices(client: ClusterClient) -> None:
    """Create indices behind aliases. Clients use the aliases, so an operator can rebuild the indices."""
    for name in INDICES:
        shape: dict[str, Any] = {"settings": {"index": {"number_of_shards": 2, "number_of_replicas": 1}}}
        body = shape | {"aliases": {name: {"is_write_index": True}}}
        assert (await client.send_request(ClientRequest("PUT", f"/{name}-1", json.dumps(body).encode()))).ok
    assert (await client.send_request(ClientRequest("GET", "/_cluster/health?wait_for_status=green&timeout=60s"))).ok


async def rebuild_index(real: LoadedCluster, alias: str, old: str, new: str) -> None:
    """Send new writes to a new index, copy the old index into it, and delete the old one.

    These distributions have no _reindex, so this uses scroll and bulk requests.
    """
    await real.request_engine(
        "PUT", f"/{new}", {"settings": {"index": {"number_of_shards": 2, "number_of_replicas": 1}}}
    )
    health = await real.request_engine("GET", f"/_cluster/health/{new}?wait_for_status=green&timeout=60s")
    assert not health["timed_out"], health
    both = ((old, False), (new, True))
    actions = [{"add": {"index": index, "alias": alias, "is_write_index": writes}} for index, writes in both]
    await real.request_engine("POST", "/_aliases", {"actions": actions})
    copied, added = 0, -1
    for _ in range(_ROUNDS_MAX):  # an in-flight write can still reach the old index
        added = await copy_missing_documents(real, old, new)
        copied += added
        if not added:
            break
    assert added == 0, f"{old} is still receiving documents"
    log_progress(f"{alias}: {copied} documents from {old} to {new}")
    await real.request_engine("DELETE", f"/{old}")


async def copy_missing_documents(real: LoadedCluster, old: str, new: str) -> int:
    """Copy the documents that are missing from the new index, and return how many were copied."""
    await real.request_engine("POST", f"/{old}/_refresh")
    page = await real.request_engine("POST", f"/{old}/_search?scroll=1m", {"size": _PAGE_SIZE, "sort": ["_doc"]})
    count = 0
    while page["hits"]["hits"]:
        assert page["_shards"]["failed"] == 0, page["_shards"]
        count += await create_missing_documents(real, new, page["hits"]["hits"])
        page = await real.request_engine("POST", "/_search/scroll", {"scroll": "1m", "scroll_id": page["_scroll_id"]})
    return count


async def create_missing_documents(real: LoadedCluster, index: str, hits: Sequence[dict[str, Any]]) -> int:
    """Bulk-create documents, and return how many were new. Existing documents are identical or newer, so they stay."""
    lines = [line for hit in hits for line in ({"create": {"_id": hit["_id"]}}, hit["_source"])]
    body = "".join(f"{json.dumps(line)}\n" for line in lines).encode()
    response = await real.client.send_request(
        ClientRequest("POST", f"/{index}/_bulk", body, content_type="application/x-ndjson")
    )
    assert response.ok, response
    statuses = [item["create"]["status"] for item in response.body["items"]]
    assert {*statuses} <= {_CREATED, _CONFLICT}, response
    return statuses.count(_CREATED)
