"""The simulated implementation of `engine.protocol.Restores`."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from shardlift.errors import EngineError
from shardlift.model import EngineKind
from shardlift.model.restore import Contents, NameKind, RestoreOrder, RestoresSeen
from shardlift.simulator import restores
from shardlift.simulator.indices import Calling
from shardlift.simulator.parts import SavedIndex
from shardlift.simulator.snapshots import REPOSITORY, stored
from shardlift.simulator.world import World

_REFUSED = 400


class SimRestores:
    """The snapshot restore API of a simulated cluster. `call` wraps each request.

    `others` returns the clusters whose repositories this one can read, by repository name.
    """

    def __init__(self, call: Calling, others: Callable[[], Mapping[str, World]] = dict) -> None:
        self._call = call
        self._others = others

    async def holders(self, snapshot: str, uuid: str = "") -> Mapping[str, str]:
        async with self._call("holders", snapshot) as world:
            worlds = {**dict.fromkeys((REPOSITORY.name, *world.archives), world), **(self._others() if uuid else {})}
            found = {name: held.uuid for name, one in worlds.items() if (held := stored(one, name).get(snapshot))}
            return {name: its for name, its in found.items() if uuid in {"", its}}

    async def contents(self, repository: str, snapshot: str) -> Contents:
        async with self._call("contents", snapshot) as world:
            return restores.contents(self._saved(world, repository, snapshot))

    async def names(self) -> Mapping[str, NameKind]:
        async with self._call("names") as world:
            return restores.names(world)

    async def begin(self, order: RestoreOrder) -> None:
        async with self._call("begin_restore", order.snapshot, effect=True) as world:
            saved = self._saved(world, order.repository, order.snapshot)
            restores.begin(world, order, saved, world.delete_index)

    async def set_closed(self, index: str, *, closed: bool) -> None:
        async with self._call("close_index" if closed else "open_index", index, effect=True) as world:
            world.indices[index].closed = closed

    async def seen(self) -> RestoresSeen:
        async with self._call("restores") as world:
            return restores.seen(world)

    async def lacking(self, engine: EngineKind) -> tuple[str, ...]:
        """Return no missing privileges, because simulated clusters have no authentication."""
        del engine
        return ()

    def _saved(self, world: World, repository: str, snapshot: str) -> Mapping[str, SavedIndex]:
        found = self._others().get(repository, world).saved_indices.get(snapshot)
        if found is None:
            remedy = "take a new snapshot: an earlier release of Shardlift has simulated this one"
            raise EngineError(f"the snapshot {snapshot} has only the names of indices", status=_REFUSED, remedy=remedy)
        return found
