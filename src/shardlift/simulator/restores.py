"""Simulated snapshot restores. All primaries of an index start together, once its data is copied."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from copy import deepcopy
from dataclasses import replace

from shardlift.errors import EngineError
from shardlift.model.restore import Contents, IndexRestore, NameKind, RestoreOrder, RestoresSeen
from shardlift.model.values.renaming import Renaming
from shardlift.simulator import movement
from shardlift.simulator.parts import MIB, Restoring, SavedIndex, Shard
from shardlift.simulator.state import ClusterState

_BYTES_PER_S = 40 * MIB  # The engines' default, per data node.
_LEAST_S = 1.0
_REFUSED = 400
_WAITS = "NEW_INDEX_RESTORED"


def contents(saved: Mapping[str, SavedIndex]) -> Contents:
    return Contents(
        indices=tuple(sorted(saved)),
        incomplete=frozenset(name for name, one in saved.items() if not one.complete),
        failures=tuple("primary shard is not allocated" for one in saved.values() if not one.complete),
        sizes={name: one.index.copy_bytes * one.index.primaries for name, one in saved.items()},
    )


def names(cluster: ClusterState) -> dict[str, NameKind]:
    found = {}
    for index in cluster.indices.values():
        found[index.name] = NameKind.CLOSED if index.closed else NameKind.INDEX
        found |= dict.fromkeys(index.aliases, NameKind.ALIAS)
        found |= {index.data_stream: NameKind.DATA_STREAM} if index.data_stream else {}
    return found


def begin(
    cluster: ClusterState, order: RestoreOrder, saved: Mapping[str, SavedIndex], delete: Callable[[str], None]
) -> None:
    """Create all requested indices, or none of them. They are restored sequentially and replace closed indices."""
    renaming, taken = Renaming.of_java(order.pattern, order.replacement), names(cluster)
    new = {renaming.apply(name): deepcopy(saved[name]) for name in order.names}
    replaced = {
        name: cluster.indices[name]
        for name, one in new.items()
        if taken.get(name) is NameKind.CLOSED and cluster.indices[name].primaries == one.index.primaries
    }
    if twice := sorted(new.keys() & taken.keys() - replaced.keys()):
        raise EngineError(f"snapshot_restore_exception: cannot restore index [{twice[0]}]", status=_REFUSED)
    aliases = {alias for one in new.values() for alias in one.index.aliases if order.aliases}
    if twice := sorted(alias for alias in aliases if alias in cluster.indices):
        raise EngineError(f"index, alias, and data stream names need to be unique [{twice[0]}]", status=_REFUSED)
    rate = _BYTES_PER_S * max(sum(node.up and node.holds_data for node in cluster.nodes.values()), 1)
    from_s = cluster.now_s
    for name, one in new.items():
        if name in replaced:
            delete(name)
        index = cluster.indices[name] = replace(one.index, name=name, closed=False, data_stream=None, used=False)
        index.aliases = index.aliases if order.aliases else replaced[name].aliases if name in replaced else {}
        for shard in range(index.primaries):
            cluster.shards[name, shard] = Shard()
            cluster.copies += index.build_copies(shard, _WAITS)
        until_s = from_s + max(index.copy_bytes * index.primaries / rate, _LEAST_S / len(new))
        cluster.restores[name] = Restoring(order.snapshot, one.documents, from_s, until_s, cluster.wall_ms(from_s))
        cluster.later(until_s - cluster.now_s, "restore_ended", name)
        from_s = until_s
    cluster.index_groups()


def seen(cluster: ClusterState) -> RestoresSeen:
    found = []
    for name in sorted(cluster.restores.keys() & cluster.indices.keys()):
        one, index = cluster.restores[name], cluster.indices[name]
        left = sum(not cluster.shards[name, shard].in_sync for shard in range(index.primaries))
        part = min(max((cluster.now_s - one.from_s) / (one.until_s - one.from_s), 0), 1)
        failed = left if cluster.now_s >= one.until_s else 0
        done_bytes = int(index.copy_bytes * (index.primaries - failed) * part)
        found.append(IndexRestore(name, one.snapshot, index.primaries, left, failed, done_bytes, one.started_at_ms))
    return RestoresSeen(tuple(found), tuple(sorted(cluster.indices)))


def _ended(cluster: ClusterState, name: str) -> str:
    """Start the primaries of a restored index. A primary that cannot be allocated now fails permanently."""
    one = cluster.restores.get(name)
    if one is None or name not in cluster.indices or one.until_s > cluster.now_s + 1e-6:
        return ""  # The index was deleted.
    one.until_s = min(one.until_s, cluster.now_s)
    for shard, documents in enumerate(one.documents):
        for copy in (copy for copy in cluster.group((name, shard)) if copy.primary):
            if movement.place_new_primary(cluster, copy):
                copy.documents = cluster.shards[copy.group].acknowledged = documents
    movement.reroute(cluster)
    return f"the restore of {name} has ended"


# These names are stored in simulation files and must not change.
EVENTS: dict[str, Callable[..., str]] = {"restore_ended": _ended}
