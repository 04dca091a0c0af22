"""Tests for deleting old tasks after the configured retention period."""

from datetime import timedelta

import pytest

from shardlift.background.loops import run_all_loops
from shardlift.model import Task, TaskStatus
from shardlift.store.history import prune_history
from shardlift.store.journal import Journal
from tests.support.clusters.samples import make_task
from tests.support.clusters.worlds import NEW, SimulationLab

VIRTUAL_TIME = True
DAY = timedelta(days=1)


async def add_ended_task(lab: SimulationLab, days_ago: int) -> Task:
    task = make_task(lab.cluster, NEW, status=TaskStatus.FAILED, ended_at=lab.clock.now() - days_ago * DAY)
    await lab.service.store.add_task(task)
    return task


async def list_task_ids(lab: SimulationLab) -> list[str]:
    return [task.id for task in reversed((await lab.service.store.list_tasks(lab.cluster.id, limit=100))[1])]


@pytest.mark.slow
@pytest.mark.databases
async def test_old_tasks_are_deleted_except_the_newest(lab: SimulationLab) -> None:
    tasks = [await add_ended_task(lab, days) for days in (*[50] * 25, 20, 15)]
    database, now = lab.service.store.database, lab.clock.now()
    assert await prune_history(database, now - 30 * DAY) == 25
    assert await list_task_ids(lab) == [task.id for task in tasks[-2:]]
    assert await prune_history(database, now) == 1
    assert await list_task_ids(lab) == [tasks[-1].id]


@pytest.mark.databases
async def test_task_with_unreverted_changes_and_later_tasks_are_retained(lab: SimulationLab) -> None:
    _, *tasks = [await add_ended_task(lab, 50) for _ in range(4)]
    database, lease = lab.service.store.database, await lab.service.leases.claim(lab.cluster.id)
    await Journal(database, lease).add_change(tasks[0].id, "value", layer="persistent", key="a", before=None, ours="1")
    await prune_history(database, lab.clock.now())
    assert await list_task_ids(lab) == [task.id for task in tasks]


@pytest.mark.lab(task_days=30)
async def test_server_deletes_expired_tasks(lab: SimulationLab) -> None:
    old, new = await add_ended_task(lab, 31), await add_ended_task(lab, 1)
    assert await list_task_ids(lab) == [old.id, new.id]
    async with run_all_loops(lab.service):
        await lab.clock.sleep(1)
    assert await list_task_ids(lab) == [new.id]
