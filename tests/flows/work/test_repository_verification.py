"""Tests that a snapshot counts as a backup unless its repository failed verification.

The `long` suite runs the same checks on real nodes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest

from shardlift.errors import RefusedError, UsageError
from shardlift.model import Policy, Severity, SnapshotSettings
from shardlift.model.requests import RestartRequest, UpgradeKind, UpgradeRequest
from shardlift.model.restore import RestoreOptions
from shardlift.simulator import snapshots
from shardlift.summary import standings
from shardlift.summary.facts import last_snapshot
from shardlift.summary.way_back import from_snapshot
from shardlift.work.restores import renaming_of
from tests.support.clusters.worlds import NEW, Lab

VIRTUAL_TIME = True
BLOCK, WARN = Severity.BLOCK, Severity.WARN
DAY_S = 86_400


def request(lab: Lab, **options: object) -> UpgradeRequest:
    return UpgradeRequest(lab.cluster.id, NEW.id, **options)


async def take_externally(lab: Lab, name: str) -> None:
    """Take a snapshot without Shardlift, as SLM and SM do."""
    lab.world.advance()
    snapshots.begin(lab.world, name, "*")
    await lab.clock.sleep(600)


async def create(lab: Lab, name: str) -> None:
    await lab.service.snapshots.create(lab.cluster, name)
    await lab.clock.sleep(600)


async def fail_verification(lab: Lab) -> None:
    lab.world.repository_shared = False
    with pytest.raises(RefusedError, match="failed verification"):
        await create(lab, "refused")


async def check(lab: Lab) -> list[Severity]:
    report = await lab.service.check(request(lab, backup_check=True))
    return [one.severity for one in report.findings if one.rule == "indices_backed_up"]


async def statuses(lab: Lab) -> dict[str, str]:
    return {one.seen.name: one.seen.verification for one in await lab.service.snapshots.list(lab.cluster)}


@pytest.mark.databases
async def test_a_failure_is_recorded_for_later_checks_and_summaries(lab: Lab) -> None:
    await take_externally(lab, "nightly")
    await fail_verification(lab)
    assert await statuses(lab) == {"nightly": "failed"}
    assert await check(lab) == [BLOCK, WARN]
    saved = (await lab.service.check(request(lab))).snapshots
    assert (saved.failed, len(saved.missing)) == (("shardlift",), saved.indices)
    assert from_snapshot(saved, lab.clock.now()).warns
    assert [one.rule for one in (await lab.service.check(request(lab, snapshot=True))).blocking] == [
        "snapshot_possible"
    ]
    standing = await standings.of_cluster(lab.service, await lab.service.cluster(lab.cluster.id))
    assert last_snapshot((await standings.survey(lab.service, standing)).saved, lab.clock.now()).warns


async def test_a_check_never_verifies_and_only_warns_about_an_unverified_snapshot(lab: Lab) -> None:
    await create(lab, "manual")
    assert await check(lab) == []
    lab.world.repository_shared = False
    await take_externally(lab, "nightly")
    recorded = (await lab.service.cluster(lab.cluster.id)).verifications
    assert await check(lab) == [WARN]
    report = await lab.service.check(request(lab, policy=Policy(downtime=True), snapshot=True))
    assert (report.blocking, report.snapshots.unverified) == ((), ("shardlift",))
    await lab.service.upgrades.check(request(lab, backup_check=True), kind=UpgradeKind.PATH)
    await lab.service.upgrades.check_group([request(lab, backup_check=True, snapshot=True)])
    assert (await lab.service.cluster(lab.cluster.id)).verifications == recorded


@pytest.mark.parametrize(
    ("start", "rule"),
    [
        (lambda lab: lab.submit(backup_check=True), "indices_backed_up"),
        (lambda lab: lab.service.upgrade(request(lab, policy=Policy(downtime=True, by_hand=True))), "way_back_exists"),
        (lambda lab: lab.service.upgrades.start(request(lab, snapshot=True)), "snapshot_possible"),
        (
            lambda lab: lab.service.upgrades.start(request(lab, backup_check=True), kind=UpgradeKind.PATH),
            "indices_backed_up",
        ),
    ],
    ids=["backup check", "downtime without rollback data", "snapshot first", "upgrade path"],
)
async def test_an_upgrade_verifies_the_snapshot_that_it_relies_on(lab: Lab, start: Callable, rule: str) -> None:
    await create(lab, "manual")
    lab.world.repository_shared = False
    with pytest.raises(RefusedError) as refusal:
        await start(lab)
    assert {one.rule for one in refusal.value.findings if one.severity is BLOCK} == {rule}

    lab.world.repository_shared = True
    lab.cluster = await lab.service.cluster(lab.cluster.id)
    await start(lab)  # the recorded failure is outdated, and the snapshot predates it
    assert await statuses(lab) == {"manual": "passed"}


async def test_a_queued_upgrade_waits_while_its_repository_fails(lab: Lab) -> None:
    await lab.service.upgrades.start(request(lab, snapshot=True))
    lab.world.repository_shared = False
    await lab.advance()
    assert (await statuses(lab), (await lab.service.tasks(lab.cluster.id)).items) == ({}, ())
    lab.world.repository_shared = True
    await lab.service.upgrade_paths.resume(lab.cluster)
    await lab.advance()
    assert list((await statuses(lab)).values()) == ["passed"]


async def test_snapshots_since_the_last_successful_verification_stay_discounted_after_a_repair(lab: Lab) -> None:
    await take_externally(lab, "earlier")
    await create(lab, "verified")
    await take_externally(lab, "unnoticed")
    await fail_verification(lab)
    await take_externally(lab, "while-broken")
    lab.world.repository_shared = True
    await create(lab, "repaired")
    passed = {name for name, status in (await statuses(lab)).items() if status != "failed"}
    assert (passed, await check(lab)) == ({"earlier", "verified", "repaired"}, [])
    await lab.service.snapshots.delete(lab.cluster, "unnoticed")
    await create(lab, "unnoticed")
    assert (await statuses(lab))["unnoticed"] == "passed"


@pytest.mark.parametrize(
    ("location", "findings"), [("elsewhere", [WARN]), ("snapshots/after-rollback-0a1b2c3d", [BLOCK, WARN])]
)
async def test_a_failure_follows_a_rotation_but_not_a_new_location(lab: Lab, location: str, findings: list) -> None:
    await fail_verification(lab)
    snapshots.register(lab.world, "shardlift", {"type": "fs", "settings": {"location": location}})
    await take_externally(lab, "nightly")
    assert await check(lab) == findings


async def test_a_single_failed_attempt_discounts_nothing(lab: Lab) -> None:
    await take_externally(lab, "nightly")
    lab.world.repository_shared = False
    asyncio.get_running_loop().call_later(0.9, setattr, lab.world, "repository_shared", True)
    await create(lab, "manual")
    assert await statuses(lab) == {"nightly": "passed", "manual": "passed"}


async def test_an_account_that_may_not_verify_gets_a_warning(lab: Lab) -> None:
    lab.world.may_verify = False
    await create(lab, "manual")
    (snapshot,) = await lab.service.snapshots.list(lab.cluster)
    assert (snapshot.seen.verification, "repository/verify" in snapshot.verification_error) == ("unverified", True)
    task = await lab.submit(backup_check=True)
    (warning,) = [one for one in task.plan.findings if one.rule == "indices_backed_up"]
    assert "repository/verify" in warning.evidence


async def test_a_verification_that_cannot_run_does_not_clear_a_failure(lab: Lab) -> None:
    await fail_verification(lab)
    lab.world.may_verify = False
    await create(lab, "manual")
    assert (await statuses(lab), await check(lab)) == ({"manual": "failed"}, [BLOCK, WARN])


async def test_the_schedule_continues_and_keeps_its_last_verified_snapshot(lab: Lab) -> None:
    async def pass_days(days: int) -> list[str]:
        for _ in range(days):
            await lab.clock.sleep(DAY_S)
            await lab.service.snapshots.take_due()
        await lab.clock.sleep(600)
        return list(await statuses(lab))

    await lab.service.snapshots.configure(lab.cluster, SnapshotSettings(automatic=True, keep_days=1))
    (verified,) = await pass_days(1)
    lab.world.repository_shared = False
    newest, *_, oldest = await pass_days(4)
    assert (oldest, newest != verified, set((await statuses(lab)).values())) == (verified, True, {"failed"})


async def test_a_restore_that_replaces_warns_before_the_confirmation_and_goes_ahead(lab: Lab) -> None:
    async def restore(confirm: str):
        options = RestoreOptions(replace=True, confirm=confirm)
        return await lab.service.restores.begin(lab.cluster, "manual", renaming=renaming_of(""), options=options)

    await create(lab, "manual")
    lab.world.repository_shared = False
    with pytest.raises(UsageError, match="safety snapshot may fail to restore"):
        await restore("")
    begun = await restore(lab.cluster.name)
    assert (await statuses(lab))[begun.safety_snapshot] == "failed"
    assert sum("failed verification" in one for one in begun.report.warnings) == 2, "one for each snapshot"


@pytest.mark.lab(nodes=2)
async def test_a_failure_blocks_no_restart_no_rollback_and_no_upgrade_with_rollback_data(lab: Lab) -> None:
    await create(lab, "manual")
    await fail_verification(lab)
    downtime = Policy(downtime=True)
    upgrade = await lab.service.upgrade(request(lab, policy=downtime))
    await lab.drive()
    rollback = await lab.service.way_back.rollback(upgrade)
    await lab.drive()
    await lab.assert_success(rollback.id)
    await lab.service.move(RestartRequest(lab.cluster.id, policy=downtime))
