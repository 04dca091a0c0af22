"""Tests that a snapshot counts for a rollback only if the old version can restore it.

`long/engines/test_snapshots_during_upgrade.py` shows on real nodes which snapshots it can.
"""

import pytest
from sqlalchemy import update

from shardlift.errors import DriverError
from shardlift.execution.executor import StepEvent
from shardlift.model import EXCLUDE_NAME, Image, Policy, Severity, SnapshotSettings, Strategy, SubStep, Task, TaskStatus
from shardlift.model.requests import UpgradeRequest
from shardlift.restores.service import parse_rename_template
from shardlift.server.web.forms import Form
from shardlift.server.web.rendering import render_content
from shardlift.simulator import snapshots
from shardlift.simulator.backend import SimBackend
from shardlift.simulator.entities import IndexSpec
from shardlift.simulator.reverting_driver import RevertingDriver
from shardlift.simulator.world import SimWorld
from shardlift.store.history import prune_history
from shardlift.store.tables import cluster
from shardlift.summary import state_loader
from shardlift.summary.facts import describe_last_snapshot
from shardlift.summary.recovery_options import describe_restore_option, list_snapshot_warnings
from tests.support.clusters.worlds import NEW, LabInterceptor, SimulationLab
from tests.support.tasks.canaries import abort_and_keep_canary, start_canary_upgrade
from tests.support.tasks.full_restarts import submit_full_restart_upgrade

VIRTUAL_TIME = True
DAY_S = 86_400


async def take_external_snapshot(lab: SimulationLab, name: str) -> None:
    """Take a snapshot without Shardlift, as SLM and SM do."""
    await lab.clock.sleep(60)
    lab.world.advance()
    snapshots.start_snapshot(lab.world, name, "*")
    await lab.clock.sleep(60)
    lab.world.advance()


async def abort_task(lab: SimulationLab, task: Task) -> None:
    await lab.service.abort(task.id)
    assert (await lab.run_tasks()).status is not TaskStatus.RUNNING


async def upgrade_one_node(lab: SimulationLab) -> None:
    await abort_and_keep_canary(lab, await start_canary_upgrade(lab, snapshot=False))
    assert lab.get_versions() == {"2.19.4", "3.4.0"}


async def forget_periods(lab: SimulationLab) -> None:
    """Leave the records that an earlier release, or an upgrade without Shardlift, would have left."""
    async with lab.service.store.database.write() as connection:
        await connection.execute(update(cluster).values(mixed_versions=None))


async def fetch_required_versions(lab: SimulationLab) -> dict[str, str]:
    """Return the version that each snapshot needs, except for those that a task has taken itself."""
    listed = [entry for entry in await lab.service.snapshots.list(lab.cluster) if not entry.description]
    return {snapshot.observed.name: snapshot.observed.required_version for snapshot in listed}


async def check_upgrade(lab: SimulationLab, **options: object):
    return await lab.service.check(UpgradeRequest(lab.cluster.id, NEW.id, **options))


async def run_schedule(lab: SimulationLab, days: int) -> dict[str, str]:
    for _ in range(days):
        await lab.clock.sleep(DAY_S)
        await lab.service.snapshots.take_due_snapshots()
    await lab.clock.sleep(60)
    return await fetch_required_versions(lab)


@pytest.mark.databases
async def test_snapshot_of_mixed_cluster_is_a_backup_but_no_rollback(lab: SimulationLab, wording) -> None:
    await take_external_snapshot(lab, "before")
    task = await start_canary_upgrade(lab)
    await take_external_snapshot(lab, "waiting")
    await abort_and_keep_canary(lab, task)
    lab.world.create_index(IndexSpec("fresh"))
    await take_external_snapshot(lab, "mixed")

    assert lab.world.snapshots["mixed"].version == "2.19.4"
    assert await fetch_required_versions(lab) == {"before": "", "waiting": "", "mixed": "3.4.0"}
    report = await check_upgrade(lab, backup_check=True)
    assert (report.snapshots.missing, report.snapshots.oldest_at) == (
        ("fresh",),
        lab.world.snapshots["waiting"].started_at,
    )
    (finding,) = [finding for finding in report.findings if finding.rule == "indices_backed_up"]
    assert finding.severity is Severity.WARN
    fact = describe_restore_option(report.snapshots, lab.clock.now())
    assert fact.warns
    assert describe_restore_option(report.snapshots, lab.clock.now(), repository="shardlift") == fact
    warnings = list_snapshot_warnings({"lab-1": report})
    assert (str(finding), fact.answer, fact.why, warnings) == wording


@pytest.mark.slow
async def test_full_restart_of_mixed_cluster_warns_that_snapshot_is_no_rollback(lab: SimulationLab) -> None:
    await upgrade_one_node(lab)
    await take_external_snapshot(lab, "mixed")
    report = await check_upgrade(lab, policy=Policy(downtime=True))
    assert any("mixed" in finding.evidence for finding in report.findings if finding.rule == "way_back_exists")
    assert (report.blocking, len(report.snapshots.missing)) == ((), report.snapshots.indices)


@pytest.mark.slow
async def test_mark_outlives_upgrade_and_its_tasks(lab: SimulationLab) -> None:
    await upgrade_one_node(lab)
    await take_external_snapshot(lab, "mixed")
    await lab.finish_upgrade(await lab.submit_upgrade(Strategy.IN_PLACE))
    assert await prune_history(lab.service.store.database, lab.clock.now()) == 1
    report = await check_upgrade(lab)
    assert (report.snapshots.missing, report.snapshots.old_version) == ((), "")
    await take_external_snapshot(lab, "after")
    assert await fetch_required_versions(lab) == {"mixed": "3.4.0", "after": ""}


@pytest.mark.slow
async def test_spare_node_affects_snapshots_before_any_node_stops(lab: SimulationLab) -> None:
    await lab.submit_upgrade(Strategy.SURGE)
    await lab.crash_at_event("journaled", lab.cluster.nodes[0].name, SubStep.DATA_MIGRATION)
    await take_external_snapshot(lab, "mixed")
    await lab.run_tasks()
    assert await fetch_required_versions(lab) == {"mixed": "3.4.0"}


@pytest.mark.slow
async def test_rejected_canary_affects_no_snapshot(lab: SimulationLab) -> None:
    task = await start_canary_upgrade(lab)
    await take_external_snapshot(lab, "waiting")
    await lab.service.reject(task.id)
    await lab.run_tasks()
    await take_external_snapshot(lab, "after")
    assert await fetch_required_versions(lab) == {"waiting": "", "after": ""}
    assert (await check_upgrade(lab)).snapshots.old_version == ""


def make_reverting_backend(world: SimWorld, images: tuple[Image, ...], interceptor: LabInterceptor) -> SimBackend:
    return SimBackend(world, images, interceptor, RevertingDriver(world, images, interceptor))


@pytest.mark.slow
@pytest.mark.lab(backend_type=make_reverting_backend)
async def test_snapshots_count_again_after_failed_node_is_reverted(lab: SimulationLab) -> None:
    await lab.submit_upgrade(Strategy.IN_PLACE)

    def fail_plugin_installation(event: StepEvent) -> None:
        if (event.kind, event.order) == ("begun", SubStep.PLUGIN_INSTALLATION):
            raise DriverError("the plugin is not available")

    assert (await lab.run_tasks(fail_plugin_installation)).status is TaskStatus.FAILED
    await take_external_snapshot(lab, "after")
    node = next(iter(lab.world.nodes.values()))
    lab.world.stop(node)  # a later restart must not extend the period
    lab.world.start(node)
    await lab.clock.sleep(600)
    assert await fetch_required_versions(lab) == {"after": ""}


@pytest.mark.slow
async def test_web_page_marks_snapshot_of_mixed_cluster(lab: SimulationLab) -> None:
    async def render_page() -> str:
        listed = await lab.service.snapshots.list(lab.cluster)
        empty = {"problem": "", "form": Form({}), "restore": Form({}), "notes": (), "restores": (), "restorable": ()}
        empty |= {"total": len(listed)}
        return str(
            render_content("snapshots.html", cluster=lab.cluster, snapshots=listed, now=lab.clock.now(), **empty)
        )

    await take_external_snapshot(lab, "before")
    assert "needs" not in await render_page()
    await upgrade_one_node(lab)
    await take_external_snapshot(lab, "mixed")
    page = await render_page()
    assert (page.count("needs 3.4.0"), 'id="required-version"' in page) == (1, True)


@pytest.mark.slow
async def test_snapshots_stop_counting_if_another_client_lets_canary_take_shards(lab: SimulationLab) -> None:
    task = await start_canary_upgrade(lab, snapshot=False)
    lab.world.put_cluster_setting("persistent", EXCLUDE_NAME, None)
    lab.world.create_index(IndexSpec("fresh", primaries=3))
    await take_external_snapshot(lab, "mixed")
    assert lab.world.list_node_copies(task.total[0])
    state = await state_loader.load_cluster_state(lab.service, await lab.service.load_cluster(lab.cluster.id))
    details = await state_loader.fetch_cluster_details(lab.service, state)
    assert (details.snapshot_coverage.missing, len(details.rollback_coverage.missing)) == ((), 3)
    await abort_task(lab, task)
    assert await fetch_required_versions(lab) == {"mixed": "3.4.0"}


@pytest.mark.slow
async def test_node_start_times_replace_missing_records(lab: SimulationLab, wording) -> None:
    await take_external_snapshot(lab, "before")
    await upgrade_one_node(lab)
    await take_external_snapshot(lab, "mixed")
    await forget_periods(lab)
    assert await fetch_required_versions(lab) == {"before": "", "mixed": "3.4.0"}
    coverage = (await check_upgrade(lab)).snapshots
    assert coverage.oldest_at == lab.world.snapshots["before"].started_at
    fact = describe_restore_option(coverage, lab.clock.now())
    assert fact.warns
    state = await state_loader.load_cluster_state(lab.service, await lab.service.load_cluster(lab.cluster.id))
    last = describe_last_snapshot(
        (await state_loader.fetch_cluster_details(lab.service, state)).snapshot_coverage, lab.clock.now()
    )
    assert (fact.why, last.why) == wording
    await lab.finish_upgrade(await lab.submit_upgrade(Strategy.IN_PLACE, snapshot=False))
    assert await fetch_required_versions(lab) == {"before": "", "mixed": "3.4.0"}


@pytest.mark.slow
async def test_restore_warns_about_snapshot_of_mixed_cluster(lab: SimulationLab, wording) -> None:
    await upgrade_one_node(lab)
    started = await lab.service.snapshots.create(lab.cluster, "mixed")
    assert started.observed.required_version == "3.4.0"
    await lab.clock.sleep(60)
    restore = await lab.service.restores.start_restore(
        lab.cluster, "mixed", renaming=parse_rename_template("restored-*")
    )
    assert restore.report.warnings == wording


async def test_retention_keeps_last_snapshot_that_old_version_can_restore(lab: SimulationLab) -> None:
    await lab.service.snapshots.configure(lab.cluster, SnapshotSettings(automatic=True, keep_days=1))
    (before,) = await run_schedule(lab, 1)
    await upgrade_one_node(lab)
    remaining = await run_schedule(lab, 4)
    assert [name for name, version in remaining.items() if not version] == [before]
    assert len(remaining) < 5, "the snapshots of the mixed cluster still expire"


@pytest.mark.slow
async def test_last_snapshot_of_old_version_expires_one_retention_time_after_upgrade(lab: SimulationLab) -> None:
    await lab.service.snapshots.configure(lab.cluster, SnapshotSettings(automatic=True, keep_days=2))
    (before,) = await run_schedule(lab, 1)
    await upgrade_one_node(lab)
    await run_schedule(lab, 3)
    await lab.finish_upgrade(await lab.submit_upgrade(Strategy.IN_PLACE))
    assert before in await run_schedule(lab, 1)
    assert before not in await run_schedule(lab, 2)


@pytest.mark.slow
async def test_last_snapshot_of_old_version_stays_until_upgrade_is_finalized(lab: SimulationLab) -> None:
    await lab.service.snapshots.configure(lab.cluster, SnapshotSettings(automatic=True, keep_days=1))
    (before,) = await run_schedule(lab, 1)
    task = await lab.finish_upgrade(await submit_full_restart_upgrade(lab))
    assert before in await run_schedule(lab, 3)
    await lab.service.rollbacks.finalize(task)
    assert before not in await run_schedule(lab, 1)
