"""Simulated snapshot restores. All primaries of an index start together, once its data is copied."""

from collections.abc import Callable, Mapping
from copy import deepcopy
from dataclasses import replace

from shardlift.errors import EngineError
from shardlift.model.ism import ISM_OFF
from shardlift.model.restore import IndexRestore, NameKind, ObservedRestores, RestoreSpec, SnapshotContents
from shardlift.model.restore_record import HISTORY_UUID
from shardlift.model.values.renaming import RenamePattern
from shardlift.simulator import deciders, movement
from shardlift.simulator.entities import (
    INITIAL_RECOVERY,
    MIB,
    Shard,
    SimIndex,
    SimIndexRestore,
    SimSnapshotIndex,
    StepDetails,
)
from shardlift.simulator.state import SimClusterState

_BYTES_PER_S = 40 * MIB  # The engines' default, per data node.
_DURATION_MIN_S = 1.0
_REFUSED = 400
_UNASSIGNED_REASON = "NEW_INDEX_RESTORED"
# ILM starts an `AsyncActionStep` only when an index enters it, and when a new master is elected.
_ASYNC_STEPS = frozenset(
    {"aliases", "allocate", "delete", "forcemerge", "readonly", "set-single-node-allocation", "shrink"}
)


def summarize_snapshot(saved: Mapping[str, SimSnapshotIndex]) -> SnapshotContents:
    return SnapshotContents(
        indices=tuple(sorted(saved)),
        incomplete=frozenset(name for name, saved_index in saved.items() if not saved_index.complete),
        failures=tuple("primary shard is not allocated" for saved_index in saved.values() if not saved_index.complete),
        sizes={name: saved_index.index.copy_bytes * saved_index.index.primaries for name, saved_index in saved.items()},
    )


def list_used_names(cluster: SimClusterState) -> dict[str, NameKind]:
    names = {}
    for index in cluster.indices.values():
        names[index.name] = NameKind.CLOSED if index.closed else NameKind.INDEX
        names |= dict.fromkeys(index.aliases, NameKind.ALIAS)
        names |= {index.data_stream: NameKind.DATA_STREAM} if index.data_stream else {}
    return names


def get_placement_settings(index: SimIndex) -> dict[str, str]:
    counts = {"index.number_of_shards": str(index.primaries), "index.number_of_replicas": str(index.replicas)}
    words = ("allocation", "replicas", "store.type", "snapshot")
    return {key: value for key, value in index.settings.items() if any(word in key for word in words)} | counts


def start_restore(
    cluster: SimClusterState, order: RestoreSpec, saved: Mapping[str, SimSnapshotIndex], delete: Callable[[str], None]
) -> None:
    """Start restoring the requested indices from a snapshot.

    Either all indices are created or none are. Their data is copied one index at a time. A restored index replaces a
    closed index of the same name.
    """
    renaming = RenamePattern.from_java_regex(order.pattern, order.replacement)
    used_names = list_used_names(cluster)
    new = {renaming.apply(name): deepcopy(saved[name]) for name in order.names}
    replaced = {
        name: cluster.indices[name]
        for name, entry in new.items()
        if used_names.get(name) is NameKind.CLOSED and cluster.indices[name].primaries == entry.index.primaries
    }
    if conflicts := sorted(new.keys() & used_names.keys() - replaced.keys()):
        raise EngineError(f"snapshot_restore_exception: cannot restore index [{conflicts[0]}]", status=_REFUSED)
    aliases = {alias for entry in new.values() for alias in entry.index.aliases if order.aliases}
    if conflicts := sorted(alias for alias in aliases if alias in cluster.indices):
        reason = f"index, alias, and data stream names need to be unique [{conflicts[0]}]"
        raise EngineError(reason, status=_REFUSED, types={"illegal_state_exception"})
    rate = _BYTES_PER_S * max(sum(node.up and node.is_data_node for node in cluster.nodes.values()), 1)
    from_s = cluster.now_s
    for name, saved_index in new.items():
        if name in replaced:
            delete(name)
        index = cluster.indices[name] = replace(
            saved_index.index, name=name, closed=False, data_stream=None, used=False
        )
        ignored = {*order.ignored_settings, INITIAL_RECOVERY}  # the engines apply the latter only during a shrink
        index.settings = {key: value for key, value in index.settings.items() if key not in ignored}
        index.settings.setdefault("index.provided_name", saved_index.index.name)
        index.settings |= dict.fromkeys(ISM_OFF, "false") if order.is_exempt_from_ism else {}
        index.settings |= {HISTORY_UUID: f"history-{cluster.now_s}"} if name in replaced else {}
        index.aliases = index.aliases if order.aliases else replaced[name].aliases if name in replaced else {}
        _restore_ilm_state(cluster, name, saved_index)
        for shard in range(index.primaries):
            cluster.shards[name, shard] = Shard()
            cluster.copies += index.build_copies(shard, _UNASSIGNED_REASON)
        if name not in replaced and _is_filtered_out(cluster, index):  # it fails at once, and permanently
            now_s = cluster.now_s
            cluster.restores[name] = SimIndexRestore(order.snapshot, [], now_s - _DURATION_MIN_S, now_s, 0)
            continue
        until_s = from_s + max(index.copy_bytes * index.primaries / rate, _DURATION_MIN_S / len(new))
        cluster.restores[name] = SimIndexRestore(
            order.snapshot, saved_index.documents, from_s, until_s, cluster.to_wall_time_ms(from_s)
        )
        cluster.schedule_event(until_s - cluster.now_s, "restore_ended", name)
        from_s = until_s
    cluster.rebuild_routing_table()


def _restore_ilm_state(cluster: SimClusterState, name: str, saved: SimSnapshotIndex) -> None:
    surroundings = cluster.surroundings
    if saved.rollover:
        surroundings.rollovers[name] = saved.rollover
    if saved.failed_step:
        surroundings.failed_steps[name] = saved.failed_step
    if saved.step:
        idle_master = cluster.get_master_process() if saved.step.name in _ASYNC_STEPS else None
        surroundings.steps[name], surroundings.step_times_s[name] = saved.step, cluster.now_s
        surroundings.step_details[name] = replace(saved.details or StepDetails(), idle_master=idle_master)


def _is_filtered_out(cluster: SimClusterState, index: SimIndex) -> bool:
    primary = index.build_copies(0, _UNASSIGNED_REASON)[0]
    return all(
        any(blocker.decider == "filter" for blocker in deciders.find_allocation_blockers(cluster, primary, node))
        for node in cluster.nodes.values()
        if node.up and node.is_data_node
    )


def observe_restores(cluster: SimClusterState) -> ObservedRestores:
    restores = []
    for name in sorted(cluster.restores.keys() & cluster.indices.keys()):
        restore = cluster.restores[name]
        index = cluster.indices[name]
        remaining = sum(not cluster.shards[name, shard].in_sync for shard in range(index.primaries))
        fraction = min(max((cluster.now_s - restore.from_s) / (restore.until_s - restore.from_s), 0), 1)
        failed = remaining if cluster.now_s >= restore.until_s else 0
        done_bytes = int(index.copy_bytes * (index.primaries - failed) * fraction)
        restores.append(
            IndexRestore(name, restore.snapshot, index.primaries, remaining, failed, done_bytes, restore.started_at_ms)
        )
    return ObservedRestores(tuple(restores), tuple(sorted(cluster.indices)))


def _finish_restore(cluster: SimClusterState, name: str) -> str:
    """Start the primaries of a restored index. A primary that cannot be allocated now fails permanently."""
    restore = cluster.restores.get(name)
    if restore is None or name not in cluster.indices or restore.until_s > cluster.now_s + 1e-6:
        return ""  # The index was deleted.
    restore.until_s = min(restore.until_s, cluster.now_s)
    for shard, documents in enumerate(restore.documents):
        for copy in (copy for copy in cluster.get_shard_copies((name, shard)) if copy.primary):
            if movement.place_new_primary(cluster, copy):
                copy.documents = cluster.shards[copy.group].acknowledged = documents
    movement.reroute(cluster)
    return f"the restore of {name} has ended"


# These names are stored in simulation files and must not change.
EVENTS: dict[str, Callable[..., str]] = {"restore_ended": _finish_restore}
