"""Tests for the Prometheus metrics. See tests/real/test_alerts.py for tests that trigger each alert rule."""

import re
from dataclasses import replace
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families

from shardlift.model import Fault, FaultKind, TaskStatus, Wait, WaitKind
from shardlift.server.metrics import get_state_label
from shardlift.simulator import faults
from shardlift.summary import state_loader, summaries
from shardlift.summary.data import SummaryState
from shardlift.summary.status_line import format_status_line
from tests.support.api.api_client import open_api
from tests.support.api.api_project import ApiProject, make_api_project
from tests.support.clusters.observations import CLUSTER, NEW
from tests.support.clusters.samples import make_task

ROOT = Path(__file__).parents[3]
RULES = ROOT / "deploy/prometheus/alerts.yml"


async def fetch_metrics_text(world: ApiProject, token: str) -> str:
    response = await world.api.send("GET", "http://localhost/metrics", {"Authorization": f"Bearer {token}"})
    assert response.status_code == 200, response.text
    return response.text


async def scrape_metrics(world: ApiProject, token: str) -> dict[tuple[str, ...], float]:
    samples = [
        sample
        for family in text_string_to_metric_families(await fetch_metrics_text(world, token))
        for sample in family.samples
    ]
    return {(sample.name, *(sample.labels[name] for name in sorted(sample.labels))): sample.value for sample in samples}


@pytest.mark.asyncio(loop_scope="session")
async def test_metrics_include_latest_task_of_each_cluster(world: ApiProject) -> None:
    name = world.cluster.name, world.credentials.project
    assert ("shardlift_task_nodes", *name, "waiting") not in await scrape_metrics(world, world.credentials.token)
    await world.service.pause((await world.store_task(at_rest=True)).id)
    metrics = await scrape_metrics(world, world.credentials.token)
    assert [key for key in metrics if key[0] == "shardlift_task_info"] == [
        ("shardlift_task_info", name[0], "upgrading", name[1], "paused")
    ]
    assert metrics["shardlift_task_nodes", *name, "waiting"] == 3
    assert ("shardlift_task_last_progress_timestamp_seconds", *name) in metrics


@pytest.mark.asyncio(loop_scope="session")
async def test_disk_above_flood_stage_is_reported_in_all_summaries(world: ApiProject, wording) -> None:
    node = world.cluster.nodes[0].name
    fault = Fault("full", FaultKind.DISK_FULL, world.service.clock.now(), node=node)
    faults.add_fault(world.service.backend.simulated.get(world.cluster.id), fault)
    state = await state_loader.load_cluster_state(world.service, world.cluster)
    summary = await summaries.summarize_cluster(world.service, state, may_act=True, may_rebuild=True)
    assert (summary.state, node in summary.sentence) == (SummaryState.TROUBLE, True)
    assert summary.sentence == wording
    assert [fact.answer for fact in summary.facts[:2]] == wording
    assert format_status_line(state, may_act=True)[0] == wording


@pytest.mark.slow
async def test_administrator_scrapes_all_projects_and_viewer_only_its_own(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        worlds = [await make_api_project(api) for _ in range(2)]
        for project in worlds:
            await project.store_task(at_rest=True)
        for permissions, visible in (({"viewer": True}, [True, False]), ({"administrator": True}, [True, True])):
            key = await api.service.keys.create(worlds[0].credentials.project_id, **permissions)
            text = await fetch_metrics_text(worlds[0], key.token)
            assert [tenant.credentials.project in text for tenant in worlds] == visible


@pytest.mark.asyncio(loop_scope="session")
async def test_same_cluster_name_in_two_projects_yields_separate_series(world: ApiProject) -> None:
    other = await make_api_project(world.api)
    for project in (world, other):
        await project.store_task(at_rest=True)
    metrics = await scrape_metrics(world, str(world.api.app.state.owner_token))
    for project in (world, other):
        assert ("shardlift_task_nodes", "books", project.credentials.project, "waiting") in metrics


@pytest.mark.asyncio(loop_scope="session")
async def test_metrics_endpoint_requires_token(world: ApiProject) -> None:
    for headers in ({}, {"Authorization": "Bearer no"}):
        assert (await world.api.send("GET", "http://localhost/metrics", headers)).status_code == 401


@pytest.mark.asyncio(loop_scope="session")
async def test_alert_rules_use_only_exported_metrics(world: ApiProject) -> None:
    known = {
        family.name
        for family in text_string_to_metric_families(await fetch_metrics_text(world, world.credentials.token))
    }
    referenced = set(re.findall(r"shardlift_\w+", RULES.read_text("utf-8")))
    assert len(referenced) == 7
    assert referenced <= known


def test_alert_rules_use_only_existing_task_states() -> None:
    task = make_task(CLUSTER, NEW)
    cases = {
        "running": task,
        "failed": replace(task, status=TaskStatus.FAILED),
        "returned": replace(task, status=TaskStatus.SUCCESS, plan=replace(task.plan, automatic=True)),
        "paused": replace(task, between_nodes=Wait(WaitKind.PAUSE, "an operator to resume it")),
        "waits_for_approval": replace(task, between_nodes=Wait(WaitKind.APPROVAL, "approval")),
        "waits_for_person": replace(task, between_nodes=Wait(WaitKind.HOST, "the host")),
    }
    assert {state: get_state_label(case) for state, case in cases.items()} == {state: state for state in cases}
    assert get_state_label(replace(cases["failed"], aborting=True)) == "aborted", "an aborted task needs no action"
    named = re.findall(r'shardlift_task_info\{state=~?"([^"]+)"', RULES.read_text("utf-8"))
    assert {state for states in named for state in states.split("|")} == set(cases)


def test_monitoring_guide_documents_every_alert() -> None:
    guide = (ROOT / "docs/production.md").read_text("utf-8")
    alerts = [line.split()[-1] for line in RULES.read_text("utf-8").splitlines() if "- alert:" in line]
    assert len(alerts) == 9
    assert all(f"`{alert}`" in guide for alert in alerts)
