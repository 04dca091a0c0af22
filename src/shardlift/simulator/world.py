"""The simulation of one cluster: its state, events, client writes and operator actions.

Nothing runs in the background. Each call first runs all due events (`advance`) in order, each at its scheduled time.
The simulation therefore works with any clock, and is deterministic given the same calls at the same times.
docs/dev/simulator.md lists what is modeled, and the sources.
"""

import heapq
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext

from shardlift.errors import EngineError
from shardlift.model import CopyState
from shardlift.simulator import force_merges, membership, movement, reindexing, resizing, restores, snapshots
from shardlift.simulator.entities import IndexSpec, ScheduledEvent, Shard, SimIndex, SimNode, SimShardCopy
from shardlift.simulator.state import SimClusterState
from shardlift.timing.clock import Clock

_BAD_REQUEST = 400
_NO_MASTER = 503
_KNOWN_SETTING_PREFIXES = (
    "cluster.routing.",
    "cluster.metadata.",
    "cluster.max_shards_per_node",
    "indices.recovery.",
    "indices.lifecycle.",
    "slm.",
    "search.",
    "action.",
)
_DISK_FULL_RATIO = 0.97

_EVENTS: dict[str, Callable[..., str]] = {
    **membership.EVENTS,
    **movement.EVENTS,
    **snapshots.EVENTS,
    **reindexing.EVENTS,
    **restores.EVENTS,
    **force_merges.EVENTS,
    **resizing.EVENTS,
}


class Storage:
    """The base class for persisting a simulation's state between calls. By default, nothing is saved."""

    def refresh(self) -> None:
        """Load any changes that other processes have saved."""

    def lock_for_update(self) -> AbstractContextManager[None]:
        """Return a context manager that locks out other processes and saves the state on exit, even after an error."""
        return nullcontext()


class SimWorld(SimClusterState):
    """An event-driven simulation of one cluster.

    `on_event` receives a short description of each event. `after_event` runs next, and may change the cluster.
    """

    def __init__(self, nodes: list[SimNode], indices: list[SimIndex], copies: list[SimShardCopy], clock: Clock) -> None:
        super().__init__(nodes, indices, copies, clock)
        self.on_event: Callable[[str], None] = lambda _line: None
        self.after_event: Callable[[], None] = lambda: None
        self.storage = Storage()
        self._is_advancing = False

    # Time and events

    def advance(self) -> None:
        """Run all scheduled events that are due. An event that changes the cluster does not run the later ones."""
        if self._is_advancing:
            return
        self.storage.refresh()
        with self.hold_events():
            self._run_due_events(self.clock.elapsed_s())

    @contextmanager
    def hold_events(self) -> Iterator[None]:
        """Let several changes happen with no event between them."""
        was_advancing, self._is_advancing = self._is_advancing, True
        try:
            yield
        finally:
            self._is_advancing = was_advancing

    def _run_due_events(self, until_s: float) -> None:
        while self.due and self.due[0][0] <= until_s:
            at_s, _, event = heapq.heappop(self.due)
            self._run_due_writes(at_s)
            self.now_s = max(self.now_s, at_s)
            line = _EVENTS[event.name](self, *event.arguments) if isinstance(event, ScheduledEvent) else event()
            if line:
                self.on_event(line)
            self.after_event()
        self._run_due_writes(until_s)
        self.now_s = max(self.now_s, until_s)

    def lock_for_update(self) -> AbstractContextManager[None]:
        """Return a context manager that locks the simulation and saves it on exit.

        Use it for changes made from outside the simulation, and do not await inside the `with` block. Scheduled events
        need no lock, because each process replays them after loading the state.
        """
        return self.storage.lock_for_update()

    @staticmethod
    def make_event(name: str, arguments: Sequence[str | int]) -> ScheduledEvent:
        """Build an event from its stored name and arguments. Raises KeyError for an unknown name."""
        _EVENTS[name]  # Reject an incompatible file now, not when the event is due.
        return ScheduledEvent(name, tuple(arguments))

    # Client writes

    def set_write_interval(self, seconds: float) -> None:
        """Set the interval in seconds at which clients write a document to each shard. Use 0 to stop writing."""
        self.write_every_s, self.next_write_s = seconds, self.now_s + seconds

    def write(self) -> None:
        """Write one document to each shard. A write counts as acknowledged once every in-sync copy has it."""
        blocked = self._has_lost_quorum()
        for group, shard in self.shards.items():
            if not self.indices[group[0]].is_writable:
                continue
            primary = next((copy for copy in self.get_shard_copies(group) if copy.primary and copy.is_active), None)
            others = [copy for copy in self.get_shard_copies(group) if copy.is_active and not copy.primary]
            holders = [] if primary is None else [primary, *others]
            if blocked or primary is None or not all(self.nodes[copy.node or ""].is_active_member for copy in holders):
                # The cluster has not yet detected a hung or dead node, so the write times out.
                self.failed_writes += 1
                continue
            for copy in holders:
                copy.documents = primary.documents + 1 if copy is not primary else copy.documents
            primary.documents += 1
            self.nodes[primary.node or ""].writes += 1
            shard.acknowledged = max(shard.acknowledged + 1, primary.documents)  # New writes must not mask lost ones.
            shard.in_sync = {copy.aid for copy in holders}

    def _has_lost_quorum(self) -> bool:
        """Return whether there is no master and none can be elected.

        An election in progress does not count, because requests wait for it to finish instead of failing.
        """
        return self.elected is None and not self.has_quorum_without(())

    def _run_due_writes(self, until_s: float) -> None:
        while self.write_every_s and self.next_write_s <= until_s:
            self.write()
            self.next_write_s += self.write_every_s

    # Operator actions

    def put_cluster_setting(self, layer: str, key: str, value: str | None) -> None:
        """Simulate `PUT _cluster/settings`. A value of None deletes the setting. Raises EngineError (400)."""
        self.advance()
        if value is not None and not key.startswith(_KNOWN_SETTING_PREFIXES):
            raise EngineError(f"PUT /_cluster/settings: unknown setting [{key}]", status=_BAD_REQUEST)
        archived = sorted(name for name in {*self.persistent, *self.transient} if name.startswith("archived."))
        if archived and not key.startswith("archived."):
            raise EngineError(f"PUT /_cluster/settings: unknown setting [{archived[0]}]", status=_BAD_REQUEST)
        settings = {"persistent": self.persistent, "transient": self.transient}[layer]
        if value is not None:
            settings[key] = value
        else:
            for match in [
                name for name in settings if name == key or (key == "archived.*" and name.startswith("archived."))
            ]:
                del settings[match]
        self.reroute()

    def create_index(self, spec: IndexSpec) -> None:
        """Simulate `PUT {index}`. Raises EngineError with status 400, or 503 if there is no master."""
        self.advance()
        if self._has_lost_quorum():
            raise EngineError("no elected master", status=_NO_MASTER)
        self._check_replica_balance(spec.name, spec.replicas, spec.settings.get("index.auto_expand_replicas", "false"))
        eldest = min((node for node in self.nodes.values() if node.up), key=lambda node: node.release)
        engine = eldest.engine
        oldest = eldest.version
        settings = {"index.creation_date": str(self.to_wall_time_ms(self.now_s)), **spec.settings}
        index = self.indices[spec.name] = SimIndex(
            spec.name, spec.primaries, spec.replicas, spec.copy_bytes, engine, oldest, settings
        )
        for shard in range(spec.primaries):
            self.shards[spec.name, shard] = Shard()
            self.copies += index.build_copies(shard, "INDEX_CREATED")
        self.rebuild_routing_table()
        self.reroute()

    def _check_replica_balance(self, name: str, replicas: int, expands: str = "false") -> None:
        maximum = str(replicas) if expands == "false" else expands.partition("-")[2]
        step = self.effective_settings.copy_count_multiple
        if not name.startswith(".") and maximum != "all" and (int(maximum) + 1) % step:
            reason = f"the copies of [{name}] are no multiple of the awareness attributes [{step}]"
            raise EngineError(f"validation_exception: {reason}", status=_BAD_REQUEST)

    def put_index_setting(self, name: str, key: str, value: str | None) -> None:
        """Simulate `PUT {index}/_settings`. A value of None deletes the setting."""
        self.advance()
        index = self.indices[name]
        if key == "index.number_of_replicas":
            self._check_replica_balance(name, int(value or 1))
            movement.set_replicas(self, index, int(value or 1))
        elif value is None:
            index.settings.pop(key, None)
        else:
            index.settings[key] = value
        self.reroute()

    def delete_index(self, name: str) -> None:
        self.advance()
        del self.indices[name]
        self.restores.pop(name, None)
        self.ailments.partial_bytes.pop(name, None)
        self.surroundings.forget_index(name)
        self.surroundings.deletions[name] = self.to_wall_time_ms(self.now_s) / 1000
        self.copies[:] = [copy for copy in self.copies if copy.index != name]
        self.shards = {group: shard for group, shard in self.shards.items() if group[0] != name}
        self.moves = [move for move in self.moves if move.copy.index != name]
        for node in self.nodes.values():
            for disk in (node.disk, *node.set_aside.values()):
                for group in [group for group in disk if group[0] == name]:
                    del disk[group]
        self.rebuild_routing_table()
        self.reroute()

    def lose_shard(self, name: str, shard: int) -> None:
        """Destroy all copies of a shard, so that its index stays red."""
        self.advance()
        self.moves = [move for move in self.moves if move.copy.group != (name, shard)]
        self.shards[name, shard].in_sync.clear()
        for copy in self.get_shard_copies((name, shard)):
            self.routing.put(copy, CopyState.UNASSIGNED, reason="ALLOCATION_FAILED")
        self.reroute()

    def empty_index(self, name: str) -> None:
        """Remove all documents of an index, as `allocate_empty_primary` does for a lost shard."""
        self.advance()
        index = self.indices[name]
        index.copy_bytes = 0
        for shard in range(index.primaries):
            self.shards[name, shard].acknowledged = 0
            for copy in self.get_shard_copies((name, shard)):
                copy.documents = 0
        self.rebuild_routing_table()

    def start_snapshot(self) -> None:
        """Mark all primary shards as being snapshotted."""
        self.advance()
        self.snapshotting = frozenset(self.shards)

    def end_snapshot(self) -> None:
        self.advance()
        self.snapshotting = frozenset()
        self.reroute()

    def fill_disk(self, name: str) -> None:
        self.advance()
        node = self.nodes[name]
        node.filler_bytes = int(node.disk_bytes * _DISK_FULL_RATIO) - (self.get_used_bytes(node) - node.filler_bytes)
        self.reroute()

    def free_disk(self, name: str) -> None:
        self.advance()
        node = self.nodes[name]
        node.filler_bytes = node.disk_bytes // 5
        self.reroute()

    def repair(self) -> None:
        """Free disk space and clear all host and startup failures, as an operator would after an incident."""
        self.advance()
        for node in self.nodes.values():
            node.starts = True
            node.fails_with = ""
            node.reachable = True
            node.filler_bytes = min(node.filler_bytes, node.disk_bytes // 5)
        self.reroute()

    # Processes

    def start(self, node: SimNode) -> None:
        """Start the engine's process. The node joins after `boot_s`."""
        self.advance()
        membership.start_process(self, node)

    def stop(self, node: SimNode) -> None:
        """Stop a node gracefully, as SIGTERM does. The other nodes detect this immediately."""
        self.advance()
        membership.stop_process(self, node)
        membership.leave_cluster(self, node)

    def kill_node(self, name: str) -> None:
        """Kill a node, as SIGKILL does. The other nodes detect this after a short delay."""
        self.advance()
        node = self.nodes[name]
        if node.pid is None:
            raise KeyError(f"{name} is not running")
        membership.stop_process(self, node)
        membership.schedule_node_removal(self, node)

    def kill_host(self, name: str) -> None:
        """Simulate a power failure. The host is unreachable until `repair`, and its node does not restart by itself."""
        self.advance()
        self.nodes[name].reachable = False
        if self.nodes[name].pid is not None:
            self.kill_node(name)

    def hang_node(self, name: str) -> None:
        self.advance()
        node = self.nodes[name]
        if node.pid is None or not node.up:
            raise KeyError(f"{name} is not in the cluster")
        node.hung = True
        membership.schedule_node_removal(self, node)

    def unhang_node(self, name: str) -> None:
        self.advance()
        membership.resume_hung_node(self, self.nodes[name])

    # Allocation

    def reroute(self) -> None:
        """Rerun shard allocation. Required after any change that affects it."""
        movement.reroute(self)
