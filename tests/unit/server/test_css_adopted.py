"""Tests for adopted clusters in the CSS API."""

from collections.abc import AsyncIterator, Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from shardlift.background.loops import run_all_loops
from shardlift.emulator.server import Emulation, EmulatorOptions
from shardlift.errors import RefusedError
from shardlift.model import Access, Policy
from shardlift.model.requests import UpgradeRequest
from shardlift.timing.clock import SystemClock
from tests.support.api.api_client import assert_error, open_api
from tests.support.api.api_project import ApiProject
from tests.support.clusters.adopted_nodes import NAMES, AdoptableCluster, start

__all__ = ["start"]


class ManualElapsedClock(SystemClock):
    """A clock whose elapsed time advances only when a test sets `now_s`."""

    now_s = 0.0

    def now(self) -> datetime:
        return datetime.now(UTC)

    def elapsed_s(self) -> float:
        return self.now_s


@pytest.fixture
def nodes(start: Callable[..., AdoptableCluster]) -> AdoptableCluster:
    return start()


@pytest.fixture
async def world(fast_home: Path, nodes: AdoptableCluster) -> AsyncIterator[ApiProject]:
    async with open_api(fast_home, clock=ManualElapsedClock(), key_rate_per_s=0) as api:
        credentials = await api.service.create_project("mine")
        adopted = await api.service.adopt(credentials.project_id, "prod", Access((nodes.url,), "Basic bGlmdDp4"))
        yield ApiProject(api, credentials, adopted.cluster)


async def fetch_cluster_detail(world: ApiProject, *, after_s: float = 0) -> dict[str, Any]:
    world.service.clock.now_s += after_s
    return (await world.call("GET", world.get_cluster_path())).raise_for_status().json()


def collect_node_values(cluster: dict[str, Any], read: Callable[[dict[str, Any]], object]) -> list[object]:
    return [read(next(node for node in cluster["instances"] if node["name"] == name)) for name in NAMES]


async def test_cluster_detail_shows_authentication_and_disk_sizes(world: ApiProject, nodes: AdoptableCluster) -> None:
    cluster = await fetch_cluster_detail(world)
    assert (cluster["httpsEnable"], cluster["authorityEnable"], cluster["failedReason"]) == (False, True, None)
    assert collect_node_values(cluster, lambda node: (node["volume"]["size"], node["specCode"])) == [
        (size, "ess.adopted") for size in (100, 101, 102)
    ]
    assert set(cluster["endpoint"].split(",")) == set(nodes.addresses.values())


async def test_missing_node_is_unavailable_but_keeps_disk_size(
    world: ApiProject, nodes: AdoptableCluster, wording
) -> None:
    await fetch_cluster_detail(world)
    nodes.members.pop()
    cluster = await fetch_cluster_detail(world, after_s=100)
    assert collect_node_values(cluster, lambda node: (node["status"], node["volume"]["size"]))[1:] == [
        ("200", 101),
        ("303", 102),
    ]
    reason = cluster["failedReason"]["errorMsg"]
    assert (cluster["status"], NAMES[2] in reason) == ("200", True)
    assert reason == wording


async def test_unreachable_cluster_is_reported_as_unavailable(
    world: ApiProject, nodes: AdoptableCluster, wording
) -> None:
    for server in nodes.servers.values():
        server.shutdown()
        server.server_close()
    cluster = await fetch_cluster_detail(world)
    assert {cluster["status"], *collect_node_values(cluster, lambda node: node["status"])} == {"303"}
    summary, _, _connection_error = cluster["failedReason"]["errorMsg"].partition(": ")
    assert summary == wording


async def test_repeated_polls_reuse_cached_cluster_state(world: ApiProject, nodes: AdoptableCluster) -> None:
    await fetch_cluster_detail(world)
    nodes.requested_paths.clear()
    for _ in range(5):
        await fetch_cluster_detail(world, after_s=0.1)
    assert nodes.requested_paths == []


async def test_external_upgrade_updates_version_and_target_images(world: ApiProject, nodes: AdoptableCluster) -> None:
    nodes.version = "9.2.4"
    assert (await fetch_cluster_detail(world))["datastore"]["version"] == "9.2.4"
    images = (await world.call("GET", world.get_cluster_path("/target/cross/images"))).json()["imageInfoList"]
    assert images
    assert all(image["datastoreVersion"] > "9.2.4" for image in images)


async def test_upgrade_without_ssh_is_not_supported(world: ApiProject) -> None:
    body = {"target_image_id": "elasticsearch:9.2.4", "upgrade_type": "cross", "agency": "css_agency"}
    response = await world.call("POST", world.get_cluster_path("/inst-type/all/image/upgrade"), body=body)
    assert "--ssh" in assert_error(response, 400, "CSS.5140")["error_msg"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("repositories", "bucket", "chosen"),
    [(["s3"], "", "s3"), (["s3", "shardlift"], "gone", "shardlift"), (["S3_old", "shardlift"], "S3_old", "S3_old")],
)
async def test_snapshot_uses_existing_cluster_repository(world, nodes, repositories, bucket, chosen) -> None:
    nodes.repositories = {name: [] for name in repositories}
    (
        await world.call("POST", world.get_cluster_path("/index_snapshot/setting"), body={"bucket": bucket})
    ).raise_for_status()
    (await world.call("POST", world.get_cluster_path("/index_snapshot"), body={"name": "before"})).raise_for_status()
    assert [name for name, snapshots in nodes.repositories.items() if snapshots] == [chosen]
    nodes.version = "9.2.4"
    (listed,) = (await world.call("GET", world.get_cluster_path("/index_snapshots"))).json()["backups"]
    assert (listed["name"], listed["version"]) == ("before", "8.19.0")


@pytest.mark.parametrize("repositories", [[], ["a", "b"]], ids=["missing", "ambiguous"])
async def test_snapshot_fails_if_repository_is_missing_or_ambiguous(world, nodes, repositories, wording) -> None:
    nodes.repositories = {name: [] for name in repositories}
    response = await world.call("POST", world.get_cluster_path("/index_snapshot"), body={"name": "before"})
    assert assert_error(response, 400, "CSS.5140")["error_msg"] == wording
    assert (await world.call("GET", world.get_cluster_path("/index_snapshots"))).json() == {"backups": []}


async def test_queuing_upgrade_with_snapshot_requires_repository(
    world: ApiProject, nodes: AdoptableCluster, wording
) -> None:
    upgrades = world.service.upgrades
    request = UpgradeRequest(world.cluster.id, "elasticsearch:8.19.21", policy=Policy(by_hand=True))
    with pytest.raises(RefusedError) as refused:
        await upgrades.start_group([request])
    (finding,) = [finding for finding in refused.value.findings if finding.rule == "snapshot_possible"]
    assert finding.evidence == wording
    nodes.repositories = {"shardlift": []}
    report = await world.service.check(request)
    assert (report.repository, "snapshot_possible" in report.rules_held) == ("shardlift", True)


@pytest.mark.slow
async def test_external_snapshots_do_not_count_toward_limit(world: ApiProject, nodes: AdoptableCluster) -> None:
    """Lifecycle policies keep a snapshot per mounted index. Creating a snapshot must not read their details."""
    nodes.repositories = {"s3": [{"snapshot": f"ilm-{at}", "state": "SUCCESS", "indices": []} for at in range(500)]}
    await world.service.snapshots.store_repository_choice(world.cluster, "s3")
    (await world.call("POST", world.get_cluster_path("/index_snapshot"), body={"name": "before"})).raise_for_status()
    assert not [path for path in nodes.requested_paths if "ilm-" in path]


async def test_emulator_refuses_reset_if_it_has_real_cluster(world: ApiProject, wording) -> None:
    emulation = Emulation(EmulatorOptions(), run_all_loops)
    emulation.create_app(world.service)
    with pytest.raises(RefusedError, match="prod") as raised:
        await emulation.reset()
    assert raised.value.message == wording
