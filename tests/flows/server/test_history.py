"""Tests that a task's history only grows, and that the pages and the report of an upgrade path cover all of it."""

import random
import re
from collections.abc import Callable
from datetime import timedelta

import pytest

from shardlift.model import EngineKind, Policy, Strategy, Task, TaskStatus, UpgradePathStatus, WaitKind
from shardlift.model.requests import UpgradeRequest
from shardlift.simulator.builder import make_sim_image
from shardlift.summary.state_loader import load_cluster_state
from shardlift.summary.summaries import summarize_task_or_upgrade_path
from shardlift.summary.wording import format_timespan
from tests.support.api.lab_views import ClusterViews, views
from tests.support.clusters.worlds import NEW, SimulationLab
from tests.support.tasks.canaries import CANARY
from trials.histories import HistoryLedger

__all__ = ["views"]

VIRTUAL_TIME = True
pytestmark = pytest.mark.slow
three_nodes = pytest.mark.lab(nodes=3)
IMAGES = tuple(make_sim_image(version, EngineKind.ELASTICSEARCH) for version in ("7.17.29", "8.19.21", "9.5.3"))
on_path = pytest.mark.lab(images=IMAGES, runs=IMAGES[0])
CONTROLS = ("pause", "resume", "resume", "retry", "retry", "approve", "approve", "reject", "rollback", "policy")
SEEDS = [*range(2), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 18))]


async def send(views: ClusterViews, task: Task, control: str) -> int:
    return (await views.call("POST", f"/api/v1/tasks/{task.id}/{control}")).status_code


async def read_history(views: ClusterViews, task: Task, page: str = "history") -> list[str]:
    html = (await views.browser.get(f"/tasks/{task.id}/{page}")).text.partition('class="list past"')[2]
    lines = re.findall("</svg>(.*)</li>", html.partition("</ol>")[0])
    return [re.sub("<[^>]*>", "", line).replace("&nbsp;", " ") for line in lines]


async def list_tasks(lab: SimulationLab) -> tuple[Task, ...]:
    return (await lab.service.list_tasks(lab.cluster.id)).items[::-1]


async def wait_for_task(lab: SimulationLab, is_reached: Callable[[Task], object]) -> Task:
    for _ in range(2000):
        if (tasks := await list_tasks(lab)) and is_reached(tasks[-1]):
            return tasks[-1]
        await lab.clock.sleep(5)
    raise AssertionError(tasks[-1].waits or tasks[-1].fail_message)


def waits_for_approval(task: Task) -> bool:
    return task.waits is not None and task.waits.kind is WaitKind.APPROVAL


async def start_path(lab: SimulationLab, policy: Policy) -> None:
    request = UpgradeRequest(lab.cluster.id, IMAGES[-1].id, Strategy.IN_PLACE, policy=policy, reindex=True)
    await lab.service.upgrades.start(request)


def repair_nodes(lab: SimulationLab) -> None:
    lab.world.repair()
    for node in lab.world.nodes.values():
        if node.pid is None:
            lab.world.start(node)


@on_path
@pytest.mark.parametrize("seed", SEEDS)
async def test_each_history_starts_with_the_previous_one(views: ClusterViews, seed: int) -> None:
    lab, rng, ledger = views.lab, random.Random(seed), HistoryLedger(views.lab.service)
    await start_path(lab, Policy(canary=seed % 3 != 2, downtime=seed % 6 == 5))
    rng.choice(list(lab.world.nodes.values())).fails_with = rng.choice(IMAGES[1:]).id
    async with lab.run_background_worker():
        for step in range(40):
            await lab.clock.sleep(rng.choice((0, 3, 10, 30, 90)))
            assert not (violations := await ledger.check(lab.cluster.id)), violations[0]
            tasks = await list_tasks(lab)
            task = rng.choice((*tasks, *tasks[-1:] * 4))
            control = rng.choice((*CONTROLS, *["abort"] * (step > 25), "finalize"))
            if control == "policy":
                opens = lab.clock.now() + timedelta(minutes=2)
                body = {"windows": rng.choice(([], [f"{opens:%H:%M}-{opens + timedelta(hours=9):%H:%M}"]))}
                await views.call("PATCH", f"/api/v1/tasks/{task.id}/policy", json=body)
            else:
                repair_nodes(lab) if control == "retry" and rng.random() < 0.7 else None
                await send(views, task, control)
            assert not (violations := await ledger.check(lab.cluster.id)), violations[0]


async def fail_at_canary(lab: SimulationLab) -> Task:
    upgrade = await lab.submit_upgrade(Strategy.IN_PLACE, policy=CANARY)
    lab.world.nodes[upgrade.total[0]].fails_with = NEW.id
    assert (await lab.run_tasks()).status is TaskStatus.FAILED
    await lab.clock.sleep(60)
    return upgrade


@three_nodes
@pytest.mark.parametrize("page", ["history", "report"])
async def test_rejection_keeps_the_failure_of_the_canary(views: ClusterViews, page: str) -> None:
    upgrade = await fail_at_canary(views.lab)
    before = await read_history(views, upgrade, page)
    canary = upgrade.total[0]
    assert [line.partition(":")[0] for line in before] == [
        "The upgrade started",
        f"The upgrade of {canary} started",
        f"{canary} failed during node start",
        "The upgrade stopped",
    ]
    assert await send(views, upgrade, "reject") < 300
    await views.lab.run_tasks()
    *kept, added = await read_history(views, upgrade, page)
    assert kept == before
    assert added.endswith(" rejected the canary")


@three_nodes
async def test_rejection_in_the_web_ui_precedes_the_end_that_it_causes(views: ClusterViews) -> None:
    await views.lab.submit_upgrade(Strategy.IN_PLACE, policy=CANARY)
    async with views.lab.run_background_worker():
        upgrade = await wait_for_task(views.lab, waits_for_approval)
        response = await views.browser.submit_form(f"/tasks/{upgrade.id}/do/reject")
        assert response.is_redirect, response.text
        await wait_for_task(views.lab, lambda task: task.status is TaskStatus.SUCCESS)
    *_, request, end = await read_history(views, upgrade)
    assert request.endswith(" rejected the canary")
    assert end == "The upgrade ended, because its canary was rejected"


@three_nodes
async def test_retry_keeps_the_first_attempt(views: ClusterViews) -> None:
    upgrade = await fail_at_canary(views.lab)
    before = await read_history(views, upgrade)
    await send(views, upgrade, "retry")
    assert (await read_history(views, upgrade))[:-1] == before


@three_nodes
async def test_many_requests_push_no_entry_out(views: ClusterViews) -> None:
    upgrade = await views.lab.submit_upgrade()
    await send(views, upgrade, "pause")
    before = await read_history(views, upgrade)
    for _ in range(200):
        await views.lab.clock.sleep(1)
        await send(views, upgrade, "resume")
    assert (await read_history(views, upgrade))[: len(before)] == before


async def read_hop_states(views: ClusterViews, task: Task) -> list[str]:
    views.app.state.renderings.invalidate()
    html = (await views.browser.get(f"/tasks/{task.id}")).text.partition('id="stages"')[2].partition("</ol>")[0]
    return re.findall("<small>(.*)</small>", html)


@on_path
async def test_page_of_the_first_hop_shows_the_state_of_the_second(views: ClusterViews) -> None:
    lab = views.lab
    await start_path(lab, CANARY)
    async with lab.run_background_worker():
        first = await wait_for_task(lab, waits_for_approval)
        await send(views, first, "approve")
        second = await wait_for_task(lab, lambda task: task.id != first.id and waits_for_approval(task))
        assert await read_hop_states(views, first) == ["done", "waiting for approval"]
        await send(views, second, "reject")
        await wait_for_task(lab, lambda task: task.id == second.rejection_id and task.status is TaskStatus.SUCCESS)
    assert await read_hop_states(views, first) == ["done", "rejected"]


async def finish_path(lab: SimulationLab) -> tuple[Task, ...]:
    await start_path(lab, Policy())
    while (await lab.service.upgrade_paths.load_latest(lab.cluster)).status is UpgradePathStatus.RUNNING:
        await lab.advance_jobs()
        await lab.clock.sleep(2)
    return await list_tasks(lab)


@on_path
async def test_duration_of_a_path_covers_all_hops(lab: SimulationLab) -> None:
    first, last = await finish_path(lab)
    state = await load_cluster_state(lab.service, await lab.reload_cluster(), last)
    summary = await summarize_task_or_upgrade_path(lab.service, state, may_act=True)
    (duration,) = (fact.answer for fact in summary.facts if fact.label == "Duration")
    assert duration == format_timespan((last.ended_at - first.begun_at).total_seconds())


@on_path
async def test_report_of_a_path_has_the_rebuilds_between_its_hops(views: ClusterViews) -> None:
    _, last = await finish_path(views.lab)
    lines = await read_history(views, last, "report")
    between = lines[lines.index("Hop 1: The upgrade finished") + 1 : lines.index("Hop 2: The upgrade started")]
    assert between == [f"index-{number} was rebuilt as rebuilt-8-index-{number}" for number in (0, 1)]
