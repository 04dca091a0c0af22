"""Tests for upgrade paths that wait for another cluster or for a snapshot. Their tasks stay RUNNING here."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from shardlift.errors import BusyError
from shardlift.model import Cluster, Policy, UpgradePathStatus, Window
from shardlift.model.requests import UpgradeRequest
from tests.support.api.api_world import NEW, World, add_cluster

pytestmark = pytest.mark.asyncio(loop_scope="session")


async def queued(world: World, *names: str) -> list[Cluster]:
    clusters = [world.cluster, *[await add_cluster(world.api, world.mine, name, "a") for name in names]]
    await world.service.upgrades.queue([UpgradeRequest(one.id, NEW) for one in clusters])
    return clusters


async def states(world: World, clusters: list[Cluster]) -> list[str]:
    """Advance all upgrade paths. For each, return "begun", "ended", or the name of the cluster it is waiting for."""
    paths = world.service.upgrade_paths
    for _ in range(2 * len(clusters)):
        idle = {one.id for one in clusters if not await world.service.store.running_tasks(one.id)}
        await world.service.runner(mine=idle.__contains__).finish()
    found = [await paths.newest(one) for one in clusters]
    return [
        "ended" if one.status is UpgradePathStatus.ABORTED else "begun" if one.begun else one.waits.evidence["before"]
        for one in found
    ]


async def test_one_that_leaves_the_queue_hands_on_its_place_and_an_abort_ends_the_rest(world: World) -> None:
    clusters = await queued(world, "second", "third", "fourth")
    assert await states(world, clusters) == ["begun", "books", "second", "third"]
    await world.service.upgrade_paths.resume(clusters[2])
    await world.service.upgrade_paths.abort(clusters[1])
    assert await states(world, clusters) == ["begun", "ended", "books", "third"]
    await world.service.upgrade_paths.abort(clusters[0])
    assert await states(world, clusters) == ["ended"] * 4


async def test_a_group_with_a_busy_cluster_does_not_begin_at_all(world: World) -> None:
    other = await add_cluster(world.api, world.mine, "other", "a")
    await world.upgrade()
    with pytest.raises(BusyError):
        await world.service.upgrades.queue([UpgradeRequest(one.id, NEW) for one in (other, world.cluster)])
    assert await world.service.upgrade_paths.of_cluster(other) == ()


async def test_the_snapshot_waits_for_the_window(world: World) -> None:
    window = Window.parse(f"{datetime.now(UTC) + timedelta(days=3):%a} 01:00-02:00")
    paths, request = (
        world.service.upgrade_paths,
        UpgradeRequest(world.cluster.id, NEW, policy=Policy(windows=(window,))),
    )
    await world.service.upgrades.queue([replace(request, snapshot=True)])
    await world.service.runner(mine=world.cluster.id.__eq__).finish()
    path = await paths.newest(world.cluster)
    assert (path.begun, await world.service.snapshots.list(world.cluster)) == (0, ())
    assert path.look_at - datetime.now(UTC) > timedelta(days=1)
