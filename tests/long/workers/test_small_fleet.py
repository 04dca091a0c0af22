"""Test that workers sharing a PostgreSQL database complete every upgrade despite injected faults."""

import asyncio
from pathlib import Path

from shardlift.backends.composite import open_home_service
from shardlift.config.settings import Settings
from tests.support.databases.fleet import (
    assert_fleet_recovered,
    create_instrumented_database,
    inject_worker_faults,
    run_fleet,
    submit_upgrades,
    wait_for_tasks,
)
from tests.support.databases.postgresql import run_postgres_server


async def test_workers_survive_every_fault(fast_home: Path) -> None:
    with run_postgres_server() as server, run_fleet(fast_home, server, create_instrumented_database(server)) as workers:
        async with open_home_service(Settings(home=fast_home, database_url=workers.url), role="test") as service:
            tasks = await submit_upgrades(service, 6, speed=5)
            hits = await asyncio.to_thread(inject_worker_faults, workers)
            ended = await wait_for_tasks(service, tasks)
        assert_fleet_recovered(workers, ended, hits)
