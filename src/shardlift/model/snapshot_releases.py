"""The release that has taken a snapshot.

Since 8.11, Elasticsearch stores only a format number, and reports the range of releases that it knows to use it. For a
release that it does not know, that range ends at its own, so 9.0.0 reports a snapshot by 8.18.0 as `8.17.5-9.0.0`.
"""

from collections.abc import Sequence

from shardlift.model.host_report import parse_version
from shardlift.model.image import Version
from shardlift.model.observation import ObservedNode
from shardlift.model.snapshot import ObservedSnapshot
from shardlift.model.upgrade_periods import UpgradePeriods, list_current_versions


def find_release(snapshot: ObservedSnapshot, periods: UpgradePeriods, nodes: Sequence[ObservedNode]) -> Version | None:
    """Return the release that took one of the cluster's own snapshots, or None if the history does not identify it.

    `periods` is the result of `reconcile_periods`.
    """
    first, last = _parse_range(snapshot.version)
    if first == last:
        return first
    if first is None or last is None or snapshot.started_at is None or snapshot.foreign:
        return None
    following = next((period for period in periods if not period.until or snapshot.started_at <= period.until), None)
    if following is None:
        running = list_current_versions(periods, nodes)
    else:
        running = [following.old, following.new] if following.affects(snapshot) else [following.old]
    matching = {version for version in running if first <= version <= last and version.major == first.major}
    return matching.pop() if len(matching) == 1 else None


def find_restoring_release(
    snapshot: ObservedSnapshot, preferred: Version, periods: UpgradePeriods, nodes: Sequence[ObservedNode]
) -> Version:
    """Return `preferred`, which can read the marked snapshot, unless an earlier major version has taken that.

    A snapshot does not say how old its indices are. So only the major version that took it is certain to open them all.
    """
    first, last = _parse_range(snapshot.version)
    latest_possible = last if first and last and first.major == last.major else None
    release = parse_version(snapshot.required_version) or find_release(snapshot, periods, nodes) or latest_possible
    return preferred if release is None or release.major == preferred.major else release


def _parse_range(reported: str) -> tuple[Version | None, Version | None]:
    first, _, last = reported.partition("-")
    return parse_version(first), parse_version(last) or parse_version(first)
