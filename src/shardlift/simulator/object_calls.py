"""The simulated implementation of `engine.protocol.ObjectsApi`. It supports aliases, but not templates or pipelines."""

from __future__ import annotations

from collections.abc import Sequence
from copy import deepcopy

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
            indices = world.indices.values()
            return ClusterObjects(
                aliases={index.name: deepcopy(index.aliases) for index in indices if index.aliases},
                indices={index.name: IndexLinks(dict(index.settings), index.rolled_over_ms) for index in indices},
            )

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
