"""Tests that a rebuild does not wait forever for a reindex task that hangs."""

import asyncio
from dataclasses import replace

import pytest

from shardlift.engine.protocol import Engine
from shardlift.errors import EngineError, ShardliftError
from shardlift.model.reindexing import ReindexTask
from tests.support.clusters.rebuilds import NEW, REBUILD, assert_unchanged, create_rebuilder
from tests.support.clusters.worlds import SimulationLab

VIRTUAL_TIME = True

pytestmark = [pytest.mark.slow, pytest.mark.lab(indices=1, shards=1, replicas=0)]


class HangingIndices:
    """An indices API whose reindex task makes no progress, and runs until it is canceled, if it can be."""

    def __init__(self, engine: Engine, *, can_cancel: bool) -> None:
        self._indices = engine.indices
        self._can_cancel = can_cancel
        self._task: str | None = None

    def __getattr__(self, name: str) -> object:
        return getattr(self._indices, name)

    async def start_reindex(self, *arguments: object) -> str:
        self._task = await self._indices.start_reindex(*arguments)
        return self._task

    async def find_reindex_task(self, _new: str) -> str | None:
        return self._task

    async def fetch_reindex_task(self, task: str) -> ReindexTask:
        return replace(await self._indices.fetch_reindex_task(task), copied=0, running=self._task is not None)

    async def cancel_reindex(self, _task: str) -> None:
        self._task = None if self._can_cancel else self._task


def open_hanging_engine(lab: SimulationLab, *, can_cancel: bool) -> Engine:
    engine = lab.service.backend.open_engine(lab.cluster)
    engine.indices = HangingIndices(engine, can_cancel=can_cancel)
    return engine


async def test_rebuild_is_undone_if_its_task_copies_nothing(lab: SimulationLab) -> None:
    with pytest.raises(ShardliftError, match="has copied no document"):
        await asyncio.wait_for(
            create_rebuilder(lab, open_hanging_engine(lab, can_cancel=True)).rebuild_index(REBUILD), 8000
        )
    assert_unchanged(lab)


async def test_task_that_ignores_its_cancellation_is_reported(lab: SimulationLab) -> None:
    engine = open_hanging_engine(lab, can_cancel=False)
    engine.indices._task = "node:1"
    with pytest.raises(EngineError, match="still writes"):
        await asyncio.wait_for(create_rebuilder(lab, engine).copier.stop_copying(NEW), 8000)
