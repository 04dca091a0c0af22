"""Each view offers the ways back that exist, whoever took the snapshots and however the upgrade ended."""

import pytest

from shardlift.model import EngineKind, Strategy, SubStep, WaitKind
from shardlift.model.requests import UpgradeRequest
from shardlift.restores.service import parse_rename_template
from shardlift.simulator.builder import make_sim_image
from shardlift.simulator.entities import MIB, IndexSpec
from tests.support.api.lab_views import views
from tests.support.clusters.worlds import OLD
from tests.support.tasks.canaries import CANARY, run_until_approval_needed, start_canary_upgrade

__all__ = ["views"]

VIRTUAL_TIME = True
pytestmark = pytest.mark.slow
IMAGES = tuple(make_sim_image(version, EngineKind.ELASTICSEARCH) for version in ("7.17.29", "8.19.21", "9.5.3"))
two_hops = pytest.mark.lab(images=IMAGES, runs=IMAGES[0])


async def fetch_task_summary(views, task_id: str) -> dict:
    await views.lab.clock.sleep(60)
    return (await views.get(f"tasks/{task_id}?summary=true"))["summary"]


def list_ways_back(summary: dict) -> list[tuple[str, list[str]]]:
    return [(way["version"], way["snapshots"]) for way in summary["ways_back"]]


async def wait_for_next_canary(lab, count: int):
    """Return the task of hop `count`, once it awaits its approval."""
    while len(tasks := (await lab.service.list_tasks(lab.cluster.id)).items) < count:
        await lab.clock.sleep(10)
    return await lab.wait_until_blocked(tasks[0], WaitKind.APPROVAL)


async def start_path(lab, **options) -> None:
    request = UpgradeRequest(lab.cluster.id, IMAGES[-1].id, Strategy.IN_PLACE, policy=CANARY, reindex=True, **options)
    await lab.service.upgrades.start(request)


@pytest.mark.lab(nodes=3)
async def test_repeated_upgrade_offers_the_snapshot_from_before_its_first_attempt(views) -> None:
    lab = views.lab
    first = await lab.submit_upgrade(Strategy.IN_PLACE)
    await lab.crash_at_event("journaled", first.total[1], SubStep.TASK_STATUS_UPDATE)
    await lab.service.abort(first.id)
    await lab.run_tasks()
    await lab.clock.sleep(600)
    second = await lab.submit_upgrade(Strategy.IN_PLACE, policy=CANARY)
    await run_until_approval_needed(lab, second)
    usable, too_new = lab.world.snapshots
    summary = await fetch_task_summary(views, second.id)
    assert list_ways_back(summary) == [(OLD.reference, [usable])]
    assert too_new not in summary["detail"]


@pytest.mark.lab(nodes=3, indices=100, shards=1)
async def test_snapshot_of_every_second_index_is_offered_with_the_exact_gap(views) -> None:
    lab = views.lab
    task = await start_canary_upgrade(lab, snapshot=False)
    await lab.service.snapshots.create(lab.cluster, "half", indices=",".join(sorted(lab.world.indices)[::2]))
    await lab.clock.sleep(600)
    await lab.service.approve(task.id)
    await lab.run_tasks()
    text = (await fetch_task_summary(views, task.id))["last_resort"]["text"]
    assert "50 indices are in no snapshot: index-1, index-11, index-13, index-15, index-17 and 45 more." in text


@pytest.mark.lab(nodes=3)
async def test_index_from_a_rollover_during_the_wait_is_no_gap(views) -> None:
    lab = views.lab
    task = await start_canary_upgrade(lab)
    await lab.clock.sleep(60)
    lab.world.advance()
    lab.world.create_index(IndexSpec("logs-000002", 1, 1, MIB))
    waiting = await fetch_task_summary(views, task.id)
    assert "The last usable snapshot" in waiting["detail"]
    assert "not in any snapshot" not in str(waiting).lower()
    await lab.service.approve(task.id)
    await lab.run_tasks()
    assert "in no snapshot" not in (await fetch_task_summary(views, task.id))["last_resort"]["text"]


@pytest.mark.lab(nodes=3)
async def test_index_that_was_restored_under_a_new_name_is_no_gap(views) -> None:
    lab = views.lab
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    await lab.run_tasks()
    (name,) = lab.world.snapshots
    renaming = parse_rename_template("restored-*")
    await lab.service.restores.start_restore(await lab.reload_cluster(), name, indices="index-0", renaming=renaming)
    assert "restored-index-0" in lab.world.indices
    assert "in no snapshot" not in (await fetch_task_summary(views, task.id))["last_resort"]["text"]


@pytest.mark.long
@two_hops
async def test_rebuild_of_a_rejected_path_keeps_its_version_after_the_next_upgrade(views) -> None:
    lab = views.lab
    await start_path(lab)
    async with lab.run_background_worker():
        await lab.service.approve((await wait_for_next_canary(lab, 1)).id)
        rejected = await wait_for_next_canary(lab, 2)
        await lab.service.reject(rejected.id)
        await lab.clock.sleep(3600)
        await lab.service.upgrades.start(UpgradeRequest(lab.cluster.id, IMAGES[-1].id, Strategy.IN_PLACE))
        await lab.clock.sleep(3600)
    assert {node.image_id for node in lab.world.nodes.values()} == {IMAGES[-1].id}
    ways_back = list_ways_back(await fetch_task_summary(views, rejected.id))
    assert [version for version, _ in ways_back] == [IMAGES[0].reference, IMAGES[1].reference]


@pytest.mark.long
@two_hops
async def test_rejected_hop_keeps_its_renamed_indices_and_its_snapshots_in_every_view(views) -> None:
    lab = views.lab
    await start_path(lab)
    async with lab.run_background_worker():
        await lab.service.approve((await wait_for_next_canary(lab, 1)).id)
        second = await wait_for_next_canary(lab, 2)
        await lab.service.reject(second.id)
        await lab.clock.sleep(3600)
    path = await views.get(f"clusters/{lab.cluster.id}/route?summary=true")
    assert path["hops"][1]["status"] == "FAILED"
    summaries = (path["summary"], await fetch_task_summary(views, second.rejection_id))
    pages = [await views.fetch_page_text(f"/tasks/{task_id}") for task_id in (second.id, second.rejection_id)]
    for text in (*map(str, summaries), *pages):
        assert "index-0 is now rebuilt-8-index-0" in text
        assert [name for name in lab.world.snapshots if name not in text] == []


@two_hops
async def test_snapshot_that_the_operator_took_between_hops_is_offered(views) -> None:
    lab = views.lab
    request = UpgradeRequest(lab.cluster.id, IMAGES[-1].id, Strategy.IN_PLACE, policy=CANARY, snapshot=False)
    await lab.service.upgrades.start(request)
    async with lab.run_background_worker():
        await lab.service.approve((await wait_for_next_canary(lab, 1)).id)
        while "index_compatible" not in str((await lab.service.upgrade_paths.load_latest(lab.cluster)).waits):
            await lab.clock.sleep(10)
    await lab.service.snapshots.create(await lab.reload_cluster(), "between")
    await lab.clock.sleep(60)
    await lab.service.reindexing.start(await lab.reload_cluster(), IMAGES[-1], snapshot=False)
    async with lab.run_background_worker():
        summary = await fetch_task_summary(views, (await wait_for_next_canary(lab, 2)).id)
    assert list_ways_back(summary)[-1] == (IMAGES[1].reference, ["between"])


@pytest.mark.long
@two_hops
async def test_report_of_a_path_starts_with_its_first_hop(views) -> None:
    lab = views.lab
    await start_path(lab)
    async with lab.run_background_worker():
        for count in (1, 2):
            await lab.service.approve((task := await wait_for_next_canary(lab, count)).id)
        await lab.clock.sleep(3600)
    report = (await views.get(f"tasks/{task.id}/report"))["html"]
    assert "<dt>Previous versions</dt><dd>7.17.29, 8.19.21</dd>" in report
    assert all(part in report for part in ("Duration of all hops", "Hop 1: ", "Hop 2: "))
