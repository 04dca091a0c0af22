"""A simulated cluster whose indices hold documents, for system index rebuilds.

Its errors follow the responses in the `system_indices` scene and in long/engines/test_system_indices.py.
"""

import asyncio
import itertools
import json
from collections.abc import AsyncGenerator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from shardlift.errors import EngineError
from shardlift.model import Cluster, IndexBody, Version
from shardlift.model.system_indices import IndexDocument
from shardlift.simulator.backend import SimBackend
from shardlift.simulator.calls import SimCalls
from shardlift.simulator.engine import SimEngine
from shardlift.simulator.index_creation import create_index
from shardlift.simulator.indices import SimIndices
from shardlift.simulator.world import SimWorld

_PAGE_SIZE = 2


@dataclass
class DocumentState:
    """The documents by index and ID.

    `hidden`: IDs that no search returns. `invalid`: IDs that a new index rejects.
    `reloads`: how often the security configuration was reloaded.
    """

    documents: dict[str, dict[str, IndexDocument]] = field(default_factory=dict)
    uuids: dict[str, str] = field(default_factory=dict)
    numbers: itertools.count[int] = field(default_factory=itertools.count)
    hidden: set[str] = field(default_factory=set)
    invalid: set[str] = field(default_factory=set)
    unrestricted: bool = True
    reloads: int = 0


class DocumentIndices(SimIndices):
    """Implements both `IndicesApi` and `SystemIndicesApi`."""

    def __init__(self, calls: SimCalls, state: DocumentState) -> None:
        super().__init__(calls)
        self._state = state

    async def add_index(self, body: IndexBody, sources: Mapping[str, Any], version: Version | None = None) -> None:
        """Create an index as a plugin would. `version` overrides its creation version."""
        await self.create_with_aliases(body)
        await self.create_documents(
            body.name, [IndexDocument(key, json.dumps(source)) for key, source in sources.items()]
        )
        async with self._calls.read("read_index", body.name) as world:
            world.indices[body.name].created_on = version or world.indices[body.name].created_on

    async def fetch_index(self, name: str) -> IndexBody | None:
        body = await super().fetch_index(name)
        if body is None or name not in self._state.uuids:
            return body
        async with self._calls.read("read_index", name) as world:
            internal_settings = {
                "index.uuid": self._state.uuids[name],
                "index.version.created": str(world.indices[name].created_on),
            }
        return replace(body, settings={**body.settings, **internal_settings})

    async def count(self, name: str) -> int:
        return len(self._state.documents[name].keys() - self._state.hidden)

    async def count_stored_documents(self, name: str, primaries: int) -> int:
        return len(self._state.documents[name])

    async def fetch_cluster_uuid(self) -> str:
        return "simulated"

    async def is_unrestricted(self) -> bool:
        return self._state.unrestricted

    async def scroll_documents(self, index: str) -> AsyncGenerator[list[IndexDocument]]:
        visible = [
            document for document in self._state.documents[index].values() if document.id not in self._state.hidden
        ]
        for first in range(0, len(visible), _PAGE_SIZE):
            yield visible[first : first + _PAGE_SIZE]

    async def fetch_documents(self, index: str, wanted: Sequence[IndexDocument]) -> list[IndexDocument | None]:
        return [self._state.documents[index].get(document.id) for document in wanted]

    async def create_documents(
        self, index: str, documents: Sequence[IndexDocument], *, keeps_versions: bool = False
    ) -> dict[str, str]:
        rejected = {doc.id: "mapper_parsing_exception" for doc in documents if doc.id in self._state.invalid}

        def apply(_world: SimWorld) -> None:
            for document in documents:
                stored = self._state.documents[index].get(document.id)
                replaces = stored is None or (keeps_versions and stored.version <= document.version)
                if replaces and document.id not in rejected:
                    self._state.documents[index][document.id] = (
                        document if keeps_versions else replace(document, version=1)
                    )

        await self._calls.change("create_documents", index, apply)
        return rejected

    async def create_with_aliases(self, body: IndexBody) -> None:
        def apply(world: SimWorld) -> None:
            if body.aliases.keys() & world.indices.keys():
                reason = "an index exists with the same name as the alias"
                raise EngineError(reason, status=400, types={"invalid_alias_name_exception"})
            create_index(world, body)
            world.indices[body.name].aliases = {name: dict(fields) for name, fields in body.aliases.items()}
            self._state.documents[body.name] = {}
            self._state.uuids[body.name] = f"uuid-{next(self._state.numbers)}"

        await self._calls.change("create_index", body.name, apply)
        await asyncio.sleep(10)  # the engine responds once the primaries have started

    async def delete_with_token(self, index: str, token: str) -> None:
        def apply(world: SimWorld) -> None:
            if not {index, token} <= world.indices.keys():
                raise EngineError("index_not_found_exception", status=404)
            world.delete_index(token)
            world.delete_index(index)

        await self._calls.change("delete_index", index, apply)

    async def reload_security(self, nodes: Sequence[str]) -> None:
        def apply(_world: SimWorld) -> None:
            self._state.reloads += 1

        await self._calls.change("reload_security", "", apply)


class DocumentBackend(SimBackend):
    """A backend whose engines have documents."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.state = DocumentState()

    def open_engine(self, cluster: Cluster) -> SimEngine:
        engine = SimEngine(self.world, self._interceptor)
        engine.indices = engine.system_indices = DocumentIndices(engine._calls, self.state)
        return engine
