"""Simulated snapshots: their duration and contents."""

from __future__ import annotations

from collections.abc import Callable, Collection
from copy import deepcopy
from dataclasses import replace
from datetime import UTC, datetime
from fnmatch import fnmatchcase

from shardlift.errors import EngineError
from shardlift.model import Observation, RepositorySeen, SnapshotSeen, SnapshotState, backups
from shardlift.model.abandoned_history import AbandonedHistory, Definition, affected_since, locate, mark_unsafe
from shardlift.model.verification import Verifications, describe_unshared
from shardlift.simulator import movement
from shardlift.simulator.parts import MIB, SavedIndex, SimIndex
from shardlift.simulator.state import ClusterState

REPOSITORY = RepositorySeen(backups.REPOSITORY)
_BYTES_PER_S = 40 * MIB  # The engines' default, per data node.
_LEAST_S = 1.0
_FORBIDDEN = 403
_NOT_FOUND = 404
_CONCURRENT = 503


def begin(cluster: ClusterState, name: str, indices: str, *, may_be_empty: bool = False) -> None:
    """Start an incremental snapshot, which skips data that an earlier snapshot contains."""
    if cluster.snapshotting:
        raise EngineError(f"a snapshot is already running: {name}", status=_CONCURRENT)
    begun_ms = cluster.wall_ms(cluster.now_s)
    snapshotted = _snapshotted(cluster)
    chosen = _matching(cluster, indices)
    if not chosen and indices != "*" and not may_be_empty:
        raise EngineError(f"no index matches {indices}", status=_NOT_FOUND)
    seconds = (
        sum(index.copy_bytes * index.primaries for index in chosen if index.name not in snapshotted) / _BYTES_PER_S
    )
    names = tuple(index.name for index in chosen)
    shards = sum(index.primaries for index in chosen)
    version = str(cluster.nodes[cluster.elected].version) if cluster.elected else ""
    begun = SnapshotSeen(name, SnapshotState.RUNNING, names, _time(begun_ms), None, shards, 0, version)
    cluster.snapshots[name] = replace(begun, uuid=f"{next(iter(cluster.nodes.values())).node_id}-{begun_ms}")
    cluster.saved_indices[name] = {
        one.name: SavedIndex(deepcopy(one), [cluster.shards[one.name, at].acknowledged for at in range(one.primaries)])
        for one in chosen
    }
    cluster.snapshotting = frozenset(group for group in cluster.shards if group[0] in names)
    data_nodes = sum(node.up and node.holds_data for node in cluster.nodes.values())
    seconds = max(seconds / max(data_nodes, 1), _LEAST_S)
    # Fix the wall-clock end time now, so that every process that runs this event reports the same one.
    cluster.later(seconds, "snapshot_ended", name, begun_ms + int(seconds * 1000 / cluster.speed))


def delete(cluster: ClusterState, name: str) -> None:
    """Delete a snapshot, even if it is running or, as in Elasticsearch, an index is mounted from it."""
    gone = cluster.snapshots.pop(name, None)
    cluster.saved_indices.pop(name, None)
    if gone is not None and gone.state is SnapshotState.RUNNING:
        cluster.snapshotting = frozenset()
        movement.reroute(cluster)


def register(cluster: ClusterState, name: str, definition: Definition) -> None:
    """Register a read-only repository, or the only writable one. Snapshots stay at the location they were taken in."""
    location = locate(definition)
    if definition["settings"].get("readonly"):
        cluster.archives[name] = location
        return
    cluster.archived[cluster.repository_location] = list(cluster.snapshots.values())
    cluster.snapshots = {one.name: one for one in cluster.archived.pop(location, ())}
    cluster.repository_location, cluster.repository_disabled = location, False


def definitions(cluster: ClusterState) -> dict[str, Definition]:
    settings = {name: {"location": location, "readonly": "true"} for name, location in cluster.archives.items()}
    settings[REPOSITORY.name] = {"location": cluster.repository_location}
    return {name: {"type": "fs", "settings": one} for name, one in settings.items()}


def archives(cluster: ClusterState) -> tuple[RepositorySeen, ...]:
    return tuple(RepositorySeen(name, read_only=True) for name in cluster.archives)


def stored(cluster: ClusterState, repository: str) -> dict[str, SnapshotSeen]:
    """Return a repository's snapshots by name. An unknown repository name refers to the writable repository."""
    archived = cluster.archived.get(cluster.archives.get(repository, ""))
    return cluster.snapshots if archived is None else {one.name: one for one in archived}


def observed(
    cluster: ClusterState, seen: Observation, abandoned: tuple[AbandonedHistory, ...], verifications: Verifications
) -> Observation:
    """Return the observation with the backup status of each index added."""
    location, found = cluster.repository_location, cluster.snapshots.values()
    own = replace(
        REPOSITORY,
        unsafe=affected_since(abandoned, location, found) is not None,
        verification=verifications.find_result(REPOSITORY.name, location),
    )
    marked = verifications.mark(own.name, location, mark_unsafe(abandoned, location, found))
    return backups.with_backups(seen, (own, *archives(cluster)), {own.name: marked}, {})


def verify(cluster: ClusterState) -> str:
    """Return why repository verification fails, or an empty string. A single-node cluster always passes."""
    if not cluster.may_verify:
        raise EngineError("the account lacks the privilege cluster:admin/repository/verify", status=_FORBIDDEN)
    others = [node.name for node in cluster.nodes.values() if node.up and node.name != cluster.elected]
    if cluster.repository_shared or not others:
        return ""
    return describe_unshared(others)


def listed(cluster: ClusterState, repository: str, detailed: Collection[str] | None) -> tuple[SnapshotSeen, ...]:
    """List a repository's snapshots. As in the engines, timestamps and shard counts are included only on request."""
    return tuple(
        one
        if detailed is None or name in detailed
        else SnapshotSeen(name, one.state, one.indices, None, None, 0, 0, uuid=one.uuid)
        for name, one in stored(cluster, repository).items()
    )


def _snapshotted(cluster: ClusterState) -> set[str]:
    return {index for one in cluster.snapshots.values() if one.state is SnapshotState.SUCCESS for index in one.indices}


def _matching(cluster: ClusterState, indices: str) -> list[SimIndex]:
    """Return the indices that match comma-separated names and patterns. As in the engines, an unknown name fails."""
    words = indices.split(",")
    for word in words:
        if "*" not in word and word not in cluster.indices:
            raise EngineError(f"index_not_found_exception: no such index [{word}]", status=_NOT_FOUND)
    return [index for index in cluster.indices.values() if any(fnmatchcase(index.name, word) for word in words)]


def _time(millis: int) -> datetime:
    return datetime.fromtimestamp(millis / 1000, UTC)


def _ended(cluster: ClusterState, name: str, at_ms: int) -> str:
    running = cluster.snapshots.get(name)
    if running is None or running.state is not SnapshotState.RUNNING:
        return ""  # The snapshot was deleted.
    missing = [group[0] for group in cluster.snapshotting if cluster.primary(group) is None]
    for index, saved in cluster.saved_indices.get(name, {}).items():
        saved.complete = index not in missing
    failed = len(missing)
    state = SnapshotState.PARTIAL if failed else SnapshotState.SUCCESS
    cluster.snapshots[name] = replace(running, state=state, ended_at=_time(at_ms), failed_shards=failed)
    cluster.snapshotting = frozenset()
    movement.reroute(cluster)
    return f"snapshot {name} has ended: {state}"


# These names are stored in simulation files and must not change.
EVENTS: dict[str, Callable[..., str]] = {"snapshot_ended": _ended}
