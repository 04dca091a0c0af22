"""Data directories of simulated nodes: what survives a full-cluster restart, and what a rollback restores.

There is a single cluster state, persisted in the directories of the master-eligible nodes. Only a rollback gives a node
an older state. That state takes effect when such a node is elected while no master with the newer state is running.
"""

from copy import deepcopy

from shardlift.model.values.numbers import parse_duration
from shardlift.simulator.entities import (
    PersistedMetadata,
    SavedDataDirectory,
    SimDataDirectory,
    SimNode,
    SimRollbackData,
)
from shardlift.simulator.state import SimClusterState


def persist_node_state(cluster: SimClusterState, node: SimNode) -> None:
    """Write a stopping node's version and cluster state to its data directory."""
    if node.booted:
        node.folder.opened_by = node.release
    if node.kept and node.is_master_eligible and node.up:  # The state is needed only for a rollback.
        node.folder.state = _capture_metadata(cluster)


def has_newer_data(node: SimNode) -> bool:
    """Return whether the node's data directory was opened by a newer version than the installed one."""
    return node.folder.opened_by is not None and node.folder.opened_by > node.release


def sync_cluster_state(node: SimNode) -> None:
    """Mark a joining node as having the current cluster state."""
    node.remembers = True
    node.folder.state = None
    node.folder.returned = False


def recover_cluster_state(cluster: SimClusterState, node: SimNode) -> None:
    """Load a new master's cluster state from disk, unless a master-eligible node still has it in memory.

    Loading it from disk discards transient settings.
    """
    if not any(
        member.is_master_eligible and member.is_responsive and member.remembers for member in cluster.nodes.values()
    ):
        cluster.transient.clear()
        cluster.recovers_at_s = None
        if delay := cluster.configured.get("gateway.recover_after_time"):
            cluster.recovers_at_s = cluster.now_s + parse_duration(delay)
            cluster.schedule_event(parse_duration(delay), "state_recovered")
        if node.folder.returned:
            states = [
                member.folder.state
                for member in cluster.nodes.values()
                if member.folder.returned and member.folder.state
            ]
            _restore_metadata(cluster, max(states, key=lambda state: state.number))
    sync_cluster_state(node)


def get_data_size_bytes(cluster: SimClusterState, node: SimNode) -> int:
    """Return the size of a stopped node's data, in bytes."""
    return sum(cluster.indices[index].copy_bytes for index, _ in node.disk if index in cluster.indices)


def save_rollback_data(cluster: SimClusterState, node: SimNode, rollback_data: SimRollbackData) -> None:
    """Save a copy of a stopped node's data directory for rollback."""
    state = node.folder.state or (_capture_metadata(cluster) if node.is_master_eligible else None)
    rollback_data.tree = deepcopy(
        SavedDataDirectory(node.node_id, list(node.disk.items()), SimDataDirectory(node.folder.opened_by, state))
    )
    rollback_data.touched = rollback_data.damaged = False


def restore_rollback_data(node: SimNode, rollback_data: SimRollbackData, tree: SavedDataDirectory) -> None:
    """Restore a stopped node's old version and a copy of its saved data directory."""
    tree = deepcopy(tree)
    node.image_id, node.engine, node.version = rollback_data.image_id, rollback_data.engine, rollback_data.version
    node.disk, node.folder = dict(tree.disk), tree.folder
    node.folder.returned = True
    rollback_data.touched = False


def _capture_metadata(cluster: SimClusterState) -> PersistedMetadata:
    return PersistedMetadata(
        number=cluster.allocate_sequence_number(),
        persistent=dict(cluster.persistent),
        voting_excluded=set(cluster.voting_excluded),
        upgrade_modes=set(cluster.upgrade_modes),
        indices=deepcopy(list(cluster.indices.values())),
        shards=deepcopy(list(cluster.shards.items())),
        snapshots=set(cluster.snapshots),
        policy_steps=dict(cluster.surroundings.steps),
        failed_steps=dict(cluster.surroundings.failed_steps),
        step_details=dict(cluster.surroundings.step_details),
        ism_jobs=deepcopy(cluster.surroundings.ism_jobs),
    )


def _restore_metadata(cluster: SimClusterState, state: PersistedMetadata) -> None:
    """Replace the cluster state with an older one. All shard copies must then be recovered from disk."""
    state, before = deepcopy(state), cluster.shards
    for node in cluster.nodes.values():
        cluster.persist_node_copies(node)
    cluster.persistent, cluster.voting_excluded = state.persistent, state.voting_excluded
    cluster.upgrade_modes = state.upgrade_modes
    cluster.repository_disabled = state.snapshots != set(cluster.snapshots)
    cluster.indices, cluster.shards = {index.name: index for index in state.indices}, dict(state.shards)
    cluster.moves, cluster.reindexing, cluster.copies = [], {}, []
    surroundings = cluster.surroundings
    surroundings.steps, surroundings.failed_steps = state.policy_steps, state.failed_steps
    surroundings.step_details = state.step_details
    surroundings.ism_jobs, surroundings.merges, surroundings.resizes = state.ism_jobs, {}, {}
    for group, shard in cluster.shards.items():
        disk_copies = [node.disk[group] for node in cluster.nodes.values() if group in node.disk]
        shard.acknowledged = max(
            [shard.acknowledged, *(copy.documents for copy in disk_copies if copy.aid in shard.in_sync)]
        )
        reason = "CLUSTER_RECOVERED" if shard.in_sync else "INDEX_CREATED"
        cluster.copies += cluster.indices[group[0]].build_copies(group[1], reason)
    cluster.rebuild_routing_table()
    cluster.returns += 1
    for group, shard in before.items():
        remaining = cluster.shards[group].acknowledged if group in cluster.shards else 0
        cluster.undone_writes += max(shard.acknowledged - remaining, 0)
