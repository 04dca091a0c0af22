"""Tests that cached UpgradeDetail responses match the database and are served only to their own project."""

from __future__ import annotations

import json
import random
from collections.abc import Sequence
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest

from shardlift.errors import BusyError, NotFoundError
from shardlift.model import StepStatus, Task, TaskKind, TaskStatus
from shardlift.server.auth.signing import sign
from shardlift.server.css.documents import UpgradeDetailInfo, UpgradeDetailPage
from shardlift.server.css.pages import DetailPages
from shardlift.service.service import Service
from shardlift.store.database import Database
from shardlift.store.journal import Journal
from shardlift.store.store import Store
from tests.support.api.polled import another_process, polled
from tests.support.clusters.samples import make_task
from tests.support.clusters.worlds import NEW, Lab, open_lab

VIRTUAL_TIME = True


async def uncached(service: Service, cluster_id: str, kind: TaskKind, start: int, limit: int) -> bytes:
    """Render a page of upgrade details from fully loaded tasks, bypassing the cache."""
    page = await service.tasks(cluster_id, kind=kind, start=start, limit=limit)
    details = [UpgradeDetailInfo.of(task, service.backend.image(task.image_id)) for task in page.items]
    shown = UpgradeDetailPage(total_size=page.total, detail_list=details)
    return shown.model_dump_json(by_alias=True, exclude_none=True).encode()


class Writers:
    """A source of random journal, runner and operator writes, in orders that a real executor would not use."""

    def __init__(self, lab: Lab, database: Database, journal: Journal, chance: random.Random) -> None:
        self._lab, self._store, self._journal, self._chance = lab, Store(database), journal, chance
        self.tasks: list[Task] = []

    async def act(self) -> None:
        if not self.tasks:
            await self._add()
        await self._chance.choice(
            [self._begin, self._end, self._end, self._progress, self._add, self._finish, self._wish]
        )()

    def _any(self) -> tuple[Task, str, int]:
        task = self._chance.choice(self.tasks[-3:])
        return task, self._chance.choice(task.total), self._chance.randrange(13)

    async def _add(self) -> None:
        kind = self._chance.choice([TaskKind.UPGRADING, TaskKind.UPGRADING, TaskKind.AZ_MIGRATION])
        batch = self._chance.choice([1, 2])
        new = replace(make_task(self._lab.cluster, NEW, batch_size=batch), kind=kind)
        try:
            await self._store.add_task(new)
        except BusyError:
            return
        self.tasks.append(new)

    async def _begin(self) -> None:
        task, node, order = self._any()
        await self._journal.begin_step(task.id, node, order, self._lab.clock.now())

    async def _progress(self) -> None:
        await self._journal.progress(*self._any_ids(), {"waiting_for": "a shard"})

    async def _end(self) -> None:
        task, node, order = self._any()
        done = self._chance.random() < 0.8
        orders = range(13) if done and self._chance.random() < 0.5 else [order]
        for one in orders:
            await self._journal.end_step(
                task.id,
                node,
                one,
                status=StepStatus.SUCCESS if done else StepStatus.FAILED,
                desc=f'é "{self._chance.random()}"',
                evidence={} if done else {"log": ["a", "b"]},
                at=self._lab.clock.now(),
            )

    def _any_ids(self) -> tuple[str, str, int]:
        task, node, order = self._any()
        return task.id, node, order

    async def _finish(self) -> None:
        ended = self._chance.choice([TaskStatus.SUCCESS, TaskStatus.FAILED, TaskStatus.PARTIAL_FAILED])
        message = None if ended is TaskStatus.SUCCESS else "what went wrong"
        await self._journal.end_task(self.tasks[-1].id, ended, message, self._lab.clock.now())

    async def _wish(self) -> None:
        task, wish = self._any()[0], self._chance.randrange(4)
        if wish == 0:
            await self._store.request(task.id, paused=self._chance.random() < 0.5)
        elif wish == 1:
            await self._store.request_abort(task.id, TaskStatus.PARTIAL_FAILED, "given up")
        else:
            await self._retry(task)

    async def _retry(self, task: Task) -> None:
        try:
            await self._store.request_retry(task.id)
        except BusyError:
            return


PAGES = [
    (TaskKind.UPGRADING, 1, 10),
    (TaskKind.UPGRADING, 2, 1),
    (TaskKind.AZ_MIGRATION, 1, 10),
    (TaskKind.UPGRADING, 9, 3),
]


class CountedStore(Store):
    """A store that counts how many tasks it loads."""

    read = 0

    async def known_tasks(self, ids: Sequence[str]) -> tuple[Task, ...]:
        self.read += len(ids)
        return await super().known_tasks(ids)


@pytest.mark.parametrize("seed", range(2))
async def test_a_cached_page_equals_an_uncached_one(fast_home: Path, seed: int) -> None:
    """The cache must stay correct when both this process and another one write between polls."""
    chance = random.Random(seed)
    async with open_lab(fast_home, nodes=4) as lab, another_process(lab) as other:
        lease = await lab.service.leases.claim(lab.cluster.id)
        assert lease is not None
        both = [Writers(lab, one, Journal(one, lease), chance) for one in (lab.service.store.database, other)]
        both[1].tasks = both[0].tasks
        lab.service.store = counted = CountedStore(lab.service.store.database)
        pages = DetailPages(lab.service)
        shown = 0
        for _ in range(60):
            await chance.choice(both).act()
            for kind, start, limit in chance.sample(PAGES, 2):
                expected = await uncached(lab.service, lab.cluster.id, kind, start, limit)
                assert await pages.page("p" * 32, lab.cluster.id, kind, start, limit) == expected
                shown += len(json.loads(expected)["detailList"])
        assert 0 < counted.read < shown  # each write changes one task; the rest come from the cache


async def test_another_project_does_not_get_a_cached_page(lab: Lab) -> None:
    pages = DetailPages(lab.service)
    await pages.page("p" * 32, lab.cluster.id)
    with pytest.raises(NotFoundError):
        await pages.page("q" * 32, lab.cluster.id)


async def test_the_next_poll_gets_the_same_answer(fast_home: Path) -> None:
    async with polled(fast_home) as made:
        answers = [await made.poll(), await made.poll(), await made.get({"X-Auth-Token": made.mine.token})]
        assert len({answer.headers.pop("x-request-id") for answer in answers}) == 3
        assert [answer.status_code for answer in answers] == [200] * 3
        assert answers[0].content == answers[1].content == answers[2].content
        assert answers[0].headers == answers[1].headers == answers[2].headers
        assert len(answers[0].json()["detailList"][0]["currentNodeDetail"]) == 13


async def test_a_cached_answer_still_needs_a_correct_signature(fast_home: Path) -> None:
    async with polled(fast_home, refused_rate_per_s=0) as made:
        assert (await made.poll()).status_code == (await made.poll()).status_code == 200
        other = await made.lab.service.create_project("other")
        assert (await made.poll(other)).status_code == 403
        theirs = made.url.replace(made.mine.project_id, other.project_id)
        assert (await made.poll(other, theirs)).status_code == 403
        assert (await made.poll(replace(made.mine, sk="wrong"))).status_code == 401
        good = made.signed()
        for name in ("Authorization", "X-Sdk-Date", "Host"):
            for at in range(0, len(good[name]), 7):
                changed = "0" if good[name][at] != "0" else "1"
                spoiled = good | {name: good[name][:at] + changed + good[name][at + 1 :]}
                assert (await made.get(spoiled)).status_code == 401, (name, at)
        old = made.lab.clock.now() - timedelta(minutes=16)
        assert (await made.get(sign("GET", made.url, ak=made.mine.ak, sk=made.mine.sk, now=old))).status_code == 401


async def test_a_poll_notices_changes_of_another_process(fast_home: Path) -> None:
    async with polled(fast_home) as made, another_process(made.lab) as other:
        made.cluster_id = made.lab.cluster.id  # belongs to the lab's project, not the caller's
        assert (await made.poll()).status_code == 403
        async with other.write() as connection:
            await connection.exec_driver_sql("UPDATE cluster SET project_id = ?", (made.mine.project_id,))
        assert (await made.poll()).json() == (await made.poll()).json() == {"totalSize": 0, "detailList": []}
        await Store(other).remove_cluster(made.cluster_id)
        assert (await made.poll()).status_code == 403
        async with other.write() as connection:
            await connection.exec_driver_sql("DELETE FROM access_key")
        assert (await made.poll()).status_code == 401


async def test_cached_answers_count_for_the_limit_of_the_key(fast_home: Path) -> None:
    async with polled(fast_home, key_rate_per_s=0.001, key_rate_burst=3) as made:
        assert [(await made.poll()).status_code for _ in range(5)] == [200, 200, 200, 429, 429]
