"""Tests for snapshots in the CSS and native APIs, including errors and the automatic snapshot policy."""

from __future__ import annotations

from typing import Any

import pytest

from shardlift.emulator.fault_requests import FaultRequest, Faults
from shardlift.model import FaultKind
from tests.support.api.api_client import assert_error
from tests.support.api.api_world import World, make_world
from tests.support.api.css_snapshots import LIST, POLICY, TAKE, taken

pytestmark = pytest.mark.asyncio(loop_scope="session")

NIGHTLY = {"enable": "true", "prefix": "nightly", "period": "02:00 GMT+08:00", "keepday": 3}


async def test_a_snapshot_is_taken_listed_and_deleted(world: World) -> None:
    seen = await taken(world, "before-upgrade")
    assert (seen["status"], seen["description"], seen["backupType"], seen["backupMethod"]) == (
        "COMPLETED", "by hand", "1", "manual",
    )  # fmt: skip
    assert (seen["clusterId"], seen["clusterName"]) == (world.cluster.id, world.cluster.name)
    assert seen["datastore"] == {"type": "opensearch", "version": "2.19.4"}
    assert (seen["indices"], seen["failedShards"], seen["totalShards"] > 0) == ("index-1", 0, True)
    assert 0 < seen["startTime"] <= seen["endTime"]
    native = f"/api/v1/clusters/{world.cluster.name}/snapshots"
    (same,) = (await world.call("GET", native)).json()["snapshots"]
    assert (same["snapshot_id"], same["name"], same["automatic"]) == (seen["id"], "before-upgrade", False)
    path = world.path(f"{TAKE}/{seen['id']}")
    assert [(await world.call("DELETE", path)).status_code for _ in range(2)] == [200, 404]

    made = (await world.call("POST", native, body={"name": "again", "description": "by hand"})).json()
    assert (made["name"], made["description"]) == ("again", "by hand")
    assert_error(await world.call("POST", native, body={"name": "x"}), 400, "CSS.0001")
    assert "you mean again?" in (await world.call("DELETE", f"{native}/Again")).text
    assert (await world.call("DELETE", f"{native}/{made['snapshot_id']}")).json()["total"] == 0
    assert_error(await world.call("DELETE", f"{native}/again"), 404, "CSS.0016")


async def test_each_wrong_snapshot_has_its_error(world: World) -> None:
    good = {"name": "before-upgrade"}
    for wrong in ({"name": "One"}, {"name": "one"}, {"indices": "missing"}, {"indices": "a b"}, {"description": "<b>"}):
        assert_error(await world.call("POST", world.path(TAKE), body=good | wrong), 400, "CSS.0001")
    assert "you mean index-1?" in (await world.call("POST", world.path(TAKE), body=good | {"indices": "index_1"})).text
    assert_error(await world.call("POST", world.path(TAKE)), 400, "CSS.0006")
    theirs = f"/v1.0/{world.mine.project_id}/clusters/{(await make_world(world.api)).cluster.id}"
    for method, path in (("POST", TAKE), ("GET", LIST), ("GET", POLICY)):
        assert_error(await world.call(method, theirs + path, body=good), 403, "CSS.0015")
    await taken(world, "before-upgrade")
    assert_error(await world.call("POST", world.path(TAKE), body=good), 400, "CSS.0001")
    assert_error(await world.call("DELETE", world.path(f"{TAKE}/none")), 404, "CSS.0016")
    assert_error(await world.call("GET", world.path("/vpcepservice/connections")), 400, "CSS.5182")
    await world.upgrade()
    assert_error(await world.call("POST", world.path(TAKE), body={"name": "one-more"}), 409, "CSS.0011")
    assert len((await world.call("GET", world.path(LIST))).json()["backups"]) == 1
    for node in world.cluster.nodes:
        await Faults(world.service).add(world.cluster.id, FaultRequest(kind=FaultKind.DIES, node=node.name))
    assert_error(await world.call("GET", world.path(LIST)), 400, "CSS.5090")


async def test_the_policy_stays_until_someone_changes_it(world: World) -> None:
    async def policy() -> dict[str, Any]:
        return (await world.call("GET", world.path(POLICY))).json()

    async def available() -> bool:
        return (await world.call("GET", world.path())).json()["backupAvailable"]

    assert ((await policy())["enable"], await available()) == ("false", False)
    await world.call("POST", world.path("/index_snapshot/auto_setting"))
    assert await available()
    wanted = NIGHTLY | {"frequency": "SUN", "indices": "books"}
    assert (await world.call("POST", world.path(POLICY), body=wanted)).status_code == 200
    setting = {"bucket": "b", "agency": "a", "base_path": "p", "max_snapshot_bytes_per_seconds": "100MB"}
    assert (await world.call("POST", world.path("/index_snapshot/setting"), body=setting)).status_code == 200
    now = await policy()
    assert wanted.items() <= now.items(), "without `enable`, the policy stays"
    assert (now["bucket"], now["basePath"], now["maxSnapshotBytesPerSeconds"]) == ("b", "p", "100MB")
    for wrong in (
        {"prefix": "Nightly"},
        {"prefix": None},
        {"period": "02:30 GMT+08:00"},
        {"keepday": 91},
        {"frequency": "HOUR"},
        {"indices": "Books"},
        {"enable": "perhaps"},
    ):
        assert_error(await world.call("POST", world.path(POLICY), body=NIGHTLY | wrong), 400, "CSS.0001")
    assert await policy() == now
    for _ in range(2):
        assert (await world.call("DELETE", world.path(LIST))).status_code == 200
    assert ((await policy())["enable"], await available()) == ("false", False)
