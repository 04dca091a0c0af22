"""The requests of an index rebuild, which wait for a cluster that is briefly unavailable."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import TypeVar

from shardlift.engine.protocol import Engine, IndicesApi
from shardlift.errors import EngineError, ShardliftError
from shardlift.model import IndexBody
from shardlift.timing.clock import Clock

T = TypeVar("T")

POLL_INTERVAL_S = 2.0
_RETRY_TIMEOUT_S = 120.0


@dataclass(frozen=True, slots=True)
class RebuildRequests:
    """Access to the cluster. `check_lease` raises FencedError once this process has lost the cluster lease."""

    engine: Engine
    clock: Clock
    check_lease: Callable[[], None]

    @property
    def indices(self) -> IndicesApi:
        return self.engine.indices

    async def find_index(self, name: str) -> IndexBody | None:
        return await self.retry(lambda: self.indices.fetch_index(name))

    async def fetch_index(self, name: str) -> IndexBody:
        """Return an index. Raises ShardliftError if it does not exist."""
        if (index := await self.find_index(name)) is None:
            raise ShardliftError(f"another client deleted {name}", remedy="try again")
        return index

    async def change(self, request: Callable[[], Awaitable[T]]) -> T:
        """Send a change under the cluster lease."""

        def send() -> Awaitable[T]:
            self.check_lease()
            return request()

        return await self.retry(send)

    async def retry(self, request: Callable[[], Awaitable[T]]) -> T:
        """Retry a request for up to two minutes while the cluster is unavailable. Other errors are raised."""
        end_s = self.clock.elapsed_s() + _RETRY_TIMEOUT_S
        while True:  # bounded by the deadline
            overdue = self.clock.elapsed_s() >= end_s
            try:
                return await request()
            except EngineError as error:
                if not error.is_retryable or overdue:
                    raise
            await self.clock.sleep(POLL_INTERVAL_S)
