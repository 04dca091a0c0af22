"""Tests for delayed cluster state recovery after a full-cluster restart.

Settings and shards cannot be read until the state is recovered.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from shardlift.errors import EngineError
from shardlift.execution.executor import StepEvent
from shardlift.model import SubStep, TaskStatus
from tests.support.clusters.worlds import NEW, SimulationLab, open_lab, trigger_once
from tests.support.tasks.full_restarts import DATA, MASTER, assert_original_state, submit_full_restart_upgrade

pytestmark = pytest.mark.slow

VIRTUAL_TIME = True
DELAY = "gateway.recover_after_time"


@pytest.fixture
async def lab(fast_home: Path) -> AsyncIterator[SimulationLab]:
    async with open_lab(fast_home, nodes=2, data_only=1) as lab:
        lab.world.configured[DELAY] = "200s"
        yield lab


async def test_upgrade_restores_settings_after_delayed_state_recovery(lab: SimulationLab) -> None:
    task = await submit_full_restart_upgrade(lab)
    await lab.crash_at_event("begun", DATA, SubStep.CLUSTER_REJOIN)
    assert (await lab.finish_upgrade(task)).fail_message is None


async def test_automatic_rollback_restores_settings_after_delayed_recovery(lab: SimulationLab) -> None:
    lab.world.nodes[MASTER].fails_with = NEW.id
    await submit_full_restart_upgrade(lab)
    assert (await lab.run_tasks()).status is TaskStatus.SUCCESS
    await assert_original_state(lab)


async def test_runner_restores_settings_that_failed_task_could_not_read(lab: SimulationLab, wording) -> None:
    lab.world.configured[DELAY] = "1h"
    await submit_full_restart_upgrade(lab)
    failed = await lab.run_tasks(
        trigger_once(StepEvent("begun", MASTER, SubStep.NODE_SHUTDOWN), lambda: lab.world.fill_disk(MASTER))
    )
    assert failed.fail_message == wording
    await lab.run_tasks()
    await lab.clock.sleep(3600)
    await lab.run_tasks()
    await assert_original_state(lab)


@pytest.mark.parametrize("then", ["retry", "abort", "rollback"])
async def test_state_recovery_timeout_is_reported_and_settings_are_reverted(lab: SimulationLab, then: str) -> None:
    lab.world.configured[DELAY] = "1h"
    task = await submit_full_restart_upgrade(lab)
    assert DELAY in (await lab.run_tasks()).get_node_steps(DATA)[SubStep.CLUSTER_REJOIN].evidence["remedy"]
    async with lab.service.backend.open_engine(lab.cluster) as engine:
        for read in (engine.fetch_settings, engine.fetch_shards, engine.observe, engine.list_repositories):
            with pytest.raises(EngineError, match="not recovered"):
                await read()
    del lab.world.configured[DELAY]
    if then == "rollback":
        await lab.service.rollbacks.rollback(task)
    else:
        await lab.clock.sleep(3600)
        await getattr(lab.service, then)(task.id)
    assert ((await lab.run_tasks()).status is TaskStatus.SUCCESS) == (then != "abort")
    assert lab.settings == ({}, {}, set())
