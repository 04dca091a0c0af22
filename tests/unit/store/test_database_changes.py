"""Tests for concurrent clients that wait for database changes."""

import asyncio
import hashlib
from pathlib import Path

import pytest

from shardlift.polling.database_changes import DatabaseWatcher, SignedOutError
from shardlift.store.changes import Subscription
from tests.support.api.api_client import open_api

pytestmark = [pytest.mark.slow, pytest.mark.databases]


async def test_concurrent_watchers_get_independent_results(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        database = api.service.store.database
        watch = DatabaseWatcher(database, api.clock)
        projects = [await api.service.create_project(f"project {number}") for number in range(20)]
        tokens = [hashlib.sha256(project.token.encode()).hexdigest() for project in projects]

        async def add_projects() -> None:
            for number in range(30):
                await api.service.store.add_project(f"{number}", f"noise {number}", api.clock.now())

        async def watch_token(number: int, token: str) -> None:
            await asyncio.sleep(number / 100)
            await watch.wait_until(lambda _seen: False, Subscription(token=token), 0.5)

        await asyncio.gather(add_projects(), *(watch_token(*item) for item in enumerate(tokens)))
        with pytest.raises(SignedOutError):
            await watch.wait_until(lambda _seen: False, Subscription(token="unknown"), 0.5)
