"""The state of a fake cluster whose nodes stop and return: members, votes, settings and shard copies.

`rolling_server.py` serves it. Unlike a real cluster, it never rebalances, and a replica waits for its stopped node
without a time limit. It has no index changes, no client traffic and no allocation rules except exclusions and
`cluster.routing.allocation.enable`.
"""

import base64
import hashlib
import time
from collections import Counter
from collections.abc import Hashable, Iterator
from dataclasses import dataclass, field

MASTERS = 3
_ALLOCATION = "cluster.routing.allocation"


def make_id(*parts: object) -> str:
    """Return a repeatable ID with the 22 characters of a real one."""
    return base64.urlsafe_b64encode(hashlib.sha256(repr(parts).encode()).digest()).decode()[:22]


def get_now_ms() -> int:
    return int(time.time() * 1000)


@dataclass(eq=False)
class RollingNode:
    """`version` is the installed version. The server sets `port` when the node first listens."""

    name: str
    host: str
    is_master_eligible: bool
    holds_data: bool
    version: str = "2.19.4"
    port: int = 0
    is_running: bool = True
    started_at_ms: int = field(default_factory=lambda: get_now_ms() - 86_400_000)
    starts: int = 1

    def __post_init__(self) -> None:
        self.id = make_id(self.name)

    @property
    def is_elasticsearch(self) -> bool:
        return self.version.startswith(("8.", "9."))

    @property
    def ephemeral_id(self) -> str:
        return make_id(self.name, self.starts)


@dataclass(frozen=True)
class RollingRecovery:
    """How a copy reached `target`. A new primary has no `source`. If `copies_files` is false, the files are reused."""

    source: RollingNode | None
    target: RollingNode
    started_at_ms: int
    copies_files: bool = True


@dataclass(eq=False)
class RollingCopy:
    """`node` holds the copy's files, even while the copy is unassigned. `recovery` is the latest completed one."""

    shard: int
    is_primary: bool
    node: RollingNode
    recovery: RollingRecovery
    state: str = "STARTED"
    active_recovery: RollingRecovery | None = None

    @property
    def is_serving(self) -> bool:
        return self.state in ("STARTED", "RELOCATING")


@dataclass(eq=False)
class RollingIndex:
    """`rendered` caches the parts of responses that describe this index. Each change clears it."""

    name: str
    copies: list[RollingCopy]
    rendered: dict[Hashable, str] = field(default_factory=dict)

    def list_shard_copies(self, shard: int) -> list[RollingCopy]:
        return self.copies[2 * shard : 2 * shard + 2]


class RollingState:
    """OpenSearch 2.19.4 or Elasticsearch 8.19.21 with three master-eligible nodes, and indices with one replica.

    `copies` is rounded down to whole indices. `recovery_s` is the duration of each recovery and relocation.
    `revision` increases with each change.
    """

    def __init__(
        self,
        nodes: int = 6,
        copies: int = 60,
        *,
        shards_per_index: int = 5,
        dedicated_masters: bool = True,
        recovery_s: float = 0,
        is_elasticsearch: bool = False,
    ) -> None:
        self.is_elasticsearch = is_elasticsearch
        self.nodes: dict[str, RollingNode] = {}
        for at in range(nodes):
            holds_data = at >= MASTERS or not dedicated_masters
            name = f"{'data' if holds_data else 'master'}-{at:03d}"
            self.nodes[name] = RollingNode(name, f"127.89.{at // 250}.{at % 250 + 1}", at < MASTERS, holds_data)
            if is_elasticsearch:
                self.nodes[name].version = "8.19.21"
        self.shards_per_index = shards_per_index
        self.recovery_s = recovery_s
        self.indices = {index.name: index for index in self._create_indices(copies // (2 * shards_per_index))}
        self.settings: dict[str, dict[str, str]] = {"persistent": {}, "transient": {}}
        self.voters = list(self.nodes.values())[:MASTERS]
        self.voting_exclusions: list[RollingNode] = []
        self.master: RollingNode | None = self.voters[0]
        self.term = self.revision = 1
        self._recovering: list[tuple[RollingIndex, RollingCopy, float]] = []

    def _create_indices(self, count: int) -> Iterator[RollingIndex]:
        """Spread the shards evenly, and the replicas of each node's primaries over all other nodes."""
        data = [node for node in self.nodes.values() if node.holds_data]
        if len(data) < 2:
            raise ValueError("the cluster needs at least two data nodes")
        for number in range(count):
            copies = []
            for shard in range(self.shards_per_index):
                turn, at = divmod(number * self.shards_per_index + shard, len(data))
                first, second = data[at], data[(at + 1 + turn % (len(data) - 1)) % len(data)]
                copies += [
                    RollingCopy(shard, True, first, RollingRecovery(None, first, first.started_at_ms)),
                    RollingCopy(shard, False, second, RollingRecovery(first, second, first.started_at_ms)),
                ]
            yield RollingIndex(f"logs-2026.12.{number % 31 + 1:02d}-{number:06d}", copies)

    def list_members(self) -> list[RollingNode]:
        return [node for node in self.nodes.values() if node.is_running]

    def iter_copies(self) -> Iterator[tuple[RollingIndex, RollingCopy]]:
        return ((index, copy) for index in self.indices.values() for copy in index.copies)

    def stop_node(self, node: RollingNode) -> None:
        """Remove the node, promote the replicas of its primaries, and cancel the recoveries that involve it."""
        node.is_running = False
        for index, copy in self.iter_copies():
            if (active := copy.active_recovery) and node in (active.source, active.target):
                copy.state, copy.active_recovery = "STARTED" if copy.is_serving else "UNASSIGNED", None
                index.rendered.clear()
            if copy.node is node:
                copy.state = "UNASSIGNED"
                index.rendered.clear()
                for other in index.list_shard_copies(copy.shard):
                    if copy.is_primary and other.is_serving:
                        copy.is_primary, other.is_primary = False, True
        self._recovering = [entry for entry in self._recovering if entry[1].active_recovery]
        self._publish()

    def start_node(self, node: RollingNode) -> None:
        node.is_running, node.started_at_ms, node.starts = True, get_now_ms(), node.starts + 1
        self._publish()

    def put_settings(self, changes: dict[str, dict[str, str | None]]) -> None:
        for layer, values in changes.items():
            merged = {**self.settings[layer], **values}
            self.settings[layer] = {key: str(value) for key, value in merged.items() if value is not None}
        self._publish()

    def set_voting_exclusions(self, nodes: list[RollingNode]) -> None:
        self.voting_exclusions = list(dict.fromkeys(nodes))
        self._publish()

    def can_relocate(self, index: RollingIndex, copy: RollingCopy, target: RollingNode) -> bool:
        copies = index.list_shard_copies(copy.shard)
        taken = {other.node for other in copies} | {o.active_recovery.target for o in copies if o.active_recovery}
        return copy.state == "STARTED" and target not in taken and self._accepts_copies(target)

    def relocate(self, index: RollingIndex, copy: RollingCopy, target: RollingNode) -> None:
        self._begin_recovery(index, copy, RollingRecovery(copy.node, target, get_now_ms()))

    def finish_recoveries(self) -> None:
        """Complete the recoveries that have run for `recovery_s`."""
        now_s = time.monotonic()
        while self._recovering and self._recovering[0][2] <= now_s:
            for index, copy, done_at_s in self._recovering:
                if done_at_s <= now_s and (active := copy.active_recovery):
                    copy.state, copy.node, copy.recovery, copy.active_recovery = "STARTED", active.target, active, None
                    index.rendered.clear()
            self._recovering = [entry for entry in self._recovering if entry[1].active_recovery]
            self._publish()

    def _begin_recovery(self, index: RollingIndex, copy: RollingCopy, recovery: RollingRecovery) -> None:
        copy.state, copy.active_recovery = "RELOCATING" if copy.is_serving else "INITIALIZING", recovery
        index.rendered.clear()
        self._recovering.append((index, copy, time.monotonic() + self.recovery_s))
        self.revision += 1

    def _publish(self) -> None:
        self.revision += 1
        self._elect_master()
        if self.master is not None:
            self._allocate()

    def _elect_master(self) -> None:
        """Choose the voting configuration as the engine does: an odd number of nodes, preferably running ones."""
        if 2 * sum(node.is_running for node in self.voters) <= len(self.voters):
            self.master = None
            return
        eligible = [node for node in list(self.nodes.values())[:MASTERS] if node not in self.voting_exclusions]
        eligible.sort(key=lambda node: (not node.is_running, node is not self.master))
        if eligible and eligible[0].is_running:
            is_complete = sum(node.is_running or node in self.voters for node in eligible) == MASTERS
            self.voters = eligible if is_complete else eligible[:1]
        if (master := next(node for node in self.voters if node.is_running)) is not self.master:
            self.master, self.term = master, self.term + 1

    def _allocate(self) -> None:
        """Return unassigned copies to their nodes, and move copies off excluded nodes."""
        is_enabled = self._get_setting(f"{_ALLOCATION}.enable") in ("", "all")
        accepting = [node for node in self.nodes.values() if self._accepts_copies(node)]
        excluded = set(self.list_members()) - set(accepting)
        counts = Counter(copy.node for _, copy in self.iter_copies())
        for index, copy in self.iter_copies():
            if copy.state == "UNASSIGNED" and copy.node in accepting:
                source = next((other.node for other in index.list_shard_copies(copy.shard) if other.is_serving), None)
                if copy.is_primary or (source and is_enabled):
                    recovery = RollingRecovery(source, copy.node, get_now_ms(), copies_files=False)
                    self._begin_recovery(index, copy, recovery)
            elif copy.node in excluded and is_enabled:
                targets = [node for node in accepting if self.can_relocate(index, copy, node)]
                if target := min(targets, key=counts.__getitem__, default=None):
                    counts[target] += 1
                    self.relocate(index, copy, target)

    def _accepts_copies(self, node: RollingNode) -> bool:
        names, ids = (self._get_setting(f"{_ALLOCATION}.exclude.{key}").split(",") for key in ("_name", "_id"))
        return node.is_running and node.holds_data and node.name not in names and node.id not in ids

    def _get_setting(self, key: str) -> str:
        return (self.settings["persistent"] | self.settings["transient"]).get(key, "")
