"""An observation: what Shardlift has read from a running cluster at one moment.

Rules and planner see nothing else. None always means "unknown", and never counts as healthy.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum
from functools import cached_property

from shardlift.model.image import EngineKind, Version
from shardlift.model.readiness import Readiness
from shardlift.model.snapshot import RepositorySeen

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
class HealthSeen:
    """The answer of `GET _cluster/health`.

    `timed_out`: the condition of the request was not met in time. `pending_tasks`: cluster state updates in the queue
    of the master. `in_flight_fetch`: unanswered requests of the master for the shard copies on the disks of data nodes;
    it allocates only after them.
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
    def stable(self) -> bool:
        """Return whether no copy is relocating or initializing."""
        return self.relocating == 0 and self.initializing == 0

    @property
    def state_recovered(self) -> bool:
        """Return whether the cluster state is recovered. Only an unrecovered cluster is red without any shards."""
        return self.status is not Health.RED or bool(self.active_shards or self.initializing or self.unassigned)


@dataclass(frozen=True, slots=True)
class PluginSeen:
    name: str
    version: str


@dataclass(frozen=True, slots=True)
class NodeSeen:
    """One member of the cluster. `id` lives in the data path, `ephemeral_id` is new at each start of the process.

    `roles` are the engine's words (`data`, `ingest`, `master` or `cluster_manager`, ...). Disk sizes in bytes, load
    figures as the engine gives them, all None when unread. `*_total` and `*_time_ms` only grow while the process lives:
    queries and indexing operations done on its copies and the time they took, and requests refused by its search and
    write queues. `installed_as`: `deb`, `rpm`, `docker`, `tar` and so on, empty if unknown. `unfinished`: whether its
    release is a candidate, such as 9.0.0-rc1. `home`: the folder of its engine. `flavor`: `oss` for an Elasticsearch
    without X-Pack. `reported_name`: the node's own name, if it differs from the one that Shardlift has stored.
    """

    name: str
    id: str
    ephemeral_id: str
    address: str
    engine: EngineKind
    version: Version
    roles: frozenset[str]
    attributes: Mapping[str, str]
    plugins: tuple[PluginSeen, ...]
    started_at_ms: int | None = None
    installed_as: str = ""
    unfinished: bool = False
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

    @property
    def named_by_container(self) -> bool:
        """Whether its name is a container ID, and so changes whenever the container is recreated."""
        return _CONTAINER_ID.fullmatch(self.reported_name or self.name) is not None

    @property
    def from_package(self) -> bool:
        return self.installed_as in {"deb", "rpm"}

    @property
    def may_be_container(self) -> bool:
        """Whether it is worth asking. OpenSearch's images look like an archive in /usr/share/opensearch."""
        return self.named_by_container or (not self.from_package and self.home == f"/usr/share/{self.engine}")

    @property
    def release(self) -> tuple[bool, Version]:
        """Orders nodes by age of their release. OpenSearch follows Elasticsearch, though its numbers begin anew."""
        return self.engine is EngineKind.OPENSEARCH, self.version

    @property
    def exempts_expanded(self) -> bool:
        """Whether its release ignores awareness for an index that expands to all nodes."""
        return self.version >= _FIRST_EXEMPTING[self.engine]

    @property
    def holds_data(self) -> bool:
        return any(role == "data" or role.startswith("data_") for role in self.roles)

    @property
    def only_caches(self) -> bool:
        """Whether its disk has only a cache of snapshots. The cache fills the disk, and the engine ignores that."""
        return {role for role in self.roles if role == "data" or role.startswith("data_")} == {"data_frozen"}

    @property
    def master_eligible(self) -> bool:
        return "master" in self.roles or "cluster_manager" in self.roles

    @property
    def disk_used_bytes(self) -> int | None:
        if self.disk_total_bytes is None or self.disk_available_bytes is None:
            return None
        return self.disk_total_bytes - self.disk_available_bytes


_SERVING = (CopyState.STARTED, CopyState.RELOCATING)


@dataclass(frozen=True, slots=True)
class ShardCopy:
    """One copy of one shard. `node` is None while unassigned; `size_bytes` is None where the engine did not say.

    `relocating_to` names the target node while state is RELOCATING. `unassigned_reason` is the engine's word
    (`NODE_LEFT`, `INDEX_CREATED`, ...). `search_only`: a copy for searches alone, which OpenSearch never promotes.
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

    @property
    def group(self) -> tuple[str, int]:
        """The index and the shard number, which all copies of one shard share."""
        return self.index, self.shard

    @property
    def serving(self) -> bool:
        """Whether it could be the only copy: a relocating source serves until its target has taken over."""
        return self.state in _SERVING and not self.search_only


@dataclass(frozen=True, slots=True)
class IndexSeen:
    """One index. `created_on` is the engine version that created it; `settings` are flat `index.*` keys as strings.

    `system`: the engine or a plugin keeps its own data there.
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
    def segment_replication(self) -> bool:
        """Whether replicas copy segments from their primary instead of indexing themselves."""
        return self.settings.get("index.replication.type", "").upper() == "SEGMENT"

    @property
    def expands(self) -> bool:
        """Whether the engine chooses the number of replicas (`index.auto_expand_replicas`)."""
        return self.settings.get("index.auto_expand_replicas", "false") != "false"

    @property
    def expands_to_all(self) -> bool:
        """Whether every data node is meant to hold a copy; such a copy need not move, it is complete elsewhere."""
        return self.settings.get("index.auto_expand_replicas", "false").endswith("-all")

    @property
    def searchable_snapshot(self) -> bool:
        """Whether its copies are read from a snapshot repository (Elasticsearch `snapshot`, OpenSearch
        `remote_snapshot`) and not written by anybody."""
        return self.settings.get("index.store.type", "") in {"snapshot", "remote_snapshot"}

    @property
    def frozen(self) -> bool:
        """Whether `_freeze` of Elasticsearch 7 has frozen it. That is not the same as the frozen tier."""
        return self._is_on("index.frozen")

    @property
    def follower(self) -> bool:
        """Whether it follows an index of another cluster."""
        return self._is_on("index.xpack.ccr.following_index")

    @property
    def read_only(self) -> bool:
        """Whether Elasticsearch has made sure that nobody writes to it. A write block of 7.x does not say so."""
        if self.closed and self._is_on("index.verified_before_close"):
            return True
        blocked = self._is_on("index.blocks.write") or self._is_on("index.blocks.read_only")
        return blocked and (self.searchable_snapshot or self._is_on("index.verified_read_only"))

    def _is_on(self, key: str) -> bool:
        return self.settings.get(key, "").lower() == "true"


@dataclass(frozen=True, slots=True)
class ClusterSettings:
    """`GET _cluster/settings?flat_settings=true`: each layer as flat keys to strings (lists joined by commas).

    `defaults` holds what the configuration file of the node asked and the engine itself say, for the keys that matter
    here, and the awareness settings in the master's file. It is empty when it was not asked for.
    """

    persistent: Mapping[str, str] = field(default_factory=dict)
    transient: Mapping[str, str] = field(default_factory=dict)
    defaults: Mapping[str, str] = field(default_factory=dict)

    def layer(self, name: str) -> Mapping[str, str]:
        """`persistent` or `transient`."""
        return {"persistent": self.persistent, "transient": self.transient}[name]

    def effective(self, key: str) -> str | None:
        """The value in force: transient, persistent, then the defaults."""
        return self.transient.get(key, self.persistent.get(key, self.defaults.get(key)))

    @property
    def archived(self) -> tuple[str, ...]:
        """Keys that the running version does not know; the engine refuses every settings update while there are any."""
        return tuple(sorted(key for key in {*self.persistent, *self.transient} if key.startswith("archived.")))


@dataclass(frozen=True, slots=True)
class VotingSeen:
    """The committed voting configuration and the exclusions, as node ids and names. 6.8 has none."""

    config_ids: frozenset[str]
    excluded_names: frozenset[str]


@dataclass(frozen=True, slots=True)
class BackupSeen:
    """The newest successful snapshot that holds an index. `partial`: a newer one that lacks shards, if there is one."""

    snapshot: str
    ended_at: datetime | None
    repository: str = ""
    partial: str = ""


@dataclass(frozen=True)
class Observation:
    """Everything read once. `shards` and `indices` cover all indices, hidden, system and closed ones too.

    `running_snapshots` counts snapshots under way; `snapshotted` names the indices that are in at least one
    successful snapshot; `backups` has the newest snapshot of each index, as far as known; `running_work` names
    actions under way that a restart would break (reindex, update by query, force merge, shrink, ...); `dangling` names
    indices found on a disk but not in the cluster; `leaving` names members that somebody has announced to shut down
    (Elasticsearch's `_nodes/shutdown`); `jobs` names the features (`ml`, `transform`) with running jobs that no upgrade
    mode has paused. What could not be read is None, except `backups`, which then lacks the index. `readiness` is None
    if nobody asked for it. `uncounted` says for an index without a backup why a snapshot with its name is none.
    `lacking` names the privileges for restores and rollbacks that the login lacks; None if nobody asked.
    """

    at: datetime
    health: HealthSeen
    nodes: tuple[NodeSeen, ...]
    elected: str | None
    shards: tuple[ShardCopy, ...]
    indices: tuple[IndexSeen, ...]
    settings: ClusterSettings
    voting: VotingSeen | None
    running_snapshots: int | None
    snapshotted: frozenset[str] | None
    running_work: tuple[str, ...] | None = ()
    dangling: tuple[str, ...] | None = ()
    backups: Mapping[str, BackupSeen] = field(default_factory=dict)
    leaving: frozenset[str] = frozenset()
    jobs: frozenset[str] = frozenset()
    readiness: Readiness | None = None
    uncounted: Mapping[str, str] = field(default_factory=dict)
    repositories: tuple[RepositorySeen, ...] = ()
    lacking: tuple[str, ...] | None = None

    # Maps built when first asked for, once for all rules: a big cluster has a hundred thousand copies.

    @cached_property
    def members(self) -> Mapping[str, NodeSeen]:
        """By name."""
        return {node.name: node for node in self.nodes}

    @cached_property
    def by_node(self) -> Mapping[str, tuple[ShardCopy, ...]]:
        """The copies on each node that has any, by its name. A relocating copy is on its source."""
        found: dict[str, list[ShardCopy]] = {}
        for copy in self.shards:
            if copy.node is not None:
                found.setdefault(copy.node, []).append(copy)
        return {name: tuple(copies) for name, copies in found.items()}

    @cached_property
    def groups(self) -> Mapping[tuple[str, int], tuple[ShardCopy, ...]]:
        """All copies of each shard, unassigned ones too, by index and shard number."""
        found: dict[tuple[str, int], list[ShardCopy]] = {}
        for copy in self.shards:
            found.setdefault(copy.group, []).append(copy)
        return {group: tuple(copies) for group, copies in found.items()}

    def node(self, name: str) -> NodeSeen | None:
        return self.members.get(name)

    def copies_on(self, name: str) -> tuple[ShardCopy, ...]:
        return self.by_node.get(name, ())


@dataclass(frozen=True, slots=True)
class Decision:
    """The answer of one allocation decider about one shard copy: `verdict` is NO, THROTTLE or YES."""

    decider: str
    verdict: str
    explanation: str
    node: str | None = None


@dataclass(frozen=True, slots=True)
class Explanation:
    """Why a copy is where it is (`_cluster/allocation/explain`).

    `can_move` is `yes`, `no`, `throttled` or `awaiting_info` for an assigned copy, and the engine's `can_allocate`
    word for an unassigned one.
    """

    index: str
    shard: int
    primary: bool
    can_move: str
    decisions: tuple[Decision, ...]


@dataclass(frozen=True, slots=True)
class Move:
    """A request to relocate one started shard copy from one node to another. Both are node names."""

    index: str
    shard: int
    source: str
    target: str

    @property
    def group(self) -> tuple[str, int]:
        return self.index, self.shard


@dataclass(frozen=True, slots=True)
class MoveVerdict:
    """What the engine would say to a move (`_cluster/reroute?dry_run`). `decisions` holds those that are not YES."""

    move: Move
    allowed: bool
    decisions: tuple[Decision, ...]


@dataclass(frozen=True, slots=True)
class RetainedCopy:
    """The retention lease of one shard copy. It decides whether the copy recovers by operations or by files.

    `behind`: operations that its peer recovery retention lease still retains although the copy has them. Leases are
    renewed every 30 s, this one last `age_s` ago. `docs`: documents of the shard.
    """

    index: str
    shard: int
    docs: int
    behind: int
    bytes: int
    age_s: float | None = None

    @property
    def rebuilt(self) -> bool:
        """Whether the engine would send all files of the copy again, if its node stopped now.

        The engine ends the lease of a missing copy once it retains more operations than a tenth of the shard's
        documents (`index.recovery.file_based_threshold`; ReplicationTracker, since Elasticsearch 7.6 and in
        OpenSearch). We use half of that limit, because clients continue to write until the node has stopped.
        """
        return self.behind > self.docs * _LEASE_SHARE


@dataclass(frozen=True, slots=True)
class Recovery:
    """One finished or running peer recovery, from the engine's own recovery API.

    `bytes` were sent over the wire, within `took_ms`; 0 if that is unknown.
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
        """An id of this recovery that is unique within the cluster."""
        return f"{self.index}/{self.shard}/{self.target}/{self.started_at_ms}"
