"""Tracking of the versions that an adopted cluster's nodes run, which operators can change by hand."""

from collections.abc import Sequence
from dataclasses import replace

from shardlift.access.permissions import Permission, deny_by_default, needs_permission
from shardlift.errors import (
    EngineError,
    NotFoundError,
    UsageError,
)
from shardlift.execution.backend import ClusterBackend
from shardlift.hosts.kinds import get_cluster_type
from shardlift.model import Cluster, Node, ObservedNode, Task, TaskStatus
from shardlift.model.observation import find_oldest_node
from shardlift.store.encryption import Encryption
from shardlift.store.hooks import decrypt_connection_settings, encrypt_connection_settings
from shardlift.store.store import Store


@deny_by_default
class NodeVersionTracker:
    """The service that updates the recorded versions and node IDs of adopted clusters."""

    def __init__(self, store: Store, backend: ClusterBackend, encryption: Encryption) -> None:
        self._store = store
        self._backend = backend
        self._encryption = encryption

    @needs_permission(Permission.SEE)
    async def refresh_versions(self, cluster: Cluster, *, save: bool = True) -> Cluster:
        """Return an adopted cluster with its current node versions, since operators can upgrade nodes manually.

        With `save`, also store the versions. The cluster is returned unchanged if it is unreachable or a task is
        running.
        """
        if get_cluster_type(cluster.driver).is_provisioned or cluster.busy_with is not None:
            return cluster
        try:
            async with self._backend.open_engine(cluster) as engine:
                members = await engine.fetch_nodes()
        except EngineError:  # The pre-upgrade check reports this error.
            return cluster
        updated = self._update_node_ids(self.apply_observed_versions(cluster, members), members)
        if save and updated is not cluster:
            _, newest = await self._store.list_tasks(cluster.id, limit=1)
            if not any(map(is_retryable, newest)):  # A retry needs the nodes' previous versions.
                await self._store.replace_cluster(updated)
        return updated

    def _update_node_ids(self, cluster: Cluster, members: Sequence[ObservedNode]) -> Cluster:
        """Return the cluster with its current node IDs. A node gets a new ID when its data is wiped."""
        if cluster.access is None:
            return cluster
        access = decrypt_connection_settings(self._encryption, cluster)
        names = {node.name for node in cluster.nodes}
        ids = {**access.node_ids, **{member.name: member.id for member in members if member.name in names}}
        if ids == access.node_ids:
            return cluster
        return replace(
            cluster, access=encrypt_connection_settings(self._encryption, cluster, replace(access, node_ids=ids))
        )

    @needs_permission(Permission.SEE)
    def apply_observed_versions(self, cluster: Cluster, members: Sequence[ObservedNode]) -> Cluster:
        """Return the cluster with the versions that `members` report. Only idle, adopted clusters are updated."""
        if get_cluster_type(cluster.driver).is_provisioned or cluster.busy_with is not None:
            return cluster
        by_name = {member.name: member for member in members}
        nodes = tuple(self._update_node_image(cluster, node, by_name.get(node.name)) for node in cluster.nodes)
        if nodes == cluster.nodes:
            return cluster
        oldest = find_oldest_node(members)
        return replace(
            cluster,
            nodes=nodes,
            engine=oldest.engine,
            version=oldest.version,
            image_id=resolve_image_id(self._backend, oldest),
        )

    def _update_node_image(self, cluster: Cluster, node: Node, member: ObservedNode | None) -> Node:
        if member is None:
            return node
        try:
            known = self._backend.get_target_image(cluster, node.image_id)
        except NotFoundError, UsageError:
            return replace(node, image_id=resolve_image_id(self._backend, member))
        same = (known.engine, known.version) == (member.engine, member.version)
        return node if same else replace(node, image_id=resolve_image_id(self._backend, member))


def resolve_image_id(backend: ClusterBackend, member: ObservedNode) -> str:
    """Return the image ID for a node's release, or `engine:version` if the release is not in the catalog."""
    reference = f"{member.engine}:{member.version}"
    try:
        return backend.get_image(reference).id
    except NotFoundError:
        return reference


def is_retryable(task: Task) -> bool:
    return task.status is TaskStatus.FAILED and not task.aborting
