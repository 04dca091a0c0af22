"""Tests that neither an abort nor a failure lets an unapproved canary receive shards."""

import asyncio
from pathlib import Path

import pytest
from sqlalchemy import create_engine

from shardlift.errors import DriverError, RefusedError
from shardlift.execution.executor import StepEvent
from shardlift.model import Strategy, SubStep, Task, TaskStatus
from shardlift.model.held_canary import HeldCanary
from shardlift.model.requests import RestartRequest
from shardlift.model.restore import NO_INDICES
from shardlift.simulator import membership
from shardlift.store import schema, tables
from tests.support.api.lab_views import ClusterViews, views
from tests.support.clusters.rebuilt import restore
from tests.support.clusters.restores import take_snapshot
from tests.support.clusters.worlds import OLD, SimulationLab, open_lab, trigger_once
from tests.support.databases.old_schema import downgrade_database
from tests.support.tasks.canaries import (
    CANARY,
    HOOK,
    abort_and_keep_canary,
    assert_canary_reverted,
    is_canary_excluded,
    run_until_approval_needed,
    start_canary_upgrade,
)

__all__ = ["views"]

VIRTUAL_TIME = True
slow = pytest.mark.slow


async def hold_canary(lab: SimulationLab, **options) -> Task:
    """Abort an upgrade at its canary while another node is down, start that node again, and return the ended task."""
    upgrade = await start_canary_upgrade(lab, **options)
    lab.world.kill_node(upgrade.total[1])
    await lab.clock.sleep(10)
    await lab.service.abort(upgrade.id)
    ended = await lab.run_tasks()
    membership.start_process(lab.world, lab.world.nodes[upgrade.total[1]])
    await lab.clock.sleep(600)
    return ended


async def test_abort_at_waiting_canary_rejects_it(lab: SimulationLab) -> None:
    upgrade = await start_canary_upgrade(lab)
    await lab.service.abort(upgrade.id)
    await lab.run_tasks()
    await assert_canary_reverted(lab, upgrade)


@slow
async def test_abort_of_paused_task_rejects_canary(lab: SimulationLab) -> None:
    upgrade = await start_canary_upgrade(lab)
    await lab.service.pause(upgrade.id)
    await lab.run_tasks()
    await lab.service.abort(upgrade.id)
    await lab.run_tasks()
    await assert_canary_reverted(lab, upgrade)


@slow
@pytest.mark.parametrize("step", [SubStep.NODE_REPLACEMENT, SubStep.NODE_START, SubStep.CLUSTER_REJOIN])
async def test_abort_while_canary_is_replaced_rejects_it(lab: SimulationLab, step: SubStep) -> None:
    upgrade = await lab.submit_upgrade(Strategy.IN_PLACE, policy=CANARY)
    await lab.crash_at_event("begun", upgrade.total[0], step)
    await lab.service.abort(upgrade.id)
    await lab.run_tasks()
    await assert_canary_reverted(lab, upgrade)


@slow
async def test_abort_survives_crash_at_every_step(lab: SimulationLab) -> None:
    upgrade = await start_canary_upgrade(lab)
    await lab.service.abort(upgrade.id)
    await lab.crash_at_every_step(upgrade.id)
    await lab.run_tasks()
    await assert_canary_reverted(lab, upgrade)


@slow
async def test_canary_is_kept_after_pause_approval_and_abort(lab: SimulationLab) -> None:
    upgrade = await start_canary_upgrade(lab)
    ended = await abort_and_keep_canary(lab, upgrade)
    assert (ended.status, ended.completed) == (TaskStatus.PARTIAL_FAILED, upgrade.total[:1])
    assert lab.settings == ({}, {}, set())


@slow
async def test_abort_finishes_canary_of_restart(lab: SimulationLab) -> None:
    restart = await lab.service.start_move(RestartRequest(lab.cluster.id, "role", "all", policy=CANARY))
    await run_until_approval_needed(lab, restart)
    await lab.service.abort(restart.id)
    ended = await lab.run_tasks()
    assert (ended.id, ended.completed) == (restart.id, restart.total[:1])
    assert lab.settings == ({}, {}, set())


@slow
async def test_canary_that_cannot_be_reverted_stays_excluded(lab: SimulationLab, wording) -> None:
    await lab.service.set_hook(lab.cluster.id, HOOK)
    ended = await hold_canary(lab)
    await lab.clock.sleep(600)
    assert ended.fail_message == wording
    assert is_canary_excluded(lab, ended.total[0])
    assert lab.world.without_clients == {ended.total[0]}
    assert await lab.service.leases.list_claimable() == ()


@slow
async def test_node_is_repaired_before_held_canary_is_rejected(lab: SimulationLab) -> None:
    upgrade = await start_canary_upgrade(lab)
    canary, down = upgrade.total[:2]
    lab.world.kill_node(down)
    await lab.clock.sleep(10)
    await lab.service.abort(upgrade.id)
    assert (await lab.run_tasks()).id == upgrade.id
    repair = await lab.service.start_move(RestartRequest(lab.cluster.id, "node", down))
    assert (await lab.run_tasks()).status is TaskStatus.SUCCESS, (await lab.reload_task(repair)).fail_message
    assert is_canary_excluded(lab, canary)
    await lab.clock.sleep(600)
    await lab.service.reject(upgrade.id)
    await lab.run_tasks()
    await assert_canary_reverted(lab, upgrade)


@slow
async def test_approval_of_held_canary_lifts_its_exclusion(lab: SimulationLab) -> None:
    ended = await hold_canary(lab)
    await lab.service.approve(ended.id)
    await lab.run_tasks()
    assert lab.settings == ({}, {}, set())
    await lab.submit_upgrade()
    assert (await lab.run_tasks()).status is TaskStatus.SUCCESS
    assert lab.get_versions() == {"3.4.0"}


@slow
async def test_held_canary_blocks_next_upgrade(lab: SimulationLab) -> None:
    await hold_canary(lab)
    with pytest.raises(RefusedError) as refusal:
        await lab.submit_upgrade()
    assert [finding.rule for finding in refusal.value.findings] == ["canary_decided"]


@slow
@pytest.mark.parametrize("action", ["reject", "abort"])
async def test_failure_keeps_exclusion_until_canary_is_rejected(lab: SimulationLab, action: str) -> None:
    upgrade = await lab.submit_upgrade(Strategy.IN_PLACE, policy=CANARY)
    event = StepEvent("begun", upgrade.total[0], SubStep.CLUSTER_REJOIN)
    assert (await lab.run_tasks(trigger_once(event, DriverError("a plugin is missing")))).status is TaskStatus.FAILED
    await lab.clock.sleep(600)
    assert is_canary_excluded(lab, upgrade.total[0])
    await getattr(lab.service, action)(upgrade.id)
    await lab.run_tasks()
    await assert_canary_reverted(lab, upgrade)


@slow
async def test_canary_that_starts_after_its_task_was_aborted_gets_no_shards(lab: SimulationLab) -> None:
    upgrade = await lab.submit_upgrade(Strategy.IN_PLACE, policy=CANARY)
    canary = lab.world.nodes[upgrade.total[0]]
    canary.starts = False
    await lab.run_tasks()
    await lab.service.abort(upgrade.id)
    await lab.run_tasks()
    canary.starts = True
    membership.start_process(lab.world, canary)
    await lab.clock.sleep(600)
    assert is_canary_excluded(lab, canary.name)


@slow
@pytest.mark.lab(nodes=3)
@pytest.mark.parametrize("path", ["tasks/{name}/abort", "tasks/{id}/abort"])
async def test_repeated_abort_does_not_abort_rejection(views: ClusterViews, path: str) -> None:
    lab = views.lab
    upgrade = await start_canary_upgrade(lab)
    url = "/api/v1/" + path.format(name=lab.cluster.name, id=upgrade.id)
    (await views.call("POST", url)).raise_for_status()
    await lab.crash_at_event("begun", upgrade.total[0], SubStep.NODE_SHUTDOWN)
    assert (await views.call("POST", url)).json()["task_id"] == upgrade.id
    await lab.run_tasks()
    await assert_canary_reverted(lab, upgrade)


@slow
@pytest.mark.lab(nodes=3)
async def test_status_asks_for_decision_on_held_canary(views: ClusterViews, wording) -> None:
    ended = await hold_canary(views.lab, snapshot=False)
    summary = (await views.fetch_status())["summary"]
    assert (summary["state"], [action["kind"] for action in summary["actions"]]) == (
        "needs_operator",
        ["reject", "approve"],
    )
    assert (summary["sentence"], summary["detail"]) == wording
    assert (await views.browser.submit_form(f"/tasks/{ended.id}/do/approve")).status_code == 400
    (await views.call("POST", f"/api/v1/tasks/{views.lab.cluster.name}/reject")).raise_for_status()
    await views.lab.run_tasks()
    await assert_canary_reverted(views.lab, ended)


@slow
@pytest.mark.lab(nodes=3)
async def test_web_ui_offers_rejection_of_paused_canary_and_explains_abort(views: ClusterViews) -> None:
    upgrade = await start_canary_upgrade(views.lab)
    await views.lab.service.pause(upgrade.id)
    await views.lab.run_tasks()
    page = await views.fetch_page_text(f"/tasks/{upgrade.id}")
    assert f"Reject {upgrade.total[0]}" in page
    assert f"This rejects the canary {upgrade.total[0]}" in page


@slow
async def test_migration_holds_canary_of_failed_rejection(fast_home: Path) -> None:
    async with open_lab(fast_home) as lab:
        upgrade = await start_canary_upgrade(lab)
        await lab.service.reject(upgrade.id)
        event = StepEvent("begun", upgrade.total[0], SubStep.CONFIGURATION_BACKUP)
        await lab.run_tasks(trigger_once(event, DriverError("a disk is full")))
    later = {"host_command", "unfinished_restore", "program_output", "restore_record", "task_event"}
    downgrade_database(fast_home / "shardlift.db", "0030", tables.metadata.tables.keys() - later)
    engine = create_engine(f"sqlite:///{fast_home / 'shardlift.db'}")
    schema.upgrade(engine, "head")
    engine.dispose()
    async with lab.use_state_dir(fast_home) as migrated:
        cluster = await migrated.service.load_cluster(lab.cluster.id)
    assert cluster.held_canary == HeldCanary(upgrade.total[0], upgrade.id, OLD.id)


@slow
async def test_abort_does_not_empty_canary_beside_dangling_index(lab: SimulationLab) -> None:
    upgrade = await start_canary_upgrade(lab)
    lab.world.dangling = ("ghost",)
    await lab.service.abort(upgrade.id)
    assert "dangling index: ghost" in (await lab.run_tasks()).fail_message
    assert is_canary_excluded(lab, upgrade.total[0])


async def fail_canary_start(lab):
    """Return an upgrade whose canary stays down, after it has opened its data with the new version."""
    task = await lab.submit_upgrade(Strategy.IN_PLACE, policy=CANARY)
    lab.world.nodes[task.total[0]].fails_with = task.image_id
    return await lab.run_tasks()


@pytest.mark.slow
async def test_abort_rejects_a_canary_that_has_failed_to_start(lab) -> None:
    task = await fail_canary_start(lab)
    await lab.service.abort(task.id)
    await lab.run_tasks()
    await assert_canary_reverted(lab, task)


@pytest.mark.slow
async def test_abort_says_why_it_cannot_reject_a_failed_canary(lab) -> None:
    task = await fail_canary_start(lab)
    lab.world.kill_node(task.total[1])
    await lab.clock.sleep(10)
    assert "cannot be rejected" in (await lab.service.abort(task.id)).fail_message


@pytest.mark.slow
async def test_abort_keeps_a_canary_that_was_approved_while_its_task_failed(lab) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE, policy=CANARY)
    failing = asyncio.Event()

    def fail() -> None:
        failing.set()
        raise DriverError("a plugin is missing")

    event = StepEvent("begun", task.total[0], SubStep.CLUSTER_REJOIN)
    async with lab.run_tasks_in_background(trigger_once(event, fail)) as runner:
        await failing.wait()
        while (await lab.reload_cluster()).held_canary is None:
            await lab.clock.sleep(0.001)
        await lab.service.approve(task.id)
        await runner
    assert (await lab.reload_cluster()).held_canary is not None
    assert not (await lab.service.abort(task.id)).rejected
    await lab.clock.sleep(600)
    assert is_canary_excluded(lab, task.total[0])
    await lab.service.approve(task.id, force=True)
    await lab.run_tasks()
    assert not is_canary_excluded(lab, task.total[0])


async def test_global_state_is_refused_while_a_canary_is_held(lab: SimulationLab) -> None:
    ended = await hold_canary(lab)
    await take_snapshot(lab)
    with pytest.raises(RefusedError, match="exclusion"):
        await restore(lab, NO_INDICES, global_state=True)
    assert is_canary_excluded(lab, ended.total[0])
