"""The requests of an index rebuild, which wait for a cluster that is briefly unavailable."""

from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from http import HTTPStatus
from itertools import repeat

from shardlift.engine.failures import CLUSTER_BLOCK
from shardlift.engine.outcomes import UnknownOutcomeError
from shardlift.engine.protocol import Engine, IndicesApi
from shardlift.errors import EngineError, ShardliftError
from shardlift.execution.changes import ChangeSender, Check
from shardlift.model import IndexBody
from shardlift.model.changes import ClusterChange, IndexResult
from shardlift.model.reindexing import FLOOD_BLOCK
from shardlift.planning.reindex.marker import (
    RebuildMarker,
    add_rebuild_marker,
    get_rebuild_marker,
    remove_rebuild_marker,
)
from shardlift.timing.clock import Clock

POLL_INTERVAL_S = 2.0
RETRY_TIMEOUT_S = 120.0


class DeletedIndexError(ShardliftError):
    """An index that a rebuild was using no longer exists."""


@dataclass(frozen=True, slots=True)
class RebuildRequests:
    """Access to the cluster, under its lease.

    `subjects`: the original and its copy. At the flood stage, OpenSearch and Elasticsearch 7 block changes to their
    metadata, even those that free the disk. That block is lifted when it is in the way. The engine sets it again at its
    next check if the disk is still full.
    """

    changes: ChangeSender
    subjects: tuple[str, ...] = ()

    @property
    def engine(self) -> Engine:
        return self.changes.engine

    @property
    def indices(self) -> IndicesApi:
        return self.engine.indices

    @property
    def clock(self) -> Clock:
        return self.engine.clock

    async def find_index(self, name: str) -> IndexBody | None:
        return await self.retry(lambda: self.indices.fetch_index(name))

    async def fetch_index(self, name: str) -> IndexBody:
        """Return an index. Raises DeletedIndexError if it does not exist."""
        if (index := await self.find_index(name)) is None:
            raise DeletedIndexError(f"another client deleted {name}", remedy="try again")
        return index

    async def put_settings(self, name: str, settings: Mapping[str, object]) -> None:
        await self.retry(lambda: self.changes.put_index_settings(name, settings))

    async def remove_alias(self, name: str, alias: str) -> None:
        change = ClusterChange.of_index(name, f"remove the alias {alias}", IndexResult(name, aliases={alias: False}))
        await self.send(change, lambda: self.indices.remove_alias(name, alias))

    async def write_marker(self, new: IndexBody, marker: RebuildMarker) -> IndexBody:
        """Store a marker in the new index, and return the updated index."""
        updated = replace(new, mappings=add_rebuild_marker(new.mappings, marker))
        await self._put_meta(updated)
        return updated

    async def remove_marker(self, name: str) -> None:
        """Remove the marker of an index, if it still exists. Clients may have changed its mapping by now."""
        if (index := await self.find_index(name)) is not None and get_rebuild_marker(index).rebuilds is not None:
            await self._put_meta(replace(index, mappings=remove_rebuild_marker(index.mappings)))

    async def _put_meta(self, index: IndexBody) -> None:
        result = IndexResult(index.name, meta=index.mappings["_meta"])
        change = ClusterChange.of_index(index.name, f"record the state of the rebuild in {index.name}", result)
        await self.send(change, lambda: self.indices.put_meta(index))

    async def send[T](
        self, change: ClusterChange, request: Callable[[], Awaitable[T]], is_applied: Check | None = None
    ) -> T | None:
        """Make a change that is harmless if it is applied twice, and repeat it if it is lost."""
        return await self.retry(lambda: self.changes.send(change, request, is_applied))

    async def retry[T](self, request: Callable[[], Awaitable[T]], *, resends: bool = True) -> T:
        """Retry a request for up to two minutes while the cluster is unavailable. Other errors are raised.

        Without `resends`, an unknown outcome is raised too.
        """
        end_s = self.clock.elapsed_s() + RETRY_TIMEOUT_S
        while True:  # bounded by the deadline
            overdue = self.clock.elapsed_s() >= end_s
            try:
                return await request()
            except EngineError as error:
                if not error.is_retryable or overdue or (isinstance(error, UnknownOutcomeError) and not resends):
                    raise
                if await self.lift_flood_blocks(error):
                    continue
            await self.clock.sleep(POLL_INTERVAL_S)

    async def lift_flood_blocks(self, error: EngineError) -> bool:
        """Lift the flood-stage block of the subjects if it has caused the error. Return whether to retry at once."""
        if CLUSTER_BLOCK not in error.types or error.status != HTTPStatus.TOO_MANY_REQUESTS:
            return False
        is_lifted = False
        for name in self.subjects:
            with suppress(EngineError):  # the next attempt tries again
                index = await self.indices.fetch_index(name)
                if index is not None and FLOOD_BLOCK in index.settings:
                    await self.changes.put_index_settings(name, {FLOOD_BLOCK: None})
                    is_lifted = True
        return is_lifted


def iter_poll_intervals() -> Iterator[float]:
    """Yield pauses in seconds, forever. They start short, because most indices are small."""
    yield from (0.1, 0.2, 0.4, 0.8)
    yield from repeat(POLL_INTERVAL_S)
