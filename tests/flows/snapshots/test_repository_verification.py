"""Tests that a snapshot counts as a backup unless its repository failed verification.

The `long` suite runs the same checks on real nodes.
"""

import asyncio
from collections.abc import Callable

import pytest

from shardlift.errors import RefusedError, UsageError
from shardlift.model import Policy, Severity, SnapshotSettings, TaskStatus
from shardlift.model.requests import RestartRequest, UpgradeKind, UpgradeRequest
from shardlift.model.restore import RestoreOptions
from shardlift.restores.service import parse_rename_template
from shardlift.simulator import snapshots
from shardlift.summary import state_loader
from shardlift.summary.facts import describe_last_snapshot
from shardlift.summary.recovery_options import describe_restore_option
from tests.support.clusters.worlds import NEW, SimulationLab

VIRTUAL_TIME = True
BLOCK, WARN = Severity.BLOCK, Severity.WARN
DAY_S = 86_400


def make_upgrade_request(lab: SimulationLab, **options: object) -> UpgradeRequest:
    return UpgradeRequest(lab.cluster.id, NEW.id, **options)


async def take_external_snapshot(lab: SimulationLab, name: str) -> None:
    """Take a snapshot without Shardlift, as SLM and SM do."""
    lab.world.advance()
    snapshots.start_snapshot(lab.world, name, "*")
    await lab.clock.sleep(600)


async def create_snapshot(lab: SimulationLab, name: str) -> None:
    await lab.service.snapshots.create(lab.cluster, name)
    await lab.clock.sleep(600)


async def fail_verification(lab: SimulationLab) -> None:
    lab.world.repository_shared = False
    with pytest.raises(RefusedError, match="failed verification"):
        await create_snapshot(lab, "refused")


async def run_backup_check(lab: SimulationLab) -> list[Severity]:
    report = await lab.service.check(make_upgrade_request(lab, backup_check=True))
    return [finding.severity for finding in report.findings if finding.rule == "indices_backed_up"]


async def fetch_verification_statuses(lab: SimulationLab) -> dict[str, str]:
    return {
        snapshot.observed.name: snapshot.observed.verification
        for snapshot in await lab.service.snapshots.list(lab.cluster)
    }


@pytest.mark.databases
async def test_verification_failure_appears_in_later_checks_and_summaries(lab: SimulationLab) -> None:
    await take_external_snapshot(lab, "nightly")
    await fail_verification(lab)
    assert await fetch_verification_statuses(lab) == {"nightly": "failed"}
    assert await run_backup_check(lab) == [BLOCK, WARN]
    saved = (await lab.service.check(make_upgrade_request(lab))).snapshots
    assert (saved.failed, len(saved.missing)) == (("shardlift",), saved.indices)
    assert describe_restore_option(saved, lab.clock.now()).warns
    assert [
        finding.rule for finding in (await lab.service.check(make_upgrade_request(lab, snapshot=True))).blocking
    ] == ["snapshot_possible"]
    state = await state_loader.load_cluster_state(lab.service, await lab.service.load_cluster(lab.cluster.id))
    assert describe_last_snapshot(
        (await state_loader.fetch_cluster_details(lab.service, state)).snapshot_coverage, lab.clock.now()
    ).warns


async def test_check_lists_unverified_snapshot_without_verifying(lab: SimulationLab) -> None:
    await create_snapshot(lab, "manual")
    assert await run_backup_check(lab) == []
    lab.world.repository_shared = False
    await take_external_snapshot(lab, "nightly")
    recorded = (await lab.service.load_cluster(lab.cluster.id)).verifications
    assert await run_backup_check(lab) == []  # the operator has nothing to do, because the upgrade verifies it
    report = await lab.service.check(make_upgrade_request(lab, policy=Policy(downtime=True), snapshot=True))
    assert (report.blocking, report.snapshots.unverified) == ((), ("shardlift",))
    await lab.service.upgrades.check(make_upgrade_request(lab, backup_check=True), kind=UpgradeKind.PATH)
    await lab.service.upgrades.check_group([make_upgrade_request(lab, backup_check=True, snapshot=True)])
    assert (await lab.service.load_cluster(lab.cluster.id)).verifications == recorded


@pytest.mark.parametrize(
    ("start", "rule"),
    [
        (lambda lab: lab.submit_upgrade(backup_check=True, snapshot=False), "indices_backed_up"),
        (
            lambda lab: lab.service.upgrade(
                make_upgrade_request(lab, policy=Policy(downtime=True, by_hand=True), snapshot=False)
            ),
            "way_back_exists",
        ),
        (lambda lab: lab.service.upgrades.start(make_upgrade_request(lab)), "snapshot_possible"),
        (
            lambda lab: lab.service.upgrades.start(
                make_upgrade_request(lab, backup_check=True, snapshot=False), kind=UpgradeKind.PATH
            ),
            "indices_backed_up",
        ),
    ],
    ids=["backup check", "downtime without rollback data", "snapshot first", "upgrade path"],
)
async def test_upgrade_verifies_repository_of_required_snapshot(lab: SimulationLab, start: Callable, rule: str) -> None:
    await create_snapshot(lab, "manual")
    lab.world.repository_shared = False
    with pytest.raises(RefusedError) as refusal:
        await start(lab)
    assert {finding.rule for finding in refusal.value.findings if finding.severity is BLOCK} == {rule}

    lab.world.repository_shared = True
    lab.cluster = await lab.service.load_cluster(lab.cluster.id)
    await start(lab)  # the recorded failure is outdated, and the snapshot predates it
    assert await fetch_verification_statuses(lab) == {"manual": "passed"}


async def test_upgrade_stops_no_node_while_repository_fails_verification(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade()
    lab.world.repository_shared = False
    await lab.run_tasks()
    assert (await lab.reload_task(task)).status is TaskStatus.FAILED
    assert (await fetch_verification_statuses(lab), lab.get_versions()) == ({}, {"2.19.4"})
    lab.world.repository_shared = True
    await lab.service.retry(task.id)
    await lab.run_tasks()
    assert list((await fetch_verification_statuses(lab)).values()) == ["passed"]


async def test_unverified_snapshots_stay_marked_as_failed_after_repository_repair(lab: SimulationLab) -> None:
    await take_external_snapshot(lab, "earlier")
    await create_snapshot(lab, "verified")
    await take_external_snapshot(lab, "unnoticed")
    await fail_verification(lab)
    await take_external_snapshot(lab, "while-broken")
    lab.world.repository_shared = True
    await create_snapshot(lab, "repaired")
    passed = {name for name, status in (await fetch_verification_statuses(lab)).items() if status != "failed"}
    assert (passed, await run_backup_check(lab)) == ({"earlier", "verified", "repaired"}, [])
    await lab.service.snapshots.delete(lab.cluster, "unnoticed")
    await create_snapshot(lab, "unnoticed")
    assert (await fetch_verification_statuses(lab))["unnoticed"] == "passed"


@pytest.mark.parametrize(
    ("location", "findings"), [("elsewhere", []), ("snapshots/after-rollback-0a1b2c3d", [BLOCK, WARN])]
)
async def test_verification_failure_persists_after_repository_rotation_but_not_relocation(
    lab: SimulationLab, location: str, findings: list
) -> None:
    await fail_verification(lab)
    snapshots.register_repository(lab.world, "shardlift", {"type": "fs", "settings": {"location": location}})
    await take_external_snapshot(lab, "nightly")
    assert await run_backup_check(lab) == findings


async def test_transient_verification_failure_is_ignored(lab: SimulationLab) -> None:
    await take_external_snapshot(lab, "nightly")
    lab.world.repository_shared = False
    asyncio.get_running_loop().call_later(0.9, setattr, lab.world, "repository_shared", True)
    await create_snapshot(lab, "manual")
    assert await fetch_verification_statuses(lab) == {"nightly": "passed", "manual": "passed"}


async def test_missing_verify_permission_produces_warning(lab: SimulationLab) -> None:
    lab.world.may_verify = False
    await create_snapshot(lab, "manual")
    (snapshot,) = await lab.service.snapshots.list(lab.cluster)
    assert (snapshot.observed.verification, "repository/verify" in snapshot.verification_error) == ("unverified", True)
    task = await lab.submit_upgrade(backup_check=True)
    (warning,) = [finding for finding in task.plan.findings if finding.rule == "indices_backed_up"]
    assert "repository/verify" in warning.evidence


async def test_skipped_verification_does_not_clear_failure(lab: SimulationLab) -> None:
    await fail_verification(lab)
    lab.world.may_verify = False
    await create_snapshot(lab, "manual")
    assert (await fetch_verification_statuses(lab), await run_backup_check(lab)) == (
        {"manual": "failed"},
        [BLOCK, WARN],
    )


async def test_snapshot_schedule_keeps_last_verified_snapshot(lab: SimulationLab) -> None:
    async def advance_days(days: int) -> list[str]:
        for _ in range(days):
            await lab.clock.sleep(DAY_S)
            await lab.service.snapshots.take_due_snapshots()
        await lab.clock.sleep(600)
        return list(await fetch_verification_statuses(lab))

    await lab.service.snapshots.configure(lab.cluster, SnapshotSettings(automatic=True, keep_days=1))
    (verified,) = await advance_days(1)
    lab.world.repository_shared = False
    newest, *_, oldest = await advance_days(4)
    assert (oldest, newest != verified, set((await fetch_verification_statuses(lab)).values())) == (
        verified,
        True,
        {"failed"},
    )


async def test_restore_with_replace_only_warns_about_failed_verification(lab: SimulationLab, wording) -> None:
    async def restore(confirm: str):
        options = RestoreOptions(replace=True, confirm=confirm)
        return await lab.service.restores.start_restore(
            lab.cluster, "manual", renaming=parse_rename_template(""), options=options
        )

    await create_snapshot(lab, "manual")
    lab.world.repository_shared = False
    with pytest.raises(UsageError) as raised:
        await restore("")
    assert raised.value.field == "confirm"
    assert raised.value.message == wording
    started = await restore(lab.cluster.name)
    assert (await fetch_verification_statuses(lab))[started.safety_snapshot] == "failed"
    assert len(started.report.warnings) == 2, "one for each snapshot"
    assert started.report.warnings == wording


@pytest.mark.slow
@pytest.mark.lab(nodes=2)
async def test_failed_verification_does_not_block_operations_without_snapshots(lab: SimulationLab) -> None:
    await create_snapshot(lab, "manual")
    await fail_verification(lab)
    downtime = Policy(downtime=True)
    upgrade = await lab.service.upgrade(make_upgrade_request(lab, policy=downtime))
    await lab.run_tasks()
    rollback = await lab.service.rollbacks.rollback(upgrade)
    await lab.run_tasks()
    await lab.assert_success(rollback.id)
    await lab.service.start_move(RestartRequest(lab.cluster.id, policy=downtime))
