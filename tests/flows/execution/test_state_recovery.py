"""Tests for delayed cluster state recovery after a full-cluster restart.

Settings and shards cannot be read until the state is recovered.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from shardlift.errors import EngineError
from shardlift.execution.executor import Event
from shardlift.model import SubStep, TaskStatus
from tests.support.clusters.worlds import NEW, Lab, once, open_lab
from tests.support.tasks.full_restarts import DATA, MASTER, assert_as_before, submit

VIRTUAL_TIME = True
DELAY = "gateway.recover_after_time"


@pytest.fixture
async def lab(fast_home: Path) -> AsyncIterator[Lab]:
    async with open_lab(fast_home, nodes=2, data_only=1) as made:
        made.world.configured[DELAY] = "200s"
        yield made


async def test_an_upgrade_restores_its_settings_after_a_delayed_recovery(lab: Lab) -> None:
    task = await submit(lab)
    await lab.crash_at("begun", DATA, SubStep.CLUSTER_REJOIN)
    assert (await lab.finish(task)).fail_message is None


async def test_an_automatic_rollback_restores_the_settings_after_a_delayed_recovery(lab: Lab) -> None:
    lab.world.nodes[MASTER].fails_with = NEW.id
    await submit(lab)
    assert (await lab.drive()).status is TaskStatus.SUCCESS
    await assert_as_before(lab)


async def test_the_runner_restores_the_settings_that_a_failed_task_could_not_read(lab: Lab) -> None:
    lab.world.configured[DELAY] = "1h"
    await submit(lab)
    failed = await lab.drive(once(Event("begun", MASTER, SubStep.NODE_SHUTDOWN), lambda: lab.world.fill_disk(MASTER)))
    assert "settings are not restored yet" in failed.fail_message
    await lab.drive()
    await lab.clock.sleep(3600)
    await lab.drive()
    await assert_as_before(lab)


@pytest.mark.parametrize("then", ["retry", "abort", "rollback"])
async def test_a_recovery_that_times_out_is_reported_and_leaves_no_setting(lab: Lab, then: str) -> None:
    lab.world.configured[DELAY] = "1h"
    task = await submit(lab)
    assert DELAY in (await lab.drive()).steps_of(DATA)[SubStep.CLUSTER_REJOIN].evidence["remedy"]
    async with lab.service.backend.engine(lab.cluster) as engine:
        for read in (engine.settings, engine.shards, engine.observe, engine.repositories):
            with pytest.raises(EngineError, match="not recovered"):
                await read()
    del lab.world.configured[DELAY]
    if then == "rollback":
        await lab.service.way_back.rollback(task)
    else:
        await lab.clock.sleep(3600)
        await getattr(lab.service, then)(task.id)
    assert ((await lab.drive()).status is TaskStatus.SUCCESS) == (then != "abort")
    assert lab.settings == ({}, {}, set())
