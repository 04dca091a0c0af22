"""The search for the source snapshots of mounted indices.

A snapshot of a mounted index has its metadata, but no files. So the index can be restored only while the snapshot that
it was mounted from exists.
"""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass

from shardlift.engine.snapshot_search import REPOSITORY_TIMEOUT_S, SnapshotReader
from shardlift.errors import EngineError
from shardlift.model import ObservedSnapshot
from shardlift.model.backups import Mount, list_mounts_without_source, select_source_snapshots
from shardlift.timing.deadlines import active_timeout

_SAMPLE_SIZE = 20


@dataclass(frozen=True, slots=True)
class SourceSearch:
    """The mounted indices whose source snapshot was not found. `is_complete`: every repository could be read."""

    not_found: tuple[Mount, ...] = ()
    is_complete: bool = True

    @property
    def lost(self) -> tuple[Mount, ...]:
        """The mounted indices whose source is certainly in no repository of the cluster."""
        return self.not_found if self.is_complete else ()


async def search_mount_sources(
    engine: SnapshotReader, mounts: Sequence[Mount], timeout_s: float = REPOSITORY_TIMEOUT_S
) -> SourceSearch:
    """Search all repositories, including read-only ones. This sends no request if `mounts` is empty."""
    if not mounts:
        return SourceSearch()

    async def search(repository: str) -> list[ObservedSnapshot] | None:
        try:
            async with active_timeout(timeout_s):
                return await _fetch_sources(engine, repository, mounts)
        except EngineError, TimeoutError:
            return None

    try:
        repositories = await engine.list_repositories()
    except EngineError:
        return SourceSearch(tuple(mounts), is_complete=False)
    results = await asyncio.gather(*(search(repository.name) for repository in repositories))
    sources = [snapshot for result in results for snapshot in result or ()]
    return SourceSearch(list_mounts_without_source(mounts, sources), is_complete=None not in results)


async def _fetch_sources(engine: SnapshotReader, repository: str, mounts: Sequence[Mount]) -> list[ObservedSnapshot]:
    """Return the source snapshots in one repository.

    The master lists snapshots from memory, even if their files are gone. A policy keeps a snapshot for each mounted
    index, so all of them are read only if a sample has lost one.
    """
    listed = select_source_snapshots(mounts, await engine.list_snapshots(repository, ()))
    sample = listed[:: len(listed) // _SAMPLE_SIZE + 1]
    if len(await engine.fetch_snapshots(repository, [entry.name for entry in sample], indices=False)) == len(sample):
        return listed
    return list((await engine.fetch_snapshots(repository, [entry.name for entry in listed], indices=False)).values())
