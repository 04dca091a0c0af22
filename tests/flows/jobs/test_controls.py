"""A pause, gates and windows belong to the whole upgrade, and the task controls work while it has no task."""

import pytest

from shardlift.errors import DriverError, EngineError, RefusedError
from shardlift.execution.executor import StepEvent
from shardlift.model import Policy, Strategy, SubStep, TaskStatus, UpgradePathStatus, Version, WaitKind
from shardlift.model.job import JobStatus
from shardlift.model.requests import Control, PolicyChange, RestartRequest, UpgradeKind, UpgradeRequest
from shardlift.simulator.builder import make_sim_image
from shardlift.summary.state_loader import load_cluster_state
from shardlift.summary.summaries import summarize_cluster
from tests.support.api.lab_views import views
from tests.support.clusters.worlds import NEW, OLD, Crash, trigger_once
from tests.support.tasks.slow_snapshots import slow_down_snapshots

__all__ = ["views"]

VIRTUAL_TIME = True
FIRST = make_sim_image("1.3.20")
CLOSED_WINDOW = PolicyChange(windows=["22:00-23:00"])  # the virtual clock starts at 02:00
CLOSED_GATE = PolicyChange(gates={"heap_percent": 1.5, "on_breach": "pause"})
pytestmark = pytest.mark.lab(images=(FIRST, OLD, NEW), runs=FIRST, indices=3, shards=1)


async def control(lab, kind: Control, change: PolicyChange | None = None):
    return await lab.service.control(kind, lab.cluster.name, change=change)


async def load_path(lab):
    return await lab.service.upgrade_paths.load_latest(lab.cluster)


async def summarize(lab):
    state = await load_cluster_state(lab.service, await lab.reload_cluster())
    return await summarize_cluster(lab.service, state, may_act=True, may_rebuild=True)


async def run_all(lab) -> None:
    for _ in range(5):
        await lab.advance_jobs()
        await lab.clock.sleep(30)


async def run_to_last_node(lab, *, reindex: bool = True):
    """Start the two hops, and return the first once its last node has started."""
    request = UpgradeRequest(lab.cluster.id, NEW.reference, Strategy.IN_PLACE, reindex=reindex, snapshot=False)
    task = (await lab.service.upgrades.start(request, kind=UpgradeKind.PATH)).task
    return await lab.crash_at_event("journaled", task.total[-1], SubStep.DATA_MIGRATION)


def list_rebuilt(lab) -> list[str]:
    return sorted(name for name in lab.world.indices if name.startswith("rebuilt-"))


def list_blocked(lab) -> list[str]:
    return [name for name, index in lab.world.indices.items() if index.settings.get("index.blocks.write") == "true"]


async def crash_in_first_rebuild(lab) -> None:
    def crash(*point: str) -> None:
        if point[:2] == ("after", "begin_reindex"):
            raise Crash

    lab.fault = crash
    with pytest.raises(Crash):
        await run_all(lab)
    lab.fault = lambda *_: None
    await lab.service.leases.release_stale_leases("test:")


async def test_pause_at_the_last_node_holds_the_next_hop(lab) -> None:
    await run_to_last_node(lab)
    await control(lab, Control.PAUSE)
    await run_all(lab)
    assert (lab.get_versions(), list_rebuilt(lab)) == ({"2.19.4"}, [])


@pytest.mark.slow
async def test_paused_path_says_so_and_continues_after_a_resume(lab) -> None:
    await run_to_last_node(lab)
    await control(lab, Control.PAUSE)
    assert "will pause after this upgrade, before hop 2" in (await summarize(lab)).sentence
    await run_all(lab)
    assert (await summarize(lab)).sentence == "lab-1 is paused before hop 2 until you resume it"
    await control(lab, Control.RESUME)
    await run_all(lab)
    assert (await load_path(lab)).status is UpgradePathStatus.SUCCESS


@pytest.mark.slow
@pytest.mark.parametrize(("change", "kind"), [(CLOSED_WINDOW, WaitKind.WINDOW), (CLOSED_GATE, WaitKind.PAUSE)])
async def test_changed_policy_holds_the_rebuilds(lab, change: PolicyChange, kind: WaitKind) -> None:
    await run_to_last_node(lab)
    await control(lab, Control.POLICY, change)
    await run_all(lab)
    assert ((await load_path(lab)).waits.kind, list_rebuilt(lab)) == (kind, [])


@pytest.mark.slow
async def test_changed_window_holds_the_next_hop(lab) -> None:
    await run_to_last_node(lab)
    for index in lab.world.indices.values():
        index.created_on = OLD.version
    await control(lab, Control.POLICY, CLOSED_WINDOW)
    await run_all(lab)
    assert (await lab.service.load_task((await load_path(lab)).task_id)).waits.kind is WaitKind.WINDOW


@pytest.mark.slow
async def test_pause_after_a_crash_in_a_rebuild_leaves_no_index_blocked(lab) -> None:
    await run_to_last_node(lab)
    await crash_in_first_rebuild(lab)
    assert list_blocked(lab)
    await control(lab, Control.PAUSE)
    await run_all(lab)
    assert (list_blocked(lab), list_rebuilt(lab)) == ([], [])


@pytest.mark.slow
async def test_every_control_works_while_the_second_hop_is_blocked(lab) -> None:
    await run_to_last_node(lab, reindex=False)
    await run_all(lab)
    change = PolicyChange(gates={"heap_percent": 90})
    order = (Control.RETRY, Control.POLICY, Control.PAUSE, Control.RETRY, Control.RESUME, Control.ABORT)
    assert [(await control(lab, kind, change)).message for kind in order] == [
        "Checking the upgrade again.",
        "The upgrade uses this policy from now on",
        "Pause accepted.",
        "The upgrade is paused, and is checked again when you resume it.",
        "Resumed.",
        "Aborted.",
    ]
    assert (await load_path(lab)).status is UpgradePathStatus.ABORTED


@pytest.mark.slow
async def test_id_of_a_finished_hop_pauses_its_path_but_does_not_abort_it(lab) -> None:
    first = await run_to_last_node(lab, reindex=False)
    await run_all(lab)
    with pytest.raises(RefusedError, match="further hops"):
        await lab.service.abort(first.id)
    await lab.service.pause(first.id)
    assert (await load_path(lab)).paused


@pytest.mark.slow
async def test_refused_approval_between_hops_points_to_the_remaining_work(lab) -> None:
    first = await run_to_last_node(lab, reindex=False)
    await run_all(lab)
    with pytest.raises(RefusedError) as refused:
        await lab.service.approve(first.id)
    assert "shardlift status lab-1" in refused.value.remedy


@pytest.mark.slow
async def test_resume_of_a_restart_between_hops_leaves_the_path_paused(lab) -> None:
    await run_to_last_node(lab, reindex=False)
    await run_all(lab)
    restart = await lab.service.start_move(RestartRequest(lab.cluster.id))
    await control(lab, Control.PAUSE)
    await control(lab, Control.RESUME)
    assert ((await lab.reload_task(restart)).paused, (await load_path(lab)).paused) == (False, True)


@pytest.mark.slow
async def test_web_ui_controls_a_path_between_hops(views) -> None:
    lab = views.lab
    await run_to_last_node(lab, reindex=False)
    await run_all(lab)
    url = f"/clusters/{lab.cluster.id}"
    await views.browser.submit_form(f"{url}/do/pause")
    await views.browser.submit_form(f"{url}/rules", window="22:00-23:00")
    assert "is paused before hop 2" in await views.fetch_page_text(url)
    assert (await views.get(f"clusters/{lab.cluster.id}/route"))["policy"]["windows"] == ["daily 22:00-23:00 UTC"]


@pytest.mark.slow
@pytest.mark.lab
async def test_pause_is_refused_if_nothing_is_left_to_hold(lab) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    task = await lab.crash_at_event("journaled", task.total[-1], SubStep.DATA_MIGRATION)
    assert (await summarize(lab)).actions == ()
    with pytest.raises(RefusedError, match="nothing is left to hold"):
        await control(lab, Control.PAUSE)
    assert await lab.reload_task(task) == task


@pytest.mark.slow
@pytest.mark.lab
@pytest.mark.parametrize("change", [CLOSED_WINDOW, CLOSED_GATE])
async def test_policy_change_during_the_snapshot_holds_the_first_node(lab, change: PolicyChange) -> None:
    slow_down_snapshots(lab, 120)
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    async with lab.run_tasks_in_background() as running:
        await lab.wait_until_blocked(task, WaitKind.SNAPSHOT)
        await control(lab, Control.POLICY, change)
        await running
    assert (await lab.reload_task(task)).begun_at is None


async def pause_separate_rebuild(lab) -> None:
    for index in lab.world.indices.values():
        index.created_on = Version(1, 3, 20)
    await lab.service.reindexing.start(lab.cluster, NEW)
    async with lab.run_background_worker():
        while not list_rebuilt(lab):
            await lab.clock.sleep(0.01)
        await control(lab, Control.PAUSE)
        await lab.clock.sleep(300)


@pytest.mark.slow
@pytest.mark.lab(indices=3, shards=1)
async def test_name_selects_a_restart_that_has_failed_during_the_pause_of_a_rebuild(lab) -> None:
    await pause_separate_rebuild(lab)
    restart = await lab.service.start_move(RestartRequest(lab.cluster.id))
    lab.world.nodes[restart.total[0]].starts = False
    await lab.run_tasks()
    assert (await control(lab, Control.RETRY)).work.id == restart.id


@pytest.mark.slow
async def test_closed_window_does_not_hide_a_failed_rebuild(lab) -> None:
    def fail_late(*point: str) -> None:
        if point[:2] == ("before", "begin_reindex") and "index-0" in point[2]:
            lab.clock.jump_s += 2 * 3600
            raise EngineError("mapper_parsing_exception", status=400)

    await run_to_last_node(lab)
    await control(lab, Control.POLICY, PolicyChange(windows=["02:00-03:30"]))
    lab.fault = fail_late
    await run_all(lab)
    assert (await load_path(lab)).waits.kind is WaitKind.HOP_BLOCKED


@pytest.mark.slow
@pytest.mark.lab(indices=3, shards=1)
async def test_separate_rebuild_pauses_after_its_index_and_takes_a_new_snapshot_later(lab) -> None:
    await pause_separate_rebuild(lab)
    assert (list_rebuilt(lab), list_blocked(lab)) == (["rebuilt-2-index-0"], [])
    assert (await summarize(lab)).sentence == "lab-1 is paused in its rebuild until you resume it"
    await lab.clock.sleep(2 * 3600)
    await control(lab, Control.RESUME)
    await run_all(lab)
    assert (await lab.service.rebuilds.find_latest(lab.cluster)).status is JobStatus.SUCCESS
    assert len(lab.world.snapshots) == 2


@pytest.mark.slow
@pytest.mark.lab
async def test_retry_does_not_end_a_pause(lab) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    await lab.crash_at_event("journaled", task.total[0], SubStep.NODE_SHUTDOWN)
    await control(lab, Control.PAUSE)
    lab.world.nodes[task.total[0]].starts = False
    assert (await lab.run_tasks()).status is TaskStatus.FAILED
    lab.world.nodes[task.total[0]].starts = True
    await control(lab, Control.RETRY)
    assert (await lab.run_tasks()).completed == task.total[:1]


@pytest.mark.slow
async def test_pause_lets_a_begun_full_cluster_restart_finish_also_after_a_retry(lab) -> None:
    request = UpgradeRequest(lab.cluster.id, NEW.reference, policy=Policy(downtime=True), reindex=True, snapshot=False)
    task = (await lab.service.upgrades.start(request, kind=UpgradeKind.PATH)).task
    await lab.crash_at_event("journaled", task.total[0], SubStep.SAFETY_CHECK)
    await control(lab, Control.PAUSE)
    await lab.run_tasks(trigger_once(StepEvent("begun", task.total[0], SubStep.NODE_SHUTDOWN), DriverError("no")))
    await control(lab, Control.RETRY)
    await run_all(lab)
    assert ((await lab.reload_task(task)).status, (await load_path(lab)).paused) == (TaskStatus.SUCCESS, True)
