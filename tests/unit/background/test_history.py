"""Tests for deleting old tasks after the configured retention period."""

from __future__ import annotations

from datetime import timedelta

import pytest

from shardlift.background.loops import working
from shardlift.model import Task, TaskStatus
from shardlift.store.history import forget_before
from shardlift.store.journal import Journal
from tests.support.clusters.samples import make_task
from tests.support.clusters.worlds import NEW, Lab

VIRTUAL_TIME = True
DAY = timedelta(days=1)


async def ended(lab: Lab, days_ago: int) -> Task:
    task = make_task(lab.cluster, NEW, status=TaskStatus.FAILED, ended_at=lab.clock.now() - days_ago * DAY)
    await lab.service.store.add_task(task)
    return task


async def kept(lab: Lab) -> list[str]:
    return [one.id for one in reversed((await lab.service.store.tasks(lab.cluster.id, limit=100))[1])]


@pytest.mark.databases
async def test_old_tasks_go_except_the_newest(lab: Lab) -> None:
    tasks = [await ended(lab, days) for days in (*[50] * 25, 20, 15)]
    database, now = lab.service.store.database, lab.clock.now()
    assert await forget_before(database, now - 30 * DAY) == 25
    assert await kept(lab) == [one.id for one in tasks[-2:]]
    assert await forget_before(database, now) == 1
    assert await kept(lab) == [tasks[-1].id]


@pytest.mark.databases
async def test_a_task_stays_until_its_changes_are_restored_and_so_do_later_ones(lab: Lab) -> None:
    _, *tasks = [await ended(lab, 50) for _ in range(4)]
    database, lease = lab.service.store.database, await lab.service.leases.claim(lab.cluster.id)
    await Journal(database, lease).add_change(tasks[0].id, "value", layer="persistent", key="a", before=None, ours="1")
    await forget_before(database, lab.clock.now())
    assert await kept(lab) == [one.id for one in tasks]


@pytest.mark.lab(task_days=30)
async def test_a_server_deletes_tasks_when_they_get_old(lab: Lab) -> None:
    old, new = await ended(lab, 31), await ended(lab, 1)
    assert await kept(lab) == [old.id, new.id]
    async with working(lab.service):
        await lab.clock.sleep(1)
    assert await kept(lab) == [new.id]
