"""Test that workers sharing a PostgreSQL database complete every upgrade despite injected faults."""

from __future__ import annotations

import asyncio
from pathlib import Path

from shardlift.config.settings import Settings
from shardlift.server.backends import open_home_service
from tests.support.databases.fleet import assert_survived, fleet, hit_by_faults, until_ended, upgrade_many, witnessed
from tests.support.databases.postgresql import running


async def test_workers_survive_every_fault(fast_home: Path) -> None:
    with running() as server, fleet(fast_home, server, witnessed(server)) as workers:
        async with open_home_service(Settings(home=fast_home, database_url=workers.url), role="test") as service:
            tasks = await upgrade_many(service, 6, speed=5)
            hits = await asyncio.to_thread(hit_by_faults, workers)
            ended = await until_ended(service, tasks)
        assert_survived(workers, ended, hits)
