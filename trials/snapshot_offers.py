"""The invariant that Shardlift offers no snapshot that the old version cannot restore.

Every trial has another tool that takes a snapshot whenever the newest version among the primaries' nodes changes, and
about once a minute. These snapshots take no time, and enter the repository only when the trial is over. They therefore
block no relocation, and leave the rest of the trial unchanged.
"""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from shardlift.errors import BusyError, EngineError, RefusedError
from shardlift.model import Cluster, Image, ObservedSnapshot, SnapshotState, Version
from shardlift.model.requests import UpgradeRequest
from shardlift.service.service import Service
from shardlift.simulator.entities import SimNode
from shardlift.simulator.world import SimWorld

_INTERVAL_S = 60.0
_DURATION = timedelta(milliseconds=1)


@dataclass(frozen=True, slots=True)
class _TakenSnapshot:
    """A snapshot as the engine reports it, and the truth: the newest release that wrote a part of it."""

    observed: ObservedSnapshot
    release: tuple[bool, Version]


class SnapshotOfferChecker:
    """Takes the other tool's snapshots, and compares what Shardlift says about them with what they contain."""

    def __init__(self, world: SimWorld) -> None:
        self._world = world
        self._handle_event = world.on_event
        self._taken: list[_TakenSnapshot] = []
        self._taken_at_s = 0.0
        self._releases: dict[str, tuple[bool, Version]] = {}
        self._has_clock_gone_back = False

    def start(self) -> None:
        """Consider a snapshot now, and after each event."""

        def handle_event_and_take_snapshot(line: str) -> None:
            self._handle_event(line)
            self._take_snapshot_if_due()

        self._world.on_event = handle_event_and_take_snapshot
        self._take_snapshot_if_due()

    def _take_snapshot_if_due(self) -> None:
        world = self._world
        writers = self._list_writers()
        if not writers:
            return
        self._releases |= {str(node.version): node.release for node in writers}
        release = max(node.release for node in writers)
        if self._taken and self._taken[-1].release == release and world.now_s < self._taken_at_s + _INTERVAL_S:
            return
        at = datetime.fromtimestamp(world.to_wall_time_ms(world.now_s) / 1000, UTC)
        self._has_clock_gone_back |= any(at < (last.observed.started_at or at) for last in self._taken[-1:])
        name, indices, version = f"other-{len(self._taken)}", tuple(world.indices), str(writers[0].version)
        observed = ObservedSnapshot(
            name, SnapshotState.SUCCESS, indices, at, at + _DURATION, len(world.shards), 0, version, uuid=name
        )
        self._taken.append(_TakenSnapshot(observed, release))
        self._taken_at_s = world.now_s

    def _list_writers(self) -> list[SimNode]:
        """Return the elected master and the nodes of all primaries, or nothing if a snapshot would fail now."""
        world = self._world
        names = [world.elected]
        for group in world.shards:
            primary = world.find_primary(group)
            names.append(primary.node if primary and primary.is_active else None)
        nodes = [world.nodes[name] for name in names if name is not None]
        return nodes if len(nodes) == len(names) and all(node.is_active_member for node in nodes) else []

    async def find_violations(self, service: Service, cluster: Cluster, target: Image) -> list[str]:
        """Add the snapshots to the repository, and check the list and the recovery option of a check.

        Shardlift identifies snapshots by time, so nothing is checked if the clock has gone back.
        """
        self._world.on_event = self._handle_event
        if self._has_clock_gone_back:
            return []
        self._world.snapshots = {taken.observed.name: taken.observed for taken in self._taken}
        self._world.snapshotting = frozenset()  # a snapshot that was running is gone
        try:
            return await self._check_list(service, cluster) or await self._check_recovery(service, cluster, target)
        except EngineError, RefusedError, BusyError:  # a cluster that is down or busy gets no offer
            return []

    async def _check_list(self, service: Service, cluster: Cluster) -> list[str]:
        listed = {entry.observed.name: entry.observed for entry in await service.snapshots.list(cluster)}
        for taken in self._taken:
            shown = listed[taken.observed.name]
            claimed = shown.required_version or shown.version
            if claimed in self._releases and self._releases[claimed] < taken.release:
                return [f"the snapshot {shown.name} is offered for {claimed}, which cannot restore it"]
        return []

    async def _check_recovery(self, service: Service, cluster: Cluster, target: Image) -> list[str]:
        """Check that each index has a snapshot for the oldest node, at least as recent as the check promises."""
        oldest = min(self._world.nodes.values(), key=lambda node: node.release)
        restorable = [taken.observed for taken in self._taken if taken.release <= oldest.release]
        if len(restorable) == len(self._taken):
            return []
        existing = set(self._world.indices)  # a policy may create another one during the check
        coverage = (await service.check(UpgradeRequest(cluster.id, target.id))).snapshots
        if coverage is None or coverage.missing is None or (promised := coverage.oldest_at) is None:
            return []
        recent = [snapshot for snapshot in restorable if snapshot.ended_at and snapshot.ended_at >= promised]
        covered = {index for snapshot in recent for index in snapshot.indices or ()}
        covered |= {f"rebuilt-{oldest.version.major}-{index}" for index in covered}  # it still opens their originals
        return [
            f"the check offers a snapshot of {index} that {oldest.version} cannot restore"
            for index in sorted((existing & self._world.indices.keys()) - covered - set(coverage.missing))[:1]
        ]
