"""The one test of whether a snapshot is fresh enough to precede an irreversible step."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from http import HTTPStatus

from shardlift.engine.protocol import Engine
from shardlift.errors import EngineError
from shardlift.model import ObservedSnapshot, SnapshotState
from shardlift.model.snapshot_request import SnapshotRequest, find_expiry, is_fresh
from shardlift.timing.clock import Clock

_CLOCK_LAG = timedelta(seconds=1)  # the engine's times come from a cached clock


@dataclass(frozen=True)
class FreshnessCheck:
    """Tests the snapshots of one cluster.

    `needed`: indices that a snapshot must have, whatever their age or kind.
    `missing`: the indices that each tested snapshot lacks, by its name.
    """

    engine: Engine
    clock: Clock
    needed: frozenset[str] = frozenset()
    missing: dict[str, list[str]] = field(default_factory=dict)

    async def find_fresh(self, candidates: Sequence[SnapshotRequest]) -> SnapshotRequest | None:
        """Return the last of these complete snapshots if it is fresh. Raises EngineError if the cluster is busy.

        It must be recent, have its objects, still exist, and have every index that is older than itself.
        """
        if not is_fresh(find_expiry(candidates), self.clock.now()):
            return None
        latest = candidates[-1]
        is_new = latest.name not in self.missing
        try:
            found = await self.engine.fetch_snapshots(latest.repository, [latest.name], indices=is_new)
        except EngineError as error:
            if error.status in {None, HTTPStatus.TOO_MANY_REQUESTS, HTTPStatus.SERVICE_UNAVAILABLE}:
                raise  # a busy cluster says nothing about the snapshot
            return None
        snapshot = found.get(latest.name)
        if snapshot is None or snapshot.state is not SnapshotState.SUCCESS or latest.uuid not in {"", snapshot.uuid}:
            return None
        if is_new:
            self.missing[latest.name] = await self._list_missing_indices(snapshot)
        return None if self.missing[latest.name] else latest

    async def _list_missing_indices(self, snapshot: ObservedSnapshot) -> list[str]:
        """The engine selects the system indices, and a mounted index has its files in a repository already.

        A restored index keeps its creation date, so it counts as older. That causes only one more snapshot: if another
        is restored during that one, it is a later write.
        """
        absent = {copy.index for copy in await self.engine.fetch_shards()}.difference(snapshot.indices or ())
        if not absent or snapshot.started_at is None:
            return []
        before_s = (snapshot.started_at - _CLOCK_LAG).timestamp()
        indices = (await self.engine.observe()).indices
        ordinary = (index for index in indices if not (index.system or index.is_searchable_snapshot))
        older = {index.name for index in ordinary if (index.created_at_s or before_s) < before_s}
        if lacked_before := next(reversed(self.missing.values()), None):
            older.intersection_update(lacked_before)
        return sorted(absent & (older | self.needed))
