"""The data classes of a simulated cluster: nodes, indices, shard copies and recoveries. Other modules modify them."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any

from shardlift.model import CopyState, EngineKind, ShardCopy, Version
from shardlift.model.cluster_objects import Body, ObjectKind, PolicyStep
from shardlift.model.observation import NEW_COPY_REASONS
from shardlift.model.reindexing import FLOOD_BLOCK, WRITE_BLOCK
from shardlift.simulator.ism_jobs import IsmJob

ShardId = tuple[str, int]
"""The index name and shard number, shared by all copies of a shard."""

MIB = 2**20
INITIAL_RECOVERY = "index.routing.allocation.initial_recovery._id"
RESIZE_SOURCE = "index.resize.source.name"
LOAD_1M = 0.1
_MAX_DOCS_PER_S = 50_000


@dataclass(slots=True)
class ShardData:
    """A shard's data on a node's disk.

    `aid`: the allocation ID.
    `documents`: the number of operations that the data contains.
    `leased`: whether retention leases cover the missing operations, so that a recovery does not have to copy files.
    """

    aid: int
    documents: int
    leased: bool = True


@dataclass(slots=True)
class SimDataDirectory:
    """The contents of a node's data directory, other than shards.

    `opened_by`: the `SimNode.release` that last opened it.
    `state`: the cluster state when the node stopped.
    `returned`: the directory was restored from rollback data, and the node has not joined since.
    """

    opened_by: tuple[bool, Version] | None = None
    state: PersistedMetadata | None = None
    returned: bool = False


@dataclass(slots=True)
class SavedDataDirectory:
    """A copy of a node's data directory, saved for rollback."""

    node_id: str
    disk: list[tuple[ShardId, ShardData]]
    folder: SimDataDirectory


@dataclass(slots=True)
class SimRollbackData:
    """A host's rollback data for one upgrade. The old version is saved first, and the data directory later.

    `touched`: the node has opened or created a shard copy since the data was saved.
    `attempts`: the completed rollback attempts.
    """

    image_id: str
    engine: EngineKind
    version: Version
    tree: SavedDataDirectory | None = None
    touched: bool = False
    damaged: bool = False
    attempts: set[str] = field(default_factory=set)


@dataclass(slots=True, eq=False)
class SimNode:
    """A simulated node: its host, its process and its cluster membership (`up`).

    `serving`: the node responds to HTTP requests.
    `boot_s`: the seconds from process start until it is `up` and `serving`.
    `starts`: False if the process exits shortly after every start.
    `disk`: the data of shard copies that it is not currently serving.
    `filler_bytes`: the disk space used by other programs.
    `slowness`: a multiplier for its boot time and recovery times.
    `load_1m`: the load average of its two processors, or None if unknown.
    `extra`: it was added after cluster creation, and is removed from the simulation when deleted.
    `cold`: it has not recovered a shard since it booted.
    `errands`: the keys of completed host actions. A script that contains `exit 1` fails.
    `stray`: it has lost its configuration, and will form its own cluster on its next start.
    `kept`: the host's rollback data, by upgrade key.
    `keep_problem`: why the host cannot save rollback data, or empty if it can.
    `fails_with`: the ID of an image whose process opens the data directory and then exits.
    `remembers`: the process has the cluster state in memory.
    `reachable`: the host responds.
    """

    name: str
    address: str
    zone: str
    roles: frozenset[str]
    engine: EngineKind
    version: Version
    image_id: str
    node_id: str
    ephemeral_id: str
    pid: int | None = None
    up: bool = False
    serving: bool = False
    hung: bool = False
    booted: bool = False
    starts: bool = True
    boot_s: float = 8.0
    disk_bytes: int = 100_000 * MIB
    filler_bytes: int = 20_000 * MIB
    disk: dict[ShardId, ShardData] = field(default_factory=dict)
    set_aside: dict[str, dict[ShardId, ShardData]] = field(default_factory=dict)
    backups: set[str] = field(default_factory=set)
    restored: set[str] = field(default_factory=set)
    taken_over: set[str] = field(default_factory=set)
    errands: set[str] = field(default_factory=set)
    extra: bool = False
    cold: bool = False
    log: list[str] = field(default_factory=list)
    started_at_ms: int = 0
    writes: int = 0
    slowness: float = 1.0
    stray: bool = False
    load_1m: float | None = LOAD_1M
    folder: SimDataDirectory = field(default_factory=SimDataDirectory)
    kept: dict[str, SimRollbackData] = field(default_factory=dict)
    keep_problem: str = ""
    fails_with: str = ""
    remembers: bool = True
    reachable: bool = True

    @property
    def release(self) -> tuple[bool, Version]:
        """A version sort key that places every OpenSearch release after every Elasticsearch release."""
        return self.engine is EngineKind.OPENSEARCH, self.version

    @property
    def is_data_node(self) -> bool:
        return _has_data_role(self.roles)

    @property
    def is_master_eligible(self) -> bool:
        return bool(self.roles & {"master", "cluster_manager"})

    @property
    def is_responsive(self) -> bool:
        """Whether the process has booted and is not hung. Such a node votes even before it joins the cluster."""
        return self.pid is not None and self.booted and not self.hung

    @property
    def is_active_member(self) -> bool:
        """Whether the node is in the cluster and its process responds."""
        return self.up and self.pid is not None and not self.hung

    def mark_data_modified(self) -> None:
        """Record that the node opened or created a shard copy, so its data no longer matches its rollback data."""
        for rollback_data in self.kept.values():
            rollback_data.touched = True


def make_data_transfer_key(task_id: str) -> str:
    """Return the key under which `transfer_data` sets aside a node's existing data.

    A separate key avoids overwriting the older data that `switch_image` has set aside.
    """
    return f"{task_id}.again"


@lru_cache(maxsize=64)
def _has_data_role(roles: frozenset[str]) -> bool:
    return any(role == "data" or role.startswith("data_") for role in roles)


@dataclass(slots=True, eq=False)
class SimShardCopy:
    """A shard copy in the routing table.

    `target`: the node that it is relocating to, or None.
    `delayed_until_s`: the time until which allocation waits for its node to return.
    `documents`: the number of operations that it contains.
    `aid`: its allocation ID.
    `number`: its position in the routing table.
    `is_starting_first`: it is initializing, and has never been started.
    `observed`, `observed_with_size`: its cached `ShardCopy`, without and with the size.
    """

    index: str
    shard: int
    primary: bool
    state: CopyState
    node: str | None
    aid: int = 0
    documents: int = 0
    target: str | None = None
    delayed_until_s: float = 0.0
    reason: str | None = None
    is_starting_first: bool = False
    number: int = field(init=False, default=0)
    observed: ShardCopy | None = field(init=False, default=None)
    observed_with_size: ShardCopy | None = field(init=False, default=None)

    @property
    def group(self) -> ShardId:
        return self.index, self.shard

    @property
    def is_active(self) -> bool:
        return self.state in (CopyState.STARTED, CopyState.RELOCATING)

    @property
    def is_new(self) -> bool:
        return self.is_starting_first or self.reason in NEW_COPY_REASONS

    @property
    def label(self) -> str:
        return f"{self.index}[{self.shard}]{'p' if self.primary else 'r'}"


@dataclass(slots=True)
class Shard:
    """A shard's number of acknowledged operations, and the allocation IDs of its in-sync copies."""

    acknowledged: int = 0
    in_sync: set[int] = field(default_factory=set)


@dataclass(frozen=True, slots=True)
class IndexSpec:
    """An index to create. `copy_bytes` is the size of each of its shard copies."""

    name: str
    primaries: int = 1
    replicas: int = 1
    copy_bytes: int = MIB
    settings: Mapping[str, str] = field(default_factory=dict)


@dataclass(slots=True, eq=False)
class SimIndex:
    """A simulated index.

    `settings`: the index settings, with flat `index.*` keys.
    `leases_renewed_s`: when its retention leases are renewed. Until then, they do not cover the newest documents.
    `used`: whether clients write to it. This is False for an index that was just created.
    """

    name: str
    primaries: int
    replicas: int
    copy_bytes: int
    created_by: EngineKind
    created_on: Version
    settings: dict[str, str]
    closed: bool = False
    leases_renewed_s: float = 0.0
    mappings: dict[str, Any] = field(default_factory=dict)
    aliases: dict[str, dict[str, Any]] = field(default_factory=dict)
    data_stream: str | None = None
    used: bool = True
    rolled_over_ms: int | None = None

    def build_copies(self, shard: int, reason: str | None = None) -> list[SimShardCopy]:
        """Build the unassigned copies of a shard, with the primary first."""
        numbers = range(self.replicas + 1)
        return [
            SimShardCopy(self.name, shard, number == 0, CopyState.UNASSIGNED, None, reason=reason) for number in numbers
        ]

    @property
    def is_writable(self) -> bool:
        is_blocked = self.settings.get(WRITE_BLOCK) == "true" or FLOOD_BLOCK in self.settings
        return self.used and not self.closed and not is_blocked

    @property
    def has_auto_expand_replicas(self) -> bool:
        return self.settings.get("index.auto_expand_replicas", "false") != "false"


@dataclass(frozen=True, slots=True)
class StepDetails:
    """What ILM records about an index beside its position.

    `error`, `retries`: the type and reason of the step's last failure, and the number of automatic retries.
    `idle_master`: the master and its process, if it has never started the index's asynchronous step.
    """

    action_ms: int = 0
    step_ms: int = 0
    error: Mapping[str, str] = field(default_factory=dict)
    retries: int = 0
    idle_master: tuple[str, int | None] | None = None


@dataclass(slots=True)
class SlmRuns:
    """The results of an SLM policy's runs. The last success and failure are as the engine reports them."""

    last_success: Body = field(default_factory=dict)
    last_failure: Body = field(default_factory=dict)
    taken: int = 0
    failed: int = 0
    failed_since_success: int = 0


@dataclass(slots=True)
class GlobalState:
    """The global state in a snapshot. `objects` has the request body that creates each object.

    `temporary_settings`: Shardlift's record in the snapshot's metadata.
    """

    persistent: dict[str, str] = field(default_factory=dict)
    objects: dict[ObjectKind, dict[str, Body]] = field(default_factory=dict)
    slm_runs: dict[str, SlmRuns] = field(default_factory=dict)
    temporary_settings: str = ""


@dataclass(slots=True)
class PersistedMetadata:
    """The part of the cluster state that a master persists to disk. Newer states have a higher `number`.

    `snapshots`: the snapshot names that the cluster expects in the repository.
    `policy_steps`, `failed_steps`, `step_details`, `ism_jobs`: the state of the policies, as in `Surroundings`.
    """

    number: int
    persistent: dict[str, str]
    voting_excluded: set[str]
    upgrade_modes: set[str]
    indices: list[SimIndex]
    shards: list[tuple[ShardId, Shard]]
    snapshots: set[str]
    policy_steps: dict[str, PolicyStep] = field(default_factory=dict)
    failed_steps: dict[str, str] = field(default_factory=dict)
    step_details: dict[str, StepDetails] = field(default_factory=dict)
    ism_jobs: dict[str, IsmJob] = field(default_factory=dict)


@dataclass(slots=True)
class SimRepository:
    """The storage of the cluster's repository.

    `node`: the node whose data disk or container has it, or empty for a shared mount of `disk_bytes`.
    `is_in_container`: the installation of another image on that node deletes it.
    `is_visible`: the hosts report where it is.
    `written`: for each snapshot, the bytes that it adds, and the times between which it writes them.
    """

    node: str = ""
    is_in_container: bool = False
    is_visible: bool = True
    disk_bytes: int = 2**50
    written: dict[str, tuple[int, float, float]] = field(default_factory=dict)

    def measure_written_bytes(self, name: str, now_s: float) -> int:
        size_bytes, from_s, until_s = self.written.get(name, (0, 0, 0))
        return size_bytes if now_s >= until_s else int(size_bytes * (now_s - from_s) / (until_s - from_s))

    def measure_used_bytes(self, now_s: float) -> int:
        return sum(self.measure_written_bytes(name, now_s) for name in self.written)


@dataclass(slots=True)
class SimSnapshotIndex:
    """An index in a snapshot, with each shard's document count. `complete` is False if a shard is missing.

    `step`, `failed_step`, `details`, `rollover`: its ILM state at the end of the snapshot, as in `Surroundings`.
    """

    index: SimIndex
    documents: list[int]
    complete: bool = True
    step: PolicyStep | None = None
    failed_step: str | None = None
    details: StepDetails | None = None
    rollover: str | None = None


@dataclass(slots=True)
class SimIndexRestore:
    """The restore of one index from a snapshot. Its data is copied between `from_s` and `until_s`."""

    snapshot: str
    documents: list[int]
    from_s: float
    until_s: float
    started_at_ms: int


@dataclass(slots=True)
class SimReindexTask:
    """A simulated `_reindex` task, which is lost if its node leaves the cluster.

    `copied`: the number of documents in the new index at time `since_s`.
    `number`: the ID of the scheduled event that completes the task. Rethrottling schedules a new event, which
    supersedes the old one.
    """

    old: str
    new: str
    node: str
    total: int
    per_second: int
    since_s: float
    copied: float = 0.0
    number: int = 0
    running: bool = True
    failure: str = ""

    @property
    def effective_rate(self) -> int:
        return min(self.per_second, _MAX_DOCS_PER_S)

    def count_copied(self, now_s: float) -> float:
        """Return the number of documents that the task has copied so far."""
        newly_copied = (now_s - self.since_s) * self.effective_rate if self.running else 0
        return min(self.copied + newly_copied, self.total)


@dataclass(slots=True)
class SimMergePart:
    """One node's part of a force merge, which its process `pid` finishes at `until_s` unless it is interrupted."""

    node: str
    pid: int | None
    until_s: float
    is_done: bool = False
    is_lost: bool = False


@dataclass(slots=True)
class SimForceMerge:
    """A force merge, whose top-level `task` runs in the process `pid` of the node `coordinator`."""

    index: str
    task: str
    coordinator: str
    pid: int | None
    parts: list[SimMergePart]
    has_responded: bool = False


@dataclass(slots=True, eq=False)
class SimShardRecovery:
    """A shard recovery in progress, from the primary's node (`source`) to `target`.

    `replay`: the target already has the data, and receives only the missing operations.
    `known_s`: the simulated time at which both nodes have received the cluster state with this recovery.
    """

    copy: SimShardCopy
    source: str
    target: str
    total_bytes: int
    left_bytes: float
    started_at_ms: int
    replay: bool = False
    done: bool = False
    known_s: float = 0.0


@dataclass(slots=True, eq=False)
class TransferRates:
    """The current transfer rate of each shard recovery, in bytes per second.

    The rates apply from `since_s`, when a recovery last started or finished. They are keyed by the recovery object
    instead of its `id()`, because Python can reuse the `id()` of a canceled recovery.
    """

    since_s: float
    rates: dict[SimShardRecovery, float]


@dataclass(frozen=True, slots=True)
class ScheduledEvent:
    """A scheduled event in serializable form: its name and arguments."""

    name: str
    arguments: tuple[str | int, ...]
