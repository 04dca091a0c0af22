"""The simulated implementation of `engine.protocol.RestoresApi`."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from shardlift.errors import EngineError
from shardlift.model import EngineKind
from shardlift.model.restore import NameKind, ObservedRestores, RestoreSpec, SnapshotContents
from shardlift.simulator import restores
from shardlift.simulator.calls import SimCalls
from shardlift.simulator.entities import SimSnapshotIndex
from shardlift.simulator.snapshots import REPOSITORY, get_stored_snapshots
from shardlift.simulator.world import SimWorld

_REFUSED = 400


class SimRestores:
    """The snapshot restore API of a simulated cluster.

    `others` is a function that returns the clusters
    whose repositories this cluster can read, keyed by repository name.
    """

    def __init__(self, calls: SimCalls, others: Callable[[], Mapping[str, SimWorld]] = dict) -> None:
        self._calls = calls
        self._others = others

    async def locate_snapshot(self, snapshot: str, uuid: str = "") -> Mapping[str, str]:
        async with self._calls.read("holders", snapshot) as world:
            worlds = {**dict.fromkeys((REPOSITORY.name, *world.archives), world), **(self._others() if uuid else {})}
            uuids = {
                name: stored.uuid
                for name, source_world in worlds.items()
                if (stored := get_stored_snapshots(source_world, name).get(snapshot))
            }
            return {name: found_uuid for name, found_uuid in uuids.items() if uuid in {"", found_uuid}}

    async def fetch_contents(self, repository: str, snapshot: str) -> SnapshotContents:
        async with self._calls.read("contents", snapshot) as world:
            return restores.summarize_snapshot(self._get_saved_indices(world, repository, snapshot))

    async def list_names(self) -> Mapping[str, NameKind]:
        async with self._calls.read("names") as world:
            return restores.list_used_names(world)

    async def start_restore(self, order: RestoreSpec) -> None:
        def apply(world: SimWorld) -> None:
            saved = self._get_saved_indices(world, order.repository, order.snapshot)
            restores.start_restore(world, order, saved, world.delete_index)

        await self._calls.change("begin_restore", order.snapshot, apply)

    async def set_closed(self, index: str, *, closed: bool) -> None:
        def apply(world: SimWorld) -> None:
            world.indices[index].closed = closed

        await self._calls.change("close_index" if closed else "open_index", index, apply)

    async def fetch_progress(self) -> ObservedRestores:
        async with self._calls.read("restores") as world:
            return restores.observe_restores(world)

    async def find_missing_privileges(self, engine: EngineKind) -> tuple[str, ...]:
        """Report that no privileges are missing, because simulated clusters have no authentication."""
        del engine
        return ()

    def _get_saved_indices(self, world: SimWorld, repository: str, snapshot: str) -> Mapping[str, SimSnapshotIndex]:
        saved = self._others().get(repository, world).saved_indices.get(snapshot)
        if saved is None:
            remedy = "take a new snapshot: an earlier release of Shardlift has simulated this one"
            raise EngineError(f"the snapshot {snapshot} has only the names of indices", status=_REFUSED, remedy=remedy)
        return saved
