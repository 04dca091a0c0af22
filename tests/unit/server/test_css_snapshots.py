"""Tests for snapshots in the CSS and native APIs, including errors and the automatic snapshot policy."""

from typing import Any

import pytest

from shardlift.emulator.fault_requests import FaultRequest, FaultService
from shardlift.model import FaultKind
from tests.support.api.api_client import assert_error
from tests.support.api.api_project import ApiProject, make_api_project
from tests.support.api.css_snapshots import LIST, POLICY, TAKE, take_css_snapshot

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="session")]

NIGHTLY = {"enable": "true", "prefix": "nightly", "period": "02:00 GMT+08:00", "keepday": 3}


async def test_snapshot_is_created_listed_and_deleted(world: ApiProject, wording) -> None:
    snapshot = await take_css_snapshot(world, "before-upgrade")
    assert (snapshot["status"], snapshot["description"], snapshot["backupType"], snapshot["backupMethod"]) == (
        "COMPLETED", "by hand", "1", "manual",
    )  # fmt: skip
    assert (snapshot["clusterId"], snapshot["clusterName"]) == (world.cluster.id, world.cluster.name)
    assert snapshot["datastore"] == {"type": "opensearch", "version": "2.19.4"}
    assert (snapshot["indices"], snapshot["failedShards"], snapshot["totalShards"] > 0) == ("index-1", 0, True)
    assert 0 < snapshot["startTime"] <= snapshot["endTime"]
    native = f"/api/v1/clusters/{world.cluster.name}/snapshots"
    (same,) = (await world.call("GET", native)).json()["snapshots"]
    assert (same["snapshot_id"], same["name"], same["automatic"]) == (snapshot["id"], "before-upgrade", False)
    path = world.get_cluster_path(f"{TAKE}/{snapshot['id']}")
    assert [(await world.call("DELETE", path)).status_code for _ in range(2)] == [200, 404]

    created = (await world.call("POST", native, body={"name": "again", "description": "by hand"})).json()
    assert (created["name"], created["description"]) == ("again", "by hand")
    assert_error(await world.call("POST", native, body={"name": "x"}), 400, "CSS.0001")
    assert (await world.call("DELETE", f"{native}/Again")).json()["remedy"] == wording
    assert (await world.call("DELETE", f"{native}/{created['snapshot_id']}")).json()["total"] == 0
    assert_error(await world.call("DELETE", f"{native}/again"), 404, "CSS.0016")


async def test_invalid_snapshot_request_returns_documented_error(world: ApiProject, wording) -> None:
    valid = {"name": "before-upgrade"}
    for invalid in (
        {"name": "One"},
        {"name": "one"},
        {"indices": "missing"},
        {"indices": "a b"},
        {"description": "<b>"},
    ):
        assert_error(await world.call("POST", world.get_cluster_path(TAKE), body=valid | invalid), 400, "CSS.0001")
    misspelled = await world.call("POST", world.get_cluster_path(TAKE), body=valid | {"indices": "index_1"})
    assert "index-1" in misspelled.text
    assert misspelled.json()["error_msg"] == wording
    assert_error(await world.call("POST", world.get_cluster_path(TAKE)), 400, "CSS.0006")
    other_path = f"/v1.0/{world.credentials.project_id}/clusters/{(await make_api_project(world.api)).cluster.id}"
    for method, path in (("POST", TAKE), ("GET", LIST), ("GET", POLICY)):
        assert_error(await world.call(method, other_path + path, body=valid), 403, "CSS.0015")
    await take_css_snapshot(world, "before-upgrade")
    assert_error(await world.call("POST", world.get_cluster_path(TAKE), body=valid), 400, "CSS.0001")
    assert_error(await world.call("DELETE", world.get_cluster_path(f"{TAKE}/none")), 404, "CSS.0016")
    assert_error(await world.call("GET", world.get_cluster_path("/vpcepservice/connections")), 400, "CSS.5182")
    await world.start_upgrade()
    assert_error(await world.call("POST", world.get_cluster_path(TAKE), body={"name": "one-more"}), 409, "CSS.0011")
    assert len((await world.call("GET", world.get_cluster_path(LIST))).json()["backups"]) == 1
    for node in world.cluster.nodes:
        await FaultService(world.service).add(world.cluster.id, FaultRequest(kind=FaultKind.DIES, node=node.name))
    assert_error(await world.call("GET", world.get_cluster_path(LIST)), 400, "CSS.5090")


async def test_snapshot_policy_persists_until_explicitly_changed(world: ApiProject) -> None:
    async def fetch_policy() -> dict[str, Any]:
        return (await world.call("GET", world.get_cluster_path(POLICY))).json()

    async def is_backup_available() -> bool:
        return (await world.call("GET", world.get_cluster_path())).json()["backupAvailable"]

    assert ((await fetch_policy())["enable"], await is_backup_available()) == ("false", False)
    await world.call("POST", world.get_cluster_path("/index_snapshot/auto_setting"))
    assert await is_backup_available()
    wanted = NIGHTLY | {"frequency": "SUN", "indices": "books"}
    assert (await world.call("POST", world.get_cluster_path(POLICY), body=wanted)).status_code == 200
    setting = {"bucket": "b", "agency": "a", "base_path": "p", "max_snapshot_bytes_per_seconds": "100MB"}
    assert (
        await world.call("POST", world.get_cluster_path("/index_snapshot/setting"), body=setting)
    ).status_code == 200
    now = await fetch_policy()
    assert wanted.items() <= now.items(), "without `enable`, the policy is unchanged"
    assert (now["bucket"], now["basePath"], now["maxSnapshotBytesPerSeconds"]) == ("b", "p", "100MB")
    for invalid in (
        {"prefix": "Nightly"},
        {"prefix": None},
        {"period": "02:30 GMT+08:00"},
        {"keepday": 91},
        {"frequency": "HOUR"},
        {"indices": "Books"},
        {"enable": "perhaps"},
    ):
        assert_error(await world.call("POST", world.get_cluster_path(POLICY), body=NIGHTLY | invalid), 400, "CSS.0001")
    assert await fetch_policy() == now
    for _ in range(2):
        assert (await world.call("DELETE", world.get_cluster_path(LIST))).status_code == 200
    assert ((await fetch_policy())["enable"], await is_backup_available()) == ("false", False)
