"""Tests for the per-project task queue, and for loading tasks from an older database."""

import json
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from sqlalchemy import insert, update

from shardlift.backends.composite import open_home_service
from shardlift.config.settings import Settings
from shardlift.model import TaskStatus, WaitKind
from shardlift.server.metrics import render_metrics
from shardlift.store.journal import Journal
from shardlift.store.leases import Leases
from shardlift.store.tables import cluster, setting_change, task
from tests.support.api.api_project import make_api_project
from tests.support.clusters.many_clusters import open_service_with_clusters
from tests.support.clusters.worlds import open_lab
from tests.support.databases.old_schema import downgrade_database

pytestmark = pytest.mark.slow


@pytest.mark.databases
async def test_oldest_task_runs_first_and_pausing_frees_its_slot(fast_home: Path, wording) -> None:
    async with open_service_with_clusters(fast_home, 3, project_clusters_max=1) as (service, worlds):
        first, second, third = [await world.start_upgrade() for world in worlds]
        claimable, ids = service.leases.list_claimable, [world.cluster.id for world in worlds]
        assert await claimable() == (ids[0],)
        assert [(await service.load_task(entry.id)).queue_position for entry in (first, second, third)] == [None, 1, 2]
        reason = (await service.load_task(third.id)).blocked_by or ""
        assert reason == wording
        assert (await service.load_task(third.id)).waits.kind is WaitKind.QUEUE
        assert "SHARDLIFT_PROJECT_CLUSTERS_MAX" in reason
        assert (await service.list_tasks(ids[1])).items[0].queue_position == 1
        assert (await render_metrics(service, None)).count(b'state="waits_for_turn"} 1.0') == 2

        await service.pause(first.id)
        assert await claimable() == (ids[1],)
        assert (await service.load_task(first.id)).queue_position is None
        lease = await service.leases.claim(ids[1])
        assert lease is not None
        await service.resume(first.id)
        assert await claimable() == (), "the running task keeps its slot, although it is newer"
        assert [(await service.load_task(entry.id)).queue_position for entry in (first, second, third)] == [1, None, 2]
        journal = Journal(service.store.database, lease)
        await journal.end_task(second.id, TaskStatus.SUCCESS, None, service.clock.now())
        await service.leases.release(lease)
        assert await claimable() == (ids[0],), "the next task takes over the slot"
        await service.abort(third.id)
        assert await claimable() == (ids[2],), "an abort bypasses the queue"


@pytest.mark.databases
async def test_reverting_leftover_settings_has_priority_over_new_tasks(fast_home: Path) -> None:
    async with open_service_with_clusters(fast_home, 3) as (service, worlds):
        *_, last = [await world.start_upgrade() for world in worlds]
        leftover = {"kind": "value", "layer": "persistent", "key": "a.b", "ours": "1", "restored": False, "note": ""}
        async with service.store.database.write() as connection:
            await connection.execute(update(task).where(task.c.id == last.id).values(status="SUCCESS"))
            row = {"cluster_id": last.cluster_id, "task_id": last.id, **leftover}
            await connection.execute(insert(setting_change).values(row))
        assert await service.leases.list_claimable() == (last.cluster_id, *(world.cluster.id for world in worlds[:2]))


@pytest.mark.databases
async def test_process_claims_only_clusters_in_its_site(fast_home: Path) -> None:
    async with open_service_with_clusters(fast_home, 2) as (service, worlds):
        for world in worlds:
            await world.start_upgrade()
        database = service.store.database
        places = {"rome": worlds[0].cluster.id, "berlin": worlds[1].cluster.id}
        async with database.write() as connection:
            for site, cluster_id in places.items():
                await connection.execute(update(cluster).where(cluster.c.id == cluster_id).values(site=site))
        for sites, expected in ((("rome",), ("rome",)), (("berlin",), ("berlin",)), (("oslo",), ()), (None, places)):
            leases = Leases(database, service.clock, "worker", 8, sites=sites)
            assert {*await leases.list_claimable()} == {places[site] for site in expected}


@pytest.mark.databases
async def test_each_project_has_its_own_queue(fast_home: Path) -> None:
    async with open_service_with_clusters(fast_home, 1, project_clusters_max=1) as (service, (world,)):
        tasks = [await world.start_upgrade(), await (await make_api_project(world.api)).start_upgrade()]
        assert len(await service.leases.list_claimable()) == 2
        assert [(await service.load_task(entry.id)).queue_position for entry in tasks] == [None, None]


async def test_tasks_survive_migration_from_oldest_schema(fast_home: Path) -> None:
    async with open_lab(fast_home) as lab:
        task = await lab.submit_upgrade()
        cluster_id, path = lab.cluster.id, lab.service.settings.database_path
    downgrade_database(path, "0007", ("project", "cluster", "node", "task", "step"))
    with closing(sqlite3.connect(path)) as connection, connection:
        assert "snapshots_until" not in {row[1] for row in connection.execute("PRAGMA table_info(cluster)")}
        plan = json.loads(connection.execute("SELECT plan FROM task").fetchone()[0])
        for node in (node for batch in plan["batches"] for node in batch):
            node["rescued"] = node.pop("moves_last_copies")
        plan |= {"settling": plan.pop("balancing"), "settling_max_s": plan.pop("balancing_max_s")}
        connection.execute("UPDATE task SET plan = ?", [json.dumps(plan)])
    async with open_home_service(Settings(home=fast_home)) as service:
        migrated = await service.load_task(task.id)
        assert migrated == task
        assert await service.leases.list_claimable() == (cluster_id,)
        assert (await service.pause(task.id)).paused
