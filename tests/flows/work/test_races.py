"""Tests for race conditions between operator requests and background work."""

from __future__ import annotations

import asyncio
import sqlite3
from contextlib import closing
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from shardlift.errors import DriverError
from shardlift.model import EngineKind, Strategy, Task, TaskStatus, UpgradePathStatus
from shardlift.model.requests import PolicyChange, UpgradeRequest
from shardlift.simulator.build import sim_image
from shardlift.store.store import Store
from shardlift.work.admission import Admission
from shardlift.work.runner import Runner
from tests.support.clusters.worlds import Lab

ES_710, OS_1, OS_2 = sim_image("7.10.2", EngineKind.ELASTICSEARCH), sim_image("1.3.20"), sim_image("2.19.4")
MOMENTS = (-1, *range(0, 40, 5))


async def turns(count: int) -> None:
    """Yield control to the event loop `count` times."""
    for _ in range(count):
        await asyncio.sleep(0)


@pytest.mark.lab(images=(ES_710, OS_1, OS_2), runs=ES_710)
async def test_no_hop_goes_on_after_the_abort_of_its_upgrade_path(lab: Lab, tmp_path: Path) -> None:
    request = UpgradeRequest(lab.cluster.id, OS_2.reference, strategy=Strategy.IN_PLACE)
    await lab.service.upgrades.start(replace(request, via=(OS_1.reference,)))
    await lab.drive()  # finishes the first hop, so the next one is due
    hops = set()
    for moment in MOMENTS:
        home = tmp_path / str(moment)
        home.mkdir(mode=0o700)
        made = lab.service.settings.model_copy(update={"home": home})
        with (
            closing(sqlite3.connect(lab.service.settings.database_path)) as now,
            closing(sqlite3.connect(made.database_path)) as copy,
        ):
            now.backup(copy)
        async with lab.on_home(home) as same:
            hops.add(await _abort_at(same, moment))
    assert hops == {1, 2}, "some aborts come before the hop, and some after it"


async def _abort_at(lab: Lab, moment: int) -> int:
    """Abort the upgrade path `moment` event loop iterations after its next hop is planned.

    A negative value aborts immediately. Return the number of hops that have started.
    """
    planned, admission = asyncio.Event(), lab.service.admission

    class Watched(Admission):
        def _task(self, *words: Any) -> Task:
            planned.set()
            return super()._task(*words)

    lab.service.admission, paths = Watched(**vars(admission)), lab.service.upgrade_paths

    async def abort() -> None:
        if moment >= 0:
            await planned.wait()
        await turns(moment)
        await paths.abort(lab.cluster)

    await asyncio.gather(lab.advance(), abort())
    assert (await paths.newest(lab.cluster)).status is UpgradePathStatus.ABORTED, moment
    newest = (await lab.service.tasks(lab.cluster.id)).items[0]
    assert newest.status is not TaskStatus.RUNNING or newest.aborting, moment
    return (await paths.newest(lab.cluster)).begun


async def test_a_task_does_not_wait_for_a_window_that_someone_removes(lab: Lab) -> None:
    opens = lab.clock.now() + timedelta(hours=5)
    closed = f"{opens:%a %H:%M}-{opens + timedelta(hours=1):%H:%M}".lower()
    task = await lab.submit()

    async def remove(moment: int) -> None:
        await asyncio.sleep(moment / 1000)
        await lab.service.set_policy(task.id, PolicyChange(windows=()))

    for moment in reversed(range(60)):  # longest delay first, because an early removal lets the task start
        await lab.service.set_policy(task.id, PolicyChange(windows=(closed,)))
        working = asyncio.create_task(lab.drive())
        await remove(moment)
        await working
        now = await lab.task(task)
        if now.status is not TaskStatus.RUNNING:
            break
        assert now.hold_until is None, moment
    assert (await lab.drive()).status is TaskStatus.SUCCESS


class RetriedStore(Store):
    """A store that retries each failed task just before the runner reads it again."""

    async def task(self, task_id: str, project_id: str | None = None) -> Task:
        if (await super().task(task_id, project_id)).status is TaskStatus.FAILED:
            await self.request_retry(task_id)
        return await super().task(task_id, project_id)


async def test_a_retry_right_after_the_failure_keeps_the_spare_node(lab: Lab) -> None:
    task, service = await lab.submit(Strategy.SURGE), lab.service

    def refuse(when: str, what: str, where: str) -> None:
        if (when, what, where) == ("before", "host.stop", task.plan.nodes[1].name):
            raise DriverError("the host refuses it")

    lab.fault = refuse
    parts = {"backend": service.backend, "settings": service.settings, "clock": lab.clock}
    await Runner(RetriedStore(service.store.database), service.leases, **parts).finish()
    assert (await lab.task(task)).execute_times == 2
    assert lab.spares
    lab.fault = lambda *_point: None
    assert (await lab.drive()).status is TaskStatus.SUCCESS


@pytest.mark.databases
async def test_existing_clusters_may_have_the_same_addresses(lab: Lab) -> None:
    """Clusters in separate private networks can use the same IP addresses."""
    for name in ("berlin", "rome"):
        nodes = tuple(
            replace(node, id=f"{name}-{node.name}", cluster_id=name, rest_url="http://10.0.0.4:9200")
            for node in lab.cluster.nodes
        )
        await lab.service.store.add_cluster(replace(lab.cluster, id=name, name=name, nodes=nodes))
    assert (await lab.service.clusters()).total == 3
