"""Tests that an upgrade removes the cluster settings that the new version archives, and records their values."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from shardlift.execution.executor import StepEvent
from shardlift.model import Policy, Strategy, SubStep, TaskStatus
from tests.support.clusters.worlds import SimulationLab, open_lab

VIRTUAL_TIME = True
ISM, KNN = "plugins.index_state_management.template_migration.control", "knn.plugin.enabled"
UNLISTED, SECRET = "vendor.plugin.threshold", "vendor.plugin.password"


@pytest.fixture
async def lab(fast_home: Path) -> AsyncIterator[SimulationLab]:
    async with open_lab(fast_home, indices=1) as lab:
        lab.world.persistent |= {ISM: "-1", UNLISTED: "7", SECRET: "hunter2"}
        lab.world.transient[KNN] = "true"
        yield lab


def simulate_settings_archival(lab: SimulationLab, event: StepEvent) -> None:
    """Archive settings as an upgraded master would. While an old node remains, ISM writes its setting again."""
    world = lab.world
    if event.order is not SubStep.CLUSTER_REJOIN or event.kind != "begun":
        return
    for layer in (world.persistent, world.transient):
        layer |= {f"archived.{key}": layer.pop(key) for key in (ISM, KNN, UNLISTED, SECRET) if key in layer}
    if "2.19.4" in lab.get_versions():
        world.persistent[ISM] = "-1"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("strategy", "downtime"), [(Strategy.IN_PLACE, False), (Strategy.DRAIN, False), (Strategy.IN_PLACE, True)]
)
async def test_upgrade_removes_archived_settings_and_reports_values(
    lab: SimulationLab, strategy: Strategy, downtime: bool
) -> None:
    if downtime:  # transient settings do not survive a full-cluster restart
        lab.world.persistent[KNN] = lab.world.transient.pop(KNN)
    task = await lab.submit_upgrade(strategy, policy=Policy(downtime=downtime))
    assert [finding.evidence for finding in task.plan.findings if finding.rule == "no_archived_settings"] == [
        f"{KNN}=true"
    ]

    ended = await lab.run_tasks(lambda event: simulate_settings_archival(lab, event))

    assert (ended.status, lab.settings) == (TaskStatus.SUCCESS, ({}, {}, set())), ended.fail_message
    assert ended.fail_message.endswith(f"{KNN}=true, {ISM}=-1, {SECRET}=***, {UNLISTED}=7")


async def test_archived_values_are_still_reported_after_crash(lab: SimulationLab) -> None:
    lab.world.persistent[f"archived.{ISM}"] = lab.world.persistent.pop(ISM)
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    points, _ = await lab.crash_at_every_step(task.id, not_at=task.total)
    ended = await lab.reload_task(task)
    assert [point for point in points if "archived" in str(point)]
    assert (ended.status, f"archived.{ISM}" in lab.world.persistent) == (TaskStatus.SUCCESS, False)
    assert ended.fail_message.endswith(f": {ISM}=-1")
