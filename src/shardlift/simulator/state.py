"""The current state and scheduled events of a simulated cluster.

The modules for allocation, shard movement, membership, data directories and snapshots operate on this state.
"""

import heapq
from collections.abc import Callable, Collection

from shardlift.model import DEFAULT_ZONE_ATTRIBUTE, CopyState, ObservedSnapshot
from shardlift.simulator.ailments import Ailments
from shardlift.simulator.entities import (
    GlobalState,
    ScheduledEvent,
    Shard,
    ShardData,
    ShardId,
    SimIndex,
    SimIndexRestore,
    SimNode,
    SimReindexTask,
    SimRepository,
    SimShardCopy,
    SimShardRecovery,
    SimSnapshotIndex,
    TransferRates,
)
from shardlift.simulator.routing import NodeShardUsage, RoutingTable
from shardlift.simulator.settings import EffectiveSettings
from shardlift.simulator.surroundings import Surroundings
from shardlift.timing.clock import Clock

Event = Callable[[], str]

SNAPSHOT_DIRECTORY = "snapshots"


class SimClusterState:
    """The mutable state of a simulated cluster.

    `effects`: all host changes, in order.
    `without_clients`: the nodes that are removed from the load balancer.
    `configured`: the cluster settings in every node's configuration file.
    `zone_attribute`: the name of the node attribute that holds the zone.
    `attributes`: the other node attributes, by node name.
    `returns`: the number of rollbacks to an older state.
    `undone_writes`: the acknowledged writes that those rollbacks discarded.
    `repository_disabled`: the repository does not match the restored state, and fails until it is registered again.
    `repository_shared`: if False, each node has its own directory. Snapshots still succeed, but verification fails.
    `may_verify`: Shardlift's account is permitted to verify the repository.
    `recovers_at_s`: set while the master delays cluster state recovery after a full-cluster restart.
    """

    def __init__(self, nodes: list[SimNode], indices: list[SimIndex], copies: list[SimShardCopy], clock: Clock) -> None:
        self.nodes = {node.name: node for node in nodes}
        self.indices = {index.name: index for index in indices}
        self.copies = copies
        self.shards: dict[ShardId, Shard] = {copy.group: Shard() for copy in copies}
        self.zone_attribute = DEFAULT_ZONE_ATTRIBUTE
        self.attributes: dict[str, dict[str, str]] = {}
        self.configured: dict[str, str] = {}
        self.persistent: dict[str, str] = {}
        self.transient: dict[str, str] = {}
        self.voting_excluded: set[str] = set()
        self.jobs: set[str] = set()  # features with running jobs
        self.upgrade_modes: set[str] = set()
        self.voters: tuple[str, ...] = tuple(node.node_id for node in nodes if node.is_master_eligible)
        self.elected: str | None = None
        self.without_clients: set[str] = set()
        self.requests: dict[str, int] = {}
        self.effects: list[tuple[str, str]] = []
        self.moves: list[SimShardRecovery] = []
        self.recovered: list[SimShardRecovery] = []
        self.flow: TransferRates | None = None
        self.flow_number = 0
        self.snapshotting: frozenset[ShardId] = frozenset()
        self.snapshots: dict[str, ObservedSnapshot] = {}
        self.repository_location = SNAPSHOT_DIRECTORY
        self.archives: dict[str, str] = {}  # locations of read-only repositories, by name
        self.archived: dict[str, list[ObservedSnapshot]] = {}  # snapshots at earlier locations
        self.saved_indices: dict[str, dict[str, SimSnapshotIndex]] = {}  # by snapshot and name
        self.saved_states: dict[str, GlobalState] = {}  # by snapshot
        self.restores: dict[str, SimIndexRestore] = {}
        self.reindexing: dict[str, SimReindexTask] = {}
        self.failed_writes = 0
        self.returns = self.undone_writes = 0
        self.repository = SimRepository()
        self.repository_disabled = False
        self.repository_read_only = False
        self.dangling: tuple[str, ...] = ()
        self.repository_shared = True
        self.may_verify = True
        self.ailments = Ailments()
        self.surroundings = Surroundings()
        self.recovers_at_s: float | None = None
        self.clock = clock
        self.speed = 1.0
        self.now_s = clock.elapsed_s()
        self.due: list[tuple[float, int, ScheduledEvent | Event]] = []
        self.last_number = 0
        self.write_every_s = 0.0
        self.next_write_s = 0.0
        self.routing = RoutingTable(copies)
        self._effective_settings = EffectiveSettings({}, {}, {})

    # Time and events

    def schedule_callback(self, seconds: float, event: Event) -> None:
        """Schedule a callback to run after a delay in seconds.

        The callback must return a log message or an empty string. Unlike a named event, it cannot be serialized.
        """
        heapq.heappush(self.due, (self.now_s + seconds, self.allocate_sequence_number(), event))

    def schedule_event(self, seconds: float, name: str, *arguments: str | int) -> None:
        """Schedule a named, serializable event after a delay in seconds."""
        heapq.heappush(
            self.due, (self.now_s + seconds, self.allocate_sequence_number(), ScheduledEvent(name, arguments))
        )

    def find_event_time_s(self, name: str, subject: str) -> float | None:
        """Return when the named event with this first argument is due, or None if there is none."""
        scheduled = ((at_s, event) for at_s, _, event in self.due if isinstance(event, ScheduledEvent))
        return next((at_s for at_s, event in scheduled if (event.name, *event.arguments[:1]) == (name, subject)), None)

    def get_next_event_time_s(self) -> float | None:
        """Return the time of the next scheduled event, or None. Client writes are not events."""
        return self.due[0][0] if self.due else None

    def allocate_sequence_number(self) -> int:
        self.last_number += 1
        return self.last_number

    def to_wall_time_ms(self, at_s: float) -> int:
        """Convert simulated seconds to a wall-clock timestamp in milliseconds."""
        return int((self.clock.now().timestamp() - (self.clock.elapsed_s() - at_s) / self.speed) * 1000)

    # Queries

    def get_shard_copies(self, group: ShardId) -> list[SimShardCopy]:
        return self.routing.get_shard_copies(group)

    def find_primary(self, group: ShardId) -> SimShardCopy | None:
        """Return the shard's primary copy, or None if it is unassigned."""
        return next((copy for copy in self.get_shard_copies(group) if copy.primary and copy.node is not None), None)

    def list_node_copies(self, name: str) -> list[SimShardCopy]:
        return self.routing.list_node_copies(name)

    def get_allocated_copies(self, name: str) -> Collection[SimShardCopy]:
        """Return the shard copies that are on the node or relocating to it."""
        return self.routing.get_allocated_copies(name)

    def get_node_usage(self, name: str) -> NodeShardUsage:
        """Return the number and total size of the shard copies that are on the node or relocating to it."""
        return self.routing.get_node_usage(name, self.indices)

    def get_used_bytes(self, node: SimNode) -> int:
        used = node.filler_bytes + self.get_node_usage(node.name).bytes
        if self.repository.node == node.name and not self.repository.is_in_container:
            used += self.repository.measure_used_bytes(self.now_s)
        if partial := self.measure_partial_copies():
            used += sum(partial.get(copy.index, 0) for copy in self.get_allocated_copies(node.name))
        return used

    def measure_partial_copies(self) -> dict[str, int]:
        """Return the size of each shard of the indices that an unfinished reindex task has written to."""
        sizes = dict(self.ailments.partial_bytes)
        for task in self.reindexing.values():
            if task.running and task.total and task.old in self.indices:
                size = int(self.indices[task.old].copy_bytes * task.count_copied(self.now_s) / task.total)
                sizes[task.new] = max(size, sizes.get(task.new, 0))
        return sizes

    def get_master_process(self) -> tuple[str, int | None]:
        """Return the name and the process ID of the elected master. There must be one."""
        master = self.nodes[self.elected or ""]
        return master.name, master.pid

    def get_setting(self, key: str) -> str:
        return self.transient.get(key, self.persistent.get(key, self.configured.get(key, "")))

    def get_node_attribute(self, node: SimNode, name: str) -> str | None:
        """Return the value of `node.attr.<name>`, or None if it is not set."""
        return node.zone if name == self.zone_attribute else self.attributes.get(node.name, {}).get(name)

    @property
    def effective_settings(self) -> EffectiveSettings:
        """The effective cluster settings, cached until a setting changes."""
        if not self._effective_settings.is_current(self.configured, self.persistent, self.transient):
            self._effective_settings = EffectiveSettings(self.configured, self.persistent, self.transient)
        return self._effective_settings

    def has_quorum_without(self, names: Collection[str]) -> bool:
        """Return whether the active members have a voting majority without the given nodes."""
        return self._has_majority(
            {node.node_id for node in self.nodes.values() if node.is_active_member and node.name not in names}
        )

    def has_responsive_quorum(self) -> bool:
        """Return whether the responsive nodes have a voting majority, including those that have not joined yet."""
        return self._has_majority({node.node_id for node in self.nodes.values() if node.is_responsive})

    def _has_majority(self, ids: Collection[str]) -> bool:
        return 2 * len({*ids} & {*self.voters}) > len(self.voters)

    def count_lost_writes(self, *, without: str | None = None) -> dict[ShardId, int]:
        """Return the number of acknowledged operations that no longer exist on any disk, by shard.

        Old data that a node has set aside still counts. `without` is the name of a node whose set-aside data is
        ignored.
        """
        best: dict[ShardId, int] = {}
        for copy in self.copies:
            if copy.node is not None and copy.state is not CopyState.INITIALIZING:
                best[copy.group] = max(best.get(copy.group, 0), copy.documents)
        for node in self.nodes.values():
            disks = [node.disk, *(node.set_aside.values() if node.name != without else ())]
            for group, data in ((group, data) for disk in disks for group, data in disk.items()):
                if group in self.shards and data.aid in self.shards[group].in_sync:
                    best[group] = max(best.get(group, 0), data.documents)
        missing = {group: shard.acknowledged - best.get(group, 0) for group, shard in self.shards.items()}
        return {group: count for group, count in missing.items() if count > 0}

    # Updates

    def rebuild_routing_table(self) -> None:
        """Rebuild the routing table's indexes. Required after adding, removing or resizing shard copies."""
        self.routing.rebuild(self.copies)

    def persist_node_copies(self, node: SimNode) -> None:
        """Save a node's shard copies to its disk when it stops serving them."""
        replaying = [move.copy for move in self.moves if move.replay and move.target == node.name]
        for copy in self.list_node_copies(node.name):
            if copy.is_active or copy in replaying:
                leased = self.now_s >= self.indices[copy.index].leases_renewed_s
                node.disk[copy.group] = ShardData(copy.aid, copy.documents, leased)
