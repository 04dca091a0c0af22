"""The simulated implementation of `engine.protocol.ObjectsApi`. Only aliases and ISM policies can be created."""

from collections.abc import Mapping, Sequence
from copy import deepcopy
from dataclasses import replace
from http import HTTPStatus

from shardlift.errors import EngineError
from shardlift.model import EngineKind
from shardlift.model.cluster_objects import ISM_OBJECTS, Body, ClusterObjects, IndexLinks, ObjectKind
from shardlift.simulator.calls import SimCalls
from shardlift.simulator.ism_api import SimIsmRequester
from shardlift.simulator.world import SimWorld
lazy from shardlift.engine.cluster_objects import build_create_object_call
lazy from shardlift.engine.ism import RestIsm

_REFUSED = 400


class SimObjects:
    """The alias API of a simulated cluster."""

    def __init__(self, calls: SimCalls) -> None:
        self._calls = calls

    async def read(self, engine: EngineKind) -> ClusterObjects:
        async with self._calls.read("objects", engine) as world:
            objects, has_ism = _build_objects(world), bool(world.surroundings.ism_policies)
        if not has_ism:
            return replace(objects, ism_unmanaged=tuple(objects.indices))
        try:
            state = await RestIsm(SimIsmRequester(self._calls)).read(expected=objects.indices)
        except EngineError as error:
            errors = {} if error.status == HTTPStatus.FORBIDDEN else {ISM_OBJECTS: error.message}
            return replace(objects, unreadable=(ISM_OBJECTS,), read_errors=errors)
        return objects.add_ism_state(state)

    async def read_metadata(self) -> ClusterObjects:
        async with self._calls.read("objects") as world:
            objects = _build_objects(world)
            return replace(objects, aliases={name: dict.fromkeys(own) for name, own in objects.aliases.items()})

    async def create(self, kind: ObjectKind, name: str, body: Body) -> None:
        if kind is not ObjectKind.ISM_POLICY:
            raise EngineError(f"a simulated cluster cannot store {kind.path.format(name)}", status=_REFUSED)
        await SimIsmRequester(self._calls)(build_create_object_call(kind, name, body), dict)

    async def update_aliases(self, actions: Sequence[Body]) -> None:
        def apply(world: SimWorld) -> None:
            for definition in (dict(action["add"]) for action in actions):
                index, alias = definition.pop("index"), definition.pop("alias")
                world.indices[index].aliases[alias] = definition

        await self._calls.change("update_aliases", "", apply)


def _build_objects(world: SimWorld) -> ClusterObjects:
    surroundings, indices = world.surroundings, world.indices.values()
    definitions: dict[ObjectKind, Mapping[str, Body]] = {
        ObjectKind.INDEX_TEMPLATE: deepcopy(surroundings.templates),
        ObjectKind.ILM_POLICY: {name: {"policy": {"phases": own}} for name, own in surroundings.policies.items()},
    }
    streams: dict[str, tuple[str, ...]] = {}
    for index in sorted(indices, key=lambda index: (index.name.startswith(".ds-"), index.name)):
        if index.data_stream is not None:
            streams[index.data_stream] = (*streams.get(index.data_stream, ()), index.name)
    return ClusterObjects(
        definitions={kind: own for kind, own in definitions.items() if own},
        aliases={index.name: deepcopy(index.aliases) for index in indices if index.aliases},
        data_streams=streams,
        indices={
            index.name: IndexLinks(
                dict(index.settings),
                index.rolled_over_ms,
                (surroundings.rollovers[index.name],) if index.name in surroundings.rollovers else (),
                surroundings.steps.get(index.name),
            )
            for index in indices
        },
        is_ilm_stopped=surroundings.is_ilm_stopped,
    )
