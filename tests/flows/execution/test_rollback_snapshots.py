"""Tests that, after a rollback, snapshots that may reuse the new version's files do not count as backups."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from sqlalchemy import update

from shardlift.engine.protocol import ProbeError
from shardlift.errors import RefusedError
from shardlift.model import Policy, SnapshotSettings, Task
from shardlift.model.requests import RestartRequest, UpgradeRequest
from shardlift.simulator import snapshots
from shardlift.store.history import prune_history
from shardlift.store.tables import step
from shardlift.summary import state_loader
from shardlift.summary.facts import describe_last_snapshot
from tests.support.clusters.worlds import NEW, Crash, SimulationLab, open_lab
from tests.support.tasks.full_restarts import DOWNTIME, submit_full_restart_upgrade

VIRTUAL_TIME = True
pytestmark = [pytest.mark.slow, pytest.mark.databases]
ROTATE = "`shardlift snapshot rotate lab-1`"
DAY_S = 86_400


@pytest.fixture
async def lab(fast_home: Path) -> AsyncIterator[SimulationLab]:
    async with open_lab(fast_home, nodes=1, replicas=0) as lab:
        yield lab


async def take_external_snapshot(lab: SimulationLab, name: str) -> None:
    """Take a snapshot without Shardlift, as SLM and SM do."""
    lab.world.advance()
    snapshots.start_snapshot(lab.world, name, "*")
    await lab.clock.sleep(60)
    lab.world.advance()


async def upgrade_and_roll_back(lab: SimulationLab, *abandoned: str) -> Task:
    upgrade = await submit_full_restart_upgrade(lab)
    await lab.run_tasks()
    for name in abandoned:
        await take_external_snapshot(lab, name)
    rollback = await lab.service.rollbacks.rollback(upgrade)
    await lab.run_tasks()
    return await lab.assert_success(rollback.id)


async def fetch_blocking_findings(
    lab: SimulationLab, policy: Policy = DOWNTIME, *, backup_check: bool = True
) -> dict[str, str]:
    report = await lab.service.check(UpgradeRequest(lab.cluster.id, NEW.id, backup_check=backup_check, policy=policy))
    return {finding.rule: finding.remedy for finding in report.blocking}


async def fetch_unsafe_flags(lab: SimulationLab) -> dict[str, bool]:
    return {
        snapshot.observed.name: snapshot.observed.unsafe for snapshot in await lab.service.snapshots.list(lab.cluster)
    }


@pytest.mark.parametrize("recorded", [True, False], ids=["this release", "an earlier release"])
async def test_snapshots_after_rollback_count_as_backups_only_after_rotation(
    lab: SimulationLab, recorded: bool
) -> None:
    message = (await upgrade_and_roll_back(lab, "abandoned")).fail_message
    assert "(abandoned)" in message
    assert ROTATE in message
    if not recorded:
        async with lab.service.store.database.write() as connection:
            await connection.execute(update(step).where(step.c.position == 0).values(evidence={}))
    await take_external_snapshot(lab, "reused")
    snapshots.delete_snapshot(lab.world, "abandoned")
    await lab.service.start_move(RestartRequest(lab.cluster.id, policy=DOWNTIME))
    await lab.run_tasks()
    await prune_history(lab.service.store.database, lab.clock.now())

    assert ROTATE in (await fetch_blocking_findings(lab))["indices_backed_up"]
    assert (
        ROTATE
        in (await fetch_blocking_findings(lab, Policy(downtime=True, by_hand=True), backup_check=False))[
            "way_back_exists"
        ]
    )
    assert ROTATE in (await lab.service.snapshots.find_snapshot_blocker(lab.cluster)).remedy
    state = await state_loader.load_cluster_state(lab.service, await lab.service.load_cluster(lab.cluster.id))
    assert describe_last_snapshot(
        (await state_loader.fetch_cluster_details(lab.service, state)).snapshot_coverage, lab.clock.now()
    ).warns

    (rotation,) = await lab.service.snapshots.rotate(lab.cluster)
    await take_external_snapshot(lab, "scheduled")
    assert (await fetch_blocking_findings(lab), await lab.service.snapshots.find_snapshot_blocker(lab.cluster)) == (
        {},
        None,
    )
    assert await lab.service.snapshots.rotate(lab.cluster) == ()
    assert list(snapshots.get_stored_snapshots(lab.world, rotation.archive)) == ["reused"]


async def test_repository_unused_by_new_version_needs_no_rotation(lab: SimulationLab) -> None:
    await take_external_snapshot(lab, "before")
    assert (await upgrade_and_roll_back(lab)).fail_message is None
    await take_external_snapshot(lab, "after")
    assert await fetch_unsafe_flags(lab) == {"before": False, "after": False}


async def test_deleting_all_unsafe_snapshots_makes_repository_safe(lab: SimulationLab) -> None:
    await take_external_snapshot(lab, "before")
    await upgrade_and_roll_back(lab, "abandoned")
    await take_external_snapshot(lab, "reused")
    await lab.service.snapshots.delete(lab.cluster, "abandoned")
    assert await fetch_unsafe_flags(lab) == {"before": False, "reused": True}
    await lab.service.snapshots.delete(lab.cluster, "reused")
    await take_external_snapshot(lab, "after")
    assert await fetch_unsafe_flags(lab) == {"before": False, "after": False}


async def test_second_rollback_requires_another_repository_rotation(lab: SimulationLab) -> None:
    await upgrade_and_roll_back(lab, "first")
    await lab.service.snapshots.rotate(lab.cluster)
    await take_external_snapshot(lab, "between")
    await upgrade_and_roll_back(lab, "second")
    assert await fetch_unsafe_flags(lab) == {"between": False, "second": True}
    await lab.service.snapshots.rotate(lab.cluster)
    await take_external_snapshot(lab, "after")
    assert await fetch_unsafe_flags(lab) == {"after": False}


async def test_snapshot_schedule_keeps_last_safe_snapshot_until_rotation(lab: SimulationLab) -> None:
    async def advance_days(days: int) -> dict[str, bool]:
        for _ in range(days):
            await lab.clock.sleep(DAY_S)
            await lab.service.snapshots.take_due_snapshots()
        await lab.clock.sleep(60)
        return await fetch_unsafe_flags(lab)

    await lab.service.snapshots.configure(lab.cluster, SnapshotSettings(automatic=True, keep_days=1))
    (safe,) = await advance_days(1)
    await upgrade_and_roll_back(lab, "abandoned")
    assert [name for name, flagged in (await advance_days(3)).items() if not flagged] == [safe]
    await lab.service.snapshots.rotate(lab.cluster)
    assert list((await advance_days(1)).values()) == [False]


async def test_runner_finishes_interrupted_repository_rotation(lab: SimulationLab) -> None:
    await upgrade_and_roll_back(lab, "abandoned")

    def crash(*point: str) -> None:
        if point == ("before", "register_again", snapshots.REPOSITORY.name):
            raise Crash

    lab.fault = crash
    with pytest.raises(Crash):
        await lab.service.snapshots.rotate(lab.cluster)
    lab.fault = lambda *_point: None
    await lab.service.leases.release_stale_leases("test:")
    await lab.run_tasks()
    await take_external_snapshot(lab, "after")
    assert await fetch_unsafe_flags(lab) == {"after": False}


async def test_repository_with_hidden_credentials_is_not_rotated(lab: SimulationLab, wording) -> None:
    await upgrade_and_roll_back(lab, "abandoned")

    def fail_probe(*point: str) -> None:
        if point[:2] == ("before", "register_again"):
            raise ProbeError("access denied", status=500)

    lab.fault = fail_probe
    with pytest.raises(RefusedError) as refused:
        await lab.service.snapshots.rotate(lab.cluster)
    assert "access denied" in refused.value.message
    assert re.sub(r"after-rollback-\w+", "<directory>", refused.value.explanation) == wording
    assert await fetch_unsafe_flags(lab) == {"abandoned": True}


async def test_repository_with_mounted_index_is_not_rotated(lab: SimulationLab, wording) -> None:
    await take_external_snapshot(lab, "cold")
    await upgrade_and_roll_back(lab, "abandoned")
    lab.world.put_index_setting("index-0", "index.store.snapshot.snapshot_name", "cold")
    with pytest.raises(RefusedError) as raised:
        await lab.service.snapshots.rotate(lab.cluster)
    assert "index-0" in raised.value.message
    assert raised.value.message == wording
    assert await fetch_unsafe_flags(lab) == {"cold": False, "abandoned": True}
