"""Tests that a rollback rotates its repositories, and that unsafe snapshots never count as backups."""

import re
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from sqlalchemy import update

from shardlift.engine.protocol import ProbeError
from shardlift.errors import EngineError, RefusedError
from shardlift.model import Policy, SnapshotSettings, Strategy, Task
from shardlift.model.requests import RestartRequest, UpgradeRequest
from shardlift.server.app import create_app
from shardlift.simulator import snapshots
from shardlift.store.history import prune_history
from shardlift.store.tables import step
from shardlift.summary import state_loader
from shardlift.summary.data import SummaryState
from shardlift.summary.facts import describe_last_snapshot
from tests.support.api.api_client import ApiClient
from tests.support.api.web_ui_client import sign_in_with_token
from tests.support.clusters.worlds import NEW, Crash, SimulationLab, open_lab
from tests.support.tasks.full_restarts import DOWNTIME

VIRTUAL_TIME = True
pytestmark = [pytest.mark.slow, pytest.mark.databases]
ROTATE = "`shardlift snapshot rotate lab-1`"
DAY_S = 86_400
HIDDEN_KEYS = ProbeError("access denied", status=500)
DISK_FULL = EngineError("no space left on device", status=500)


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


async def submit_rollback(lab: SimulationLab, *abandoned: str) -> Task:
    upgrade = await lab.submit_upgrade(Strategy.IN_PLACE, policy=DOWNTIME, snapshot=False)
    await lab.run_tasks()
    for name in abandoned:
        await take_external_snapshot(lab, name)
    return await lab.service.rollbacks.rollback(upgrade)


async def upgrade_and_roll_back(lab: SimulationLab, *abandoned: str, archive_error: Exception | None = None) -> Task:
    """Return the rollback task. `archive_error` prevents its rotation."""

    def fail_archive(*point: str) -> None:
        if archive_error and point[:2] == ("before", "register_again") and "-before-" in point[2]:
            raise archive_error

    rollback = await submit_rollback(lab, *abandoned)
    lab.fault = fail_archive
    await lab.run_tasks()
    lab.fault = lambda *_point: None
    return await lab.assert_success(rollback.id)


async def fetch_state(lab: SimulationLab) -> SummaryState:
    return (await state_loader.load_cluster_state(lab.service, await lab.service.load_cluster(lab.cluster.id))).state


async def fetch_blocking_findings(
    lab: SimulationLab, policy: Policy = DOWNTIME, *, backup_check: bool = True
) -> dict[str, str]:
    report = await lab.service.check(UpgradeRequest(lab.cluster.id, NEW.id, backup_check=backup_check, policy=policy))
    return {finding.rule: finding.remedy for finding in report.blocking}


async def fetch_unsafe_flags(lab: SimulationLab) -> dict[str, bool]:
    return {
        snapshot.observed.name: snapshot.observed.unsafe for snapshot in await lab.service.snapshots.list(lab.cluster)
    }


async def test_snapshot_right_after_rollback_is_safe(lab: SimulationLab) -> None:
    rollback = await upgrade_and_roll_back(lab, "abandoned")
    await take_external_snapshot(lab, "scheduled")
    assert await fetch_unsafe_flags(lab) == {"scheduled": False}
    assert not rollback.has_unrotated_repositories
    assert await fetch_state(lab) is SummaryState.UPGRADABLE


@pytest.mark.long_cases("postgresql")
async def test_snapshot_from_before_upgrade_remains_a_way_back(lab: SimulationLab) -> None:
    await take_external_snapshot(lab, "before")
    await upgrade_and_roll_back(lab, "abandoned")
    assert await fetch_blocking_findings(lab, Policy(downtime=True, by_hand=True)) == {}
    (listed,) = await lab.service.snapshots.list(lab.cluster)
    assert (listed.observed.name, listed.archive.startswith("shardlift-before-")) == ("before", True)
    with pytest.raises(RefusedError, match="read-only repository"):
        await lab.service.snapshots.delete(lab.cluster, "before")


@pytest.mark.long_cases("postgresql")
async def test_rollback_rotates_despite_crash_at_every_step(lab: SimulationLab) -> None:
    rollback = await submit_rollback(lab, "abandoned")
    await lab.crash_at_every_step(rollback.id)
    await take_external_snapshot(lab, "scheduled")
    assert await fetch_unsafe_flags(lab) == {"scheduled": False}
    assert "new snapshots go to the subdirectory" in (await lab.assert_success(rollback.id)).fail_message


@pytest.mark.long_cases("postgresql")
async def test_rollback_waits_for_snapshot_that_starts_before_rotation(lab: SimulationLab) -> None:
    def start_snapshot(*point: str) -> None:
        if point == ("after", "register_again", "shardlift") and "early" not in lab.world.saved_indices:
            snapshots.start_snapshot(lab.world, "early", "*")

    await submit_rollback(lab, "abandoned")
    lab.fault = start_snapshot
    assert not (await lab.run_tasks()).has_unrotated_repositories
    assert await fetch_unsafe_flags(lab) == {}


async def test_repository_that_cannot_be_rotated_is_read_only_until_rotation(lab: SimulationLab, wording) -> None:
    await take_external_snapshot(lab, "before")
    rollback = await upgrade_and_roll_back(lab, "abandoned", archive_error=DISK_FULL)
    assert re.sub(r"after-rollback-\w+", "<directory>", rollback.fail_message) == wording
    assert (rollback.has_unrotated_repositories, await fetch_state(lab)) == (True, SummaryState.NEEDS_OPERATOR)
    assert await fetch_blocking_findings(lab) == {}
    with pytest.raises(EngineError, match="readonly"):
        await take_external_snapshot(lab, "refused")

    await lab.service.snapshots.rotate(lab.cluster)
    await take_external_snapshot(lab, "after")
    assert await fetch_unsafe_flags(lab) == {"after": False, "before": False}
    assert await fetch_state(lab) is SummaryState.UPGRADABLE


@pytest.mark.parametrize("recorded", [True, False], ids=["this release", "an earlier release"])
async def test_snapshots_after_rollback_count_as_backups_only_after_rotation(
    lab: SimulationLab, recorded: bool
) -> None:
    assert ROTATE in (await upgrade_and_roll_back(lab, "abandoned", archive_error=HIDDEN_KEYS)).fail_message
    if not recorded:
        async with lab.service.store.database.write() as connection:
            await connection.execute(update(step).where(step.c.position == 0).values(evidence={}))
    await take_external_snapshot(lab, "reused")
    snapshots.delete_snapshot(lab.world, "abandoned")
    await lab.service.start_move(RestartRequest(lab.cluster.id, policy=DOWNTIME))
    await lab.run_tasks()
    await prune_history(lab.service.store.database, lab.clock.now())

    assert ROTATE in (await fetch_blocking_findings(lab))["indices_backed_up"]
    blocking = await fetch_blocking_findings(lab, Policy(downtime=True, by_hand=True), backup_check=False)
    assert (ROTATE in blocking["way_back_exists"], ROTATE in blocking["snapshot_possible"]) == (True, True)
    state = await state_loader.load_cluster_state(lab.service, await lab.service.load_cluster(lab.cluster.id))
    assert describe_last_snapshot(
        (await state_loader.fetch_cluster_details(lab.service, state)).snapshot_coverage, lab.clock.now()
    ).warns

    (rotation,) = await lab.service.snapshots.rotate(lab.cluster)
    await take_external_snapshot(lab, "scheduled")
    assert await fetch_blocking_findings(lab) == {}
    assert await lab.service.snapshots.rotate(lab.cluster) == ()
    assert list(snapshots.get_stored_snapshots(lab.world, rotation.archive)) == ["reused"]


@pytest.mark.long_cases("postgresql")
async def test_repository_unused_by_new_version_needs_no_rotation(lab: SimulationLab) -> None:
    await take_external_snapshot(lab, "before")
    assert (await upgrade_and_roll_back(lab)).fail_message is None
    await take_external_snapshot(lab, "after")
    assert await fetch_unsafe_flags(lab) == {"before": False, "after": False}


async def test_deleting_all_unsafe_snapshots_makes_repository_safe(lab: SimulationLab) -> None:
    await take_external_snapshot(lab, "before")
    await upgrade_and_roll_back(lab, "abandoned", archive_error=HIDDEN_KEYS)
    await take_external_snapshot(lab, "reused")
    await lab.service.snapshots.delete(lab.cluster, "abandoned")
    assert await fetch_unsafe_flags(lab) == {"before": False, "reused": True}
    await lab.service.snapshots.delete(lab.cluster, "reused")
    await take_external_snapshot(lab, "after")
    assert await fetch_unsafe_flags(lab) == {"before": False, "after": False}


@pytest.mark.long_cases("postgresql")
async def test_second_rollback_rotates_again(lab: SimulationLab) -> None:
    await upgrade_and_roll_back(lab, "first")
    await take_external_snapshot(lab, "between")
    await upgrade_and_roll_back(lab, "second")
    await take_external_snapshot(lab, "after")
    assert await fetch_unsafe_flags(lab) == {"after": False, "between": False}


@pytest.mark.long_cases("postgresql")
async def test_snapshot_schedule_keeps_last_safe_snapshot_until_rotation(lab: SimulationLab) -> None:
    async def advance_days(days: int) -> dict[str, bool]:
        for _ in range(days):
            await lab.clock.sleep(DAY_S)
            await lab.service.snapshots.take_due_snapshots()
        await lab.clock.sleep(60)
        return await fetch_unsafe_flags(lab)

    await lab.service.snapshots.configure(lab.cluster, SnapshotSettings(automatic=True, keep_days=1))
    (safe,) = await advance_days(1)
    await upgrade_and_roll_back(lab, "abandoned", archive_error=HIDDEN_KEYS)
    assert [name for name, flagged in (await advance_days(3)).items() if not flagged] == [safe]
    await lab.service.snapshots.rotate(lab.cluster)
    assert list((await advance_days(1)).values()) == [False, False]


async def test_runner_finishes_interrupted_repository_rotation(lab: SimulationLab) -> None:
    await upgrade_and_roll_back(lab, "abandoned", archive_error=HIDDEN_KEYS)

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
    await upgrade_and_roll_back(lab, "abandoned", archive_error=HIDDEN_KEYS)

    def fail_probe(*point: str) -> None:
        if point[:2] == ("before", "register_again"):
            raise ProbeError("access denied", status=500)

    lab.fault = fail_probe
    with pytest.raises(RefusedError) as refused:
        await lab.service.snapshots.rotate(lab.cluster)
    assert "access denied" in refused.value.message
    assert re.sub(r"after-rollback-\w+", "<directory>", refused.value.explanation) == wording
    assert await fetch_unsafe_flags(lab) == {"abandoned": True}
    assert (lab.world.repository_read_only, await fetch_state(lab)) == (False, SummaryState.NEEDS_OPERATOR)


async def test_repository_with_mounted_index_is_not_rotated(lab: SimulationLab, wording) -> None:
    await take_external_snapshot(lab, "cold")
    lab.world.put_index_setting("index-0", "index.store.snapshot.snapshot_name", "cold")
    assert (await upgrade_and_roll_back(lab, "abandoned")).has_unrotated_repositories
    assert not lab.world.repository_read_only
    with pytest.raises(RefusedError) as raised:
        await lab.service.snapshots.rotate(lab.cluster)
    assert "index-0" in raised.value.message
    assert raised.value.message == wording
    assert await fetch_unsafe_flags(lab) == {"cold": False, "abandoned": True}


@pytest.mark.long_cases("postgresql")
async def test_restore_form_marks_an_unsafe_snapshot_and_offers_a_safe_one(lab: SimulationLab) -> None:
    await take_external_snapshot(lab, "before")
    await upgrade_and_roll_back(lab, "abandoned", archive_error=HIDDEN_KEYS)
    api = ApiClient(lab.service, create_app(lab.service, clock=lab.clock), lab.clock)
    browser = await sign_in_with_token(api, (await lab.service.keys.create(lab.cluster.project_id)).token)
    page = await browser.get(f"/clusters/{lab.cluster.id}/snapshots")
    labels = re.findall(r"<option[^>]*>(.*?)</option>", page.text)
    assert [label.partition(",")[0] for label in labels] == ["before", "abandoned (unsafe after rollback"]
