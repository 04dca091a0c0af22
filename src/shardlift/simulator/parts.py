"""The parts of a simulated cluster: nodes, indices, shard copies and recoveries. Other modules change them."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any

from shardlift.model import CopyState, EngineKind, ShardCopy, Version

Group = tuple[str, int]
"""Index and shard number. All copies of a shard have the same."""

MIB = 2**20
LOAD_1M = 0.1


@dataclass(slots=True)
class Data:
    """The data of one shard on a disk: operations up to `documents`, under the allocation id `aid`.

    `leased`: retention leases keep the operations that it misses, so a recovery need not send its files again.
    """

    aid: int
    documents: int
    leased: bool = True


@dataclass(slots=True)
class Folder:
    """What a data folder holds besides shards.

    `opened_by`: the `SimNode.release` that has used it last. `state`: the cluster's state when the node stopped.
    `returned`: the folder was made from kept files, and the node has not joined since.
    """

    opened_by: tuple[bool, Version] | None = None
    state: Metadata | None = None
    returned: bool = False


@dataclass(slots=True)
class KeptTree:
    """A kept data folder."""

    node_id: str
    disk: list[tuple[Group, Data]]
    folder: Folder


@dataclass(slots=True)
class KeptFiles:
    """What a host keeps for one upgrade: the release, and then the data.

    `touched`: the node has opened or created a shard copy since. `attempts`: the returns that are complete.
    """

    image_id: str
    engine: EngineKind
    version: Version
    tree: KeptTree | None = None
    touched: bool = False
    damaged: bool = False
    attempts: set[str] = field(default_factory=set)


@dataclass(slots=True, eq=False)
class SimNode:
    """A node: its host, its process, and whether it is in the cluster (`up`).

    - `serving`: it answers HTTP. `boot_s`: seconds from the start of its process until it is `up` and `serving`.
    - `starts`: False if its process ends soon after each start.
    - `disk`: data of the copies that it does not serve now. `filler_bytes`: other programs' data on its disk.
    - `slowness`: how many times longer it takes to boot, and to send or receive a copy.
    - `load_1m`: load average of its two processors, None if unknown.
    - `extra`: someone added it after the cluster was created. It disappears when it is deleted.
    - `cold`: it has recovered nothing since it booted.
    - `errands`: what its host has done for the operator, by key. A script that contains `exit 1` fails.
    - `stray`: it has lost its configuration, and forms a cluster of its own at its next start.
    - `kept`: what its host keeps, by the upgrade's key. `keep_problem`: why the host cannot, empty if it can.
    - `fails_with`: id of an image whose process opens the data folder, and then ends.
    - `remembers`: its process has the cluster's state in memory. `reachable`: its host answers.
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
    disk: dict[Group, Data] = field(default_factory=dict)
    set_aside: dict[str, dict[Group, Data]] = field(default_factory=dict)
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
    folder: Folder = field(default_factory=Folder)
    kept: dict[str, KeptFiles] = field(default_factory=dict)
    keep_problem: str = ""
    fails_with: str = ""
    remembers: bool = True
    reachable: bool = True

    @property
    def release(self) -> tuple[bool, Version]:
        """Sorts nodes by age: every OpenSearch is newer than every Elasticsearch, regardless of its number."""
        return self.engine is EngineKind.OPENSEARCH, self.version

    @property
    def holds_data(self) -> bool:
        return _hold_data(self.roles)

    @property
    def eligible(self) -> bool:
        return bool(self.roles & {"master", "cluster_manager"})

    @property
    def awake(self) -> bool:
        """Its process has booted and answers. It votes even before it has joined the cluster."""
        return self.pid is not None and self.booted and not self.hung

    @property
    def working(self) -> bool:
        """It is in the cluster, and its process answers."""
        return self.up and self.pid is not None and not self.hung

    def opens_copy(self) -> None:
        """Note that it opens or creates a shard copy, so that its data differs from all kept data."""
        for kept in self.kept.values():
            kept.touched = True


def again(key: str) -> str:
    """Return the key under which `hand_over` sets aside data that is newer than what `switch` set aside."""
    return f"{key}.again"


@lru_cache(maxsize=64)
def _hold_data(roles: frozenset[str]) -> bool:
    return any(role == "data" or role.startswith("data_") for role in roles)


@dataclass(slots=True, eq=False)
class Copy:
    """One entry of the routing table.

    - `target`: the node to which it moves, None if it does not move.
    - `delayed_until_s`: until then it waits for its node to return.
    - `documents`: how many operations it has. `aid`: its allocation id. `number`: its position in the table.
    - `seen` and `sized`: cached `ShardCopy` of it, without and with its size.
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
    number: int = field(init=False, default=0)
    seen: ShardCopy | None = field(init=False, default=None)
    sized: ShardCopy | None = field(init=False, default=None)

    @property
    def group(self) -> Group:
        return self.index, self.shard

    @property
    def serving(self) -> bool:
        return self.state in (CopyState.STARTED, CopyState.RELOCATING)

    @property
    def label(self) -> str:
        return f"{self.index}[{self.shard}]{'p' if self.primary else 'r'}"


@dataclass(slots=True)
class Shard:
    """A shard: how many operations were acknowledged, and which allocation ids have all of them."""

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
    """An index. `settings` are flat `index.*` keys.

    `leases_renewed_s`: until then, the retention leases of its copies ignore the newest documents. `used`: clients
    write to it. They do not know an index that someone has just created.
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

    def build_copies(self, shard: int, reason: str | None = None) -> list[Copy]:
        """Return the unassigned copies of a shard, the primary first."""
        numbers = range(self.replicas + 1)
        return [Copy(self.name, shard, number == 0, CopyState.UNASSIGNED, None, reason=reason) for number in numbers]

    @property
    def writable(self) -> bool:
        return self.used and not self.closed and self.settings.get("index.blocks.write") != "true"

    @property
    def expands(self) -> bool:
        return self.settings.get("index.auto_expand_replicas", "false") != "false"


@dataclass(slots=True)
class Metadata:
    """The part of the cluster's state that a master writes to its disk. A later one has a higher `number`.

    `snapshots`: the names that it expects in the repository.
    """

    number: int
    persistent: dict[str, str]
    voting_excluded: set[str]
    upgrade_modes: set[str]
    indices: list[SimIndex]
    shards: list[tuple[Group, Shard]]
    snapshots: set[str]


@dataclass(slots=True)
class SavedIndex:
    """An index in a snapshot, with the documents of each shard. `complete`: no shard is missing."""

    index: SimIndex
    documents: list[int]
    complete: bool = True


@dataclass(slots=True)
class Restoring:
    """An index that comes from a snapshot. Its bytes are copied from `from_s` to `until_s`."""

    snapshot: str
    documents: list[int]
    from_s: float
    until_s: float
    started_at_ms: int


@dataclass(slots=True)
class Reindex:
    """A `_reindex`. `copied` documents were in the new index at `since_s`. It ends when its node leaves the cluster.

    `number`: of the event that completes it, because a change of speed schedules another one.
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


@dataclass(slots=True, eq=False)
class Move:
    """A running recovery. `target` builds `copy` from `source`, the node of the primary.

    `replay`: the target already has the data, and receives only the operations that it missed. `known_s`: when, in the
    cluster's time, both source and target have received the cluster state with this recovery.
    """

    copy: Copy
    source: str
    target: str
    total_bytes: int
    left_bytes: float
    started_at_ms: int
    replay: bool = False
    done: bool = False
    known_s: float = 0.0


@dataclass(slots=True, eq=False)
class Flow:
    """Bytes per second of each recovery, since the last recovery began or ended.

    The key is the move itself, because another object can get the `id` of a cancelled move.
    """

    since_s: float
    rates: dict[Move, float]


@dataclass(frozen=True, slots=True)
class Due:
    """A scheduled event as data, so that it can be stored: its name and its arguments."""

    name: str
    arguments: tuple[str | int, ...]
