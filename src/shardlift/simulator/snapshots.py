"""Simulated snapshots: their duration and contents."""

from collections.abc import Callable, Collection
from copy import deepcopy
from dataclasses import replace
from datetime import UTC, datetime
from fnmatch import fnmatchcase
from itertools import chain

from shardlift.errors import EngineError
from shardlift.model import Observation, ObservedRepository, ObservedSnapshot, SnapshotState, backups
from shardlift.model.abandoned_history import (
    Definition,
    get_repository_location,
)
from shardlift.model.containers import advise_mount
from shardlift.model.observation import Disk
from shardlift.model.repository_storage import Place, Volatility
from shardlift.model.snapshot import RunningSnapshot
from shardlift.model.snapshot_marks import SnapshotMarks
from shardlift.model.verification import describe_unshared_storage
from shardlift.simulator import global_state, movement
from shardlift.simulator.entities import MIB, GlobalState, SimIndex, SimNode, SimSnapshotIndex
from shardlift.simulator.state import SimClusterState

REPOSITORY = ObservedRepository(backups.REPOSITORY)
_BYTES_PER_S = 40 * MIB  # The engines' default, per data node.
_DURATION_MIN_S = 1.0
_FORBIDDEN = 403
_NOT_FOUND = 404
_SERVER_ERROR = 500
_CONCURRENT = 503


def start_snapshot(
    cluster: SimClusterState, name: str, indices: str, *, may_be_empty: bool = False, temporary_settings: str = ""
) -> None:
    """Start an incremental snapshot, which skips data that an earlier snapshot contains."""
    if cluster.repository_read_only:
        raise EngineError("repository_exception: cannot create snapshot in a readonly repository", status=_SERVER_ERROR)
    if cluster.snapshotting:
        raise EngineError(f"a snapshot is already running: {name}", status=_CONCURRENT)
    start_ms = cluster.to_wall_time_ms(cluster.now_s)
    snapshotted = _get_snapshotted_indices(cluster)
    chosen = _resolve_indices(cluster, indices)
    if not chosen and indices != "*" and not may_be_empty:
        raise EngineError(f"no index matches {indices}", status=_NOT_FOUND)
    size_bytes = sum(index.copy_bytes * index.primaries for index in chosen if index.name not in snapshotted)
    names = tuple(index.name for index in chosen)
    shards = sum(index.primaries for index in chosen)
    version = _get_master_version(cluster)
    snapshot = ObservedSnapshot(name, SnapshotState.RUNNING, names, _to_datetime(start_ms), None, shards, 0, version)
    uuid = f"{next(iter(cluster.nodes.values())).node_id}-{start_ms}-{name}"
    cluster.snapshots[name] = replace(snapshot, uuid=uuid, is_own=True)
    cluster.saved_indices[name] = {
        index.name: SimSnapshotIndex(
            deepcopy(index), [cluster.shards[index.name, at].acknowledged for at in range(index.primaries)]
        )
        for index in chosen
    }
    cluster.saved_states[name] = GlobalState(temporary_settings=temporary_settings)
    cluster.snapshotting = frozenset(group for group in cluster.shards if group[0] in names)
    data_nodes = sum(node.up and node.is_data_node for node in cluster.nodes.values())
    seconds = max(size_bytes / _BYTES_PER_S / max(data_nodes, 1), _DURATION_MIN_S)
    cluster.repository.written[name] = size_bytes, cluster.now_s, cluster.now_s + seconds
    # Fix the wall-clock end time now, so that every process that runs this event reports the same one.
    cluster.schedule_event(seconds, "snapshot_ended", name, start_ms + int(seconds * 1000 / cluster.speed))


def mark_as_other_tools(cluster: SimClusterState, name: str) -> None:
    """Remove Shardlift's mark from a snapshot."""
    cluster.snapshots[name] = replace(cluster.snapshots[name], is_own=False)


def share_repository(source: SimClusterState, target: SimClusterState, *, is_read_only: bool) -> None:
    """Register the repository of one cluster, with the snapshots that it has now, as that of another."""
    target.snapshots = {
        name: replace(snapshot, is_own=False, foreign=snapshot.is_own or snapshot.foreign)
        for name, snapshot in source.snapshots.items()
    }
    target.saved_indices, target.saved_states = dict(source.saved_indices), dict(source.saved_states)
    target.repository_location, target.repository_read_only = source.repository_location, is_read_only


def delete_snapshot(cluster: SimClusterState, name: str) -> None:
    """Delete a snapshot, even if it is still running.

    As in Elasticsearch, an index that is mounted from the snapshot does not prevent the deletion.
    """
    deleted = cluster.snapshots.pop(name, None)
    cluster.saved_indices.pop(name, None)
    cluster.saved_states.pop(name, None)
    cluster.repository.written.pop(name, None)
    if deleted is not None and deleted.state is SnapshotState.RUNNING:
        cluster.snapshotting = frozenset()
        movement.reroute(cluster)


def inspect_repository(cluster: SimClusterState, node: SimNode, path: str) -> Place | None:
    """Describe the repository's directory on a node. To the other nodes, a node's own disk is a shared mount."""
    repository = cluster.repository
    if not repository.is_visible:
        return None
    owner = cluster.nodes.get(repository.node)
    if owner is None or repository.is_in_container:
        total, used = repository.disk_bytes, repository.measure_used_bytes(cluster.now_s)
    else:
        total, used = owner.disk_bytes, cluster.get_used_bytes(owner)
    place = Place(path, Disk(total, max(total - used, 0)), owner is node and not repository.is_in_container)
    if owner is node and repository.is_in_container:
        return replace(place, volatility=Volatility.CONTAINER, remedy=advise_mount(node.name, path, "./snapshots"))
    return place


def recreate_container(cluster: SimClusterState, node: SimNode) -> None:
    """Delete the snapshots, if the repository is in this node's container."""
    if cluster.repository.is_in_container and cluster.repository.node == node.name:
        for name in list(cluster.snapshots):
            delete_snapshot(cluster, name)


def register_repository(cluster: SimClusterState, name: str, definition: Definition) -> None:
    """Register another repository as read-only, or replace the cluster's own repository.

    If the location changes, existing snapshots stay at the old location.
    """
    location = get_repository_location(definition)
    is_read_only = bool(definition["settings"].get("readonly"))
    if is_read_only and name != REPOSITORY.name:
        cluster.archives[name] = location
        return
    cluster.repository_read_only = is_read_only
    cluster.archived[cluster.repository_location] = list(cluster.snapshots.values())
    cluster.snapshots = {snapshot.name: snapshot for snapshot in cluster.archived.pop(location, ())}
    cluster.repository_location = location
    cluster.repository_disabled = False


def get_repository_definitions(cluster: SimClusterState) -> dict[str, Definition]:
    settings = {name: {"location": location, "readonly": "true"} for name, location in cluster.archives.items()}
    settings[REPOSITORY.name] = {"location": cluster.repository_location}
    if cluster.repository_read_only:
        settings[REPOSITORY.name]["readonly"] = "true"
    return {name: {"type": "fs", "settings": repo_settings} for name, repo_settings in settings.items()}


def list_repositories(cluster: SimClusterState) -> tuple[ObservedRepository, ...]:
    archives = (ObservedRepository(name, read_only=True) for name in cluster.archives)
    return replace(REPOSITORY, read_only=cluster.repository_read_only), *archives


def get_stored_snapshots(cluster: SimClusterState, repository: str) -> dict[str, ObservedSnapshot]:
    """Return a repository's snapshots by name. An unknown repository name refers to the writable repository."""
    archived = cluster.archived.get(cluster.archives.get(repository, ""))
    return cluster.snapshots if archived is None else {snapshot.name: snapshot for snapshot in archived}


def add_backup_status(cluster: SimClusterState, observation: Observation, marks: SnapshotMarks) -> Observation:
    """Return the observation with the backup status of each index added."""
    marks = replace(marks, locations={REPOSITORY.name: cluster.repository_location} | cluster.archives)
    listed = {entry: _list_stored(cluster, entry.name) for entry in list_repositories(cluster)}
    repositories = [marks.mark_repository(entry, stored) for entry, stored in listed.items()]
    own = [snapshot for entry, stored in listed.items() if marks.holds_backups(entry) for snapshot in stored]
    lost = backups.list_mounts_without_source(backups.find_observed_mounts(observation), chain(*listed.values()))
    observation = replace(observation, deletions=dict(cluster.surroundings.deletions))
    observation, _ = backups.add_backups(observation, repositories, own, marks)
    return backups.exclude_lost_mounts(observation, lost)


def verify_repository(cluster: SimClusterState) -> str:
    """Verify the snapshot repository, and return an error message or an empty string on success.

    The repository must be on shared storage, unless the cluster has only one node.
    """
    if not cluster.may_verify:
        raise EngineError("the account lacks the privilege cluster:admin/repository/verify", status=_FORBIDDEN)
    others = [node.name for node in cluster.nodes.values() if node.up and node.name != cluster.elected]
    if cluster.repository_shared or not others:
        return ""
    return describe_unshared_storage(others)


def list_snapshots(
    cluster: SimClusterState, repository: str, detailed: Collection[str] | None
) -> tuple[ObservedSnapshot, ...]:
    """List a repository's snapshots. As in the engines, timestamps and shard counts are included only on request."""
    return tuple(
        replace(snapshot, indices=None)
        if detailed is None or snapshot.name in detailed
        else ObservedSnapshot(
            snapshot.name, snapshot.state, None, None, None, 0, 0, uuid=snapshot.uuid, repository=repository
        )
        for snapshot in _list_stored(cluster, repository)
    )


def fetch_snapshots(
    cluster: SimClusterState, repository: str, names: Collection[str], *, indices: bool
) -> dict[str, ObservedSnapshot]:
    found = (snapshot for snapshot in _list_stored(cluster, repository) if snapshot.name in names)
    return {snapshot.name: snapshot if indices else replace(snapshot, indices=None) for snapshot in found}


def list_running_snapshots(cluster: SimClusterState) -> tuple[RunningSnapshot, ...]:
    """Return the progress of the running snapshot. One that has no scheduled end is stuck."""
    if not cluster.snapshotting:
        return ()
    name = next((name for name, entry in cluster.snapshots.items() if entry.state is SnapshotState.RUNNING), "other")
    shards = len(cluster.snapshotting)
    end_s = cluster.find_event_time_s("snapshot_ended", name)
    if end_s is None:
        return (RunningSnapshot(name, REPOSITORY.name, 0, shards),)
    started_at = cluster.snapshots[name].started_at
    assert started_at is not None, "the simulator has started it"
    done_s = max(cluster.to_wall_time_ms(cluster.now_s) / 1000 - started_at.timestamp(), 0) * cluster.speed
    share = done_s / max(done_s + end_s - cluster.now_s, _DURATION_MIN_S)
    total_bytes = cluster.repository.written.get(name, (0,))[0]
    return (RunningSnapshot(name, REPOSITORY.name, int(share * shards), shards, int(share * total_bytes), total_bytes),)


def _list_stored(cluster: SimClusterState, repository: str) -> list[ObservedSnapshot]:
    return [replace(entry, repository=repository) for entry in get_stored_snapshots(cluster, repository).values()]


def _get_snapshotted_indices(cluster: SimClusterState) -> set[str]:
    return {
        index
        for snapshot in cluster.snapshots.values()
        if snapshot.state is SnapshotState.SUCCESS
        for index in snapshot.indices or ()
    }


def _resolve_indices(cluster: SimClusterState, indices: str) -> list[SimIndex]:
    """Return the indices that match comma-separated names and patterns.

    As in the real engines, an unknown index name is an error (EngineError with status 404), and a leading minus
    excludes what the earlier patterns have matched.
    """
    chosen: set[str] = set()
    for position, pattern in enumerate(indices.split(",")):
        if pattern.startswith("-") and (position or "*" in pattern):
            chosen = {name for name in chosen if not fnmatchcase(name, pattern[1:])}
        elif "*" not in pattern and pattern not in cluster.indices:
            raise EngineError(f"index_not_found_exception: no such index [{pattern}]", status=_NOT_FOUND)
        else:
            chosen.update(name for name in cluster.indices if fnmatchcase(name, pattern))
    return [index for name, index in cluster.indices.items() if name in chosen]


def _get_master_version(cluster: SimClusterState) -> str:
    return str(cluster.nodes[cluster.elected].version) if cluster.elected else ""


def _to_datetime(millis: int) -> datetime:
    return datetime.fromtimestamp(millis / 1000, UTC)


def _finish_snapshot(cluster: SimClusterState, name: str, at_ms: int) -> str:
    running = cluster.snapshots.get(name)
    if running is None or running.state is not SnapshotState.RUNNING:
        return ""  # The snapshot was deleted.
    missing = [group[0] for group in cluster.snapshotting if cluster.find_primary(group) is None]
    record, surroundings = cluster.saved_states.get(name, GlobalState()).temporary_settings, cluster.surroundings
    cluster.saved_states[name] = replace(global_state.capture(cluster), temporary_settings=record)
    for index, saved in cluster.saved_indices.get(name, {}).items():
        saved.complete = index not in missing
        saved.step, saved.failed_step = surroundings.steps.get(index), surroundings.failed_steps.get(index)
        saved.details, saved.rollover = surroundings.step_details.get(index), surroundings.rollovers.get(index)
    failed = len(missing)
    state = SnapshotState.PARTIAL if failed else SnapshotState.SUCCESS
    version = _get_master_version(cluster) or running.version  # the master that finishes it writes its metadata
    ended_at = _to_datetime(at_ms)
    cluster.snapshots[name] = replace(running, state=state, ended_at=ended_at, failed_shards=failed, version=version)
    cluster.snapshotting = frozenset()
    movement.reroute(cluster)
    return f"snapshot {name} has ended: {state}"


# These names are stored in simulation files and must not change.
EVENTS: dict[str, Callable[..., str]] = {"snapshot_ended": _finish_snapshot}
