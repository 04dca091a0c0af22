"""Mutations that inject bugs into jobs, preparation and index rebuilds, for the upgrade path trials."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from typing import Any
from unittest.mock import patch

from shardlift.execution import executor
from shardlift.jobs import hop_stages
from shardlift.jobs.context import JobContext
from shardlift.model import IndexBody, Task
from shardlift.model.job import Job
from shardlift.reindex.copier import DocumentCopier
from shardlift.reindex.precondition import IndexCopy
from shardlift.reindex.swap import IndexSwap
from shardlift.reindex.undo import RebuildUndo
from shardlift.runner import job_processor
from shardlift.store import sqlite
from shardlift.store.jobs import JobJournal
from shardlift.store.store import insert_task
from shardlift.store.tables import job
from tests.support.clusters.mutations import MutationFactory


async def do_nothing(*_args: object) -> None:
    return None


async def record_hop(connection: Any, parent_job: Job, new: Task) -> None:
    values = {"task_id": new.id, "task_ids": [*parent_job.task_ids, new.id], "waiting_for": None, "look_at": None}
    await connection.execute(job.update().where(job.c.id == parent_job.id).values(values))


def split_hop_transaction() -> Any:
    """Insert a hop's task in a separate transaction, so that a crash can leave the job unaware of the task."""

    async def begin_hop(self: JobJournal, parent_job: Job, new: Task) -> None:
        async with self._open_fenced_transaction() as connection:
            await insert_task(connection, new)
        async with self._open_fenced_transaction() as connection:
            await record_hop(connection, parent_job, new)

    return patch.object(JobJournal, "start_hop", begin_hop)


@contextmanager
def skip_abort_check() -> Iterator[None]:
    """Make a job ignore an abort request that arrives while it prepares the next hop."""

    async def begin_hop(self: JobJournal, parent_job: Job, new: Task) -> None:
        async with self._open_fenced_transaction() as connection:
            await insert_task(connection, new)
            await record_hop(connection, parent_job, new)

    with patch.object(JobJournal, "start_hop", begin_hop), patch.object(JobContext, "raise_if_aborted", do_nothing):
        yield


def ignore_hop_result() -> Any:
    """Make a job continue even if its previous task failed or was aborted."""
    remaining = {
        kind: tuple(stage for stage in job_stages if stage is not hop_stages.wait_for_previous_hop)
        for kind, job_stages in job_processor.STAGES.items()
    }
    return patch.object(job_processor, "STAGES", remaining)


def drop_upgrade_option() -> Any:
    """Make later hops use the default batch size instead of the requested one."""
    original = hop_stages.build_upgrade_intent

    def build_intent(cluster: Any, request: Any, **options: bool) -> Any:
        return original(cluster, replace(request, batch_size=1), **options)

    return patch.object(hop_stages, "build_upgrade_intent", build_intent)


@contextmanager
def skip_reindex_wait() -> Iterator[None]:
    """Replace the old index with the new one while reindexing is still in progress."""

    async def start_reindex_only(self: DocumentCopier, old: IndexBody, new: str, _size_bytes: int | None) -> None:
        await self._requests.indices.start_reindex(old.name, new, self.rate)

    with (
        patch.object(DocumentCopier, "copy_documents", start_reindex_only),
        patch.object(IndexCopy, "require_complete", do_nothing),
    ):
        yield


@contextmanager
def undo_unanswered_swap() -> Iterator[None]:
    """Take a swap without a response for one that has failed, and undo the rebuild with a plain deletion."""

    async def swap_once(self: IndexSwap) -> None:
        await self._check_and_send()

    async def delete_copy(self: RebuildUndo, old: IndexBody, new: IndexBody) -> None:
        await self.requests.indices.delete(new.name)
        await self._allow_writes(old)

    with patch.object(IndexSwap, "run", swap_once), patch.object(RebuildUndo, "_discard_copy", delete_copy):
        yield


def skip_swap_checks() -> Any:
    """Check the write block only after the copy, and not before each attempt to swap."""

    async def get_old_index(self: IndexSwap, **_options: object) -> IndexBody:
        return self._old

    return patch.object(IndexSwap, "_require_deletable", get_old_index)


PATH_MUTATIONS: Mapping[str, MutationFactory] = {
    "unanswered swap is undone": undo_unanswered_swap,
    "lifted write block is ignored": skip_swap_checks,
    "hop is not recorded atomically": split_hop_transaction,
    "abort is missed": skip_abort_check,
    "hop result is ignored": ignore_hop_result,
    "upgrade option is dropped": drop_upgrade_option,
    "task does not prepare": lambda: patch.object(executor, "prepare_task", do_nothing),
    "no wait for reindexing": skip_reindex_wait,
    "write block is leaked": lambda: patch.object(job_processor, "cancel_rebuilds", do_nothing),
    "no wait for a stalled database": lambda: patch.object(sqlite, "STALL_TIMEOUT_S", 0.0),
}
