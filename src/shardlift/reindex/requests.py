"""The requests of an index rebuild, which wait for a cluster that is briefly unavailable."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import TypeVar

from shardlift.engine.outcomes import UnknownOutcomeError
from shardlift.engine.protocol import Engine, IndicesApi
from shardlift.errors import EngineError, ShardliftError
from shardlift.execution.changes import ChangeSender, Check
from shardlift.model import IndexBody
from shardlift.model.changes import ClusterChange
from shardlift.timing.clock import Clock

T = TypeVar("T")

POLL_INTERVAL_S = 2.0
_RETRY_TIMEOUT_S = 120.0


@dataclass(frozen=True, slots=True)
class RebuildRequests:
    """Access to the cluster, under its lease."""

    changes: ChangeSender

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
        """Return an index. Raises ShardliftError if it does not exist."""
        if (index := await self.find_index(name)) is None:
            raise ShardliftError(f"another client deleted {name}", remedy="try again")
        return index

    async def send(
        self, change: ClusterChange, request: Callable[[], Awaitable[T]], is_applied: Check | None = None
    ) -> T | None:
        """Make a change that is harmless if it is applied twice, and repeat it if it is lost."""
        return await self.retry(lambda: self.changes.send(change, request, is_applied))

    async def retry(self, request: Callable[[], Awaitable[T]], *, resends: bool = True) -> T:
        """Retry a request for up to two minutes while the cluster is unavailable. Other errors are raised.

        Without `resends`, an unknown outcome is raised too.
        """
        end_s = self.clock.elapsed_s() + _RETRY_TIMEOUT_S
        while True:  # bounded by the deadline
            overdue = self.clock.elapsed_s() >= end_s
            try:
                return await request()
            except EngineError as error:
                if not error.is_retryable or overdue or (isinstance(error, UnknownOutcomeError) and not resends):
                    raise
            await self.clock.sleep(POLL_INTERVAL_S)
