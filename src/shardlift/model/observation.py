"""The observed state of a running cluster at a point in time.

This is the only view of the cluster that the rules and the planner have. None always means unknown, and never counts as
healthy.
"""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum
from functools import cached_property

from shardlift.model.cluster_settings import ClusterSettings
from shardlift.model.image import EngineKind, Version
from shardlift.model.lifecycle import PolicyStatus
from shardlift.model.readiness import Readiness
from shardlift.model.snapshot import ObservedRepository, ObservedSnapshot, Restore

LARGE_CLUSTER_NODES = 12
"""From this many nodes on, it pays to read parts of the cluster's state, even if that takes more requests."""

OPENSEARCH_LEADER = "index.plugins.replication.follower.leader_index"
"""The setting that marks a follower index on OpenSearch."""

NEW_COPY_REASONS = frozenset({"INDEX_CREATED", "REPLICA_ADDED"})
"""The engine's reasons for a shard copy that has never been started."""

CLOSED_SHARDS = Version(7, 2, 0)
"""In earlier versions, closed indices have no shards and make requests fail."""

_LEASE_SHARE = 0.05
_CONTAINER_ID = re.compile(r"[0-9a-f]{12}")
# Elasticsearch #69334, OpenSearch #21217.
_FIRST_EXEMPTING = {EngineKind.ELASTICSEARCH: Version(7, 13, 0), EngineKind.OPENSEARCH: Version(3, 7, 0)}


class Health(StrEnum):
    GREEN = "green"
    YELLOW = "yellow"
    RED = "red"


class CopyState(StrEnum):
    """States of a shard copy in the engine's routing table."""

    STARTED = "STARTED"
    INITIALIZING = "INITIALIZING"
    RELOCATING = "RELOCATING"
    UNASSIGNED = "UNASSIGNED"


@dataclass(frozen=True, slots=True)
class ObservedHealth:
    """The response to `GET _cluster/health`.

    `timed_out`: the requested condition was not met in time.
    `pending_tasks`: cluster state updates queued on the master.
    `in_flight_fetch`: the master's outstanding requests for the shard copies on data nodes. Allocation waits for them.
    """

    status: Health
    nodes: int
    active_shards: int
    relocating: int
    initializing: int
    unassigned: int
    pending_tasks: int
    timed_out: bool
    in_flight_fetch: int = 0

    @property
    def is_stable(self) -> bool:
        """Whether no shard copy is relocating or initializing."""
        return self.relocating == 0 and self.initializing == 0

    @property
    def is_state_recovered(self) -> bool:
        """Whether the engine has recovered the cluster state.

        A red status with no shards at all occurs only before that recovery, so it identifies an unrecovered cluster.
        """
        return self.status is not Health.RED or bool(self.active_shards or self.initializing or self.unassigned)


@dataclass(frozen=True, slots=True)
class ObservedPlugin:
    name: str
    version: str


@dataclass(frozen=True, slots=True)
class Disk:
    """The file system of one data path."""

    total_bytes: int
    available_bytes: int

    @property
    def used_bytes(self) -> int:
        return self.total_bytes - self.available_bytes

    @property
    def used_percent(self) -> float:
        return 100 * self.used_bytes / self.total_bytes


@dataclass(frozen=True, slots=True)
class ServiceLocation:
    """A node's systemd unit, with its user and directories."""

    unit: str
    user: str
    home: str
    config: str


@dataclass(frozen=True, slots=True)
class ObservedNode:
    """A cluster member, as reported by the engine. Disk and load statistics are None unless they were fetched.

    `id`: stored in the data directory, whereas `ephemeral_id` changes on every process start.
    `roles`: the engine's role names, such as `data`, `ingest`, `master` or `cluster_manager`.
    `*_total`, `*_time_ms`: cumulative since the process started. They cover the queries and indexing operations on its
    shard copies, the time spent on them, and the requests rejected by its search and write queues.
    `installed_as`: the build type, such as `deb`, `rpm`, `docker` or `tar`, or empty if unknown.
    `is_prerelease`: whether it runs a prerelease, such as 9.0.0-rc1.
    `home`: the engine's installation directory.
    `flavor`: `oss` for Elasticsearch without X-Pack.
    `reported_name`: the name that the node reports, if it differs from the stored name.
    `disk_*_bytes`: the sums of all data paths. The engine judges each of `path_disks`, if there are several.
    `service`, `neighbors`: what its host has reported, and the other nodes that run from the same package. Only
    `planning.installations` sets them, for printed commands.
    """

    name: str
    id: str
    ephemeral_id: str
    address: str
    engine: EngineKind
    version: Version
    roles: frozenset[str]
    attributes: Mapping[str, str]
    plugins: tuple[ObservedPlugin, ...]
    started_at_ms: int | None = None
    installed_as: str = ""
    is_prerelease: bool = False
    home: str = ""
    flavor: str = ""
    disk_total_bytes: int | None = None
    disk_available_bytes: int | None = None
    heap_used_percent: int | None = None
    cpu_percent: int | None = None
    load_1m: float | None = None
    processors: int | None = None
    search_queue: int | None = None
    write_queue: int | None = None
    search_total: int | None = None
    search_time_ms: int | None = None
    write_total: int | None = None
    write_time_ms: int | None = None
    rejected_total: int | None = None
    reported_name: str = ""
    path_disks: tuple[Disk, ...] = ()
    service: ServiceLocation | None = None
    neighbors: tuple[str, ...] = ()

    @property
    def is_named_after_container(self) -> bool:
        """Whether the node name is a container ID, which changes whenever the container is recreated."""
        return _CONTAINER_ID.fullmatch(self.reported_name or self.name) is not None

    @property
    def is_package_install(self) -> bool:
        return self.installed_as in {"deb", "rpm"}

    @property
    def is_possibly_containerized(self) -> bool:
        """Whether the node might run in a container.

        A node in an OpenSearch container is indistinguishable from an archive installation in /usr/share/opensearch.
        """
        return self.is_named_after_container or (
            not self.is_package_install and self.home == f"/usr/share/{self.engine}"
        )

    @property
    def release(self) -> tuple[bool, Version]:
        """A key that sorts nodes by release. OpenSearch sorts after Elasticsearch despite its lower version numbers."""
        return self.engine is EngineKind.OPENSEARCH, self.version

    @property
    def has_auto_expand_exemption(self) -> bool:
        """Whether the node's release ignores allocation awareness for indices that auto-expand to all nodes."""
        return self.version >= _FIRST_EXEMPTING[self.engine]

    @property
    def is_data_node(self) -> bool:
        return any(role == "data" or role.startswith("data_") for role in self.roles)

    @property
    def is_dedicated_frozen_node(self) -> bool:
        """Whether the node belongs only to the frozen tier, and so stores only a snapshot cache.

        High disk usage is normal on such a node. The cache fills the disk, and the engine ignores that usage.
        """
        return {role for role in self.roles if role == "data" or role.startswith("data_")} == {"data_frozen"}

    @property
    def is_dedicated_search_node(self) -> bool:
        """Whether the node holds only OpenSearch's mounted indices. Disk watermarks do not apply to its file cache."""
        return not self.is_data_node and not self.roles.isdisjoint({"search", "warm"})

    @property
    def is_master_eligible(self) -> bool:
        return "master" in self.roles or "cluster_manager" in self.roles

    @property
    def disk_used_bytes(self) -> int | None:
        if self.disk_total_bytes is None or self.disk_available_bytes is None:
            return None
        return self.disk_total_bytes - self.disk_available_bytes

    @property
    def disks(self) -> tuple[Disk, ...]:
        """The disk of each data path, or none if that is unknown."""
        if self.path_disks or not self.disk_total_bytes or self.disk_available_bytes is None:
            return self.path_disks
        return (Disk(self.disk_total_bytes, self.disk_available_bytes),)

    @property
    def fullest_disk(self) -> Disk | None:
        return max(self.disks, key=lambda disk: disk.used_percent, default=None)

    @property
    def roomiest_disk(self) -> Disk | None:
        """The disk with the most free space. It decides whether the node accepts another shard copy."""
        return max(self.disks, key=lambda disk: disk.available_bytes, default=None)


@dataclass(frozen=True, slots=True)
class UnresponsiveNode:
    """A cluster member that did not report its details in time. It may be slow, hung or about to be removed."""

    name: str
    id: str
    ephemeral_id: str
    address: str


@dataclass(frozen=True)
class Members:
    """The nodes in the master's cluster state. Only a node that is not `in` this collection has left the cluster."""

    responding: tuple[ObservedNode, ...] = ()
    unresponsive: tuple[UnresponsiveNode, ...] = ()

    @cached_property
    def by_name(self) -> Mapping[str, ObservedNode | UnresponsiveNode]:
        return {**self.details, **{node.name: node for node in self.unresponsive}}

    @cached_property
    def details(self) -> Mapping[str, ObservedNode]:
        """The responding nodes, by name."""
        return {node.name: node for node in self.responding}

    @property
    def unresponsive_names(self) -> tuple[str, ...]:
        return tuple(node.name for node in self.unresponsive)

    def has_process(self, ephemeral_id: object) -> bool:
        return any(node.ephemeral_id == ephemeral_id for node in self.by_name.values())

    def __contains__(self, name: str) -> bool:
        return name in self.by_name

    def __len__(self) -> int:
        return len(self.by_name)


_SERVING = (CopyState.STARTED, CopyState.RELOCATING)


@dataclass(frozen=True, slots=True)
class ShardCopy:
    """A primary or replica copy of a shard.

    `node`: None if the copy is unassigned.
    `size_bytes`: None if the engine did not report it.
    `relocating_to`: the target node while the state is RELOCATING.
    `unassigned_reason`: the engine's reason code, such as `NODE_LEFT` or `INDEX_CREATED`.
    `search_only`: a search replica, which OpenSearch never promotes.
    `is_new`: the copy is unassigned or initializing, and has never been started.
    """

    index: str
    shard: int
    primary: bool
    state: CopyState
    node: str | None
    relocating_to: str | None = None
    size_bytes: int | None = None
    unassigned_reason: str | None = None
    search_only: bool = False
    is_new: bool = False

    @property
    def group(self) -> tuple[str, int]:
        """The index name and shard number, which identify the replication group."""
        return self.index, self.shard

    @property
    def is_serving(self) -> bool:
        """Whether this copy could serve the shard on its own.

        A relocating copy counts, because it keeps serving requests until the relocation is complete.
        """
        return self.state in _SERVING and not self.search_only


@dataclass(frozen=True, slots=True)
class ObservedIndex:
    """An index, as reported by the engine.

    `created_on`: the engine version that created it.
    `settings`: flat `index.*` keys with string values.
    `system`: the index holds internal data of the engine or a plugin.
    """

    name: str
    created_on: Version | None
    created_by: EngineKind | None
    primaries: int
    replicas: int
    closed: bool
    settings: Mapping[str, str]
    system: bool = False

    @property
    def created_at_s(self) -> float | None:
        """The Unix time at which the index was created, or None if unknown."""
        created_ms = self.settings.get("index.creation_date", "")
        return int(created_ms) / 1000 if created_ms.isdecimal() else None

    @property
    def has_segment_replication(self) -> bool:
        """Whether replicas copy segments from their primary instead of indexing themselves."""
        return self.settings.get("index.replication.type", "").upper() == "SEGMENT"

    @property
    def has_auto_expand_replicas(self) -> bool:
        """Whether the engine chooses the number of replicas (`index.auto_expand_replicas`)."""
        return self.settings.get("index.auto_expand_replicas", "false") != "false"

    @property
    def is_auto_expanded_to_all(self) -> bool:
        """Whether the index's replicas auto-expand to every data node.

        Its shard copies do not need to move off a node, because the other data nodes already have their own.
        """
        return self.settings.get("index.auto_expand_replicas", "false").endswith("-all")

    @property
    def is_searchable_snapshot(self) -> bool:
        """Whether the index is read-only and served from a snapshot repository.

        The store type is `snapshot` in Elasticsearch and `remote_snapshot` in OpenSearch.
        """
        return self.settings.get("index.store.type", "") in {"snapshot", "remote_snapshot"}

    @property
    def is_frozen(self) -> bool:
        """Whether the index was frozen with the Elasticsearch 7 `_freeze` API, as opposed to the frozen tier."""
        return self._is_setting_enabled("index.frozen")

    @property
    def is_follower(self) -> bool:
        """Whether the index is a cross-cluster replication follower."""
        return self._is_setting_enabled("index.xpack.ccr.following_index") or OPENSEARCH_LEADER in self.settings

    @property
    def is_verified_read_only(self) -> bool:
        """Whether Elasticsearch has verified that the index is read-only.

        A write block that was set on Elasticsearch 7.x does not count as verification.
        """
        if self.closed and self._is_setting_enabled("index.verified_before_close"):
            return True
        blocked = self._is_setting_enabled("index.blocks.write") or self._is_setting_enabled("index.blocks.read_only")
        return blocked and (self.is_searchable_snapshot or self._is_setting_enabled("index.verified_read_only"))

    def _is_setting_enabled(self, key: str) -> bool:
        return self.settings.get(key, "").lower() == "true"


@dataclass(frozen=True, slots=True)
class VotingConfig:
    """The committed voting configuration (node IDs) and its exclusions (node names). Elasticsearch 6.8 has none."""

    config_ids: frozenset[str]
    excluded_names: frozenset[str]


@dataclass(frozen=True, slots=True)
class ObservedBackup:
    """The latest successful snapshot of an index.

    `started_at` determines its age, because it has no later writes. `partial_snapshot` names a newer snapshot with
    missing shards, if any.
    """

    snapshot: str
    started_at: datetime | None
    repository: str = ""
    partial_snapshot: str = ""
    is_verified: bool = False


@dataclass(frozen=True, slots=True)
class RollbackBackups:
    """The latest snapshot of each index that the oldest `version` of a partly upgraded cluster can restore.

    `is_estimated`: see `UpgradePeriod`.
    """

    version: Version
    backups: Mapping[str, ObservedBackup]
    is_estimated: bool = False


def find_oldest_node(nodes: Iterable[ObservedNode]) -> ObservedNode:
    """Return a node with the oldest release, which limits what the cluster can do."""
    return min(nodes, key=lambda node: node.release)


@dataclass(frozen=True)
class Observation:
    """The state of a cluster at a point in time, including hidden, system and closed indices.

    A field that could not be read is None, except `backups`, which omits the affected indices.

    `running_snapshots`: the number of snapshots in progress.
    `snapshotted_indices`: the indices in at least one successful snapshot.
    `backups`: the latest known snapshot of each index.
    `running_operations`: running operations that a restart would break (reindex, update by query, shrink, ...).
    `merging_nodes`: the nodes that are running a force merge.
    `policies`: the status of the lifecycle policies, which only a check reads.
    `delayed_indices`: in a check, the indices that appear as they will be after their policy's work. Each has the
    setting with which the policy has pinned it, or an empty string.
    `dangling`: indices found on a disk but not in the cluster state.
    `shutdown_nodes`: nodes registered for shutdown (Elasticsearch's `_nodes/shutdown`).
    `active_features`: the features (`ml`, `transform`) with running jobs that upgrade mode has not paused.
    `readiness`: None unless requested.
    `unusable_backups`: for an index without a backup, why a snapshot that lists it does not count.
    `rollback_backups`: None unless the cluster runs several versions. `backups` may then need the newest one.
    `snapshots`: the snapshots that can be backups, newest first. Only those that `backups` needed have been read.
    `restores`: the snapshot that each index was restored from, as far as the engine still knows.
    `deletions`: the Unix time of the latest deletion of each name. It is read only for the backups of rebuilt indices.
    `lost_mounts`: the mounted indices whose source snapshot was not found, each with that snapshot's name.
    `missing_privileges`: the account's missing snapshot, restore and rollback privileges, or None unless requested.
    `unresponsive`: the cluster members that are missing from `nodes`, because they did not respond.
    """

    at: datetime
    health: ObservedHealth
    nodes: tuple[ObservedNode, ...]
    elected_master: str | None
    shards: tuple[ShardCopy, ...]
    indices: tuple[ObservedIndex, ...]
    settings: ClusterSettings
    voting: VotingConfig | None
    running_snapshots: int | None
    snapshotted_indices: frozenset[str] | None
    running_operations: tuple[str, ...] | None = ()
    dangling: tuple[str, ...] | None = ()
    backups: Mapping[str, ObservedBackup] = field(default_factory=dict)
    shutdown_nodes: frozenset[str] = frozenset()
    active_features: frozenset[str] = frozenset()
    readiness: Readiness | None = None
    unusable_backups: Mapping[str, str] = field(default_factory=dict)
    repositories: tuple[ObservedRepository, ...] = ()
    missing_privileges: tuple[str, ...] | None = None
    unresponsive: tuple[str, ...] = ()
    rollback_backups: RollbackBackups | None = None
    merging_nodes: frozenset[str] = frozenset()
    policies: PolicyStatus = field(default_factory=PolicyStatus)
    delayed_indices: Mapping[str, str] = field(default_factory=dict)
    lost_mounts: Mapping[str, str] = field(default_factory=dict)
    snapshots: tuple[ObservedSnapshot, ...] = ()
    restores: Mapping[str, Restore] = field(default_factory=dict)
    deletions: Mapping[str, float] = field(default_factory=dict)

    # These lookup tables are built lazily and shared by all rules, because a large cluster has 100,000 shard copies.

    @cached_property
    def members(self) -> Mapping[str, ObservedNode]:
        """The responding nodes, by name."""
        return {node.name: node for node in self.nodes}

    @property
    def oldest_node(self) -> ObservedNode:
        return find_oldest_node(self.nodes)

    @property
    def has_closed_shards(self) -> bool:
        return all(node.engine is EngineKind.OPENSEARCH or node.version >= CLOSED_SHARDS for node in self.nodes)

    @cached_property
    def copies_by_node(self) -> Mapping[str, tuple[ShardCopy, ...]]:
        """The shard copies by node name, omitting empty nodes. A relocating copy is listed under its source."""
        by_node: dict[str, list[ShardCopy]] = {}
        for copy in self.shards:
            if copy.node is not None:
                by_node.setdefault(copy.node, []).append(copy)
        return {name: tuple(copies) for name, copies in by_node.items()}

    @cached_property
    def groups(self) -> Mapping[tuple[str, int], tuple[ShardCopy, ...]]:
        """All copies of each shard, including unassigned ones, by index and shard number."""
        groups: dict[tuple[str, int], list[ShardCopy]] = {}
        for copy in self.shards:
            groups.setdefault(copy.group, []).append(copy)
        return {group: tuple(copies) for group, copies in groups.items()}

    def find_node(self, name: str) -> ObservedNode | None:
        return self.members.get(name)

    def get_node_copies(self, name: str) -> tuple[ShardCopy, ...]:
        return self.copies_by_node.get(name, ())


@dataclass(frozen=True, slots=True)
class Decision:
    """An allocation decider's decision for a shard copy. `verdict` is NO, THROTTLE or YES."""

    decider: str
    verdict: str
    explanation: str
    node: str | None = None


@dataclass(frozen=True, slots=True)
class Explanation:
    """The allocation explanation for a shard copy (`_cluster/allocation/explain`).

    `can_move` is `yes`, `no`, `throttled` or `awaiting_info` for an assigned copy, and the engine's `can_allocate`
    value for an unassigned one. It is `unknown` if the engine has made no decision. `failure` is the error of the last
    attempt to start the copy, if that has failed. It can include a stack trace.
    """

    index: str
    shard: int
    primary: bool
    can_move: str
    decisions: tuple[Decision, ...]
    failure: str = ""

    @property
    def group(self) -> tuple[str, int]:
        return self.index, self.shard


@dataclass(frozen=True, slots=True)
class Move:
    """A request to relocate a started shard copy. `source` and `target` are node names."""

    index: str
    shard: int
    source: str
    target: str

    @property
    def group(self) -> tuple[str, int]:
        return self.index, self.shard


@dataclass(frozen=True, slots=True)
class MoveVerdict:
    """The engine's decision on a shard move (`_cluster/reroute?dry_run`). `decisions` omits YES decisions."""

    move: Move
    allowed: bool
    decisions: tuple[Decision, ...]


@dataclass(frozen=True, slots=True)
class RetentionLease:
    """The peer recovery retention lease of a shard copy.

    The lease determines whether the copy can recover by replaying operations, or must copy files.

    `retained_operations`: the number of operations that the lease still retains although the copy already has them.
    `age_s`: the time since the last renewal. Leases are renewed every 30 s.
    `docs`: the shard's document count.
    """

    index: str
    shard: int
    docs: int
    retained_operations: int
    bytes: int
    age_s: float | None = None

    @property
    def needs_file_recovery(self) -> bool:
        """Whether the shard copy would need a file-based recovery if its node stopped now.

        The engine drops the lease of a missing copy once it retains more operations than 10% of the shard's documents
        (`index.recovery.file_based_threshold`; ReplicationTracker, since Elasticsearch 7.6 and in OpenSearch). This
        uses half of that limit, because clients keep writing until the node has stopped.
        """
        return self.retained_operations > self.docs * _LEASE_SHARE


@dataclass(frozen=True, slots=True)
class ShardRecovery:
    """A running or finished peer recovery, from the engine's recovery API.

    `bytes` were transferred over the network in `took_ms`, which is 0 if unknown.
    """

    index: str
    shard: int
    source: str
    target: str
    started_at_ms: int
    bytes: int
    done: bool
    took_ms: int = 0

    @property
    def key(self) -> str:
        """An identifier for the recovery that is unique within the cluster."""
        return f"{self.index}/{self.shard}/{self.target}/{self.started_at_ms}"
