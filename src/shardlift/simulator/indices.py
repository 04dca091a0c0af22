"""The simulated implementation of `engine.protocol.IndicesApi`."""

from collections.abc import Mapping, Sequence
from copy import deepcopy
from typing import Any

from shardlift.engine.failures import SNAPSHOT_IN_PROGRESS
from shardlift.errors import EngineError
from shardlift.model import WRITE_BLOCK, EngineKind, IndexBody, ReindexTask, Version
from shardlift.model.cluster_objects import PolicyStep
from shardlift.model.index_roles import IndexRoles
from shardlift.model.read_filters import ReadFilters
from shardlift.model.reindexing import (
    FLOOD_BLOCK,
    HITS_MAX,
    CountProbe,
    DocumentKey,
    FieldGroup,
    IndexedValues,
    ValueCount,
    WordProbe,
)
from shardlift.simulator import lifecycle, reindexing
from shardlift.simulator.calls import SimCalls
from shardlift.simulator.entities import SimIndex
from shardlift.simulator.flood_stage import require_unblocked
from shardlift.simulator.index_creation import (
    CREATED,
    REPLICAS,
    SHARDS,
    create_index,
    find_write_index,
    make_refusal,
    roll_over,
)
from shardlift.simulator.world import SimWorld

_BAD_REQUEST = 400
_NOT_FOUND = 404
_PRIORITY_MAX = 2**31 - 1
_FIRST_WITH_INDEX_VERSIONS = Version(8, 11, 0)  # their IDs do not follow from the release


class SimIndices:
    """The index API of a simulated cluster.

    Reindexing requires the source and target to have the same number of shards.
    """

    def __init__(self, calls: SimCalls) -> None:
        self._calls = calls

    async def fetch_index(self, name: str) -> IndexBody | None:
        async with self._calls.read("read_index", name) as world:
            index = world.indices.get(name)
            return None if index is None else _build_index_body(index)

    async def list_rebuilt_indices(self) -> tuple[IndexBody, ...]:
        async with self._calls.read("marked_indices") as world:
            return tuple(
                _build_index_body(index)
                for index in world.indices.values()
                if "shardlift" in index.mappings.get("_meta", {})
            )

    async def create(self, body: IndexBody) -> None:
        await self._calls.change("create_index", body.name, lambda world: create_index(world, body))

    async def delete(self, name: str) -> None:
        def apply(world: SimWorld) -> None:
            if name in world.indices:
                world.delete_index(name)

        await self._calls.change("delete_index", name, apply)

    async def put_settings(self, name: str, settings: Mapping[str, object]) -> None:
        await self._calls.change("put_index_settings", name, lambda world: put_index_settings(world, name, settings))

    async def put_meta(self, index: IndexBody) -> None:
        def apply(world: SimWorld) -> None:
            require_unblocked(world, index.name)
            stored = _get_index(world, index.name)
            stored.mappings = {**stored.mappings, "_meta": deepcopy(index.mappings["_meta"])}

        await self._calls.change("put_meta", index.name, apply)

    async def block_writes(self, name: str) -> None:
        await self._calls.change(
            "block_writes",
            name,
            lambda world: world.put_index_setting(_get_index(world, name).name, WRITE_BLOCK, "true"),
        )

    async def wait_for_writes(self, name: str) -> None:
        """Return immediately, because simulated writes take no time."""

    async def flush(self, name: str) -> None:
        async with self._calls.read("flush_index", name) as world:
            world.ailments.unflushed.discard(_get_index(world, name).name)

    async def count(self, name: str) -> int:
        async with self._calls.read("count", name) as world:
            return reindexing.count_documents(world, name)

    async def count_stored_documents(self, name: str, primaries: int) -> int:
        async with self._calls.read("count_stored", name) as world:
            _require_primaries(world, name, primaries)
            return reindexing.count_documents(world, name)

    async def fetch_max_seq_nos(self, name: str, primaries: int) -> list[int]:
        async with self._calls.read("max_seq_nos", name) as world:
            _require_primaries(world, name, primaries)
            updates = world.ailments.updates[name]
            return [world.shards[name, shard].acknowledged + updates - 1 for shard in range(primaries)]

    async def has_only_empty_documents(self, name: str) -> bool:  # noqa: ARG002
        return False

    async def sample_documents(self, name: str, size: int) -> list[DocumentKey]:
        async with self._calls.read("sample_documents", name) as world:
            return [DocumentKey(str(number)) for number in range(min(size, reindexing.count_documents(world, name)))]

    async def list_documents(self, name: str, hits_max: int) -> list[DocumentKey]:  # noqa: ARG002
        async with self._calls.read("list_documents", name) as world:
            return [DocumentKey(str(number)) for number in range(reindexing.count_documents(world, name))]

    async def sample_shard(self, name: str, shard: int, size: int, *, is_random: bool) -> list[DocumentKey]:  # noqa: ARG002
        return await self.sample_documents(name, size)

    async def fetch_sources(self, name: str, documents: Sequence[DocumentKey]) -> list[str | None]:
        async with self._calls.read("sources", name) as world:
            _get_index(world, name)
            return ["{}"] * len(documents)

    async def count_word_matches(
        self,
        name: str,  # noqa: ARG002
        documents: Sequence[DocumentKey],  # noqa: ARG002
        probes: Sequence[WordProbe],
    ) -> list[int]:
        return [0] * len(probes)

    async def fetch_indexed_values(
        self,
        name: str,
        documents: Sequence[DocumentKey],
        group: FieldGroup,  # noqa: ARG002
    ) -> IndexedValues:
        """Return no values for each document, because simulated documents have no fields."""
        async with self._calls.read("indexed_values", name) as world:
            _get_index(world, name)
            return {document: {} for document in documents}

    async def count_values(self, name: str, probes: Sequence[CountProbe]) -> list[ValueCount]:
        async with self._calls.read("count_values", name) as world:
            _get_index(world, name)
            return [ValueCount()] * len(probes)

    async def fetch_read_filters(self) -> ReadFilters:
        """Return no filters, because the engines' security features are not simulated."""
        return ReadFilters()

    async def fetch_roles(self) -> IndexRoles:
        return IndexRoles()

    async def fetch_mapping_parts(self, paths: Sequence[str]) -> Mapping[str, Mapping[str, Any]]:  # noqa: ARG002
        async with self._calls.read("read_mappings") as world:
            return {name: index.mappings for name, index in world.indices.items()}

    async def start_reindex(self, old: str, new: str, per_second: int, hits_max: int = HITS_MAX) -> str:  # noqa: ARG002
        return await self._calls.change(
            "begin_reindex", f"{old} {new}", lambda world: reindexing.start_reindex(world, old, new, per_second)
        )

    async def find_reindex_task(self, new: str) -> str | None:
        async with self._calls.read("find_reindex", new) as world:
            task_ids = (task for task, reindex in world.reindexing.items() if reindex.running and reindex.new == new)
            return next(task_ids, None)

    async def fetch_reindex_task(self, task: str) -> ReindexTask:
        async with self._calls.read("reindex_task", task) as world:
            reindex = world.reindexing.get(task)
            if reindex is None:
                return ReindexTask(0, 0, running=False, failure="the engine has lost the task")
            return ReindexTask(int(reindex.count_copied(world.now_s)), reindex.total, reindex.running, reindex.failure)

    async def rethrottle(self, task: str, per_second: int) -> None:
        await self._calls.change("rethrottle", task, lambda world: reindexing.rethrottle(world, task, per_second))

    async def cancel_reindex(self, task: str) -> None:
        await self._calls.change("cancel_reindex", task, lambda world: reindexing.cancel_reindex(world, task))

    async def replace(self, old: str, new: str, aliases: Mapping[str, Mapping[str, Any]]) -> None:
        def apply(world: SimWorld) -> None:
            _get_standalone_index(world, new)
            if conflicts := [name for name in aliases if name in world.indices and name != old]:
                raise EngineError(f"POST /_aliases: an index [{conflicts}] exists", status=_BAD_REQUEST)
            _remove_index(world, old)
            world.indices[new].aliases = {name: dict(fields) for name, fields in aliases.items()}
            world.indices[new].used = True

        await self._calls.change("replace_index", f"{old} {new}", apply)

    async def delete_copy(self, new: str, old: str, guard: str) -> None:
        def apply(world: SimWorld) -> None:
            guarded = _get_standalone_index(world, old)
            _remove_index(world, new)
            guarded.aliases[guard] = {}

        await self._calls.change("delete_copy", f"{new} {old}", apply)

    async def delete_standalone(self, name: str) -> None:
        def apply(world: SimWorld) -> None:
            _remove_index(world, _get_standalone_index(world, name).name)

        await self._calls.change("delete_copy", name, apply)

    async def add_alias(self, index: str, alias: str) -> None:
        def apply(world: SimWorld) -> None:
            _get_standalone_index(world, index).aliases[alias] = {}

        await self._calls.change("add_alias", index, apply)

    async def remove_alias(self, index: str, alias: str) -> None:
        def apply(world: SimWorld) -> None:
            if index in world.indices:
                require_unblocked(world, index)
                world.indices[index].aliases.pop(alias, None)

        await self._calls.change("remove_alias", index, apply)

    async def rollover(self, name: str, index: str) -> None:
        def apply(world: SimWorld) -> None:
            if _get_index(world, index).rolled_over_ms is None:
                roll_over(world, name)

        await self._calls.change("rollover", name, apply)

    async def fetch_rollover_time_ms(self, name: str) -> int | None:
        async with self._calls.read("rolled_over_ms", name) as world:
            return world.indices[name].rolled_over_ms if name in world.indices else None

    async def replace_backing_index(self, data_stream: str, old: str, new: str) -> None:
        def apply(world: SimWorld) -> None:
            removed = _get_index(world, old)
            if removed.data_stream != data_stream or find_write_index(world, data_stream) is removed:
                raise EngineError(f"POST /_data_stream/_modify: cannot remove [{old}]", status=_BAD_REQUEST)
            if _get_index(world, new).aliases:
                raise EngineError(f"POST /_data_stream/_modify: [{new}] has an alias", status=_BAD_REQUEST)
            world.indices[old].data_stream = None
            world.indices[new].data_stream = data_stream

        await self._calls.change("replace_in_stream", f"{old} {new}", apply)

    async def fetch_policy_step(self, name: str) -> PolicyStep | None:
        async with self._calls.read("policy_step", name) as world:
            return world.surroundings.steps.get(name)

    async def move_to_policy_step(self, name: str, current: PolicyStep, phase: str, action: str) -> None:
        def apply(world: SimWorld) -> None:
            lifecycle.move_to_step(world, _get_index(world, name), current, phase, action)

        await self._calls.change("move_to_step", name, apply)

    async def list_followed_indices(self, names: Sequence[str]) -> frozenset[str]:
        async with self._calls.read("followed_indices") as world:
            return frozenset(world.surroundings.followed.intersection(names))

    async def has_template(self, name: str) -> bool:
        async with self._calls.read("has_template", name) as world:
            return name in world.surroundings.templates

    async def put_empty_template(self, name: str, indices: Sequence[str]) -> None:
        template = {name: {"index_patterns": list(indices), "priority": _PRIORITY_MAX}}
        await self._calls.change("put_template", name, lambda world: world.surroundings.templates.update(template))

    async def delete_template(self, name: str) -> None:
        await self._calls.change("delete_template", name, lambda world: world.surroundings.templates.pop(name, None))


def put_index_settings(world: SimWorld, name: str, settings: Mapping[str, object]) -> None:
    _get_index(world, name)
    if settings.keys() != {FLOOD_BLOCK}:
        require_unblocked(world, name)
    for key, value in settings.items():
        text = str(value).lower() if isinstance(value, bool) else str(value)
        world.put_index_setting(name, key, None if value is None else text)


def _get_index(world: SimWorld, name: str) -> SimIndex:
    if name not in world.indices:
        raise EngineError(f"index_not_found_exception: no such index [{name}]", status=_NOT_FOUND)
    return world.indices[name]


def _require_primaries(world: SimWorld, name: str, primaries: int) -> None:
    """Fail as the client does if the shard statistics omit a primary."""
    _get_index(world, name)
    if not all(world.find_primary((name, shard)) for shard in range(primaries)):
        raise EngineError(f"not all primaries of {name} responded")


def _get_standalone_index(world: SimWorld, name: str) -> SimIndex:
    """Return an index for an alias action, which the engine refuses for a backing index and at the flood stage."""
    require_unblocked(world, name)
    if (index := _get_index(world, name)).data_stream is not None:
        raise EngineError(f"POST /_aliases: [{name}] is a backing index", status=_BAD_REQUEST)
    return index


def _remove_index(world: SimWorld, name: str) -> None:
    """Simulate the alias action `remove_index`."""
    _get_standalone_index(world, name)
    if any(index == name for index, _ in world.snapshotting):
        raise make_refusal(SNAPSHOT_IN_PROGRESS, f"cannot delete [{name}]")
    world.delete_index(name)


def _build_index_body(index: SimIndex) -> IndexBody:
    base_settings = {
        SHARDS: str(index.primaries),
        REPLICAS: str(index.replicas),
        "index.uuid": f"uuid-of-{index.name}",
    }
    if index.created_by is EngineKind.ELASTICSEARCH and index.created_on < _FIRST_WITH_INDEX_VERSIONS:
        base_settings[CREATED] = f"{index.created_on.major}{index.created_on.minor:02}{index.created_on.patch:02}99"
    settings = {**index.settings, **base_settings}
    return IndexBody(index.name, settings, index.mappings, dict(index.aliases), index.data_stream)
