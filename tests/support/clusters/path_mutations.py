"""Mutations that inject bugs into jobs, preparation and index rebuilds, for the upgrade path trials."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from typing import Any
from unittest.mock import patch

from shardlift.execution import executor
from shardlift.model import Task
from shardlift.model.job import Job
from shardlift.store import sqlite
from shardlift.store.jobs import JobJournal
from shardlift.store.store import insert_task
from shardlift.store.tables import job
from shardlift.work import jobs, stages
from shardlift.work.job_context import JobContext
from shardlift.work.rebuild_index import Reindexing
from tests.support.clusters.mutations import Switch


async def nothing(*_asked: object) -> None:
    return None


async def count_hop(connection: Any, of: Job, new: Task) -> None:
    values = {"task_id": new.id, "task_ids": [*of.task_ids, new.id], "waiting_for": None, "look_at": None}
    await connection.execute(job.update().where(job.c.id == of.id).values(values))


def hop_is_counted_later() -> Any:
    """Insert a hop's task in a separate transaction, so that a crash can leave the job unaware of the task."""

    async def begin_hop(self: JobJournal, of: Job, new: Task) -> None:
        async with self._fenced() as connection:
            await insert_task(connection, new)
        async with self._fenced() as connection:
            await count_hop(connection, of, new)

    return patch.object(JobJournal, "begin_hop", begin_hop)


@contextmanager
def abort_is_missed() -> Iterator[None]:
    """Make a job ignore an abort request that arrives while it prepares the next hop."""

    async def begin_hop(self: JobJournal, of: Job, new: Task) -> None:
        async with self._fenced() as connection:
            await insert_task(connection, new)
            await count_hop(connection, of, new)

    with patch.object(JobJournal, "begin_hop", begin_hop), patch.object(JobContext, "unless_aborted", nothing):
        yield


def aborted_hop_counts() -> Any:
    """Make a job continue even if its previous task failed or was aborted."""
    left = {kind: tuple(one for one in all_of if one is not stages.last_hop) for kind, all_of in jobs.STAGES.items()}
    return patch.object(jobs, "STAGES", left)


def options_are_forgotten() -> Any:
    """Make later hops use the default batch size instead of the requested one."""
    real = stages.upgrade_intent
    return patch.object(stages, "upgrade_intent", lambda cluster, asked: real(cluster, replace(asked, batch_size=1)))


def copy_is_not_awaited() -> Any:
    """Replace the old index with the new one while reindexing is still in progress."""

    async def fill(self: Reindexing, old: str, new: str) -> None:
        await self._act.begin_reindex(old, new, self._rate)

    return patch.multiple(Reindexing, _fill=fill, _verify_copy=nothing)


PATH_MUTATIONS: Mapping[str, Switch] = {
    "hop is counted later": hop_is_counted_later,
    "abort is missed": abort_is_missed,
    "aborted hop counts": aborted_hop_counts,
    "options are forgotten": options_are_forgotten,
    "task does not prepare": lambda: patch.object(executor, "prepare_task", nothing),
    "copy is not awaited": copy_is_not_awaited,
    "write block stays": lambda: patch.object(jobs, "give_up_rebuilds", nothing),
    "no write waits": lambda: patch.object(sqlite, "STALL_S", 0.0),
}
