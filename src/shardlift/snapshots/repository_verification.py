"""Runs the engine's verification of snapshot repositories, and records the results. See `model.verification`.

Verification writes test files, so a check never calls this module. Nothing here refuses a request: the caller or a rule
decides what a result means.
"""

import asyncio
from contextlib import suppress
from dataclasses import dataclass, replace

from shardlift.engine.protocol import Engine
from shardlift.errors import EngineError
from shardlift.execution.downtime.repositories import fetch_writable_locations
from shardlift.messages.quoting import quote_name
from shardlift.model import Cluster, ObservedSnapshot
from shardlift.model.snapshot import VerificationResult
from shardlift.model.verification import Verifications
from shardlift.store.snapshots import SnapshotStore
from shardlift.timing.clock import Clock
from shardlift.timing.deadlines import active_timeout

_TIMEOUT_S = 20.0  # a CSS client waits 50 s for its response
_RETRY_DELAY_S = 1.0


@dataclass(frozen=True)
class RepositoryVerifier:
    """Verifies the repositories of one cluster."""

    store: SnapshotStore
    clock: Clock
    cluster: Cluster
    engine: Engine

    async def verify(self, repository: str, location: str) -> VerificationResult:
        """Verify a writable repository and return the recorded result.

        A recorded failure is cleared only when a later verification passes.
        """
        result = VerificationResult(location, self.clock.now())
        snapshots: tuple[ObservedSnapshot, ...] = ()
        try:
            async with active_timeout(_TIMEOUT_S):
                snapshots = await self.engine.list_snapshots(repository, ())
                result = replace(result, failure=await self._find_failure(repository))
        except TimeoutError:
            result = replace(result, skipped=f"the verification did not finish within {_TIMEOUT_S:.0f} s")
        except EngineError as error:
            result = replace(result, skipped=error.message)
        recorded = await self.store.update_verifications(
            self.cluster.id, lambda known: known.add_result(repository, result, snapshots)
        )
        return recorded.results[repository]

    async def verify_on_new_version(self, repository: str) -> str:
        """Return why the repository fails verification, or an empty string if it passes or that is unknown.

        The result is not recorded. It would disqualify the snapshots that the old version can still restore.
        """
        with suppress(EngineError, TimeoutError):
            async with active_timeout(_TIMEOUT_S):
                if failure := await self._find_failure(repository):
                    return f"repository {quote_name(repository)} fails verification on the new version: {failure}"
        return ""

    async def _find_failure(self, repository: str) -> str:
        if not await self.engine.verify_repository(repository):
            return ""
        await self.clock.sleep(_RETRY_DELAY_S)  # it also fails if a node leaves the cluster at that moment
        return await self.engine.verify_repository(repository)

    async def verify_all(self, only: str | None = None) -> Verifications:
        """Verify all writable repositories in parallel, or `only` one. Return the cluster's records."""
        try:
            async with active_timeout(_TIMEOUT_S):
                locations = await fetch_writable_locations(self.engine)
        except EngineError, TimeoutError:  # the rules report an unreachable cluster and unreadable repositories
            return self.cluster.verifications
        wanted = {name: location for name, location in locations.items() if only in {None, name}}
        await asyncio.gather(*(self.verify(name, location) for name, location in wanted.items()))
        return await self.store.load_verifications(self.cluster.id)
