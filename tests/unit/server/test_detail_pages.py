"""Tests that cached UpgradeDetail responses match the database and are served only to their own project."""

import json
import random
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest

from shardlift.errors import BusyError, NotFoundError
from shardlift.model import StepStatus, Task, TaskKind, TaskStatus
from shardlift.server.auth.signing import sign_request
from shardlift.server.css.documents import UpgradeDetailInfo, UpgradeDetailPage
from shardlift.server.css.pages import UpgradeDetailCache
from shardlift.service.service import Service
from shardlift.store.controls import ControlStore, OutdatedControlError
from shardlift.store.database import Database
from shardlift.store.journal import Journal
from shardlift.store.store import Store
from tests.support.api.polling_client import open_polling_client, open_second_connection
from tests.support.clusters.samples import make_task
from tests.support.clusters.worlds import NEW, SimulationLab, open_lab

VIRTUAL_TIME = True


async def render_uncached_page(service: Service, cluster_id: str, kind: TaskKind, start: int, limit: int) -> bytes:
    """Render a page of upgrade details from fully loaded tasks, bypassing the cache."""
    page = await service.list_tasks(cluster_id, kind=kind, start=start, limit=limit)
    details = [UpgradeDetailInfo.from_task(task, service.backend.get_image(task.image_id)) for task in page.items]
    shown = UpgradeDetailPage(total_size=page.total, detail_list=details)
    return shown.model_dump_json(by_alias=True, exclude_none=True).encode()


class RandomWriter:
    """A source of random journal, runner and operator writes, in orders that a real executor would not use."""

    def __init__(self, lab: SimulationLab, database: Database, journal: Journal, chance: random.Random) -> None:
        self._lab, self._store, self._journal, self._rng = lab, Store(database), journal, chance
        self.tasks: list[Task] = []

    async def write_random_change(self) -> None:
        if not self.tasks:
            await self._add_task()
        await self._rng.choice(
            [
                self._start_step,
                self._end_steps,
                self._end_steps,
                self._report_progress,
                self._add_task,
                self._finish_task,
                self._send_operator_request,
            ]
        )()

    def _pick_step(self) -> tuple[Task, str, int]:
        task = self._rng.choice(self.tasks[-3:])
        return task, self._rng.choice(task.total), self._rng.randrange(13)

    async def _add_task(self) -> None:
        kind = self._rng.choice([TaskKind.UPGRADING, TaskKind.UPGRADING, TaskKind.AZ_MIGRATION])
        batch = self._rng.choice([1, 2])
        new = replace(make_task(self._lab.cluster, NEW, batch_size=batch), kind=kind)
        try:
            await self._store.add_task(new)
        except BusyError:
            return
        self.tasks.append(new)

    async def _start_step(self) -> None:
        task, node, order = self._pick_step()
        await self._journal.start_step(task.id, node, order, self._lab.clock.now())

    async def _report_progress(self) -> None:
        await self._journal.record_progress(*self._pick_step_key(), {"waiting_for": "a shard"})

    async def _end_steps(self) -> None:
        task, node, order = self._pick_step()
        done = self._rng.random() < 0.8
        orders = range(13) if done and self._rng.random() < 0.5 else [order]
        for step_order in orders:
            await self._journal.end_step(
                task.id,
                node,
                step_order,
                status=StepStatus.SUCCESS if done else StepStatus.FAILED,
                desc=f'é "{self._rng.random()}"',
                evidence={} if done else {"log": ["a", "b"]},
                at=self._lab.clock.now(),
            )

    def _pick_step_key(self) -> tuple[str, str, int]:
        task, node, order = self._pick_step()
        return task.id, node, order

    async def _finish_task(self) -> None:
        ended = self._rng.choice([TaskStatus.SUCCESS, TaskStatus.FAILED, TaskStatus.PARTIAL_FAILED])
        message = None if ended is TaskStatus.SUCCESS else "what went wrong"
        await self._journal.end_task(self.tasks[-1].id, ended, message, self._lab.clock.now())

    async def _send_operator_request(self) -> None:
        task, choice = self._pick_step()[0], self._rng.randrange(4)
        controls, now = ControlStore(self._store.database), self._lab.clock.now()
        if choice == 0:
            await (controls.pause(task.id) if self._rng.random() < 0.5 else controls.resume(task.id, (), now))
        elif choice == 1:
            with suppress(OutdatedControlError):
                await controls.abort(task.id, TaskStatus.PARTIAL_FAILED, "given up", now)
        else:
            await self._request_retry(task)

    async def _request_retry(self, task: Task) -> None:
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


class CountingStore(Store):
    """A store that counts how many tasks it loads."""

    read = 0

    async def load_tasks_by_id(self, ids: Sequence[str]) -> tuple[Task, ...]:
        self.read += len(ids)
        return await super().load_tasks_by_id(ids)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
async def test_cached_page_equals_uncached_page(fast_home: Path, seed: int) -> None:
    """The cache must stay correct when both this process and another one write between polls."""
    rng = random.Random(seed)
    async with open_lab(fast_home, nodes=4) as lab, open_second_connection(lab) as other:
        lease = await lab.service.leases.claim(lab.cluster.id)
        assert lease is not None
        writers = [
            RandomWriter(lab, database, Journal(database, lease), rng)
            for database in (lab.service.store.database, other)
        ]
        writers[1].tasks = writers[0].tasks
        lab.service.store = counted = CountingStore(lab.service.store.database)
        pages = UpgradeDetailCache(lab.service)
        shown = 0
        for _ in range(60):
            await rng.choice(writers).write_random_change()
            for kind, start, limit in rng.sample(PAGES, 2):
                expected = await render_uncached_page(lab.service, lab.cluster.id, kind, start, limit)
                assert await pages.render_page("p" * 32, lab.cluster.id, kind, start, limit) == expected
                shown += len(json.loads(expected)["detailList"])
        assert 0 < counted.read < shown  # each write changes one task; the rest come from the cache


async def test_cached_page_is_not_served_to_other_project(lab: SimulationLab) -> None:
    pages = UpgradeDetailCache(lab.service)
    await pages.render_page("p" * 32, lab.cluster.id)
    with pytest.raises(NotFoundError):
        await pages.render_page("q" * 32, lab.cluster.id)


async def test_repeated_polls_return_identical_responses(fast_home: Path) -> None:
    async with open_polling_client(fast_home) as poller:
        responses = [
            await poller.poll(),
            await poller.poll(),
            await poller.get({"X-Auth-Token": poller.credentials.token}),
        ]
        assert len({response.headers.pop("x-request-id") for response in responses}) == 3
        assert [response.status_code for response in responses] == [200] * 3
        assert responses[0].content == responses[1].content == responses[2].content
        assert responses[0].headers == responses[1].headers == responses[2].headers
        assert len(responses[0].json()["detailList"][0]["currentNodeDetail"]) == 13


@pytest.mark.slow
async def test_cached_response_still_requires_valid_signature(fast_home: Path) -> None:
    async with open_polling_client(fast_home, refused_rate_per_s=0) as poller:
        assert (await poller.poll()).status_code == (await poller.poll()).status_code == 200
        other = await poller.lab.service.create_project("other")
        assert (await poller.poll(other)).status_code == 403
        other_url = poller.url.replace(poller.credentials.project_id, other.project_id)
        assert (await poller.poll(other, other_url)).status_code == 403
        assert (await poller.poll(replace(poller.credentials, sk="wrong"))).status_code == 401
        good = poller.sign_request()
        for name in ("Authorization", "X-Sdk-Date", "Host"):
            for at in range(0, len(good[name]), 7):
                changed = "0" if good[name][at] != "0" else "1"
                tampered = good | {name: good[name][:at] + changed + good[name][at + 1 :]}
                assert (await poller.get(tampered)).status_code == 401, (name, at)
        old = poller.lab.clock.now() - timedelta(minutes=16)
        assert (
            await poller.get(
                sign_request("GET", poller.url, ak=poller.credentials.ak, sk=poller.credentials.sk, now=old)
            )
        ).status_code == 401


async def test_poll_sees_changes_made_by_another_process(fast_home: Path) -> None:
    async with open_polling_client(fast_home) as poller, open_second_connection(poller.lab) as other:
        poller.cluster_id = poller.lab.cluster.id  # belongs to the lab's project, not the caller's
        assert (await poller.poll()).status_code == 403
        async with other.write() as connection:
            await connection.exec_driver_sql("UPDATE cluster SET project_id = ?", (poller.credentials.project_id,))
        assert (await poller.poll()).json() == (await poller.poll()).json() == {"totalSize": 0, "detailList": []}
        await Store(other).remove_cluster(poller.cluster_id)
        assert (await poller.poll()).status_code == 403
        async with other.write() as connection:
            await connection.exec_driver_sql("DELETE FROM access_key")
        assert (await poller.poll()).status_code == 401


async def test_cached_responses_count_toward_rate_limit(fast_home: Path) -> None:
    async with open_polling_client(fast_home, key_rate_per_s=0.001, key_rate_burst=3) as poller:
        assert [(await poller.poll()).status_code for _ in range(5)] == [200, 200, 200, 429, 429]
