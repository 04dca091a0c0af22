"""The simulated implementation of `engine.protocol.IndicesApi`."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from copy import deepcopy
from typing import Any

from shardlift.errors import EngineError
from shardlift.model import IndexBody, ReindexTask
from shardlift.model.index_roles import IndexRoles
from shardlift.model.read_filters import ReadFilters
from shardlift.simulator import reindexing
from shardlift.simulator.entities import IndexSpec, SimIndex
from shardlift.simulator.world import SimWorld

_BAD_REQUEST = 400
_NOT_FOUND = 404
_SHARDS = "index.number_of_shards"
_REPLICAS = "index.number_of_replicas"

CallWrapper = Callable[..., AbstractAsyncContextManager[SimWorld]]


class SimIndices:
    """The index API of a simulated cluster.

    As in `SimEngine`, each request runs inside the context manager that `call` returns. Reindexing requires the source
    and target to have the same number of shards.
    """

    def __init__(self, call: CallWrapper) -> None:
        self._call = call

    async def fetch_index(self, name: str) -> IndexBody | None:
        async with self._call("read_index", name) as world:
            index = world.indices.get(name)
            return None if index is None else _build_index_body(index)

    async def list_rebuilt_indices(self) -> tuple[IndexBody, ...]:
        async with self._call("marked_indices") as world:
            return tuple(
                _build_index_body(index)
                for index in world.indices.values()
                if "shardlift" in index.mappings.get("_meta", {})
            )

    async def create(self, body: IndexBody) -> None:
        async with self._call("create_index", body.name, effect=True) as world:
            _create_index(world, body)

    async def delete(self, name: str) -> None:
        async with self._call("delete_index", name, effect=True) as world:
            if name in world.indices:
                world.delete_index(name)

    async def put_settings(self, name: str, settings: Mapping[str, object]) -> None:
        async with self._call("put_index_settings", name, effect=True) as world:
            for key, value in settings.items():
                world.put_index_setting(name, key, None if value is None else str(value))

    async def put_meta(self, index: IndexBody) -> None:
        async with self._call("put_meta", index.name, effect=True) as world:
            stored = _get_index(world, index.name)
            stored.mappings = {**stored.mappings, "_meta": deepcopy(index.mappings["_meta"])}

    async def block_writes(self, name: str) -> None:
        async with self._call("block_writes", name, effect=True) as world:
            world.put_index_setting(name, "index.blocks.write", "true")

    async def count(self, name: str) -> int:
        async with self._call("count", name) as world:
            return reindexing.count_documents(world, name)

    async def count_stored_documents(self, name: str, primaries: int) -> int:  # noqa: ARG002
        async with self._call("count_stored", name) as world:
            return reindexing.count_documents(world, name)

    async def fetch_max_seq_nos(self, name: str, primaries: int) -> list[int]:
        async with self._call("max_seq_nos", name) as world:
            updates = world.ailments.updates[_get_index(world, name).name]
            return [world.shards[name, shard].acknowledged + updates - 1 for shard in range(primaries)]

    async def has_only_empty_documents(self, name: str) -> bool:  # noqa: ARG002
        return False

    async def fetch_read_filters(self) -> ReadFilters:
        """Return no filters, because the engines' security features are not simulated."""
        return ReadFilters()

    async def fetch_roles(self) -> IndexRoles:
        return IndexRoles()

    async def fetch_mapping_parts(self, paths: Sequence[str]) -> Mapping[str, Mapping[str, Any]]:  # noqa: ARG002
        async with self._call("read_mappings") as world:
            return {name: index.mappings for name, index in world.indices.items()}

    async def start_reindex(self, old: str, new: str, per_second: int) -> str:
        async with self._call("begin_reindex", f"{old} {new}", effect=True) as world:
            return reindexing.start_reindex(world, old, new, per_second)

    async def find_reindex_task(self, new: str) -> str | None:
        async with self._call("find_reindex", new) as world:
            task_ids = (task for task, reindex in world.reindexing.items() if reindex.running and reindex.new == new)
            return next(task_ids, None)

    async def fetch_reindex_task(self, task: str) -> ReindexTask:
        async with self._call("reindex_task", task) as world:
            reindex = world.reindexing.get(task)
            if reindex is None:
                return ReindexTask(0, 0, running=False, failure="the engine has lost the task")
            return ReindexTask(
                int(reindexing.count_copied_documents(world, reindex)), reindex.total, reindex.running, reindex.failure
            )

    async def rethrottle(self, task: str, per_second: int) -> None:
        async with self._call("rethrottle", task, effect=True) as world:
            reindexing.rethrottle(world, task, per_second)

    async def cancel_reindex(self, task: str) -> None:
        async with self._call("cancel_reindex", task, effect=True) as world:
            world.reindexing.pop(task, None)

    async def replace(self, old: str, new: str, aliases: Mapping[str, Mapping[str, Any]]) -> None:
        async with self._call("replace_index", f"{old} {new}", effect=True) as world:
            _get_index(world, new)
            if conflicts := [name for name in aliases if name in world.indices and name != old]:
                raise EngineError(f"POST /_aliases: an index [{conflicts}] exists", status=_BAD_REQUEST)
            _remove_index(world, old)
            world.indices[new].aliases = {name: dict(fields) for name, fields in aliases.items()}
            world.indices[new].used = True

    async def delete_copy(self, new: str, old: str, guard: str) -> None:
        async with self._call("delete_copy", f"{new} {old}", effect=True) as world:
            guarded = _get_standalone_index(world, old)
            _remove_index(world, new)
            guarded.aliases[guard] = {}

    async def add_alias(self, index: str, alias: str) -> None:
        async with self._call("add_alias", index, effect=True) as world:
            _get_standalone_index(world, index).aliases[alias] = {}

    async def remove_alias(self, index: str, alias: str) -> None:
        async with self._call("remove_alias", index, effect=True) as world:
            if index in world.indices:
                world.indices[index].aliases.pop(alias, None)

    async def fetch_write_index(self, data_stream: str) -> str:
        async with self._call("write_index", data_stream) as world:
            return _get_write_index(world, data_stream).name

    async def rollover(self, name: str, index: str) -> None:
        async with self._call("rollover", name, effect=True) as world:
            if world.indices[index].rolled_over_ms is not None:
                return
            written = (
                candidate
                for candidate in world.indices.values()
                if candidate.aliases.get(name, {}).get("is_write_index")
            )
            newest = next(written, None) or _get_write_index(world, name)
            stem, _, generation = newest.name.rpartition("-")
            next_name = f"{stem}-{int(generation) + 1:06}"
            _create_index(world, IndexBody(next_name, _build_index_body(newest).settings, newest.mappings))
            created = world.indices[next_name]
            created.data_stream, created.used = newest.data_stream, True
            if name in newest.aliases:
                created.aliases[name], newest.aliases[name] = {"is_write_index": True}, {"is_write_index": False}
            newest.used, newest.rolled_over_ms = False, int(world.now_s * 1000)

    async def fetch_rollover_time_ms(self, name: str) -> int | None:
        async with self._call("rolled_over_ms", name) as world:
            return world.indices[name].rolled_over_ms

    async def replace_backing_index(self, data_stream: str, old: str, new: str) -> None:
        async with self._call("replace_in_stream", f"{old} {new}", effect=True) as world:
            if _get_index(world, old).data_stream != data_stream or _get_write_index(world, data_stream).name == old:
                raise EngineError(f"POST /_data_stream/_modify: cannot remove [{old}]", status=_BAD_REQUEST)
            if _get_index(world, new).aliases:
                raise EngineError(f"POST /_data_stream/_modify: [{new}] has an alias", status=_BAD_REQUEST)
            world.indices[old].data_stream = None
            world.indices[new].data_stream = data_stream


def _get_index(world: SimWorld, name: str) -> SimIndex:
    if name not in world.indices:
        raise EngineError(f"index_not_found_exception: no such index [{name}]", status=_NOT_FOUND)
    return world.indices[name]


def _get_standalone_index(world: SimWorld, name: str) -> SimIndex:
    """Return an index for an alias action, which the engine refuses for a backing index."""
    if (index := _get_index(world, name)).data_stream is not None:
        raise EngineError(f"POST /_aliases: [{name}] is a backing index", status=_BAD_REQUEST)
    return index


def _remove_index(world: SimWorld, name: str) -> None:
    """Simulate the alias action `remove_index`."""
    _get_standalone_index(world, name)
    if any(index == name for index, _ in world.snapshotting):
        raise EngineError(f"POST /_aliases: snapshot_in_progress_exception: [{name}]", status=_BAD_REQUEST)
    world.delete_index(name)


def _create_index(world: SimWorld, body: IndexBody) -> None:
    if body.name in world.indices:
        raise EngineError(f"resource_already_exists_exception: index [{body.name}]", status=_BAD_REQUEST)
    settings = {
        key: str(value) for key, value in body.settings.items() if key not in {_SHARDS, _REPLICAS, "index.uuid"}
    }
    shards = int(body.settings.get(_SHARDS, 1))
    replicas = int(body.settings.get(_REPLICAS, 1))
    world.create_index(IndexSpec(body.name, shards, replicas, 1, settings))
    world.indices[body.name].mappings, world.indices[body.name].used = dict(body.mappings), False


def _get_write_index(world: SimWorld, data_stream: str) -> SimIndex:
    """Return the write index of a data stream.

    Only backing indices with the `.ds-` prefix are considered. Indices that were added to the stream later do not have
    this prefix.
    """
    backing_indices = [
        index for index in world.indices.values() if index.data_stream == data_stream and index.name.startswith(".ds-")
    ]
    return max(backing_indices, key=lambda index: index.name)


def _build_index_body(index: SimIndex) -> IndexBody:
    base_settings = {
        _SHARDS: str(index.primaries),
        _REPLICAS: str(index.replicas),
        "index.uuid": f"uuid-of-{index.name}",
    }
    settings = {**index.settings, **base_settings}
    return IndexBody(index.name, settings, index.mappings, dict(index.aliases), index.data_stream)
