"""The periods in which a cluster ran two versions, and the snapshots that the old version cannot restore.

A snapshot reports the elected master's version, but it contains the files of each primary's node. A snapshot that an
old master takes during an upgrade therefore looks like any earlier one, and its restore fails on the new version's
files. No API shows where a finished snapshot's primaries were, so its time decides. The exception is a snapshot that
Shardlift takes while a canary waits, because it checks the primaries itself.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime

from shardlift.model.host_report import parse_version
from shardlift.model.image import Version
from shardlift.model.observation import ObservedNode
from shardlift.model.release_order import get_release_order, is_newer
from shardlift.model.snapshot import ObservedSnapshot, SnapshotState

_UNKNOWN_START = datetime.min.replace(tzinfo=UTC)


@dataclass(frozen=True, slots=True)
class UpgradePeriod:
    """A period in which nodes with the `new` version could hold shards, although the upgrade was not complete.

    `node_count`: the size of the cluster, without spare nodes.
    `until`: when all nodes had the same version again, or None if they do not yet.
    `is_isolated`: only a canary without shards has run the new version, so no snapshot is affected yet.
    `is_estimated`: no task recorded `since`. It is when the earliest running process of the new version started.
    `canary_snapshots`: the names of the snapshots that Shardlift took while a canary waited.
    `checked_snapshots`: the UUIDs of those that ended with an old master, and without shards on a new node.
    """

    old: Version
    new: Version
    node_count: int
    since: datetime
    until: datetime | None = None
    is_isolated: bool = False
    is_estimated: bool = False
    canary_snapshots: tuple[str, ...] = ()
    checked_snapshots: tuple[str, ...] = ()

    def affects(self, snapshot: ObservedSnapshot) -> bool:
        """Return whether the snapshot may contain files of the new version."""
        if snapshot.foreign or snapshot.uuid in self.checked_snapshots:
            return False
        if self.until is not None and snapshot.started_at is not None and snapshot.started_at > self.until:
            return False
        if snapshot.name in self.canary_snapshots:
            return snapshot.state is not SnapshotState.RUNNING
        if self.is_isolated or snapshot.started_at is None:
            return False
        return snapshot.ended_at is None or snapshot.ended_at >= self.since


UpgradePeriods = tuple[UpgradePeriod, ...]


def start_period(periods: UpgradePeriods, period: UpgradePeriod) -> UpgradePeriods:
    """Add a period, unless one for the same version is open. That one may lose its isolation instead."""
    if not any(known.until is None and known.new == period.new for known in periods):
        return *periods, period
    return periods if period.is_isolated else end_isolation(periods, period.since)


def end_isolation(periods: UpgradePeriods, at: datetime | None) -> UpgradePeriods:
    """Record that the canary can receive shards from `at` on. None means that the time is unknown."""
    return tuple(
        replace(period, since=at or period.since, is_isolated=False) if period.is_isolated else period
        for period in periods
    )


def end_periods(periods: UpgradePeriods, at: datetime) -> UpgradePeriods:
    """Close the open periods. One that is still isolated is dropped, unless it must keep the marks of snapshots."""
    kept = tuple(period for period in periods if not period.is_isolated or period.canary_snapshots)
    return tuple(replace(period, until=period.until or at) for period in end_isolation(kept, at))


def mark_canary_snapshot(periods: UpgradePeriods, name: str) -> UpgradePeriods:
    """Record that a snapshot needs the new version, unless `unmark_canary_snapshot` follows."""
    return tuple(
        period if period.until else replace(period, canary_snapshots=(*period.canary_snapshots, name))
        for period in periods
    )


def unmark_canary_snapshot(periods: UpgradePeriods, uuid: str) -> UpgradePeriods:
    """Record that a snapshot has ended without files of the new version."""
    return tuple(
        period if period.until or not uuid else replace(period, checked_snapshots=(*period.checked_snapshots, uuid))
        for period in periods
    )


def is_upgrade_over(periods: UpgradePeriods, nodes: Sequence[ObservedNode]) -> bool:
    """Return whether no node is missing, and all run the same version."""
    expected = max((period.node_count for period in periods if period.until is None), default=0)
    return len(nodes) >= expected and len({node.version for node in nodes}) == 1


def estimate_period(nodes: Sequence[ObservedNode]) -> UpgradePeriod | None:
    """Return the period that the running nodes show, or None if they all run the same version."""
    versions = sorted({node.version for node in nodes}, key=get_release_order)
    if len(versions) <= 1:
        return None
    since = min(_get_start_time(node) for node in nodes if node.version != versions[0])
    return UpgradePeriod(versions[0], versions[-1], len(nodes), since, is_estimated=True)


def reconcile_periods(recorded: UpgradePeriods, nodes: Sequence[ObservedNode]) -> UpgradePeriods:
    """Return the recorded periods, corrected for the nodes that someone has upgraded or reverted without a task."""
    ongoing = [period for period in recorded if period.until is None]
    if ongoing and is_upgrade_over(recorded, nodes):
        last_start = find_last_start(nodes)
        if all(period.since < last_start for period in ongoing):  # otherwise, the new version has yet to join
            return end_periods(recorded, last_start)
    estimated = estimate_period(nodes)
    if estimated is None or any(period.new == estimated.new for period in ongoing):
        return recorded
    return *recorded, estimated


def list_current_versions(periods: UpgradePeriods, nodes: Sequence[ObservedNode]) -> list[Version]:
    """Return the cluster's versions, oldest first. An open period adds those of nodes that are down."""
    ongoing = (version for period in periods if period.until is None for version in (period.old, period.new))
    return sorted({*ongoing, *(node.version for node in nodes)}, key=get_release_order)


def mark_required_versions(
    snapshots: Iterable[ObservedSnapshot], periods: UpgradePeriods, nodes: Sequence[ObservedNode]
) -> list[ObservedSnapshot]:
    """Set `required_version` on the snapshots from an upgrade, and on those that are newer than a node.

    `periods` is the result of `reconcile_periods`.
    """
    oldest = list_current_versions(periods, nodes)[:1]

    def mark_snapshot(snapshot: ObservedSnapshot) -> ObservedSnapshot:
        versions = [period.new for period in periods if period.affects(snapshot)]
        reported = parse_version(snapshot.version)
        if reported and any(is_newer(reported, version) for version in (*versions, *oldest)):
            versions.append(reported)
        return replace(snapshot, required_version=str(max(versions, key=get_release_order))) if versions else snapshot

    return [mark_snapshot(snapshot) for snapshot in snapshots]


def can_restore(version: Version, snapshot: ObservedSnapshot) -> bool:
    """Return whether `version` is new enough for a snapshot that `mark_required_versions` has returned."""
    return not snapshot.needs_newer_version(version)


def find_last_start(nodes: Sequence[ObservedNode]) -> datetime:
    """Return when the most recent process started, by its own host's clock."""
    return max(map(_get_start_time, nodes), default=_UNKNOWN_START)


def _get_start_time(node: ObservedNode) -> datetime:
    return _UNKNOWN_START if node.started_at_ms is None else datetime.fromtimestamp(node.started_at_ms / 1000, UTC)
