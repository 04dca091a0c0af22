"""JSON serialization of a simulated cluster. Deserialization updates existing `SimNode` objects in place."""

import heapq
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, fields
from functools import cache
from typing import Any

from pydantic import TypeAdapter

from shardlift.errors import DriverError
from shardlift.model import DEFAULT_ZONE_ATTRIBUTE, CopyState, EngineKind, ObservedSnapshot, Version
from shardlift.simulator import global_state
from shardlift.simulator.entities import (
    GlobalState,
    Shard,
    ShardData,
    ShardId,
    SimDataDirectory,
    SimIndex,
    SimIndexRestore,
    SimNode,
    SimReindexTask,
    SimRepository,
    SimRollbackData,
    SimShardCopy,
    SimShardRecovery,
    SimSnapshotIndex,
    TransferRates,
)
from shardlift.simulator.state import SNAPSHOT_DIRECTORY
from shardlift.simulator.world import SimWorld

FORMAT = 2
_EFFECTS_MAX = 200
_RECOVERED_MAX = 5000
_LOG_MAX = 200
_WORLD_FIELDS = ("now_s", "last_number", "flow_number", "elected", "failed_writes", "write_every_s", "next_write_s")
_SNAPSHOTS = TypeAdapter(tuple[ObservedSnapshot, ...])

Document = dict[str, Any]


@dataclass(slots=True)
class _Host:
    """Node fields that the stored format keeps separately from the rest of the node."""

    folder: SimDataDirectory = field(default_factory=SimDataDirectory)
    kept: dict[str, SimRollbackData] = field(default_factory=dict)
    keep_problem: str = ""
    fails_with: str = ""
    remembers: bool = True
    reachable: bool = True


_HOST_FIELDS = tuple(attribute.name for attribute in fields(_Host))


@cache
def _get_hosts_adapter() -> TypeAdapter[dict[str, _Host]]:
    return TypeAdapter(dict[str, _Host])


@cache
def _get_saved_indices_adapter() -> TypeAdapter[dict[str, dict[str, SimSnapshotIndex]]]:
    return TypeAdapter(dict[str, dict[str, SimSnapshotIndex]])


@cache
def _get_saved_states_adapter() -> TypeAdapter[dict[str, GlobalState]]:
    return TypeAdapter(dict[str, GlobalState])


def trim_history(world: SimWorld) -> None:
    """Drop old effects, recoveries and log lines, so that a long-running simulation stays small."""
    del world.effects[:-_EFFECTS_MAX]
    del world.recovered[:-_RECOVERED_MAX]
    for node in world.nodes.values():
        del node.log[:-_LOG_MAX]


def to_document(world: SimWorld) -> Document:
    """Return the simulation as JSON-serializable data. Raises TypeError if an unnamed event is scheduled."""
    positions = {id(copy): at for at, copy in enumerate(world.copies)}
    hosts = {
        name: _Host(*(getattr(node, field_name) for field_name in _HOST_FIELDS)) for name, node in world.nodes.items()
    }
    return {
        "format": FORMAT,
        **{name: getattr(world, name) for name in _WORLD_FIELDS},
        "zone_attribute": world.zone_attribute,
        "attributes": world.attributes,
        "configured": world.configured,
        "persistent": world.persistent,
        "transient": world.transient,
        "voting_excluded": sorted(world.voting_excluded),
        "jobs": sorted(world.jobs),
        "upgrade_modes": sorted(world.upgrade_modes),
        "voters": world.voters,
        "effects": world.effects,
        "snapshotting": sorted(world.snapshotting),
        "snapshots": _SNAPSHOTS.dump_python(tuple(world.snapshots.values()), mode="json"),
        "repository_location": world.repository_location,
        "archives": world.archives,
        "archived": {
            at: _SNAPSHOTS.dump_python(tuple(snapshots), mode="json") for at, snapshots in world.archived.items()
        },
        "saved_indices": _get_saved_indices_adapter().dump_python(
            world.saved_indices, mode="json", exclude_defaults=True
        ),
        "saved_states": _get_saved_states_adapter().dump_python(world.saved_states, mode="json", exclude_defaults=True),
        "restores": {name: asdict(restore) for name, restore in world.restores.items()},
        "reindexing": {task: asdict(reindex) for task, reindex in world.reindexing.items()},
        "nodes": [_serialize_node(node) for node in world.nodes.values()],
        "hosts": _get_hosts_adapter().dump_python(hosts, mode="json", exclude_defaults=True),
        "returns": world.returns,
        "undone_writes": world.undone_writes,
        "repository": asdict(world.repository),
        "repository_disabled": world.repository_disabled,
        "repository_read_only": world.repository_read_only,
        "repository_shared": world.repository_shared,
        "may_verify": world.may_verify,
        "recovers_at_s": world.recovers_at_s,
        "indices": [
            _serialize_fields(index) | {"created_on": str(index.created_on)} for index in world.indices.values()
        ],
        "copies": [_serialize_fields(copy) for copy in world.copies],
        "shards": [[*group, shard.acknowledged, sorted(shard.in_sync)] for group, shard in world.shards.items()],
        "moves": [_serialize_fields(move) | {"copy": positions[id(move.copy)]} for move in world.moves],
        "rates": _serialize_rates(world),
        "recovered": [_serialize_fields(move) | {"copy": move.copy.group} for move in world.recovered],
        "due": [_serialize_event(entry) for entry in world.due],
    }


def load_document(world: SimWorld, document: Mapping[str, Any]) -> None:
    """Load serialized state into a simulation. Raises DriverError if it is corrupt or has an unsupported format."""
    if document.get("format") not in {1, FORMAT}:
        raise DriverError(
            f"the simulated cluster has format {document.get('format')!r}, but this version reads {FORMAT}",
            remedy="use the version that wrote it, or delete the cluster",
        )
    try:
        _load_document(world, document)
    except (KeyError, TypeError, ValueError, IndexError, AttributeError) as error:
        raise DriverError(
            f"the file of a simulated cluster is damaged: {type(error).__name__}: {error}",
            remedy="delete the cluster and create it again",
        ) from None


def _load_document(world: SimWorld, document: Mapping[str, Any]) -> None:
    for name in _WORLD_FIELDS:
        setattr(world, name, document[name])
    world.persistent, world.transient = dict(document["persistent"]), dict(document["transient"])
    world.zone_attribute = document.get("zone_attribute", DEFAULT_ZONE_ATTRIBUTE)
    world.attributes, world.configured = dict(document.get("attributes", {})), dict(document.get("configured", {}))
    world.voting_excluded, world.voters = set(document["voting_excluded"]), tuple(document["voters"])
    world.jobs, world.upgrade_modes = set(document.get("jobs", ())), set(document.get("upgrade_modes", ()))
    world.effects = [(effect, where) for effect, where in document["effects"]]
    world.snapshotting = frozenset((index, shard) for index, shard in document["snapshotting"])
    # Files from earlier releases have no snapshots or reindex tasks.
    world.snapshots = {
        snapshot.name: snapshot for snapshot in _SNAPSHOTS.validate_python(document.get("snapshots", ()))
    }
    world.repository_location = document.get("repository_location", SNAPSHOT_DIRECTORY)
    world.archives = dict(document.get("archives", {}))
    world.archived = {
        at: list(_SNAPSHOTS.validate_python(snapshots)) for at, snapshots in document.get("archived", {}).items()
    }
    world.saved_indices = _get_saved_indices_adapter().validate_python(document.get("saved_indices", {}))
    world.saved_states = _get_saved_states_adapter().validate_python(document.get("saved_states", {}))
    world.restores = {name: SimIndexRestore(**entry) for name, entry in document.get("restores", {}).items()}
    world.reindexing = {task: SimReindexTask(**entry) for task, entry in document.get("reindexing", {}).items()}
    world.nodes = {
        entry["name"]: _deserialize_node(world.nodes.get(entry["name"]), entry) for entry in document["nodes"]
    }
    for name, host in _get_hosts_adapter().validate_python(document.get("hosts", {})).items():
        for field_name in _HOST_FIELDS:
            setattr(world.nodes[name], field_name, getattr(host, field_name))
    global_state.add_built_in_objects(world)
    world.returns, world.undone_writes = document.get("returns", 0), document.get("undone_writes", 0)
    world.repository = SimRepository(**document.get("repository", {}))
    world.repository_disabled = document.get("repository_disabled", False)
    world.repository_read_only = document.get("repository_read_only", False)
    world.repository_shared = document.get("repository_shared", True)
    world.may_verify = document.get("may_verify", True)
    world.recovers_at_s = document.get("recovers_at_s")
    world.indices = {entry["name"]: _deserialize_index(entry) for entry in document["indices"]}
    world.copies = [SimShardCopy(**{**entry, "state": CopyState(entry["state"])}) for entry in document["copies"]]
    world.shards = {
        (index, shard): Shard(acknowledged, set(in_sync)) for index, shard, acknowledged, in_sync in document["shards"]
    }
    world.rebuild_routing_table()
    # Format 1 uses different keys: `at` and `group` for a recovery's shard copy, and `release` for a node's version.
    world.moves = [
        _deserialize_recovery(entry, world.copies[entry.pop("at", entry.get("copy"))]) for entry in document["moves"]
    ]
    world.recovered = [
        _deserialize_recovery(entry, _make_placeholder_copy(*entry.pop("group", entry.get("copy"))))
        for entry in document["recovered"]
    ]
    world.flow = None if document["rates"] is None else _deserialize_rates(document["rates"], world.moves)
    world.due = [(at_s, number, world.make_event(name, arguments)) for at_s, number, name, arguments in document["due"]]
    heapq.heapify(world.due)


def _serialize_fields(part: SimNode | SimIndex | SimShardCopy | SimShardRecovery) -> Document:
    """Return a dataclass's fields as a dict, converting sets to sorted lists."""
    values = {attribute.name: getattr(part, attribute.name) for attribute in fields(part) if attribute.init}
    return {name: sorted(value) if isinstance(value, (set, frozenset)) else value for name, value in values.items()}


def _serialize_rates(world: SimWorld) -> Document | None:
    if world.flow is None:
        return None
    return {"since_s": world.flow.since_s, "rates": [world.flow.rates.get(move) for move in world.moves]}


def _deserialize_rates(document: Document, moves: list[SimShardRecovery]) -> TransferRates:
    """Rebuild the transfer rates. A stored rate of None means that the recovery had not sent any data yet."""
    rates = zip(moves, document["rates"], strict=True)
    return TransferRates(document["since_s"], {move: rate for move, rate in rates if rate is not None})


def _serialize_event(entry: tuple[float, int, Any]) -> list[Any]:
    at_s, number, event = entry
    if not hasattr(event, "arguments"):
        raise TypeError(f"an event without a name is due at {at_s}")
    return [at_s, number, event.name, event.arguments]


def _serialize_disk(disk: Mapping[ShardId, ShardData]) -> list[list[Any]]:
    return [[*group, data.aid, data.documents, data.leased] for group, data in disk.items()]


def _deserialize_disk(rows: list[list[Any]]) -> dict[ShardId, ShardData]:
    return {(index, shard): ShardData(*data) for index, shard, *data in rows}


def _serialize_node(node: SimNode) -> Document:
    set_aside = {key: _serialize_disk(disk) for key, disk in node.set_aside.items()}
    plain = {name: value for name, value in _serialize_fields(node).items() if name not in _HOST_FIELDS}
    return plain | {"version": str(node.version), "disk": _serialize_disk(node.disk), "set_aside": set_aside}


def _deserialize_node(existing: SimNode | None, document: Document) -> SimNode:
    version = document.pop("release", document.get("version"))
    node = SimNode(
        **{
            **document,
            "roles": frozenset(document["roles"]),
            "engine": EngineKind(document["engine"]),
            "version": Version.parse(version),
            "disk": _deserialize_disk(document["disk"]),
            "set_aside": {key: _deserialize_disk(rows) for key, rows in document["set_aside"].items()},
            **{
                node_field.name: set(document.get(node_field.name, ()))
                for node_field in fields(SimNode)
                if node_field.default_factory is set
            },
        }
    )
    if existing is None:
        return node
    for attribute in fields(node):
        setattr(existing, attribute.name, getattr(node, attribute.name))
    return existing


def _deserialize_index(document: Document) -> SimIndex:
    engine = EngineKind(document["created_by"])
    release = Version.parse(document["created_on"])
    return SimIndex(**{**document, "created_by": engine, "created_on": release})


def _deserialize_recovery(document: Document, copy: SimShardCopy) -> SimShardRecovery:
    return SimShardRecovery(**{**document, "copy": copy})


def _make_placeholder_copy(index: str, shard: int) -> SimShardCopy:
    """Return a placeholder shard copy for deserializing a finished recovery.

    Only the index name and shard number of the original copy are stored.
    """
    return SimShardCopy(index, shard, primary=False, state=CopyState.STARTED, node=None)
