"""Tests that every polling query uses an index, so that it stays fast with many tasks."""

import sqlite3
from pathlib import Path
from typing import Any

from sqlalchemy import event

from shardlift.model import TaskKind
from shardlift.store.controls import ControlStore
from shardlift.store.sqlite import open_database
from shardlift.store.store import _PAGE, _TOTAL, Store
from tests.support.clusters.samples import START, make_task
from tests.support.clusters.worlds import NEW, make_cluster


async def test_polling_queries_avoid_full_table_scans(tmp_path: Path) -> None:
    path = tmp_path / "one.db"
    values = {"project": "p", "cluster": "c", "kind": "UPGRADING", "start": 1, "limit": 10}
    sent: list[tuple[str, Any]] = [(_PAGE, values), (_TOTAL, values)]
    async with open_database(path) as database:
        store, cluster = Store(database), make_cluster("p" * 32, 3, ("a",))
        task = make_task(cluster, NEW)
        await store.add_project(cluster.project_id, "one", START)
        await store.add_cluster(cluster)
        await store.add_task(task)
        event.listen(
            database._engine.sync_engine,
            "before_cursor_execute",
            lambda _connection, _cursor, statement, values, _context, _many: sent.append((statement, values)),
        )
        assert await store.load_task_revisions("project", "cluster", TaskKind.UPGRADING, 1, 10) is None
        assert len(await store.load_tasks_by_id([task.id, "b"])) == 1
        await ControlStore(store.database).pause(task.id)  # forces the next read to query changed sub-steps
        assert list(await store.load_latest_tasks([cluster.id, "b"])) == [cluster.id]
    assert len(sent) == 7
    with sqlite3.connect(path) as connection:
        for statement, values in sent:
            steps = [row[3] for row in connection.execute(f"EXPLAIN QUERY PLAN {statement}", values)]
            assert any(step.startswith("SEARCH") for step in steps), statement
            assert not [step for step in steps if step.startswith(("SCAN task", "SCAN step", "SCAN cluster"))]
    connection.close()
