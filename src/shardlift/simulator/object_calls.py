"""The simulated implementation of `engine.protocol.ObjectsApi`. Of all objects, only aliases can be created."""

from collections.abc import Mapping, Sequence
from copy import deepcopy
from dataclasses import replace

from shardlift.errors import EngineError
from shardlift.model import EngineKind
from shardlift.model.cluster_objects import Body, ClusterObjects, IndexLinks, ObjectKind
from shardlift.simulator.calls import SimCalls
from shardlift.simulator.world import SimWorld

_REFUSED = 400


class SimObjects:
    """The alias API of a simulated cluster."""

    def __init__(self, calls: SimCalls) -> None:
        self._calls = calls

    async def read(self, engine: EngineKind) -> ClusterObjects:
        async with self._calls.read("objects", engine) as world:
            return _build_objects(world)

    async def read_metadata(self) -> ClusterObjects:
        async with self._calls.read("objects") as world:
            objects = _build_objects(world)
            return replace(objects, aliases={name: dict.fromkeys(own) for name, own in objects.aliases.items()})

    async def fetch_ism_policies(self) -> Mapping[str, Body]:
        async with self._calls.read("ism_policies") as world:
            return {
                name: {"policy": {"ism_template": [template]}}
                for name, template in world.surroundings.ism_templates.items()
            }

    async def create(self, kind: ObjectKind, name: str, body: Body) -> None:
        del body
        raise EngineError(f"a simulated cluster cannot store {kind.path.format(name)}", status=_REFUSED)

    async def update_aliases(self, actions: Sequence[Body]) -> None:
        def apply(world: SimWorld) -> None:
            for definition in (dict(action["add"]) for action in actions):
                index, alias = definition.pop("index"), definition.pop("alias")
                world.indices[index].aliases[alias] = definition

        await self._calls.change("update_aliases", "", apply)

    async def set_ism_policy(self, index: str, policy: str | None) -> None:
        raise EngineError(f"a simulated cluster has no ISM to assign {policy} to {index}", status=_REFUSED)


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
