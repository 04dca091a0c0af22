"""The truth about the snapshots of a trial, and the invariant that a fresh one precedes the first shard of each hop."""

from collections.abc import Callable
from dataclasses import dataclass, field

from shardlift.model import Plan, SnapshotState, Version
from shardlift.simulator.world import SimWorld

type Release = tuple[bool, Version]

_FIRST_ELASTICSEARCH_MAJOR = 6
_FRESH_S = 3600.0
_TAKEOVER_S = 120.0
_STOP_DELAY_S = 300.0  # between the last test of a snapshot's age and the step that follows, with slow requests


@dataclass(slots=True)
class LedgerEntry:
    """What has happened during a snapshot, whatever the engine and Shardlift say about it.

    `written_by`: the newest release of the elected master and the nodes with a primary.
    `seen_by`: the same, with the nodes that had a replica.
    `existing`: the cluster's indices at its start.
    """

    started_s: float
    written_by: Release
    seen_by: Release
    existing: frozenset[str]


@dataclass(slots=True)
class SnapshotLedger:
    """Watches the snapshots in the cluster's repository."""

    world: SimWorld
    _entries: dict[str, LedgerEntry] = field(default_factory=dict)

    def observe(self) -> None:
        world = self.world
        for snapshot in world.snapshots.values():
            if snapshot.state is not SnapshotState.RUNNING and snapshot.uuid in self._entries:
                continue  # one that a late request has started is first seen at its end
            copies = [copy for copy in world.copies if copy.node in world.nodes]
            master = [world.nodes[world.elected].release] if world.elected else []
            oldest = min(node.release for node in world.nodes.values())
            first = LedgerEntry(world.now_s, oldest, oldest, frozenset(world.indices))
            entry = self._entries.setdefault(snapshot.uuid, first)
            for copy in copies:
                release = world.nodes[str(copy.node)].release
                entry.written_by = max(entry.written_by, release) if copy.primary else entry.written_by
                entry.seen_by = max(entry.seen_by, release)
            entry.written_by, entry.seen_by = max([entry.written_by, *master]), max([entry.seen_by, *master])

    def list_complete(self) -> dict[str, LedgerEntry]:
        """Return the successful snapshots that still exist, by name."""
        return {
            name: self._entries[snapshot.uuid]
            for name, snapshot in self.world.snapshots.items()
            if snapshot.state is SnapshotState.SUCCESS and snapshot.uuid in self._entries
        }

    def restore(self, name: str, release: Release) -> set[str] | None:
        """Return the indices that a new cluster of this release gets from a snapshot, or None if it cannot read it."""
        entry = self.list_complete().get(name)
        if entry is None or entry.written_by > release:
            return None
        return {index for index, saved in self.world.saved_indices[name].items() if saved.complete}

    def list_too_old(self, name: str, release: Release) -> list[str]:
        """Return the indices in a snapshot that were created more than one major version before the release."""
        indices = (saved.index for saved in self.world.saved_indices[name].values())
        oldest = _get_lucene_major(release[1]) - 1
        return sorted(index.name for index in indices if _get_lucene_major(index.created_on) < oldest)


def _get_lucene_major(version: Version) -> int:
    return version.major + (1 if version.major >= _FIRST_ELASTICSEARCH_MAJOR else 7)


@dataclass(slots=True)
class FreshSnapshotInvariant:
    """Checks, when the first shard reaches a new version, that the old one has a snapshot that was fresh in time.

    `is_waived`: the operator has waived the snapshot, or has been told that an approval takes none.
    """

    ledger: SnapshotLedger
    report_violation: Callable[[str], None]
    is_waived: bool = False
    _old: Release | None = None
    _due_s: float = 0.0
    _repaired: frozenset[str] = frozenset()

    def record_plan(self, plan: Plan) -> None:
        """Start watching, unless the task saves rollback data, or the new version already has the master or a shard."""
        world = self.ledger.world
        nodes = [node for node in world.nodes.values() if not node.extra]
        old = min(node.release for node in nodes)
        upgraded = {node.name for node in nodes if node.release > old}
        is_too_late = world.elected in upgraded or any(map(world.get_allocated_copies, upgraded))
        repaired = frozenset(node.name for node in plan.nodes if node.repair)
        is_exempt = plan.keeps or is_too_late or len(repaired) == len(plan.nodes)
        self._old, self._due_s, self._repaired = None if is_exempt else old, world.now_s, repaired

    def record_decision(self) -> None:
        """Require a snapshot that is fresh now, because the operator approves the canary."""
        self._due_s = self.ledger.world.now_s

    def record_stop(self) -> None:
        if all(node.release == self._old for node in self.ledger.world.nodes.values()):
            self.record_decision()

    def check(self) -> None:
        self.ledger.observe()
        world, old = self.ledger.world, self._old
        if old is None:
            return
        newer = (node.name for node in world.nodes.values() if node.release > old and node.up)
        if (node := next((name for name in newer if world.get_allocated_copies(name)), None)) is None:
            return
        self._old = None
        if node in self._repaired:  # a repair needs no snapshot, and afterward the old version can restore no new one
            return
        starts = (entry.started_s for entry in self.ledger.list_complete().values() if entry.written_by <= old)
        if not self.is_waived and not any(self._due_s - at_s < _FRESH_S + _STOP_DELAY_S for at_s in starts):
            self.report_violation(f"a shard reaches the new version on {node} without a fresh snapshot")


@dataclass(slots=True)
class RepositoryInvariant:
    """Checks that no snapshot of Shardlift's crosses a high watermark, and that no task destroys the repository.

    A crossing is excused if it happens while Shardlift's process is dead, or so soon afterward that the next process
    cannot know yet which disk receives the snapshot.
    """

    world: SimWorld
    report_violation: Callable[[str], None]
    _unwatched_until_s: float = 0.0
    _is_excused: bool = False
    _existing: frozenset[str] = frozenset()

    def record_crash(self, downtime_s: float) -> None:
        self._unwatched_until_s = self.world.now_s + downtime_s + _TAKEOVER_S

    def check(self) -> None:
        world, repository = self.world, self.world.repository
        if not world.snapshotting:
            self._is_excused = False
        elif (node := world.nodes.get(repository.node)) and not self._is_excused:
            used, limit = world.get_used_bytes(node), node.disk_bytes * world.effective_settings.high_percent / 100
            if used > limit >= used - repository.measure_used_bytes(world.now_s):
                self._is_excused = world.now_s < self._unwatched_until_s
                if not self._is_excused:
                    self.report_violation(f"a snapshot fills the disk of {node.name} beyond the high watermark")

    def record_deletion(self, name: str) -> None:
        """Note that another client deletes a snapshot, so that the next action on a host is not blamed."""
        self._existing -= {name}

    def record_side_effect(self, call: str, where: str) -> None:
        """Only a request to the engine may delete a snapshot."""
        before, self._existing = self._existing, frozenset(self.world.snapshots)
        if call.startswith("host.") and (lost := before - self._existing):
            self.report_violation(f"{call} on {where} destroys the snapshots {', '.join(sorted(lost))}")
