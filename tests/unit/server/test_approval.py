"""Tests for canary approval, which cannot be undone.

Without a snapshot, starting the upgrade returns a warning and the web UI asks for confirmation.
"""

from dataclasses import replace
from datetime import timedelta

import pytest

from shardlift.background.loops import Loops, run_loops
from shardlift.model import WaitKind
from shardlift.planning.snapshots import SnapshotCoverage
from shardlift.summary.recovery_options import describe_insufficient_snapshots, describe_point_of_no_return
from tests.support.api.api_project import NEW, ApiProject
from tests.support.api.web_ui_client import sign_in_with_token
from tests.support.clusters.samples import START

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="session")]


async def run_until_canary(world: ApiProject) -> tuple[str, list[str]]:
    """Run an upgrade without a snapshot until it awaits approval, and return the task ID and the snapshot warnings."""
    body = {"image": NEW, "policy": {"canary": True}, "snapshot": False}
    started = (await world.call("POST", f"/api/v1/clusters/{world.cluster.id}/upgrade", body=body)).json()
    service, task = world.service, await world.service.load_task(started["task_id"])
    async with run_loops(
        service, service.create_runner(can_lease=lambda cluster_id: cluster_id == world.cluster.id), Loops.RUNNER
    ):
        while task.waits is None or task.waits.kind is not WaitKind.APPROVAL:
            task = await service.wait_for_task_change(task.id, task.revision, 5)
    return task.id, started["snapshot_warnings"]


async def test_approval_without_snapshot_requires_confirmation(world: ApiProject) -> None:
    task_id, warnings = await run_until_canary(world)
    browser, url = await sign_in_with_token(world.api, world.credentials.token), f"/tasks/{task_id}"
    assert (len(warnings), f'href="{url}/approve"' in (await browser.get(url)).text) == (1, True)
    assert 'name="sure"' in (await browser.get(f"{url}/approve")).text
    assert (await browser.submit_form(f"{url}/do/approve")).status_code == 400
    assert (await world.service.load_task(task_id)).approved is False
    assert (await browser.submit_form(f"{url}/do/approve", sure="yes")).status_code == 303
    assert (await world.service.load_task(task_id)).approved is True


async def test_approval_with_snapshot_needs_no_confirmation(world: ApiProject) -> None:
    await world.service.snapshots.create(world.cluster, "before")
    while (await world.service.snapshots.load(world.cluster, "before")).observed.ended_at is None:
        await world.service.clock.sleep(0.02)
    task_id, warnings = await run_until_canary(world)
    browser, url = await sign_in_with_token(world.api, world.credentials.token), f"/tasks/{task_id}"
    page = (await browser.get(url)).text
    assert (warnings, f'action="{url}/do/approve"' in page, "usable snapshot, before, is" in page) == ([], True, True)
    assert (await browser.submit_form(f"{url}/do/approve")).status_code == 303
    assert (await world.service.load_task(task_id)).approved is True


async def test_task_response_is_consistent_during_concurrent_update(
    world: ApiProject, monkeypatch: pytest.MonkeyPatch
) -> None:
    task_id, _ = await run_until_canary(world)
    read_tasks = world.service.load_latest_tasks

    async def approve_and_read(*arguments, **options):
        await world.service.approve(task_id)
        return await read_tasks(*arguments, **options)

    monkeypatch.setattr(world.service, "load_latest_tasks", approve_and_read)
    task = (await world.call("GET", f"/api/v1/tasks/{task_id}", {"summary": True})).json()
    offers_approval = any(action["kind"] == "approve" for action in task["summary"]["actions"])
    assert (task["waits"], offers_approval) == (None, False)


async def test_missing_or_incomplete_snapshot_causes_warning(wording) -> None:
    complete = SnapshotCoverage(2, (), "books", START - timedelta(days=3), names=("nightly",))
    unusable = (None, SnapshotCoverage(2, None), replace(complete, missing=("logs",)), SnapshotCoverage(1, ("books",)))
    assert [bool(describe_insufficient_snapshots(coverage)) for coverage in (complete, *unusable)] == [
        False,
        True,
        True,
        True,
        True,
    ]
    assert describe_point_of_no_return(complete, START) == wording


async def test_web_ui_offers_and_takes_snapshot_while_canary_waits(world: ApiProject) -> None:
    task_id, _ = await run_until_canary(world)
    browser, url = await sign_in_with_token(world.api, world.credentials.token), f"/tasks/{task_id}"
    snapshots = f"/clusters/{world.cluster.id}/snapshots"
    assert f'href="{snapshots}">Take a snapshot' in (await browser.get(url)).text
    assert f'href="{snapshots}">Take a snapshot' in (await browser.get(f"{url}/approve")).text
    assert (await browser.submit_form(snapshots, name="last")).status_code == 303
    assert await world.service.snapshots.load(world.cluster, "last") is not None
