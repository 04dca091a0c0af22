"""Tests for concurrent clients that wait for database changes."""

from __future__ import annotations

import asyncio
import hashlib
from pathlib import Path

import pytest

from shardlift.store.changes import Wanted
from shardlift.watching.database_changes import SignedOutError, Watch
from tests.support.api.api_client import open_api

pytestmark = pytest.mark.databases


async def test_each_client_gets_its_own_answer(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        database = api.service.store.database
        watch = Watch(database, api.clock)
        made = [await api.service.create_project(f"project {number}") for number in range(20)]
        tokens = [hashlib.sha256(one.token.encode()).hexdigest() for one in made]

        async def write() -> None:
            for number in range(30):
                await api.service.store.add_project(f"{number}", f"noise {number}", api.clock.now())

        async def wait(number: int, token: str) -> None:
            await asyncio.sleep(number / 100)
            await watch.until(lambda _seen: False, Wanted(token=token), 0.5)

        await asyncio.gather(write(), *(wait(*one) for one in enumerate(tokens)))
        with pytest.raises(SignedOutError):
            await watch.until(lambda _seen: False, Wanted(token="unknown"), 0.5)
