"""Tests for race conditions between operator requests and background work."""

import asyncio
import sqlite3
from contextlib import closing
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from shardlift.admission.admission import Admission
from shardlift.errors import DriverError
from shardlift.model import EngineKind, Strategy, Task, TaskStatus, UpgradePathStatus
from shardlift.model.requests import Control, PolicyChange, UpgradeRequest
from shardlift.runner.runner import Runner
from shardlift.simulator.builder import make_sim_image
from shardlift.store.store import Store
from tests.support.clusters.worlds import SimulationLab
from trials.path_controls import control_path

pytestmark = pytest.mark.slow

ES_710, OS_1, OS_2 = (
    make_sim_image("7.10.2", EngineKind.ELASTICSEARCH),
    make_sim_image("1.3.20"),
    make_sim_image("2.19.4"),
)
MOMENTS = (-1, *range(0, 40, 5))
AFTER_START = 1000  # no number of iterations is certain to outlast the database's threads


async def yield_to_event_loop(count: int) -> None:
    """Yield control to the event loop `count` times."""
    for _ in range(count):
        await asyncio.sleep(0)


@pytest.mark.lab(images=(ES_710, OS_1, OS_2), runs=ES_710)
async def test_no_upgrade_continues_after_upgrade_path_is_aborted(lab: SimulationLab, tmp_path: Path) -> None:
    request = UpgradeRequest(lab.cluster.id, OS_2.reference, strategy=Strategy.IN_PLACE)
    await lab.service.upgrades.start(replace(request, via=(OS_1.reference,)))
    await lab.run_tasks()  # finishes the first hop, so the next one is due
    hops = set()
    for moment in (*MOMENTS, 100, 200, AFTER_START):
        state_dir = tmp_path / str(moment)
        state_dir.mkdir(mode=0o700)
        settings = lab.service.settings.model_copy(update={"home": state_dir})
        with (
            closing(sqlite3.connect(lab.service.settings.database_path)) as now,
            closing(sqlite3.connect(settings.database_path)) as copy,
        ):
            now.backup(copy)
        async with lab.use_state_dir(state_dir) as same:
            hops.add(await _abort_after_iterations(same, moment))
    assert hops == {1, 2}, "some aborts come before the hop, and some after it"


async def _abort_after_iterations(lab: SimulationLab, moment: int) -> int:
    """Abort the upgrade path `moment` event loop iterations after its next hop is planned.

    A negative value aborts immediately. Return the number of hops that have started.
    """
    planned, admission = asyncio.Event(), lab.service.admission

    class SignalingAdmission(Admission):
        def _build_task(self, *words: Any) -> Task:
            planned.set()
            return super()._build_task(*words)

    lab.service.admission, paths = SignalingAdmission(**vars(admission)), lab.service.upgrade_paths

    async def abort() -> None:
        if moment >= 0:
            await planned.wait()
        await yield_to_event_loop(moment)
        while moment == AFTER_START and (await paths.load_latest(lab.cluster)).begun == 1:
            await yield_to_event_loop(1)
        await control_path(lab.service, Control.ABORT, lab.cluster)

    await asyncio.gather(lab.advance_jobs(), abort())
    assert (await paths.load_latest(lab.cluster)).status is UpgradePathStatus.ABORTED, moment
    newest = (await lab.service.list_tasks(lab.cluster.id)).items[0]
    assert newest.status is not TaskStatus.RUNNING or newest.aborting, moment
    return (await paths.load_latest(lab.cluster)).begun


async def test_task_does_not_wait_for_concurrently_removed_window(lab: SimulationLab) -> None:
    opens = lab.clock.now() + timedelta(hours=5)
    closed = f"{opens:%a %H:%M}-{opens + timedelta(hours=1):%H:%M}".lower()
    task = await lab.submit_upgrade()

    async def remove_window(moment: int) -> None:
        await asyncio.sleep(moment / 1000)
        await lab.service.set_policy(task.id, PolicyChange(windows=()))

    for moment in reversed(range(60)):  # longest delay first, because an early removal lets the task start
        await lab.service.set_policy(task.id, PolicyChange(windows=(closed,)))
        working = asyncio.create_task(lab.run_tasks())
        await remove_window(moment)
        await working
        now = await lab.reload_task(task)
        if now.status is not TaskStatus.RUNNING:
            break
        assert now.hold_until is None, moment
    assert (await lab.run_tasks()).status is TaskStatus.SUCCESS


class AutoRetryStore(Store):
    """A store that retries each failed task just before the runner reads it again."""

    async def load_task(self, task_id: str, project_id: str | None = None) -> Task:
        if (await super().load_task(task_id, project_id)).status is TaskStatus.FAILED:
            await self.request_retry(task_id)
        return await super().load_task(task_id, project_id)


async def test_immediate_retry_keeps_spare_node(lab: SimulationLab) -> None:
    task, service = await lab.submit_upgrade(Strategy.SURGE), lab.service

    def fail_second_stop(when: str, what: str, where: str) -> None:
        if (when, what, where) == ("before", "host.stop", task.plan.nodes[1].name):
            raise DriverError("the host refuses it")

    lab.fault = fail_second_stop
    parts = {"backend": service.backend, "settings": service.settings, "clock": lab.clock}
    await Runner(AutoRetryStore(service.store.database), service.leases, **parts).finish_pending_work()
    assert (await lab.reload_task(task)).execute_times == 2
    assert lab.spares
    lab.fault = lambda *_point: None
    assert (await lab.run_tasks()).status is TaskStatus.SUCCESS


@pytest.mark.databases
async def test_adopted_clusters_can_share_addresses(lab: SimulationLab) -> None:
    """Clusters in separate private networks can use the same IP addresses."""
    for name in ("berlin", "rome"):
        nodes = tuple(
            replace(node, id=f"{name}-{node.name}", cluster_id=name, rest_url="http://10.0.0.4:9200")
            for node in lab.cluster.nodes
        )
        await lab.service.store.add_cluster(replace(lab.cluster, id=name, name=name, nodes=nodes))
    assert (await lab.service.list_clusters()).total == 3
