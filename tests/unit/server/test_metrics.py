"""Tests for the Prometheus metrics. See tests/long/alerts for tests that trigger each alert rule."""

from __future__ import annotations

import re
from dataclasses import replace
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families

from shardlift.model import Fault, FaultKind, TaskStatus, Wait, WaitKind
from shardlift.server.metrics import task_state
from shardlift.simulator import faults
from shardlift.summary import standings, summaries
from shardlift.summary.brief import brief
from shardlift.summary.data import State
from tests.support.api.api_client import open_api
from tests.support.api.api_world import World, make_world
from tests.support.clusters.observations import CLUSTER, NEW
from tests.support.clusters.samples import make_task

ROOT = Path(__file__).parents[3]
RULES = ROOT / "deploy/prometheus/alerts.yml"


async def text_of(world: World, token: str) -> str:
    answer = await world.api.send("GET", "http://localhost/metrics", {"Authorization": f"Bearer {token}"})
    assert answer.status_code == 200, answer.text
    return answer.text


async def scrape(world: World, token: str) -> dict[tuple[str, ...], float]:
    samples = [one for family in text_string_to_metric_families(await text_of(world, token)) for one in family.samples]
    return {(one.name, *(one.labels[name] for name in sorted(one.labels))): one.value for one in samples}


@pytest.mark.asyncio(loop_scope="session")
async def test_a_scrape_has_the_newest_task_of_each_cluster(world: World) -> None:
    name = world.cluster.name, world.mine.project
    assert ("shardlift_task_nodes", *name, "waiting") not in await scrape(world, world.mine.token)
    await world.service.pause((await world.keep(at_rest=True)).id)
    found = await scrape(world, world.mine.token)
    assert [key for key in found if key[0] == "shardlift_task_info"] == [
        ("shardlift_task_info", name[0], "upgrading", name[1], "paused")
    ]
    assert found["shardlift_task_nodes", *name, "waiting"] == 3
    assert ("shardlift_task_last_progress_timestamp_seconds", *name) in found


@pytest.mark.asyncio(loop_scope="session")
async def test_a_disk_above_the_flood_stage_is_trouble_everywhere(world: World) -> None:
    node = world.cluster.nodes[0].name
    fault = Fault("full", FaultKind.DISK_FULL, world.service.clock.now(), node=node)
    faults.add(world.service.backend.simulated.get(world.cluster.id), fault)
    one = await standings.of_cluster(world.service, world.cluster)
    found = await summaries.of_cluster(world.service, one, may_act=True, may_rebuild=True)
    assert (found.state, found.sentence) == (State.TROUBLE, f"books: {node} is above the flood-stage watermark")
    assert [fact.answer for fact in found.facts[:2]] == ["Yes", "Possibly"]
    assert brief(one, may_act=True)[0] == "Disk full:"


async def test_an_administrator_scrapes_all_projects_and_a_viewer_its_own(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        worlds = [await make_world(api) for _ in range(2)]
        for one in worlds:
            await one.keep(at_rest=True)
        for rights, seen in (({"viewer": True}, [True, False]), ({"administrator": True}, [True, True])):
            key = await api.service.keys.create(worlds[0].mine.project_id, **rights)
            text = await text_of(worlds[0], key.token)
            assert [one.mine.project in text for one in worlds] == seen


@pytest.mark.asyncio(loop_scope="session")
async def test_clusters_of_one_name_in_two_projects_have_their_own_series(world: World) -> None:
    other = await make_world(world.api)
    for one in (world, other):
        await one.keep(at_rest=True)
    found = await scrape(world, str(world.api.app.state.owner_token))
    for one in (world, other):
        assert ("shardlift_task_nodes", "books", one.mine.project, "waiting") in found


@pytest.mark.asyncio(loop_scope="session")
async def test_a_scrape_needs_a_token(world: World) -> None:
    for headers in ({}, {"Authorization": "Bearer no"}):
        assert (await world.api.send("GET", "http://localhost/metrics", headers)).status_code == 401


@pytest.mark.asyncio(loop_scope="session")
async def test_each_alert_asks_for_metrics_that_a_scrape_has(world: World) -> None:
    known = {family.name for family in text_string_to_metric_families(await text_of(world, world.mine.token))}
    asked = set(re.findall(r"shardlift_\w+", RULES.read_text("utf-8")))
    assert len(asked) == 7
    assert asked <= known


def test_each_state_of_a_task_that_an_alert_names_exists() -> None:
    task = make_task(CLUSTER, NEW)
    cases = {
        "running": task,
        "failed": replace(task, status=TaskStatus.FAILED),
        "returned": replace(task, status=TaskStatus.SUCCESS, plan=replace(task.plan, automatic=True)),
        "paused": replace(task, between_nodes=Wait(WaitKind.PAUSE, "an operator to resume it")),
        "waits_for_approval": replace(task, between_nodes=Wait(WaitKind.APPROVAL, "approval")),
        "waits_for_person": replace(task, between_nodes=Wait(WaitKind.HOST, "the host")),
    }
    assert {state: task_state(one) for state, one in cases.items()} == {state: state for state in cases}
    assert task_state(replace(cases["failed"], aborting=True)) == "aborted", "nobody has to repair it"
    named = re.findall(r'shardlift_task_info\{state=~?"([^"]+)"', RULES.read_text("utf-8"))
    assert {state for states in named for state in states.split("|")} == set(cases)


def test_the_guide_explains_each_alert() -> None:
    guide = (ROOT / "docs/monitoring.md").read_text("utf-8")
    alerts = [line.split()[-1] for line in RULES.read_text("utf-8").splitlines() if "- alert:" in line]
    assert len(alerts) == 9
    assert all(f"`{alert}`" in guide for alert in alerts)
