"""Tests for adopted clusters in the CSS API."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from shardlift.background.loops import working
from shardlift.emulator.server import Emulation, Shape
from shardlift.errors import RefusedError
from shardlift.model import Access, Policy
from shardlift.model.requests import UpgradeRequest
from shardlift.system.clock import SystemClock
from tests.support.api.api_client import assert_error, open_api
from tests.support.api.api_world import World
from tests.support.clusters.adopted_nodes import NAMES, FakeCluster, start

__all__ = ["start"]


class Hurried(SystemClock):
    """A clock whose elapsed time advances only when a test sets `now_s`."""

    now_s = 0.0

    def now(self) -> datetime:
        return datetime.now(UTC)

    def elapsed_s(self) -> float:
        return self.now_s


@pytest.fixture
def nodes(start: Callable[..., FakeCluster]) -> FakeCluster:
    return start()


@pytest.fixture
async def world(fast_home: Path, nodes: FakeCluster) -> AsyncIterator[World]:
    async with open_api(fast_home, clock=Hurried(), key_rate_per_s=0) as api:
        mine = await api.service.create_project("mine")
        adopted = await api.service.adopt(mine.project_id, "prod", Access((nodes.url,), "Basic bGlmdDp4"))
        yield World(api, mine, adopted.cluster)


async def shown(world: World, *, after_s: float = 0) -> dict[str, Any]:
    world.service.clock.now_s += after_s
    return (await world.call("GET", world.path())).raise_for_status().json()


def by_name(cluster: dict[str, Any], read: Callable[[dict[str, Any]], object]) -> list[object]:
    return [read(next(node for node in cluster["instances"] if node["name"] == name)) for name in NAMES]


async def test_it_has_the_login_and_the_disks_of_the_cluster(world: World, nodes: FakeCluster) -> None:
    cluster = await shown(world)
    assert (cluster["httpsEnable"], cluster["authorityEnable"], cluster["failedReason"]) == (False, True, None)
    assert by_name(cluster, lambda node: (node["volume"]["size"], node["specCode"])) == [
        (size, "ess.adopted") for size in (100, 101, 102)
    ]
    assert set(cluster["endpoint"].split(",")) == set(nodes.addresses.values())


async def test_a_node_that_has_left_is_unavailable_and_keeps_its_disk(world: World, nodes: FakeCluster) -> None:
    await shown(world)
    nodes.members.pop()
    cluster = await shown(world, after_s=100)
    assert by_name(cluster, lambda node: (node["status"], node["volume"]["size"]))[1:] == [("200", 101), ("303", 102)]
    assert (cluster["status"], cluster["failedReason"]["errorMsg"]) == ("200", f"out of the cluster: {NAMES[2]}")


async def test_a_cluster_that_does_not_answer_is_unavailable(world: World, nodes: FakeCluster) -> None:
    for server in nodes.servers.values():
        server.shutdown()
        server.server_close()
    cluster = await shown(world)
    assert {cluster["status"], *by_name(cluster, lambda node: node["status"])} == {"303"}
    assert cluster["failedReason"]["errorMsg"].startswith("the cluster is not responding")


async def test_polls_share_one_look_at_the_cluster(world: World, nodes: FakeCluster) -> None:
    await shown(world)
    nodes.asked.clear()
    for _ in range(5):
        await shown(world, after_s=0.1)
    assert nodes.asked == []


async def test_an_upgrade_by_others_shows_in_version_and_images(world: World, nodes: FakeCluster) -> None:
    nodes.version = "9.2.4"
    assert (await shown(world))["datastore"]["version"] == "9.2.4"
    images = (await world.call("GET", world.path("/target/cross/images"))).json()["imageInfoList"]
    assert images
    assert all(image["datastoreVersion"] > "9.2.4" for image in images)


async def test_an_upgrade_without_ssh_is_not_supported(world: World) -> None:
    body = {"target_image_id": "elasticsearch:9.2.4", "upgrade_type": "cross", "agency": "css_agency"}
    answer = await world.call("POST", world.path("/inst-type/all/image/upgrade"), body=body)
    assert "--ssh" in assert_error(answer, 400, "CSS.5140")["error_msg"]


@pytest.mark.parametrize(
    ("repositories", "bucket", "chosen"),
    [(["s3"], "", "s3"), (["s3", "shardlift"], "gone", "shardlift"), (["S3_old", "shardlift"], "S3_old", "S3_old")],
)
async def test_a_snapshot_goes_to_a_repository_of_the_cluster(world, nodes, repositories, bucket, chosen) -> None:
    nodes.repositories = {name: [] for name in repositories}
    (await world.call("POST", world.path("/index_snapshot/setting"), body={"bucket": bucket})).raise_for_status()
    (await world.call("POST", world.path("/index_snapshot"), body={"name": "before"})).raise_for_status()
    assert [name for name, taken in nodes.repositories.items() if taken] == [chosen]
    nodes.version = "9.2.4"
    (listed,) = (await world.call("GET", world.path("/index_snapshots"))).json()["backups"]
    assert (listed["name"], listed["version"]) == ("before", "8.19.0")


@pytest.mark.parametrize(
    ("repositories", "said"), [([], "has no snapshot repository"), (["a", "b"], "several snapshot repositories")]
)
async def test_shardlift_does_not_guess_a_repository(world, nodes, repositories, said) -> None:
    nodes.repositories = {name: [] for name in repositories}
    answer = await world.call("POST", world.path("/index_snapshot"), body={"name": "before"})
    assert said in assert_error(answer, 400, "CSS.5140")["error_msg"]
    assert (await world.call("GET", world.path("/index_snapshots"))).json() == {"backups": []}


async def test_an_upgrade_is_not_planned_with_a_snapshot_that_cannot_begin(world: World, nodes: FakeCluster) -> None:
    upgrades = world.service.upgrades
    request = UpgradeRequest(world.cluster.id, "elasticsearch:8.19.21", policy=Policy(by_hand=True), snapshot=True)
    with pytest.raises(RefusedError) as refused:
        await upgrades.queue([request])
    assert ["has no snapshot repository" in one.evidence for one in refused.value.findings] == [True]
    nodes.repositories = {"shardlift": []}
    await upgrades.queue([request])
    assert nodes.repositories == {"shardlift": []}, "it waits for its turn"


async def test_the_snapshots_of_others_leave_room_for_ours(world: World, nodes: FakeCluster) -> None:
    """Lifecycle policies keep a snapshot per mounted index. Creating a snapshot must not read their details."""
    nodes.repositories = {"s3": [{"snapshot": f"ilm-{at}", "state": "SUCCESS", "indices": []} for at in range(500)]}
    (await world.call("POST", world.path("/index_snapshot"), body={"name": "before"})).raise_for_status()
    assert not [path for path in nodes.asked if "ilm-" in path]


async def test_an_emulator_with_a_real_cluster_refuses_its_reset(world: World) -> None:
    emulation = Emulation(Shape(), working)
    emulation.app(world.service)
    with pytest.raises(RefusedError, match="the real cluster prod"):
        await emulation.reset()
