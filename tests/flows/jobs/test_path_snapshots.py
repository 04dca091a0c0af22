"""Each hop and each round of rebuilds has one snapshot, and the summary lists the ways back."""

import pytest

from shardlift.model import EngineKind, Policy, Strategy, UpgradePathStatus, WaitKind
from shardlift.model.requests import Control, UpgradeKind, UpgradeRequest
from shardlift.simulator.builder import make_sim_image
from shardlift.simulator.entities import IndexSpec
from tests.support.api.lab_views import views
from tests.support.clusters.worlds import Crash
from trials.path_controls import control_path

__all__ = ["views"]

VIRTUAL_TIME = True
IMAGES = tuple(make_sim_image(version, EngineKind.ELASTICSEARCH) for version in ("7.17.29", "8.19.21", "9.5.3"))
pytestmark = [pytest.mark.slow, pytest.mark.lab(images=IMAGES, runs=IMAGES[0])]


async def start_path(lab, **options) -> None:
    options = {"reindex": True} | options
    await lab.service.upgrades.start(UpgradeRequest(lab.cluster.id, IMAGES[-1].id, Strategy.IN_PLACE, **options))


async def run_path(lab):
    """Run the path until it ends or is blocked, and return it. A crashed process is replaced."""
    while True:
        try:
            await lab.advance_jobs()
        except Crash:
            await lab.service.leases.release_stale_leases("test:")
        path = await lab.service.upgrade_paths.load_latest(lab.cluster)
        if path.status is not UpgradePathStatus.RUNNING or (path.waits and path.waits.kind is WaitKind.HOP_BLOCKED):
            return path
        await lab.clock.sleep(2)


def list_snapshots(lab) -> list[str]:
    """Return the version that has taken each snapshot."""
    return [snapshot.version for snapshot in lab.world.snapshots.values()]


EXPECTED = ["7.17.29", "8.19.21", "8.19.21"]


async def test_each_hop_and_rebuild_has_a_snapshot_of_its_indices(lab) -> None:
    await start_path(lab)
    assert (await run_path(lab)).status is UpgradePathStatus.SUCCESS
    assert list_snapshots(lab) == EXPECTED
    _, before_rebuild, before_hop = lab.world.snapshots.values()
    assert {*before_rebuild.indices} == {"index-0", "index-1"}
    assert {*before_hop.indices} == {*lab.world.indices}


async def test_crash_around_a_snapshot_or_swap_repeats_and_omits_none(lab) -> None:
    crashed = set()

    def crash_once(*point: str) -> None:
        if point[1] in {"take_snapshot", "replace_index"} and point not in crashed:
            crashed.add(point)
            raise Crash

    await start_path(lab)
    lab.fault = crash_once
    assert (await run_path(lab)).status is UpgradePathStatus.SUCCESS
    assert list_snapshots(lab) == EXPECTED


async def test_index_created_after_a_snapshot_does_not_repeat_it(lab) -> None:
    def create_index(when: str, call: str, _where: str) -> None:
        if (when, call) == ("after", "take_snapshot") and len(lab.world.snapshots) == len(EXPECTED):
            lab.world.create_index(IndexSpec("late", 1, 1, 1000))

    await start_path(lab)
    lab.fault = create_index
    assert (await run_path(lab)).status is UpgradePathStatus.SUCCESS
    assert "late" in lab.world.indices
    assert list_snapshots(lab) == EXPECTED


async def test_path_that_waits_for_a_separate_rebuild_takes_one_snapshot_before_and_one_after(lab) -> None:
    await start_path(lab, reindex=False)
    for _ in range(3):
        assert (await run_path(lab)).waits.rules == ("index_compatible",)
        await lab.clock.sleep(4000)
    assert list_snapshots(lab) == EXPECTED[:1]
    await lab.service.reindexing.start(await lab.service.load_cluster(lab.cluster.id), IMAGES[-1])
    await lab.advance_jobs()
    await control_path(lab.service, Control.RESUME, lab.cluster)
    path = await run_path(lab)
    assert list_snapshots(lab) == EXPECTED
    jobs = await lab.service.upgrade_paths.list_jobs(path)
    assert {result.index for job in jobs for result in job.results} == {"index-0", "index-1"}


async def fetch_summary(views) -> dict:
    await views.lab.clock.sleep(60)
    return (await views.get(f"clusters/{views.lab.cluster.id}/route?summary=true"))["summary"]


def list_ways_back(summary: dict) -> list[tuple[str, list[str]]]:
    return [(way["version"], way["snapshots"]) for way in summary["ways_back"]]


async def test_result_lists_the_ways_back_that_still_exist(views) -> None:
    lab = views.lab
    await start_path(lab)
    await run_path(lab)
    first, before_rebuild, last = lab.world.snapshots
    old, between = (image.reference for image in IMAGES[:2])
    summary = await fetch_summary(views)
    assert list_ways_back(summary) == [(old, [first]), (between, [before_rebuild]), (between, [last])]
    assert f"{last} from repository shardlift into a new cluster that runs 8.19.21" in summary["last_resort"]["text"]

    await lab.service.snapshots.delete(await lab.service.load_cluster(lab.cluster.id), last)
    summary = await fetch_summary(views)
    assert list_ways_back(summary)[-1] == (between, [])
    assert f"{last} no longer exists" in summary["ways_back"][-1]["text"]
    assert before_rebuild in summary["last_resort"]["text"]


async def test_only_snapshot_is_named_with_the_version_that_took_it(views) -> None:
    lab = views.lab
    await lab.clock.sleep(60)
    await lab.service.snapshots.create(lab.cluster, "manual")
    await lab.clock.sleep(60)
    await start_path(lab, snapshot=False)
    await run_path(lab)
    summary = await fetch_summary(views)
    assert list_ways_back(summary) == [(IMAGES[0].reference, ["manual"])]
    assert "manual from repository shardlift into a new cluster that runs 7.17.29" in summary["last_resort"]["text"]


@pytest.mark.long
async def test_each_approval_the_task_page_and_the_report_cover_all_hops(views) -> None:
    lab, counts = views.lab, []
    await start_path(lab, policy=Policy(canary=True))
    async with lab.run_background_worker():
        for _ in IMAGES[1:]:
            while (summary := await fetch_summary(views))["state"] != "needs_operator":
                pass
            counts.append(len(summary["ways_back"]))
            assert "not in any snapshot" not in summary["detail"]
            (task,) = await lab.service.store.list_running_tasks(lab.cluster.id)
            await lab.service.approve(task.id)
        while (await fetch_summary(views))["state"] in {"running", "waiting"}:
            pass
    assert counts == [1, 3]
    report = (await views.get(f"tasks/{task.id}/report"))["html"]
    for text in (report, await views.fetch_page_text(f"/tasks/{task.id}")):
        assert "index-0 is now rebuilt-8-index-0" in text
        assert all(name in text for name in lab.world.snapshots)


async def test_way_back_names_a_mounted_index_whose_source_was_deleted(views) -> None:
    lab = views.lab
    await lab.clock.sleep(60)
    await lab.service.snapshots.create(lab.cluster, "source")
    await lab.clock.sleep(60)
    lab.world.indices["index-0"].settings["index.store.snapshot.snapshot_name"] = "source"
    request = UpgradeRequest(lab.cluster.id, IMAGES[1].id, Strategy.IN_PLACE)
    await lab.service.upgrades.start(request, kind=UpgradeKind.PATH)
    await run_path(lab)
    assert "index-0" not in (await fetch_summary(views))["ways_back"][0]["text"]
    del lab.world.snapshots["source"]
    assert "index-0 cannot be restored" in (await fetch_summary(views))["ways_back"][0]["text"]
