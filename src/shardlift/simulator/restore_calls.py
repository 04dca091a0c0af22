"""The simulated implementation of `engine.protocol.RestoresApi`."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace

from shardlift.errors import EngineError
from shardlift.model import EngineKind, ObservedIndex
from shardlift.model.cluster_objects import PolicyStep
from shardlift.model.restore import NameKind, ObservedRestores, RestoreSpec, SnapshotContents
from shardlift.simulator import global_state, restores
from shardlift.simulator.calls import SimCalls
from shardlift.simulator.entities import SimSnapshotIndex
from shardlift.simulator.indices import put_index_settings
from shardlift.simulator.observations import list_indices
from shardlift.simulator.rest_api import SimRequester, supports_closed_indices
from shardlift.simulator.snapshots import REPOSITORY, get_stored_snapshots
from shardlift.simulator.world import SimWorld
lazy from shardlift.engine.restores import RestRestores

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
            contents = restores.summarize_snapshot(self._get_saved_indices(world, repository, snapshot))
            state = self._others().get(repository, world).saved_states.get(snapshot)
            return replace(contents, temporary_settings=state.temporary_settings) if state else contents

    async def list_names(self) -> Mapping[str, NameKind]:
        async with self._calls.read("names") as world:
            return restores.list_used_names(world)

    async def fetch_indices(self) -> tuple[ObservedIndex, ...]:
        async with self._calls.read("index_settings") as world:
            return list_indices(world)

    async def fetch_placement_settings(self) -> Mapping[str, Mapping[str, str]]:
        async with self._calls.read("placements") as world:
            return {name: restores.get_placement_settings(index) for name, index in world.indices.items()}

    async def fetch_host_names(self) -> Mapping[str, str]:
        """Return the addresses, as the engines do for nodes that are configured without a host name."""
        async with self._calls.read("host_names") as world:
            return {node.node_id: node.address for node in world.nodes.values() if node.up}

    async def fetch_policy_steps(self, indices: Sequence[str]) -> Mapping[str, PolicyStep]:
        client = RestRestores(SimRequester(self._calls, "policy_steps"), supports_closed_indices)
        return await client.fetch_policy_steps(indices)

    async def delete_data_stream(self, name: str) -> None:
        def apply(world: SimWorld) -> None:
            for index in [index.name for index in world.indices.values() if index.data_stream == name]:
                world.delete_index(index)

        await self._calls.change("delete_data_stream", name, apply)

    async def start_restore(self, order: RestoreSpec) -> None:
        def apply(world: SimWorld) -> None:
            saved = self._get_saved_indices(world, order.repository, order.snapshot)
            jobs = dict(world.surroundings.ism_jobs)
            restores.start_restore(world, order, saved, world.delete_index)
            world.surroundings.ism_jobs = jobs  # an overwritten index keeps its UUID
            source = self._others().get(order.repository, world)
            if order.global_state and (state := source.saved_states.get(order.snapshot)):
                global_state.restore(world, state)
                world.reroute()

        await self._calls.change("begin_restore", order.snapshot, apply)

    async def set_closed(self, indices: Sequence[str], *, closed: bool) -> None:
        def apply(world: SimWorld) -> None:
            for index in indices:
                world.indices[index].closed = closed

        await self._calls.change("close_index" if closed else "open_index", ",".join(indices), apply)

    async def put_settings(self, indices: Sequence[str], settings: Mapping[str, object]) -> None:
        def apply(world: SimWorld) -> None:
            for index in indices:
                put_index_settings(world, index, settings)

        await self._calls.change("put_index_settings", ",".join(indices), apply)

    async def fetch_deletion_times(self) -> Mapping[str, float]:
        async with self._calls.read("deletions") as world:
            return dict(world.surroundings.deletions)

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
