"""Tests that, after a rollback, snapshots that may reuse the new version's files do not count as backups."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from sqlalchemy import update

from shardlift.engine.protocol import ProbeError
from shardlift.errors import RefusedError
from shardlift.model import Policy, SnapshotSettings, Task
from shardlift.model.requests import RestartRequest, UpgradeRequest
from shardlift.simulator import snapshots
from shardlift.store.history import forget_before
from shardlift.store.tables import step
from shardlift.summary import standings
from shardlift.summary.facts import last_snapshot
from tests.support.clusters.worlds import NEW, Crash, Lab, open_lab
from tests.support.tasks.full_restarts import DOWNTIME, submit

VIRTUAL_TIME = True
pytestmark = pytest.mark.databases
ROTATE = "`shardlift snapshot rotate lab-1`"
DAY_S = 86_400


@pytest.fixture
async def lab(fast_home: Path) -> AsyncIterator[Lab]:
    async with open_lab(fast_home, nodes=1, replicas=0) as made:
        yield made


async def take(lab: Lab, name: str) -> None:
    """Take a snapshot without Shardlift, as SLM and SM do."""
    lab.world.advance()
    snapshots.begin(lab.world, name, "*")
    await lab.clock.sleep(60)
    lab.world.advance()


async def roll_back(lab: Lab, *abandoned: str) -> Task:
    upgrade = await submit(lab)
    await lab.drive()
    for name in abandoned:
        await take(lab, name)
    rollback = await lab.service.way_back.rollback(upgrade)
    await lab.drive()
    return await lab.assert_success(rollback.id)


async def blockers(lab: Lab, policy: Policy = DOWNTIME, *, backup_check: bool = True) -> dict[str, str]:
    report = await lab.service.check(UpgradeRequest(lab.cluster.id, NEW.id, backup_check=backup_check, policy=policy))
    return {one.rule: one.remedy for one in report.blocking}


async def unsafe(lab: Lab) -> dict[str, bool]:
    return {one.seen.name: one.seen.unsafe for one in await lab.service.snapshots.list(lab.cluster)}


@pytest.mark.parametrize("recorded", [True, False], ids=["this release", "an earlier release"])
async def test_later_snapshots_count_only_after_a_rotation(lab: Lab, recorded: bool) -> None:
    message = (await roll_back(lab, "abandoned")).fail_message
    assert "(abandoned)" in message
    assert ROTATE in message
    if not recorded:
        async with lab.service.store.database.write() as connection:
            await connection.execute(update(step).where(step.c.position == 0).values(evidence={}))
    await take(lab, "reused")
    snapshots.delete(lab.world, "abandoned")
    await lab.service.move(RestartRequest(lab.cluster.id, policy=DOWNTIME))
    await lab.drive()
    await forget_before(lab.service.store.database, lab.clock.now())

    assert ROTATE in (await blockers(lab))["indices_backed_up"]
    assert ROTATE in (await blockers(lab, Policy(downtime=True, by_hand=True), backup_check=False))["way_back_exists"]
    assert ROTATE in (await lab.service.snapshots.obstacle(lab.cluster)).remedy
    standing = await standings.of_cluster(lab.service, await lab.service.cluster(lab.cluster.id))
    assert last_snapshot((await standings.survey(lab.service, standing)).saved, lab.clock.now()).warns

    (rotation,) = await lab.service.snapshots.rotate(lab.cluster)
    await take(lab, "scheduled")
    assert (await blockers(lab), await lab.service.snapshots.obstacle(lab.cluster)) == ({}, None)
    assert await lab.service.snapshots.rotate(lab.cluster) == ()
    assert list(snapshots.stored(lab.world, rotation.archive)) == ["reused"]


async def test_a_repository_that_the_new_version_did_not_use_needs_nothing(lab: Lab) -> None:
    await take(lab, "before")
    assert (await roll_back(lab)).fail_message is None
    await take(lab, "after")
    assert await unsafe(lab) == {"before": False, "after": False}


async def test_deleting_every_unsafe_snapshot_makes_the_repository_safe(lab: Lab) -> None:
    await take(lab, "before")
    await roll_back(lab, "abandoned")
    await take(lab, "reused")
    await lab.service.snapshots.delete(lab.cluster, "abandoned")
    assert await unsafe(lab) == {"before": False, "reused": True}
    await lab.service.snapshots.delete(lab.cluster, "reused")
    await take(lab, "after")
    assert await unsafe(lab) == {"before": False, "after": False}


async def test_a_second_rollback_affects_the_rotated_repository(lab: Lab) -> None:
    await roll_back(lab, "first")
    await lab.service.snapshots.rotate(lab.cluster)
    await take(lab, "between")
    await roll_back(lab, "second")
    assert await unsafe(lab) == {"between": False, "second": True}
    await lab.service.snapshots.rotate(lab.cluster)
    await take(lab, "after")
    assert await unsafe(lab) == {"after": False}


async def test_the_schedule_keeps_its_last_safe_snapshot_and_follows_a_rotation(lab: Lab) -> None:
    async def pass_days(days: int) -> dict[str, bool]:
        for _ in range(days):
            await lab.clock.sleep(DAY_S)
            await lab.service.snapshots.take_due()
        await lab.clock.sleep(60)
        return await unsafe(lab)

    await lab.service.snapshots.configure(lab.cluster, SnapshotSettings(automatic=True, keep_days=1))
    (safe,) = await pass_days(1)
    await roll_back(lab, "abandoned")
    assert [name for name, flagged in (await pass_days(3)).items() if not flagged] == [safe]
    await lab.service.snapshots.rotate(lab.cluster)
    assert list((await pass_days(1)).values()) == [False]


async def test_the_runner_finishes_an_interrupted_rotation(lab: Lab) -> None:
    await roll_back(lab, "abandoned")

    def crash(*point: str) -> None:
        if point == ("before", "register_again", snapshots.REPOSITORY.name):
            raise Crash

    lab.fault = crash
    with pytest.raises(Crash):
        await lab.service.snapshots.rotate(lab.cluster)
    lab.fault = lambda *_point: None
    await lab.service.leases.reap("test:")
    await lab.drive()
    await take(lab, "after")
    assert await unsafe(lab) == {"after": False}


async def test_a_repository_with_hidden_credentials_is_not_rotated(lab: Lab) -> None:
    await roll_back(lab, "abandoned")

    def fail_probe(*point: str) -> None:
        if point[:2] == ("before", "register_again"):
            raise ProbeError("access denied", status=500)

    lab.fault = fail_probe
    with pytest.raises(RefusedError, match="repository shardlift cannot be rotated: access denied") as refused:
        await lab.service.snapshots.rotate(lab.cluster)
    assert "register a new repository" in refused.value.remedy
    assert await unsafe(lab) == {"abandoned": True}


async def test_a_repository_with_a_mounted_index_is_not_rotated(lab: Lab) -> None:
    await take(lab, "cold")
    await roll_back(lab, "abandoned")
    lab.world.put_index_setting("index-0", "index.store.snapshot.snapshot_name", "cold")
    with pytest.raises(RefusedError, match="mounted from it: index-0"):
        await lab.service.snapshots.rotate(lab.cluster)
    assert await unsafe(lab) == {"cold": False, "abandoned": True}
