"""Tests for upgrade paths that wait for another cluster or for a snapshot. Their tasks stay RUNNING here."""

from datetime import UTC, datetime, timedelta

import pytest

from shardlift.errors import BusyError
from shardlift.model import Cluster, Policy, UpgradePathStatus, Window
from shardlift.model.requests import Control, UpgradeRequest
from shardlift.store.jobs import JobStore
from tests.support.api.api_project import NEW, ApiProject, add_cluster
from tests.support.api.web_ui_client import sign_in_with_token
from trials.path_controls import control_path

pytestmark = pytest.mark.asyncio(loop_scope="session")


async def queue_upgrades(world: ApiProject, *names: str) -> list[Cluster]:
    clusters = [world.cluster, *[await add_cluster(world.api, world.credentials, name, "a") for name in names]]
    await world.service.upgrades.enqueue([UpgradeRequest(cluster.id, NEW) for cluster in clusters])
    return clusters


async def advance_paths(world: ApiProject, clusters: list[Cluster]) -> list[str]:
    """Advance all upgrade paths. For each, return "begun", "ended", or the name of the cluster it is waiting for."""
    paths = world.service.upgrade_paths
    for _ in range(2 * len(clusters)):
        idle = {cluster.id for cluster in clusters if not await world.service.store.list_running_tasks(cluster.id)}
        await world.service.create_runner(can_lease=idle.__contains__).finish_pending_work()
    latest_paths = [await paths.load_latest(cluster) for cluster in clusters]
    return [
        "ended"
        if path.status is UpgradePathStatus.ABORTED
        else "begun"
        if path.begun
        else path.waits.evidence["before"]
        for path in latest_paths
    ]


@pytest.mark.slow
async def test_aborting_queued_upgrade_cancels_only_later_ones(world: ApiProject) -> None:
    clusters = await queue_upgrades(world, "second", "third", "fourth")
    assert await advance_paths(world, clusters) == ["begun", "books", "second", "third"]
    response = await world.call("POST", "/api/v1/clusters/third/route/abort")
    assert response.json()["canceled"] == ["fourth"]
    assert await advance_paths(world, clusters) == ["begun", "books", "ended", "ended"]


async def test_aborting_first_cluster_before_its_task_cancels_group(world: ApiProject) -> None:
    staging, prod = await queue_upgrades(world, "prod")
    await control_path(world.service, Control.ABORT, staging)
    assert await advance_paths(world, [staging, prod]) == ["ended", "ended"]


@pytest.mark.slow
async def test_aborting_task_names_canceled_upgrades(world: ApiProject) -> None:
    clusters = await queue_upgrades(world, "second", "third")
    await advance_paths(world, clusters)
    browser = await sign_in_with_token(world.api, world.credentials.token)
    (task,) = (await world.service.list_tasks(world.cluster.id)).items
    assert "This also cancels the upgrade of second, third." in (await browser.get(f"/tasks/{task.id}/more")).text
    assert (await world.call("POST", f"/api/v1/tasks/{task.id}/abort")).json()["canceled"] == ["second", "third"]
    assert (await advance_paths(world, clusters))[1:] == ["ended", "ended"]


async def test_group_with_busy_cluster_is_not_queued(world: ApiProject) -> None:
    other = await add_cluster(world.api, world.credentials, "other", "a")
    await world.start_upgrade()
    with pytest.raises(BusyError):
        await world.service.upgrades.enqueue([UpgradeRequest(cluster.id, NEW) for cluster in (other, world.cluster)])
    assert await world.service.upgrade_paths.list_for_cluster(other) == ()


async def test_snapshot_waits_for_maintenance_window(world: ApiProject) -> None:
    window = Window.parse(f"{datetime.now(UTC) + timedelta(days=3):%a} 01:00-02:00")
    paths, request = (
        world.service.upgrade_paths,
        UpgradeRequest(world.cluster.id, NEW, policy=Policy(windows=(window,))),
    )
    await world.service.upgrades.enqueue([request])
    for _ in ("job", "task"):
        await world.service.create_runner(can_lease=world.cluster.id.__eq__).finish_pending_work()
    path = await paths.load_latest(world.cluster)
    assert (path.begun, await world.service.snapshots.list(world.cluster)) == (1, ())
    assert (await world.service.load_task(path.task_id)).hold_until - datetime.now(UTC) > timedelta(days=1)


@pytest.mark.slow
async def test_repeated_abort_reaches_task_that_a_crash_has_spared(world: ApiProject) -> None:
    await advance_paths(world, await queue_upgrades(world))
    path = await world.service.upgrade_paths.load_latest(world.cluster)
    await JobStore(world.service.store.database).abort(path.id, datetime.now(UTC))
    await control_path(world.service, Control.ABORT, world.cluster)
    assert (await world.service.load_task(path.task_id)).aborting
